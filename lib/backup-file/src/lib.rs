//! The file that holds a backup: its version, checksum and encryption. It knows nothing of the content.
//!
//! | bytes | field | |
//! |---|---|---|
//! | 10 | `rn backup\n` | |
//! | 4 | version | numbers are big-endian |
//! | 8 | length of the file | |
//! | 4 | rounds of PBKDF2-HMAC-SHA256 | 0 = not encrypted |
//! | 16 | salt | |
//! | any | content | if encrypted: AES-256-GCM, which also authenticates the fields above |
//! | 32 | SHA-256 of all of the above | |
//!
//! Later versions must keep the first three fields and the last. So damage is told from a newer version, and from a wrong
//! passphrase.

mod passphrase;

use std::{
    io::{self, Read},
    num::NonZeroU32,
};

use ring::{
    aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce},
    digest::{SHA256, SHA256_OUTPUT_LEN as CHECKSUM, digest},
    rand::{SecureRandom, SystemRandom},
};

pub use passphrase::{Passphrase, PassphraseError};

const MAGIC: &[u8] = b"rn backup\n";
const VERSION: u32 = 1;

// Where the fields begin.
const AT_VERSION: usize = MAGIC.len();
const AT_LENGTH: usize = AT_VERSION + 4;
const AT_ROUNDS: usize = AT_LENGTH + 8;
const AT_SALT: usize = AT_ROUNDS + 4;
const AT_CONTENT: usize = AT_SALT + SALT;
const SALT: usize = 16;

/// Largest file in bytes. It is held in memory, like the state that it comes from.
const LARGEST: u64 = 4 << 30;
/// Rounds of new files.
const ROUNDS: NonZeroU32 = NonZeroU32::new(1_000_000).unwrap();
/// Most rounds that a file may ask for.
const MOST_ROUNDS: u32 = 20_000_000;

/// Why a file cannot be made, read or opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The reader failed.
    #[error("cannot read the backup: {0}")]
    Io(#[from] io::Error),
    /// It does not begin like a backup.
    #[error("this is not a file of 'rnctl swarm backup'")]
    Foreign,
    /// It is not as it was written.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// It is intact, but of a later version.
    #[error("the backup has format {0}, and this version of rn reads none above {VERSION}")]
    Newer(u32),
    /// It could not be read again.
    #[error("the backup would be larger than {} GiB", LARGEST >> 30)]
    TooLarge,
    /// No passphrase was given.
    #[error("the backup is encrypted")]
    Encrypted,
    /// A passphrase was given. Whoever expects it to vouch for the file must learn that it does not.
    #[error("the backup is not encrypted, but a passphrase was given")]
    NotEncrypted,
    /// The checksum is right, so the passphrase is to blame.
    #[error("the passphrase is wrong; the backup itself is intact")]
    WrongPassphrase,
    /// No random bytes are available.
    #[error("cannot encrypt the backup: the system provides no random bytes")]
    Random,
}

impl Error {
    /// What the user can do.
    pub fn help(&self) -> Option<&'static str> {
        match self {
            Error::Foreign => {
                Some("an archive of the directory swarm is unpacked instead: see the guide on recovery")
            }
            Error::Damaged(_) => Some("use another copy, or an earlier backup"),
            Error::Newer(_) => Some("upgrade rn on this machine"),
            Error::Encrypted => Some("give its passphrase: --passphrase-file FILE"),
            Error::NotEncrypted => Some("if it is the right file, leave out the passphrase"),
            Error::Io(_) | Error::TooLarge | Error::WrongPassphrase | Error::Random => None,
        }
    }
}

/// A whole file of a known version, whose checksum is right.
pub struct BackupFile(Vec<u8>);

impl BackupFile {
    /// Makes a file of `content`.
    ///
    /// # Errors
    /// The content is too large, or cannot be encrypted.
    pub fn seal(mut content: Vec<u8>, passphrase: Option<&Passphrase>) -> Result<Self, Error> {
        let (mut rounds, mut salt, mut tag) = (0, [0; SALT], 0);
        if passphrase.is_some() {
            (rounds, tag) = (ROUNDS.get(), AES_256_GCM.tag_len());
            SystemRandom::new().fill(&mut salt).map_err(|_| Error::Random)?;
        }
        let length = (AT_CONTENT + content.len() + tag + CHECKSUM) as u64;
        if length > LARGEST {
            return Err(Error::TooLarge);
        }
        let head =
            [MAGIC, &VERSION.to_be_bytes(), &length.to_be_bytes(), &rounds.to_be_bytes(), &salt].concat();
        if let Some(passphrase) = passphrase {
            let key = passphrase.key(ROUNDS, &salt).ok_or(Error::Random)?;
            key.seal_in_place_append_tag(nonce(), Aad::from(&head), &mut content)
                .map_err(|_| Error::Random)?;
        }
        content.splice(..0, head);
        content.extend_from_slice(digest(&SHA256, &content).as_ref());
        Ok(Self(content))
    }

    /// Reads a file, and no more than its first bytes announce.
    ///
    /// # Errors
    /// It is no backup, damaged or newer.
    pub fn read(mut from: impl Read) -> Result<Self, Error> {
        let damaged = |how: String| Err(Error::Damaged(how));
        let mut bytes = Vec::new();
        from.by_ref().take(AT_ROUNDS as u64).read_to_end(&mut bytes)?;
        if !bytes.starts_with(MAGIC) && !MAGIC.starts_with(&bytes) {
            return Err(Error::Foreign);
        }
        if bytes.len() < AT_ROUNDS {
            return damaged(format!("it ends after {} bytes", bytes.len()));
        }
        let length = u64::from_be_bytes(field(&bytes, AT_LENGTH));
        if !((AT_CONTENT + CHECKSUM) as u64..=LARGEST).contains(&length) {
            return damaged(format!("it claims to have {length} bytes"));
        }
        from.take(length + 1 - AT_ROUNDS as u64).read_to_end(&mut bytes)?;
        match bytes.len() as u64 {
            found if found < length => return damaged(format!("it ends after {found} of {length} bytes")),
            found if found > length => return damaged(format!("it continues after its {length} bytes")),
            _ => {}
        }
        let (summed, checksum) = bytes.split_at(bytes.len() - CHECKSUM);
        if digest(&SHA256, summed).as_ref() != checksum {
            return damaged("its checksum does not match".into());
        }
        let file = Self(bytes);
        match (u32::from_be_bytes(field(&file.0, AT_VERSION)), file.rounds()) {
            (version, _) if version > VERSION => Err(Error::Newer(version)),
            (_, rounds) if rounds > MOST_ROUNDS => damaged(format!("its key would take {rounds} rounds")),
            _ => Ok(file),
        }
    }

    fn rounds(&self) -> u32 {
        u32::from_be_bytes(field(&self.0, AT_ROUNDS))
    }

    /// Whether it takes a passphrase.
    pub fn is_encrypted(&self) -> bool {
        self.rounds() != 0
    }

    /// The content.
    ///
    /// # Errors
    /// The passphrase is missing, wrong, or of no use.
    pub fn open(self, passphrase: Option<&Passphrase>) -> Result<Vec<u8>, Error> {
        let (rounds, mut bytes) = (NonZeroU32::new(self.rounds()), self.0);
        bytes.truncate(bytes.len() - CHECKSUM);
        let head: Vec<u8> = bytes.drain(..AT_CONTENT).collect();
        match (rounds, passphrase) {
            (None, None) => Ok(bytes),
            (None, Some(_)) => Err(Error::NotEncrypted),
            (Some(_), None) => Err(Error::Encrypted),
            (Some(rounds), Some(passphrase)) => {
                let key = passphrase.key(rounds, &head[AT_SALT..]);
                let opened =
                    key.and_then(|key| key.open_in_place(nonce(), Aad::from(&head), &mut bytes).ok());
                let length = opened.ok_or(Error::WrongPassphrase)?.len();
                bytes.truncate(length);
                Ok(bytes)
            }
        }
    }

    /// The file as it is stored.
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

/// Each file has a salt, and so a key, of its own, which is used once.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// The caller has checked the length.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|n| bytes[at + n])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(passphrase: Option<&Passphrase>) -> Vec<u8> {
        BackupFile::seal(b"content".to_vec(), passphrase).unwrap().into_bytes()
    }

    /// A file with another number in a field, and a checksum that matches.
    fn rewritten(mut bytes: Vec<u8>, at: usize, number: u32) -> Vec<u8> {
        bytes[at..at + 4].copy_from_slice(&number.to_be_bytes());
        bytes.truncate(bytes.len() - CHECKSUM);
        [&bytes, digest(&SHA256, &bytes).as_ref()].concat()
    }

    #[test]
    fn file_opens_with_its_passphrase_only() {
        let [right, wrong] = ["right", "wrong"].map(|text| text.parse::<Passphrase>().unwrap());
        let open = |bytes: &[u8], passphrase| BackupFile::read(bytes).unwrap().open(passphrase);
        let (plain, encrypted) = (sealed(None), sealed(Some(&right)));
        assert!(!encrypted.windows(7).any(|bytes| bytes == b"content"));
        assert_eq!(open(&plain, None).unwrap(), b"content");
        assert_eq!(open(&encrypted, Some(&right)).unwrap(), b"content");
        assert!(matches!(open(&encrypted, Some(&wrong)), Err(Error::WrongPassphrase)));
        assert!(matches!(open(&encrypted, None), Err(Error::Encrypted)));
        assert!(matches!(open(&plain, Some(&right)), Err(Error::NotEncrypted)));
    }

    #[test]
    fn file_with_any_damage_is_told_from_a_newer_one() {
        let whole = sealed(None);
        let error = |bytes: &[u8]| BackupFile::read(bytes).err().unwrap();
        for at in 0..whole.len() {
            assert!(matches!(error(&whole[..at]), Error::Damaged(_)), "cut at {at}");
            let mut flipped = whole.clone();
            flipped[at] ^= 2;
            match error(&flipped) {
                Error::Foreign if at < MAGIC.len() => {}
                error => assert!(matches!(error, Error::Damaged(_)), "byte {at}: {error}"),
            }
        }
        assert!(matches!(BackupFile::read(whole.chain(io::repeat(0))), Err(Error::Damaged(_))));
        assert!(matches!(BackupFile::read(io::repeat(0)), Err(Error::Foreign)));
        assert!(matches!(error(&rewritten(whole.clone(), AT_ROUNDS, u32::MAX)), Error::Damaged(_)));
        assert!(matches!(error(&rewritten(whole, AT_VERSION, VERSION + 1)), Error::Newer(_)));
    }
}
