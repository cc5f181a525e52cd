//! Splits a command into words as a shell does, for `--entrypoint`.

/// Splits at any white space outside quotes and escapes. Nothing is expanded, and `#` begins no comment.
pub fn words(text: &str) -> Result<Vec<String>, String> {
    let (mut words, mut start) = (Vec::new(), 0);
    // shlex itself would not split at a carriage return or a no-break space.
    for (end, space) in text.match_indices(char::is_whitespace).chain([(text.len(), " ")]) {
        let Some(word) = unquote(&text[start..end]) else { continue };
        words.extend((start < end).then_some(word));
        start = end + space.len();
    }
    (start > text.len()).then_some(words).ok_or_else(|| format!("unfinished quote or escape in {text:?}"))
}

/// `None` if the word ends within a quote or an escape.
fn unquote(word: &str) -> Option<String> {
    // shlex would drop a word that begins with `#`, and an escaped newline. No argument can contain a NUL.
    let guarded = format!("''{}", word.replace('\n', "\0"));
    Some(shlex::split(&guarded)?.concat().replace('\0', "\n"))
}

/// A command that [`words`] can split; returned as given.
pub fn command(text: &str) -> Result<String, String> {
    words(text).map(|_| text.to_owned())
}

/// The words of an `--entrypoint`. An empty one removes the image's entrypoint; Docker's API expresses this as a single
/// empty word.
pub fn entrypoint(text: &str) -> Result<Vec<String>, String> {
    let words = words(text).map_err(|e| format!("--entrypoint: {e}"))?;
    Ok(if words.is_empty() { vec![String::new()] } else { words })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_as_a_shell() {
        assert_eq!(
            words("/bin/sh -c 'a b' \"c \\\" d\" e\\ f ''").unwrap_or_default(),
            ["/bin/sh", "-c", "a b", "c \" d", "e f", ""]
        );
        assert_eq!(words("   "), Ok(vec![]));
        assert_eq!(entrypoint(""), Ok(vec![String::new()]));
        assert!(words("'a").is_err() && words("\"a").is_err() && words("a\\").is_err());
    }

    #[test]
    fn words_keep_hashes_and_escaped_newlines() {
        assert_eq!(words("-c #fff \"\\#\" a\\\nb\r\n").unwrap(), ["-c", "#fff", "\\#", "a\nb"]);
    }
}
