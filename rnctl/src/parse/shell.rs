//! Splits a command into words as a shell does, for `--entrypoint`.

use proto::parse::words::{Hash, split};

/// Splits as Docker's client does, except that `#` begins no comment.
pub fn words(text: &str) -> Result<Vec<String>, String> {
    split(text, Hash::Literal)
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
        assert_eq!(words("-c #fff \"\\#\" a\\\nb\r\n").unwrap(), ["-c", "#fff", "#", "a\nb"]);
    }
}
