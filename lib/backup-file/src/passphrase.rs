//! Passphrases, and the keys that are derived from them.

use std::{fmt, num::NonZeroU32, str::FromStr};

use ring::{
    aead::{AES_256_GCM, LessSafeKey, UnboundKey},
    pbkdf2,
};

/// Longest passphrase in bytes.
const LONGEST: usize = 1024;

/// One line of text.
#[derive(Clone, PartialEq, Eq)]
pub struct Passphrase(String);

/// Why a text is no passphrase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PassphraseError {
    /// Probably a variable that was not set.
    #[error("the passphrase is empty")]
    Empty,
    /// Taking its first line could make a weak passphrase of a strong key.
    #[error("the passphrase has several lines: give only one")]
    Lines,
    /// Probably the wrong file.
    #[error("the passphrase is longer than {LONGEST} bytes")]
    Long,
}

impl FromStr for Passphrase {
    type Err = PassphraseError;

    /// Line ends after the text are not part of it. Spaces are.
    fn from_str(text: &str) -> Result<Self, PassphraseError> {
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err(PassphraseError::Empty),
            line if line.contains('\n') => Err(PassphraseError::Lines),
            line if line.len() > LONGEST => Err(PassphraseError::Long),
            line => Ok(Self(line.to_owned())),
        }
    }
}

impl Passphrase {
    /// The text, to send it to a daemon.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Slow on purpose.
    pub(crate) fn key(&self, rounds: NonZeroU32, salt: &[u8]) -> Option<LessSafeKey> {
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, salt, self.0.as_bytes(), &mut key);
        UnboundKey::new(&AES_256_GCM, &key).ok().map(LessSafeKey::new)
    }
}

impl fmt::Debug for Passphrase {
    // It must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passphrase(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passphrase_is_one_line_however_that_ends() {
        for text in [" a b ", " a b \n", " a b \r\n", " a b \n\n"] {
            assert_eq!(text.parse(), Ok(Passphrase(" a b ".into())), "{text:?}");
        }
        assert_eq!("\r\n".parse::<Passphrase>(), Err(PassphraseError::Empty));
        assert_eq!("a\nb\n".parse::<Passphrase>(), Err(PassphraseError::Lines));
        assert_eq!("a".repeat(LONGEST + 1).parse::<Passphrase>(), Err(PassphraseError::Long));
    }
}
