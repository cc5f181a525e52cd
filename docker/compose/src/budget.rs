//! Limits what a stack may expand to. Aliases, variables, port ranges and references all let a short file ask for a large result.

use std::ops::Add;

use serde_json::Value;

/// Five times what 500 services with 200 variables each have.
const MAX_VALUES: usize = 1_000_000;
const MAX_TEXT: usize = 32 << 20;

/// An amount of data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size {
    /// Keys, scalars, lists and mappings.
    pub values: usize,
    /// Bytes of text.
    pub text: usize,
}

impl Size {
    pub(crate) fn values(values: usize) -> Self {
        Self { values, text: 0 }
    }

    /// Each line counts as a value, since it may become a variable or be indented.
    pub(crate) fn of(text: impl AsRef<[u8]>) -> Self {
        let text = text.as_ref();
        Self { values: text.split(|byte| *byte == b'\n').count(), text: text.len() }
    }

    /// A value with everything in it.
    pub(crate) fn of_tree(value: &Value) -> Self {
        let own = Self::values(1);
        match value {
            Value::String(text) => Self::of(text),
            Value::Array(items) => items.iter().fold(own, |sum, item| sum + Self::of_tree(item)),
            Value::Object(map) => map.iter().fold(own, |sum, (k, v)| sum + Self::of(k) + Self::of_tree(v)),
            _ => own,
        }
    }
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { values: self.values.saturating_add(other.values), text: self.text.saturating_add(other.text) }
    }
}

/// What has been spent so far. Everything is paid for before it is copied.
#[derive(Debug, Default)]
pub(crate) struct Budget(Size);

impl Budget {
    /// # Errors
    /// A limit is exceeded. The text continues a sentence about the cause.
    pub(crate) fn spend(&mut self, size: Size) -> Result<(), String> {
        self.0 = self.0 + size;
        let limit = match self.0 {
            Size { values, .. } if values > MAX_VALUES => format!("{MAX_VALUES} values"),
            Size { text, .. } if text > MAX_TEXT => format!("{} MiB of text", MAX_TEXT >> 20),
            _ => return Ok(()),
        };
        Err(format!("makes the stack larger than {limit}; repeat less, or split the stack"))
    }

    pub(crate) fn spent(&self) -> Size {
        self.0
    }
}
