//! Files in the syntax of `.env`: `NAME=value` or `NAME: value`, optionally after `export`.
//!
//! A bare value ends at the end of its line or at ` #`. One in quotes may span lines. Variables are replaced, except in single
//! quotes; double quotes know escapes such as `\n`. A name alone takes the environment's value.

use crate::{
    Dialect,
    budget::{Budget, Size},
    interpolate::{Environment, Failed, Interpolator, Noticed},
};

const BLANK: [char; 2] = [' ', '\t'];

/// Adds the variables of a text to `variables`. Values refer to those of `outer` first, then to those read so far.
///
/// # Errors
/// Names the line and the problem, but no value: it may be a secret.
pub(crate) fn read(
    text: &str,
    outer: &Environment,
    variables: &mut Environment,
    budget: &mut Budget,
    noticed: &mut Noticed,
) -> Result<(), String> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let done = text.len() - rest.len();
        let at_line = |what: String| {
            format!("line {}: {what}", text.bytes().take(done).filter(|byte| *byte == b'\n').count() + 1)
        };
        if rest.starts_with('#') {
            rest = line(rest).1.trim_start();
            continue;
        }
        let (name, template, next) = assignment(rest).map_err(at_line)?;
        let value = match template {
            Some(template) => {
                let (environments, dialect) = (&[outer, &*variables], Dialect::Compose);
                Interpolator { environments, dialect, budget, noticed }.text(&template).map(Some)
            }
            None => {
                let own = outer.get(name);
                budget
                    .spend(own.map(Size::of).unwrap_or_default())
                    .map(|()| own.cloned())
                    .map_err(Failed::Limit)
            }
        };
        let value = value.map_err(|failed| match failed {
            Failed::Form => format!("the value of {name} has an invalid ${{...}}: put it in single quotes"),
            Failed::Missing(what) => what,
            Failed::Limit(what) => format!("{name} with its variables {what}"),
        });
        variables.extend(value.map_err(at_line)?.map(|value| (name.to_owned(), value)));
        rest = next.trim_start();
    }
    Ok(())
}

/// The first line and the others.
fn line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// The name at the start of the text, its value with `$$` for each dollar sign that stays, and the rest of the text.
fn assignment(text: &str) -> Result<(&str, Option<String>, &str), String> {
    let exported = text.strip_prefix("export").filter(|rest| rest.starts_with(BLANK));
    let text = exported.map_or(text, |rest| rest.trim_start_matches(BLANK));
    let is_of_name = |c: char| c.is_alphanumeric() || "_.-/[]".contains(c);
    let (name, rest) = text.split_at(text.find(|c| !is_of_name(c)).unwrap_or(text.len()));
    let rest = rest.trim_start_matches(BLANK);
    let value = match rest.strip_prefix(['=', ':']) {
        Some(value) if !name.is_empty() => value.trim_start_matches(BLANK),
        None if !name.is_empty() && ends_line(rest) => return Ok((name, None, line(rest).1)),
        _ => return Err("expected NAME=value, where the name has letters, digits, '_', '.' and '-'".into()),
    };
    let Some(quote) = value.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
        let (value, rest) = line(value);
        let value = value.split_once(" #").map_or(value, |(value, _)| value);
        return Ok((name, Some(value.trim_end().to_owned()), rest));
    };
    let (value, rest) =
        quoted(value, quote).ok_or_else(|| format!("the value of {name} has no closing {quote}"))?;
    if !ends_line(rest.trim_start_matches(BLANK)) {
        return Err(format!(
            "the value of {name} goes on after its closing {quote}: write \\{quote} for one within it"
        ));
    }
    Ok((name, Some(value), line(rest).1))
}

fn ends_line(text: &str) -> bool {
    text.is_empty() || text.starts_with(['\n', '#'])
}

/// The value in the quotes that the text starts with, and what follows them.
fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut chars, mut value) = (text.get(1..)?.chars(), String::new());
    loop {
        match (chars.next()?, quote) {
            (c, _) if c == quote => return Some((value, chars.as_str())),
            ('$', '\'') => value += "$$",
            ('\\', _) => match (chars.next()?, quote) {
                (c, _) if c == quote => value.push(c),
                ('$', '"') => value += "$$",
                ('$', _) => value += "\\$$",
                ('a', '"') => value.push('\x07'),
                ('b', '"') => value.push('\x08'),
                ('f', '"') => value.push('\x0c'),
                ('v', '"') => value.push('\x0b'),
                ('0', '"') => {
                    match chars.as_str().get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
                        Some(code) => {
                            value.push(code.into());
                            chars.nth(2);
                        }
                        None => value += "\\0",
                    }
                }
                ('n', '"') => value.push('\n'),
                ('r', '"') => value.push('\r'),
                ('t', '"') => value.push('\t'),
                ('\\', '"') => value.push('\\'),
                (c, _) => value.extend(['\\', c]),
            },
            (c, _) => value.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Environment, String> {
        let (outer, mut variables) = ([("SHELL".to_owned(), "outer".to_owned())].into(), Environment::new());
        read(text, &outer, &mut variables, &mut Budget::default(), &mut Noticed::default())?;
        Ok(variables)
    }

    #[test]
    fn values_are_those_that_compose_reads() {
        for (text, want) in [
            ("\u{feff}# comment\r\n\r\nexport A=1 # one\r\n", "1"),
            ("B=1\nA = \"x\\ny $B \\$B \\\" \\q\" # two", "x\ny 1 $B \" \\q"),
            ("A='a\\'b $B\\n'", "a'b $B\\n"),
            ("A=\"two\r\nlines\"", "two\nlines"),
            ("A=a#b\\n", "a#b\\n"),
            ("A: as in YAML", "as in YAML"),
            ("A=${B:-z}$$ pa$1s$", "z$ pa$1s$"),
            ("A=1\nA=\nB", ""),
            ("SHELL=own\nA=$SHELL", "outer"),
        ] {
            assert_eq!(parsed(text).map(|all| all["A"].clone()), Ok(want.into()), "{text}");
        }
        assert_eq!(parsed("SHELL\nUNSET"), parsed("SHELL=outer"));
    }

    #[test]
    fn errors_name_the_line_and_no_value() {
        let doubling = format!("A=hush\n{}", "A=$A$A\n".repeat(40));
        for (text, want) in [
            ("A=1\n\nB C=hush", "line 3: expected NAME=value"),
            ("=hush", "line 1: expected NAME=value"),
            ("A='1\n2'\nB=\"hush", "line 3: the value of B has no closing \""),
            ("A='it's hush'", "line 1: the value of A goes on"),
            ("A=hush${", "line 1: the value of A has an invalid"),
            (&doubling, "A with its variables makes the stack larger"),
        ] {
            let error = parsed(text).unwrap_err();
            assert!(error.contains(want) && !error.contains("hush"), "{error}");
        }
    }
}
