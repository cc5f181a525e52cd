//! Expands variables in the arguments of instructions, and splits them into words.

use super::dockerfile::Instruction;

/// How deeply variables may be nested: `${A:-${B:-c}}` has two levels.
const DEEPEST: usize = 32;

/// Returns the value of a variable.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Splits a text at spaces that are neither quoted nor escaped, and expands variables. Values of variables are not split.
///
/// # Errors
/// A quote or brace is not closed, a modifier is unknown, or variables are nested too deeply.
pub fn words(text: &str, lookup: Lookup<'_>) -> Result<Vec<String>, String> {
    read(text, lookup, true, 0)
}

/// The same without splitting.
///
/// # Errors
/// As for [`words`].
pub fn whole(text: &str, lookup: Lookup<'_>) -> Result<String, String> {
    Ok(read(text, lookup, false, 0)?.pop().unwrap_or_default())
}

/// Expands the variables of a here-document, in which quotes are ordinary characters.
///
/// # Errors
/// As for [`words`].
pub fn document(text: &str, lookup: Lookup<'_>) -> Result<String, String> {
    let (mut expanded, mut rest) = (String::new(), text.chars().peekable());
    while let Some(c) = rest.next() {
        match c {
            '\\' => expanded.push(rest.next_if(|next| matches!(next, '$' | '\\')).unwrap_or(c)),
            '$' => expanded += &variable(&mut rest, lookup, 0)?,
            c => expanded.push(c),
        }
    }
    Ok(expanded)
}

/// The text of an instruction that changes the configuration, with variables expanded.
pub fn settings(instruction: &Instruction, lookup: Lookup<'_>) -> Result<String, String> {
    let (word, rest) = (instruction.word.as_str(), instruction.rest.as_str());
    let rest = match word {
        "ENV" | "LABEL" => {
            let all = words(rest, lookup)?;
            match all.first() {
                // `ENV NAME some text`.
                Some(name) if !name.contains('=') => {
                    let value = rest.split_once(char::is_whitespace).map_or("", |(_, value)| value.trim());
                    pair(name, &whole(value, lookup)?)
                }
                _ => {
                    let pairs = all.iter().map(|word| match word.split_once('=') {
                        Some((name, value)) => pair(name, value),
                        None => word.clone(),
                    });
                    pairs.collect::<Vec<_>>().join(" ")
                }
            }
        }
        "VOLUME" if rest.starts_with('[') => rest.to_owned(),
        "EXPOSE" | "VOLUME" => words(rest, lookup)?.join(" "),
        "WORKDIR" | "USER" | "STOPSIGNAL" => whole(rest, lookup)?,
        _ => rest.to_owned(),
    };
    Ok(format!("{word} {rest}"))
}

/// `NAME="value"`, as in instructions.
pub fn pair(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

/// `depth`: the current level of nested variables.
fn read(text: &str, lookup: Lookup<'_>, split: bool, depth: usize) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (Some('\''), c) => word.get_or_insert_default().push(c),
            (Some(_), '\\') if !matches!(rest.peek(), Some('"' | '\\' | '$')) => {
                word.get_or_insert_default().push(c)
            }
            (_, '\\') => word.get_or_insert_default().extend(rest.next()),
            (_, '$') => {
                let value = variable(&mut rest, lookup, depth)?;
                word.get_or_insert_default().push_str(&value);
            }
            (None, c) if split && c.is_whitespace() => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err(format!("unexpected end of statement while looking for matching quote: {text}"));
    }
    words.extend(word);
    Ok(words)
}

/// Expands what follows a `$`: `NAME`, `{NAME}`, `{NAME:-other}`, `{NAME:+other}`, and the same without the colon.
fn variable(
    rest: &mut std::iter::Peekable<std::str::Chars<'_>>,
    lookup: Lookup<'_>,
    depth: usize,
) -> Result<String, String> {
    let is_name = |c: &char| c.is_ascii_alphanumeric() || *c == '_';
    let name = |rest: &mut std::iter::Peekable<std::str::Chars<'_>>| {
        let mut name = String::new();
        while let Some(c) = rest.next_if(is_name) {
            name.push(c);
        }
        name
    };
    if rest.next_if_eq(&'{').is_none() {
        return Ok(match name(rest) {
            name if name.is_empty() => "$".to_owned(),
            name => lookup(&name).unwrap_or_default(),
        });
    }
    let name = name(rest);
    let (mut other, mut open) = (String::new(), 1);
    for c in rest.by_ref() {
        match c {
            '{' => open += 1,
            '}' => open -= 1,
            _ => {}
        }
        if open == 0 {
            break;
        }
        other.push(c);
    }
    if open != 0 {
        return Err("syntax error: missing '}'".to_owned());
    }
    let value = lookup(&name);
    let (value, modifier) = match other.strip_prefix(':') {
        Some(modifier) => (value.filter(|value| !value.is_empty()), modifier),
        None => (value, other.as_str()),
    };
    let instead = |text: &str| match depth {
        DEEPEST.. => Err(format!("more than {DEEPEST} variables stand within each other")),
        _ => Ok(read(text, lookup, false, depth + 1)?.pop().unwrap_or_default()),
    };
    let mut letters = modifier.chars();
    match (letters.next(), letters.as_str()) {
        (None, _) => Ok(value.unwrap_or_default()),
        (Some('-'), other) => value.map_or_else(|| instead(other), Ok),
        (Some('+'), other) => value.map_or_else(|| Ok(String::new()), |_| instead(other)),
        (Some('?'), other) => value.ok_or_else(|| format!("{name}: {other}")),
        (Some(modifier), _) => Err(format!("unsupported modifier ({modifier}) in substitution")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn known(name: &str) -> Option<String> {
        match name {
            "A" => Some("one two".to_owned()),
            "E" => Some(String::new()),
            _ => None,
        }
    }

    #[test]
    fn variables_are_filled_in_and_never_split() {
        for (text, expected) in [
            ("x=$A y", &["x=one two", "y"][..]),
            ("'$A' \"$A\" \\$A", &["$A", "one two", "$A"]),
            ("${A}s ${B:-b c} ${B-$A} ${E:-e} ${E-e}", &["one twos", "b c", "one two", "e", ""]),
            ("${A:+set} ${B+set}z $ a\\ b", &["set", "z", "$", "a b"]),
            ("", &[]),
        ] {
            assert_eq!(words(text, &known).unwrap(), expected, "{text}");
        }
        assert_eq!(whole("/srv/$A x", &known).unwrap(), "/srv/one two x");
        for bad in ["\"x", "${A", "${A:%x}", "${A:ä}", "${B?is missing}"] {
            assert!(words(bad, &known).is_err(), "{bad}");
        }
        let nested = |n: usize| words(&format!("{}x{}", "${B:-".repeat(n), "}".repeat(n)), &known);
        assert_eq!(nested(DEEPEST).unwrap(), ["x"]);
        assert!(nested(1000).is_err());
    }

    #[test]
    fn a_pair_is_read_as_it_was() {
        for value in ["plain", "two words", "a\"b\\c", "$HOME"] {
            let line = pair("N", value).replace('$', "\\$");
            assert_eq!(words(&line, &known).unwrap(), [format!("N={value}")]);
        }
    }
}
