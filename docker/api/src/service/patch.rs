//! How a client's JSON differs from what the model shows for it, so that it can be read back as it was sent: a section that
//! was left out or is empty, a default that was not spelled out, another spelling or order.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Fields that Docker fills in or rewrites too.
const FILLED_IN: [&str; 11] = [
    "Condition",
    "FailureAction",
    "Isolation",
    "MaxAttempts",
    "Mode",
    "Networks",
    "Order",
    "Protocol",
    "PublishMode",
    "Runtime",
    "Type",
];

/// The differences.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Patch(Vec<Difference>);

/// The path to a value, the value that the model shows, and the client's. Null stands for an absent field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Difference(Vec<String>, Value, Value);

impl Patch {
    /// What turns `shown` into `sent`.
    pub(super) fn between(shown: &Value, sent: &Value) -> Self {
        let mut patch = Self::default();
        patch.compare(&[], shown, sent);
        patch
    }

    fn compare(&mut self, path: &[String], shown: &Value, sent: &Value) {
        let below = |step: String| [path, &[step]].concat();
        match (shown, sent) {
            _ if shown == sent => {}
            (Value::Object(ours), Value::Object(theirs)) => {
                let keys = ours.keys().chain(theirs.keys().filter(|key| !ours.contains_key(*key)));
                for key in keys.filter(|key| !FILLED_IN.contains(&key.as_str())) {
                    self.compare(&below(key.clone()), &shown[key], &sent[key]);
                }
            }
            (Value::Array(ours), Value::Array(theirs)) if ours.len() == theirs.len() => {
                for (k, (ours, theirs)) in ours.iter().zip(theirs).enumerate() {
                    self.compare(&below(k.to_string()), ours, theirs);
                }
            }
            _ => self.0.push(Difference(path.to_vec(), shown.clone(), sent.clone())),
        }
    }

    /// Restores the client's values. One that has been changed in the model since then stays as it is.
    pub(super) fn apply(self, shown: &mut Value) {
        for Difference(path, ours, theirs) in self.0 {
            let Some((last, above)) = path.split_last() else { continue };
            match above.iter().try_fold(&mut *shown, |value, step| child(value, step)) {
                Some(Value::Object(fields)) if *fields.get(last).unwrap_or(&Value::Null) == ours => {
                    match theirs {
                        Value::Null => fields.remove(last),
                        theirs => fields.insert(last.clone(), theirs),
                    };
                }
                Some(other) => {
                    if let Some(item) = child(other, last).filter(|item| **item == ours) {
                        *item = theirs;
                    }
                }
                None => {}
            }
        }
    }
}

fn child<'a>(value: &'a mut Value, step: &str) -> Option<&'a mut Value> {
    if value.is_array() { value.get_mut(step.parse::<usize>().ok()?) } else { value.get_mut(step) }
}
