//! Commands that are written as one string.

/// What a `#` at the beginning of a word means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    /// The rest of the line is left out.
    Comment,
    /// Nothing special.
    Literal,
}

const BLANKS: [char; 4] = [' ', '\t', '\r', '\n'];

/// Splits a command into words as Docker's client does. That is like a shell which expands nothing, except that a
/// backslash outside single quotes escapes any character: `"a\.b"` is `a.b`.
///
/// # Errors
/// The text ends within a quote or after a backslash.
pub fn split(text: &str, hash: Hash) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    // An empty word is one too, if it is quoted.
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        match (c, quote) {
            _ if quote == Some(c) => quote = None,
            ('\\', None | Some('"')) => {
                let escaped = rest.next().ok_or_else(|| format!("unfinished escape in {text:?}"))?;
                word.get_or_insert_default().push(escaped);
            }
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            ('#', None) if hash == Hash::Comment && word.is_none() => _ = rest.find(|c| *c == '\n'),
            (_, None) if BLANKS.contains(&c) => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err(format!("unfinished quote in {text:?}"));
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_those_of_dockers_client() {
        for (text, want) in [
            (r#"echo "a\.b" 'a\.b' a\.b"#, &["echo", "a.b", r"a\.b", "a.b"][..]),
            (
                r#"sh -c 'a "b"' "c \" 'd'" e\ f '' x""y"#,
                &["sh", "-c", "a \"b\"", "c \" 'd'", "e f", "", "xy"],
            ),
            ("a#b # c 'd\n e '#f' \\\n", &["a#b", "e", "#f", "\n"]),
            (" \t\r\n", &[]),
        ] {
            assert_eq!(split(text, Hash::Comment).unwrap_or_default(), want, "{text}");
        }
        assert_eq!(split("-c #fff", Hash::Literal).unwrap_or_default(), ["-c", "#fff"]);
        for unfinished in ["'a", "\"a\\\"", "a\\"] {
            assert!(split(unfinished, Hash::Comment).is_err(), "{unfinished}");
        }
    }
}
