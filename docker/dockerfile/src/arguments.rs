//! The forms that the arguments of instructions have.

use serde_json::Value;

use crate::{Result, refuse};

/// What `RUN`, `CMD`, `ENTRYPOINT` and `HEALTHCHECK` run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandLine {
    /// A program with its arguments.
    Exec(Vec<String>),
    Shell(String),
}

impl CommandLine {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        Ok(json_list(text)?.map_or_else(|| Self::Shell(text.to_owned()), Self::Exec))
    }

    /// The program with its arguments. `shell` is the image's, and empty if that names none.
    pub fn words(&self, shell: &[String]) -> Vec<String> {
        match (self, shell) {
            (Self::Exec(words), _) => words.clone(),
            (Self::Shell(text), []) => vec!["/bin/sh".to_owned(), "-c".to_owned(), text.clone()],
            (Self::Shell(text), shell) => [shell, &[text.clone()]].concat(),
        }
    }
}

/// `None` if the text is no JSON array, such as the shell's `[ -e x ]`.
pub fn json_list(text: &str) -> Result<Option<Vec<String>>> {
    let Ok(list @ Value::Array(_)) = serde_json::from_str(text) else { return Ok(None) };
    match serde_json::from_value(list) {
        Ok(words) => Ok(Some(words)),
        Err(_) => refuse!("when using JSON array syntax, arrays must be comprised of strings only"),
    }
}

/// A JSON array, or words between spaces. Quotes do not hold the latter together.
pub fn list(text: &str) -> Result<Vec<String>> {
    Ok(json_list(text)?.unwrap_or_else(|| text.split_whitespace().map(str::to_owned).collect()))
}

/// The first word of a text, and the rest.
pub fn first_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

/// Splits at spaces that are neither quoted nor escaped, and keeps quotes and escape characters.
pub fn words(text: &str, escape: char) -> impl Iterator<Item = &str> {
    let (mut quote, mut is_escaped) = (None, false);
    let is_gap = move |c: char| {
        match (std::mem::take(&mut is_escaped), quote, c) {
            (true, ..) => {}
            (_, None | Some('"'), c) if c == escape => is_escaped = true,
            (_, None, '"' | '\'') => quote = Some(c),
            (_, Some(open), c) if open == c => quote = None,
            (_, None, c) => return c.is_whitespace(),
            (_, Some(_), _) => {}
        }
        false
    };
    text.split(is_gap).filter(|word| !word.is_empty())
}

/// The arguments of `ENV` or `LABEL`: `a=b c="d e"`, or the old form `a b c`.
pub fn pairs(instruction: &str, text: &str, escape: char) -> Result<Vec<(String, String)>> {
    if words(text, escape).next().is_some_and(|first| !first.contains('=')) {
        return match first_word(text) {
            (_, "") => refuse!("{instruction} must have two arguments"),
            (name, value) => Ok(vec![(name.to_owned(), value.to_owned())]),
        };
    }
    let pair = |word: &str| match word.split_once('=') {
        None => refuse!("Syntax error - can't find = in {word:?}. Must be of the form: name=value"),
        Some(("", _)) => refuse!("{instruction} names can not be blank"),
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
    };
    words(text, escape).map(pair).collect()
}
