//! The options before an instruction's arguments. Its parser takes those that it knows, and the others are an error.

use crate::{Result, arguments::words, refuse};

/// Names, each with the text after its `=`.
pub struct Flags(Vec<(String, Option<String>)>);

impl Flags {
    /// Returns the options, and the arguments after them.
    pub fn parse(text: &str, escape: char) -> (Self, &str) {
        let (mut flags, mut rest) = (Vec::new(), text);
        while let Some(word) = words(rest, escape).next().filter(|word| word.starts_with("--")) {
            rest = rest.strip_prefix(word).unwrap_or_default().trim_start();
            let flag = unquoted(word.strip_prefix("--").unwrap_or_default(), escape);
            match flag.split_once('=') {
                Some((name, value)) => flags.push((name.to_owned(), Some(value.to_owned()))),
                None if flag.is_empty() => break,
                None => flags.push((flag, None)),
            }
        }
        (Self(flags), rest)
    }

    /// The values of an option that may be repeated.
    pub fn texts(&mut self, name: &str) -> Result<Vec<String>> {
        let value = |value| match value {
            Some(value) => Ok(value),
            None => refuse!("missing a value on flag: --{name}"),
        };
        self.take(name).into_iter().map(value).collect()
    }

    /// An empty value counts as none.
    pub fn text(&mut self, name: &str) -> Result<Option<String>> {
        Ok(only(name, self.texts(name)?)?.filter(|value| !value.is_empty()))
    }

    pub fn switch(&mut self, name: &str) -> Result<Option<bool>> {
        let Some(value) = only(name, self.take(name))? else { return Ok(None) };
        match value.as_deref().unwrap_or("true").to_ascii_lowercase().parse() {
            Ok(is_on) => Ok(Some(is_on)),
            Err(_) => refuse!("expecting boolean value for flag --{name}"),
        }
    }

    pub fn finish(self) -> Result<()> {
        match self.0.first() {
            Some((name, _)) => refuse!("unknown flag: --{name}"),
            None => Ok(()),
        }
    }

    fn take(&mut self, name: &str) -> Vec<Option<String>> {
        self.0.extract_if(.., |(own, _)| own == name).map(|(_, value)| value).collect()
    }
}

fn only<T>(name: &str, mut values: Vec<T>) -> Result<Option<T>> {
    if values.len() > 1 {
        refuse!("duplicate flag specified: --{name}");
    }
    Ok(values.pop())
}

fn unquoted(word: &str, escape: char) -> String {
    let (mut text, mut quote, mut chars) = (String::new(), None, word.chars());
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (_, c) if c == escape => text.extend(chars.next()),
            (_, c) => text.push(c),
        }
    }
    text
}
