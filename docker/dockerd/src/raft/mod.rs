//! Reads the raft files of a running manager: its newest snapshot, and the log after it.
//!
//! Which objects exist is for Docker's API to say. So removals and the commit index do not matter here: a secret's content never
//! changes, and an entry that was not committed is followed by those that were.

mod messages;

use std::{
    fs::{self, File},
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

use docker_api::{file::Data, takeover::Secrets};
use prost::Message;

use self::messages::{
    ENTRY_RECORD, Entry, NORMAL_ENTRY, Record, Secret, Service, Snapshot, SnapshotFile, Transaction,
};
use crate::envelope;

/// Reads `DATA-ROOT/swarm/raft`. What none of the keys opens is left out. Blocks.
pub(crate) fn read(dir: &Path, keys: &[Vec<u8>]) -> io::Result<Secrets> {
    let mut store = Store::new(keys);
    // The newest may be half written.
    for path in files(&dir.join("snap-v3-encrypted"), "snap")?.iter().rev() {
        if store.restore(&fs::read(path)?).is_some() {
            break;
        }
    }
    for path in files(&dir.join("wal-v3-encrypted"), "wal")? {
        store.replay(BufReader::new(File::open(path)?))?;
    }
    Ok(store.secrets)
}

/// Oldest first.
fn files(dir: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    paths.sort();
    Ok(paths)
}

pub(crate) struct Store<'a> {
    keys: &'a [Vec<u8>],
    snapshot_index: u64,
    secrets: Secrets,
}

impl<'a> Store<'a> {
    pub fn new(keys: &'a [Vec<u8>]) -> Self {
        Self { keys, snapshot_index: 0, secrets: Secrets::default() }
    }

    pub fn restore(&mut self, file: &[u8]) -> Option<()> {
        let snapshot = SnapshotFile::decode(file).ok()?.snapshot?;
        let objects = Snapshot::decode(&*envelope::open(&snapshot.data, self.keys)?).ok()?.store?;
        self.snapshot_index = snapshot.metadata?.index;
        self.add(objects.services, objects.secrets);
        Some(())
    }

    pub fn replay(&mut self, mut log: impl Read) -> io::Result<()> {
        while let Some(frame) = next_frame(&mut log)? {
            for action in self.transaction(&frame).unwrap_or_default().actions {
                self.add(action.service, action.secret);
            }
        }
        Ok(())
    }

    fn transaction(&self, frame: &[u8]) -> Option<Transaction> {
        let record = Record::decode(frame).ok().filter(|record| record.kind == ENTRY_RECORD)?;
        let is_wanted = |entry: &Entry| entry.kind == NORMAL_ENTRY && entry.index > self.snapshot_index;
        let entry = Entry::decode(&*record.data).ok().filter(is_wanted)?;
        Transaction::decode(&*envelope::open(&entry.data, self.keys)?).ok()
    }

    fn add(
        &mut self,
        services: impl IntoIterator<Item = Service>,
        secrets: impl IntoIterator<Item = Secret>,
    ) {
        for Service { id, spec } in services {
            let auth = spec.and_then(|spec| Some(spec.task?.container?.pull_options?.registry_auth));
            match auth.filter(|auth| !auth.is_empty()) {
                Some(auth) => self.secrets.registry_auth.insert(id, auth),
                None => self.secrets.registry_auth.remove(&id),
            };
        }
        for Secret { id, spec } in secrets {
            let content = spec.map(|spec| spec.data).filter(|content| !content.is_empty());
            self.secrets.contents.extend(content.map(|content| (id, Data(content))));
        }
    }
}

/// A frame of etcd's log begins with eight bytes: 56 bits of length and, if the top bit is set, three bits of padding. A file is
/// filled with zeros in advance, and its last frame may be half written.
fn next_frame(log: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut header = [0; 8];
    match log.read_exact(&mut header) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let flags = std::mem::take(&mut header[7]);
    let length = u64::from_le_bytes(header);
    let padding = if flags & 0x80 == 0 { 0 } else { u64::from(flags & 7) };
    let mut frame = Vec::new();
    log.take(length).read_to_end(&mut frame)?;
    io::copy(&mut log.take(padding), &mut io::sink())?;
    Ok((length != 0 && frame.len() as u64 == length).then_some(frame))
}

#[cfg(test)]
mod tests {
    use super::{
        messages::{Action, SecretSpec},
        *,
    };

    fn frame(index: u64, id: &str, content: &str) -> Vec<u8> {
        let secret = Secret { id: id.into(), spec: Some(SecretSpec { data: content.into() }) };
        let transaction = Transaction { actions: vec![Action { service: None, secret: Some(secret) }] };
        let entry = Entry { kind: NORMAL_ENTRY, index, data: envelope::clear(transaction.encode_to_vec()) };
        let record = Record { kind: ENTRY_RECORD, data: entry.encode_to_vec() }.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let header = record.len() as u64 | (0x80 | padding as u64) << 56;
        [&header.to_le_bytes()[..], &record, &vec![0; padding]].concat()
    }

    #[test]
    fn log_is_read_up_to_a_half_written_frame() {
        let mut log = [frame(1, "a", "one"), frame(2, "b", "second"), frame(3, "c", "three")].concat();
        log.truncate(log.len() - 9);
        let mut store = Store::new(&[]);
        store.replay(&*log).unwrap();
        let found: Vec<_> = store.secrets.contents.iter().map(|(id, data)| (id.as_str(), &*data.0)).collect();
        assert_eq!(found, [("a", &b"one"[..]), ("b", b"second")]);
    }

    #[test]
    fn damaged_files_cause_no_panic() {
        smoke::smoke([frame(1, "a", "one")], 500, crate::fuzz);
    }
}
