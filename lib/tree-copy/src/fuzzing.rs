//! Entry points for fuzzing, shared by the fuzz target and a short test.

use crate::wire::{self, Reply, Request};

/// A stream of either end's messages. What can be read must survive being written again.
pub fn messages(bytes: &[u8]) {
    round_trip::<Request>(bytes);
    round_trip::<Reply>(bytes);
}

fn round_trip<T: serde::Serialize + serde::de::DeserializeOwned + std::fmt::Debug>(mut bytes: &[u8]) {
    while let Ok(message) = wire::read::<T>(&mut bytes) {
        let mut written = Vec::new();
        assert!(wire::write(&mut written, &message).is_ok());
        let again = wire::read::<T>(&mut written.as_slice()).ok();
        assert_eq!(format!("{again:?}"), format!("{:?}", Some(message)));
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write, net::Shutdown, os::unix::net::UnixStream, path::Path, sync::atomic::AtomicU64};

    use super::*;
    use crate::{
        Error, Target,
        chunks::Chunk,
        walk::{Entry, Kind, Walk},
    };

    fn encoded(replies: impl IntoIterator<Item = Reply>) -> Vec<u8> {
        let mut bytes = Vec::new();
        replies.into_iter().for_each(|reply| wire::write(&mut bytes, &reply).unwrap());
        bytes
    }

    fn root_of(dir: &Path) -> Entry {
        Walk::new(dir).unwrap().next_entry().unwrap().unwrap()
    }

    #[test]
    fn messages_survive_mutations() {
        let dir = tempfile::tempdir().unwrap();
        let replies = [Reply::Entry(root_of(dir.path())), Reply::Data(Chunk::of(7, b"x")), Reply::Hole(1..2)];
        smoke::smoke([encoded(replies)], 2000, messages);
    }

    #[test]
    fn messages_keep_their_encoding() {
        let bytes = encoded([Reply::Hole(1..300), Reply::Done, Reply::Vanished, Reply::Failed("x".into())]);
        assert_eq!(bytes, b"\x04\0\0\0\x02\x01\xac\x02\x01\0\0\0\x03\x01\0\0\0\x04\x03\0\0\0\x05\x01x");
    }

    #[test]
    fn target_refuses_listings_that_lead_outside() {
        let dir = tempfile::tempdir().unwrap();
        let outside = dir.path().join("outside");
        fs::create_dir(&outside).unwrap();
        fs::File::create(outside.join("secret")).unwrap();
        let root = root_of(&outside);
        let file = Kind::File { size: 0 };
        let way = || ("a", Kind::Symlink(outside.clone().into()));
        for listing in [
            vec![("../outside/new", file.clone())],
            vec![(outside.join("new").to_str().unwrap(), file.clone())],
            vec![way(), ("a/new", file.clone())],
            vec![way(), ("a/", Kind::Directory), ("a/new", file.clone())],
            vec![way(), ("b", Kind::HardLink("a/secret".into()))],
            vec![("b", Kind::HardLink("../outside/secret".into()))],
            vec![("a", Kind::Directory), way()],
        ] {
            let entry =
                |(path, kind): &(&str, Kind)| Entry { path: path.into(), kind: kind.clone(), ..root.clone() };
            let entries = [root.clone()].into_iter().chain(listing.iter().map(entry));
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            theirs.write_all(&encoded(entries.map(Reply::Entry).chain([Reply::Done]))).unwrap();
            theirs.shutdown(Shutdown::Write).unwrap();
            let copy = tempfile::tempdir_in(dir.path()).unwrap();
            let target =
                Target { dir: copy.path(), index: &dir.path().join("index"), progress: &AtomicU64::new(0) };
            assert!(matches!(target.update(&ours), Err(Error::Malformed(_))), "{listing:?}");
            assert_eq!(fs::read_dir(&outside).unwrap().count(), 1, "{listing:?}");
        }
    }
}
