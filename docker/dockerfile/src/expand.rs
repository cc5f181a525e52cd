//! Fills in variables, and removes quotes and escape characters, much as a shell does.

use std::{collections::BTreeMap, iter::Peekable, str::Chars};

use regex::Regex;

use crate::{Error, Result, lines::BACKSLASH, refuse};

/// How deeply variables may be nested: `${A:-${B:-c}}` has two levels.
const MAX_DEPTH: usize = 32;
/// A few lines that each double a value would fill the memory.
const MAX_VALUE_BYTES: usize = 1 << 20;

pub type Variables = BTreeMap<String, String>;

/// Expands texts with the variables at one place of a Dockerfile.
#[derive(Clone, Copy)]
pub struct Expander<'a> {
    escape: char,
    variables: &'a Variables,
}

impl<'a> Expander<'a> {
    pub fn new(escape: char, variables: &'a Variables) -> Self {
        Self { escape, variables }
    }

    /// # Errors
    /// A quote or a brace is not closed, a modifier is unknown, or a required variable is not set.
    pub fn word(&self, text: &str) -> Result<String> {
        self.read(text, true)
    }

    /// The content of a here-document, in which quotes are ordinary characters.
    pub(crate) fn document(&self, text: &str) -> Result<String> {
        Self { escape: BACKSLASH, ..*self }.read(text, false)
    }

    pub(crate) fn each(&self, texts: &[String]) -> Result<Vec<String>> {
        texts.iter().map(|text| self.word(text)).collect()
    }

    fn read(&self, text: &str, has_quotes: bool) -> Result<String> {
        let mut reader = Reader { expander: *self, rest: text.chars().peekable(), has_quotes, depth: 0 };
        let read = reader.until(None, Escapes::Removed);
        read.map_err(|error| Error(format!("failed to process {text:?}: {error}")))
    }
}

/// In a pattern they stay, to tell `\*` from `*`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Escapes {
    Removed,
    Kept,
}

struct Reader<'a> {
    expander: Expander<'a>,
    rest: Peekable<Chars<'a>>,
    has_quotes: bool,
    depth: usize,
}

impl Reader<'_> {
    /// Reads up to this character, or to the end.
    fn until(&mut self, end: Option<char>, escapes: Escapes) -> Result<String> {
        let is_quoted = end == Some('"');
        let mut text = String::new();
        loop {
            match self.rest.next() {
                next if next == end => return Ok(text),
                None if is_quoted => {
                    refuse!("unexpected end of statement while looking for matching double-quote")
                }
                None => refuse!("syntax error: missing '{}'", end.unwrap_or_default()),
                Some('$') => append(&mut text, &self.variable()?)?,
                Some('"') if self.has_quotes => append(&mut text, &self.until(Some('"'), escapes)?)?,
                Some('\'') if self.has_quotes && !is_quoted => text += &self.single_quoted()?,
                Some(escape) if escape == self.expander.escape => {
                    let escaped = self.rest.next_if(|next| !is_quoted || ['"', '$', escape].contains(next));
                    if escapes == Escapes::Kept || (is_quoted && escaped.is_none()) {
                        text.push(escape);
                    }
                    text.extend(escaped);
                }
                Some(c) => text.push(c),
            }
        }
    }

    fn single_quoted(&mut self) -> Result<String> {
        let text = self.all(|c| c != '\'');
        match self.rest.next() {
            Some(_) => Ok(text),
            None => refuse!("unexpected end of statement while looking for matching single-quote"),
        }
    }

    fn all(&mut self, is_wanted: impl Fn(char) -> bool) -> String {
        std::iter::from_fn(|| self.rest.next_if(|c| is_wanted(*c))).collect()
    }

    fn skip(&mut self, c: char) -> bool {
        self.rest.next_if_eq(&c).is_some()
    }

    /// The shell's `$1` and `$@` are variables too, which are never set.
    fn name(&mut self) -> String {
        match self.rest.peek() {
            Some('0'..='9') => self.all(|c| c.is_ascii_digit()),
            Some('@' | '*' | '#' | '?' | '-' | '$' | '!') => self.rest.next().into_iter().collect(),
            _ => self.all(|c| c.is_alphanumeric() || c == '_'),
        }
    }

    /// What follows a `$`.
    fn variable(&mut self) -> Result<String> {
        let has_braces = self.skip('{');
        let name = self.name();
        let value = self.expander.variables.get(&name).map(String::as_str);
        match (name.is_empty(), has_braces) {
            (true, true) => refuse!("syntax error: bad substitution"),
            (true, false) => return Ok("$".to_owned()),
            (false, false) => return Ok(value.unwrap_or_default().to_owned()),
            (false, true) => {}
        }
        if self.depth == MAX_DEPTH {
            refuse!("more than {MAX_DEPTH} variables stand within each other");
        }
        self.depth += 1;
        let modified = self.modified(&name, value);
        self.depth -= 1;
        modified
    }

    /// What follows `${NAME`.
    fn modified(&mut self, name: &str, value: Option<&str>) -> Result<String> {
        let has_colon = self.skip(':');
        let set = value.filter(|value| !(has_colon && value.is_empty()));
        let value = value.unwrap_or_default();
        match self.rest.next() {
            None => refuse!("syntax error: missing '}}'"),
            Some(modifier @ ('-' | '+' | '?')) => {
                let word = self.until(Some('}'), Escapes::Removed)?;
                match (modifier, set) {
                    ('-', None) | ('+', Some(_)) => Ok(word),
                    ('+', None) => Ok(String::new()),
                    ('?', None) if word.is_empty() => refuse!("{name}: is not allowed to be unset or empty"),
                    ('?', None) => refuse!("{name}: {word}"),
                    _ => Ok(value.to_owned()),
                }
            }
            Some(modifier) if has_colon => refuse!("unsupported modifier (:{modifier}) in substitution"),
            Some('}') => Ok(value.to_owned()),
            Some(side @ ('#' | '%')) => {
                let is_longest = self.skip(side);
                let pattern = self.until(Some('}'), Escapes::Kept)?;
                let expression = match (side, is_longest) {
                    ('#', false) => format!("^{}(.*)$", translated(&pattern, ".*?")?),
                    ('#', true) => format!("^{}(.*)$", translated(&pattern, ".*")?),
                    (_, false) => format!("^(.*){}$", translated(&pattern, ".*")?),
                    (_, true) => format!("^(.*?){}$", translated(&pattern, ".*")?),
                };
                let left = compiled(&expression)?.captures(value).and_then(|found| found.get(1));
                Ok(left.map_or(value, |left| left.as_str()).to_owned())
            }
            Some('/') => {
                let times = if self.skip('/') { usize::MAX } else { 1 };
                let pattern = compiled(&translated(&self.until(Some('/'), Escapes::Kept)?, ".*")?)?;
                let replacement = self.until(Some('}'), Escapes::Kept)?;
                let mut text = String::new();
                for (number, part) in pattern.splitn(value, times.saturating_add(1)).enumerate() {
                    append(&mut text, if number == 0 { "" } else { &replacement })?;
                    text += part;
                }
                Ok(text)
            }
            Some(modifier) => refuse!("unsupported modifier ({modifier}) in substitution"),
        }
    }
}

fn append(text: &mut String, more: &str) -> Result<()> {
    if text.len() + more.len() > MAX_VALUE_BYTES {
        refuse!("the value is longer than {MAX_VALUE_BYTES} bytes");
    }
    text.push_str(more);
    Ok(())
}

/// A pattern with `*` and `?` as a regular expression.
fn translated(pattern: &str, star: &str) -> Result<String> {
    let (mut expression, mut chars) = (String::new(), pattern.chars());
    let literal = |c: char| regex::escape(&c.to_string());
    while let Some(c) = chars.next() {
        match c {
            '*' => expression += star,
            '?' => expression += ".",
            '\\' => match chars.next() {
                Some(c @ ('*' | '?' | '\\' | '}' | '/')) => expression += &literal(c),
                None => expression += &literal(c),
                Some(_) => refuse!("invalid escape in the pattern {pattern}"),
            },
            c => expression += &literal(c),
        }
    }
    Ok(expression)
}

fn compiled(expression: &str) -> Result<Regex> {
    Regex::new(&format!("(?s){expression}")).map_err(|error| Error(format!("invalid pattern: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn word(text: &str) -> Result<String> {
        let variables = [("A", "one two"), ("E", ""), ("V", "v1.2.3")];
        let variables = Variables::from(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Expander::new(BACKSLASH, &variables).word(text)
    }

    #[test]
    fn variables_are_filled_in_unless_quoted_or_escaped() {
        for (text, expected) in [
            (r#"'$A' "$A \x" \$A $ $1a"#, r"$A one two \x $A $ a"),
            ("${A}s ${B:-b c} ${B-$A} ${E:-e}${E-e}", "one twos b c one two e"),
            (r"${A:+set}${B+set} ${B:-\${A}:}", "set ${A:}"),
        ] {
            assert_eq!(word(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn patterns_trim_and_replace() {
        let text = "${V#v} ${V#*.} ${V##*.} ${V%.*} ${V%%.*} ${V%x} ${V/./-} ${V//./} ${V/2*/$E}";
        assert_eq!(word(text).unwrap(), "1.2.3 2.3 3 v1.2 v1 v1.2.3 v1-2.3 v123 v1.");
    }

    #[test]
    fn wrong_and_boundless_texts_are_refused() {
        let nested = |n: usize| format!("{}x{}", "${B:-".repeat(n), "}".repeat(n));
        assert_eq!(word(&nested(MAX_DEPTH)).unwrap(), "x");
        for bad in [
            "\"x",
            "'x",
            "${A",
            "${}",
            "${A:%x}",
            "${Aä^}",
            "${B?is missing}",
            &nested(1000),
            &"$A".repeat(1 << 18),
        ] {
            assert!(word(bad).is_err(), "{bad:.20}");
        }
    }
}
