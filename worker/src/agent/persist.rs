//! What a worker stores on disk, so that it can run its tasks after a reboot while no manager answers: assignments, the
//! other nodes' addresses, the gossip keys, and a counter of its starts. All under `<data-root>/worker` with mode 0700; each
//! file (0600) is replaced atomically.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use durable::{Loaded, PRIVATE, ReadError};
use gossip::{Generation, Roster};
use network::assigned::Assigned;
use prost::Message;
use proto::pb;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::watch,
};

use super::{
    assignments::{from_message, to_message},
    roster,
};

const ASSIGNED: &str = "assigned.pb";
const MEMBERS: &str = "members.pb";
const SESSION: &str = "session.pb";
const FLOATING: &str = "floating.json";
const GENERATION: &str = "generation";

/// The least difference between two generations. Each millisecond leaves room for a million changes of endpoints, and after a
/// clock that was ahead, time adds none.
const GENERATION_STEP: Generation = 100;

/// Delay before new assignments are synced to disk, so that changes in quick succession are synced together.
const PAUSE: Duration = Duration::from_millis(200);
/// Delay before a failed write is repeated.
pub(super) const RETRY: Duration = Duration::from_secs(2);

/// An error with one of the files.
#[derive(Debug, thiserror::Error)]
pub enum PersistError {
    /// The file system failed.
    #[error("{verb} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        verb: &'static str,
        /// On which file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The file cannot be read, or not be set aside.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// The directory.
#[derive(Debug, Clone)]
pub struct WorkerDir {
    dir: PathBuf,
}

impl WorkerDir {
    /// Opens or creates the directory under a daemon's data root.
    pub fn open(data_root: &Path) -> Result<Self, PersistError> {
        let dir = data_root.join("worker");
        let failed = |source| PersistError::Io { verb: "creating", path: dir.clone(), source };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(failed)?;
        durable::sweep(&dir).map_err(failed)?;
        Ok(Self { dir })
    }

    /// Deletes everything except the counter of starts, for `swarm leave`.
    pub fn clear(&self) -> Result<(), PersistError> {
        let assigned = self.dir.join(ASSIGNED);
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| PersistError::Io { verb: "removing", path, source }
        };
        durable::discard_drafts(&assigned).map_err(failed(&assigned))?;
        for path in [assigned, self.dir.join(MEMBERS), self.dir.join(SESSION), self.floating_addresses()] {
            durable::remove(&path).map_err(failed(&path))?;
        }
        Ok(())
    }

    /// A number for this start: milliseconds since the epoch, but always higher than the previous one, even if the clock was
    /// set back. Stored before it is returned. If the file is lost, the clock alone has to do.
    pub fn next_generation(&self) -> Result<Generation, PersistError> {
        let parse = |b: &[u8]| String::from_utf8_lossy(b).trim().parse::<Generation>();
        let last =
            told(durable::load_or_set_aside(&self.dir.join(GENERATION), parse)?, "using the clock alone");
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let clock = Generation::try_from(since.as_millis()).unwrap_or(Generation::MAX);
        let next = clock.max(last.map_or(0, |l| l.saturating_add(GENERATION_STEP)));
        // A full disk must not keep the node out of its swarm.
        if let Err(error) = self.save(GENERATION, next.to_string().as_bytes()) {
            tracing::warn!(%error, "the next start has to rely on the clock");
        }
        Ok(next)
    }

    /// Makes the next generation higher than `known`, which is higher than the last.
    pub fn skip_generations(&self, known: Generation) -> Result<(), PersistError> {
        self.save(GENERATION, known.to_string().as_bytes())
    }

    /// The last assignments, if readable. A damaged file counts as missing, since the managers send them again.
    pub fn assigned(&self) -> Result<Option<Assigned>, PersistError> {
        let parse = |bytes: &[u8]| {
            let message = pb::AssignmentsMessage::decode(bytes).map_err(|e| e.to_string())?;
            from_message(message).map_err(|e| e.to_string())
        };
        let kept = durable::load_latest_or_set_aside(&self.dir.join(ASSIGNED), parse)?;
        let mut assigned = told(kept, "requesting the assignments from the managers");
        if let Some(roster) = assigned.as_mut().and_then(|assigned| assigned.roster.as_mut()) {
            roster.members = self.members()?.unwrap_or_default().members;
        }
        Ok(assigned)
    }

    fn members(&self) -> Result<Option<Roster>, PersistError> {
        let parse = |bytes: &[u8]| {
            let (message, mut all) =
                (pb::Roster::decode(bytes).map_err(|e| e.to_string())?, Roster::default());
            roster::merge(&mut all, &message).map(|_| all).map_err(|e| e.to_string())
        };
        Ok(told(
            durable::load_or_set_aside(&self.dir.join(MEMBERS), parse)?,
            "waiting for the managers' list of nodes",
        ))
    }

    /// Stores the assignments. They survive the death of this process at once, and a power failure after
    /// [`WorkerDir::sync_assigned`]; until then a power failure restores the previous ones.
    pub fn save_assigned(&self, assigned: &Assigned) -> Result<(), PersistError> {
        let (path, bytes) = (self.dir.join(ASSIGNED), to_message(assigned).encode_to_vec());
        durable::draft(&path, &bytes, PRIVATE).map_err(|source| PersistError::Io {
            verb: "writing",
            path,
            source,
        })
    }

    /// Syncs the stored assignments to disk.
    pub fn sync_assigned(&self) -> Result<(), PersistError> {
        let path = self.dir.join(ASSIGNED);
        let settled = durable::settle(&path);
        settled.map(drop).map_err(|source| PersistError::Io { verb: "syncing", path, source })
    }

    /// The last session message: managers, seeds, keys. A damaged file counts as missing.
    pub fn session(&self) -> Result<Option<pb::SessionMessage>, PersistError> {
        let kept = durable::load_or_set_aside(&self.dir.join(SESSION), |b| pb::SessionMessage::decode(b))?;
        Ok(told(kept, "using the managers' addresses from init or join"))
    }

    /// The file with this node's claims to floating addresses.
    pub fn floating_addresses(&self) -> PathBuf {
        self.dir.join(FLOATING)
    }

    /// Stores a session message.
    pub fn save_session(&self, session: &pb::SessionMessage) -> Result<(), PersistError> {
        self.save(SESSION, &session.encode_to_vec())
    }

    /// Prepares the next start for managers whose state may be from a backup. The known managers are forgotten, so that only
    /// the given ones are tried. So are ended tasks: the backup may have them as running, and their end must be reported again.
    pub fn forget_managers(&self) -> Result<(), PersistError> {
        self.edit_assigned(|assigned| assigned.tasks.retain(|_, task| !task.status.state.is_terminal()))?;
        let Some(session) = self.session()? else { return Ok(()) };
        self.save_session(&pb::SessionMessage { managers: Vec::new(), ..session })
    }

    /// Makes the next start run no task before the managers have assigned it.
    pub fn forget_tasks(&self) -> Result<(), PersistError> {
        self.edit_assigned(|assigned| assigned.tasks.clear())
    }

    /// Makes the next start take assignments of any epoch.
    pub fn forget_epoch(&self) -> Result<(), PersistError> {
        self.edit_assigned(|assigned| (assigned.epoch, assigned.generation) = (0, 0))
    }

    fn edit_assigned(&self, edit: impl FnOnce(&mut Assigned)) -> Result<(), PersistError> {
        let Some(mut assigned) = self.assigned()? else { return Ok(()) };
        edit(&mut assigned);
        self.save_assigned(&assigned)?;
        self.sync_assigned()
    }

    fn save(&self, name: &str, bytes: &[u8]) -> Result<(), PersistError> {
        let path = self.dir.join(name);
        durable::save(&path, bytes, PRIVATE).map_err(|source| PersistError::Io {
            verb: "writing",
            path,
            source,
        })
    }
}

/// The content of an intact file. Logs a damaged one, with what is used instead.
fn told<T>(kept: Loaded<T>, instead: &str) -> Option<T> {
    kept.or_tell(|aside| tracing::warn!("{aside}; {instead}"))
}

/// For how long a change of the assignments may wait until it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// This node's tasks. At the next start there must be no container whose task is not on disk. Also rules,
    /// or that start would open what they have closed.
    AtOnce,
    /// Services, networks and nodes.
    Soon,
    /// Other nodes' tasks. They are never synced for their own sake: an older roster only revokes less.
    Eventually,
}

impl Urgency {
    pub(super) fn between(stored: &Assigned, now: &Assigned) -> Self {
        let nodes = |assigned: &Assigned| {
            let roster = assigned.roster.as_ref()?;
            Some((roster.members.clone(), roster.down.clone(), roster.removed.clone()))
        };
        if !now.has_tasks_of(stored) || !now.has_rules_of(stored) {
            Self::AtOnce
        } else if now.changes_only_roster_of(stored) && nodes(stored) == nodes(now) {
            Self::Eventually
        } else {
            Self::Soon
        }
    }

    pub(super) const fn delay(self) -> Duration {
        match self {
            Self::AtOnce => Duration::ZERO,
            Self::Soon => Duration::from_secs(1),
            Self::Eventually => Duration::from_secs(30),
        }
    }
}

/// Syncs the assignments to disk shortly after each version that has to outlast a power failure, until the sender is dropped.
pub(super) async fn flush(dir: WorkerDir, mut assigned: watch::Receiver<Arc<Assigned>>) {
    let mut stored = Arc::default();
    while assigned.changed().await.is_ok() {
        tokio::time::sleep(PAUSE).await;
        assigned.mark_unchanged();
        insist("the assignments may not survive a power loss", || dir.sync_assigned()).await;
        let members = assigned.borrow().roster.as_ref().map(|roster| roster.members.clone());
        if let Some(members) = members.filter(|members| *members != stored) {
            let bytes = roster::members_to_message(&members).encode_to_vec();
            insist("cannot store the list of nodes", || dir.save(MEMBERS, &bytes)).await;
            stored = members;
        }
    }
}

/// Stores each session message, until the sender is dropped.
pub(super) async fn keep_session(
    dir: WorkerDir,
    mut session: watch::Receiver<Option<Arc<pb::SessionMessage>>>,
) {
    while session.changed().await.is_ok() {
        let save = || {
            let newest = session.borrow_and_update().clone();
            newest.map_or(Ok(()), |message| dir.save_session(&message))
        };
        insist("cannot store the managers' addresses and the keys", save).await;
    }
}

/// Repeats a write until it succeeds. The runtime's other tasks, gossip among them, go on while it syncs. It is not sent to
/// another thread, where it could outlive the agent and bring back a file that `swarm leave` has deleted.
async fn insist(failure: &str, mut write: impl FnMut() -> Result<(), PersistError>) {
    loop {
        let written = match Handle::current().runtime_flavor() {
            RuntimeFlavor::CurrentThread => write(),
            _ => tokio::task::block_in_place(&mut write),
        };
        let Err(error) = written else { return };
        tracing::warn!(%error, "{failure}; trying again");
        tokio::time::sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn what_is_kept_comes_back_and_is_private() {
        let root = tempfile::tempdir().unwrap();
        let dir = WorkerDir::open(root.path()).unwrap();
        assert!(dir.assigned().unwrap().is_none() && dir.session().unwrap().is_none());
        let assigned = network::fixture::World::new().assigned;
        dir.save_assigned(&assigned).unwrap();
        assert_eq!(dir.assigned().unwrap().unwrap(), assigned);
        let session = pb::SessionMessage {
            session_id: "s".into(),
            network_keys: vec![pb::NetworkKey { subsystem: "gossip".into(), lamport: 3, key: vec![1; 16] }],
            ..Default::default()
        };
        dir.save_session(&session).unwrap();
        assert_eq!(dir.session().unwrap().unwrap(), session);
        let mode = fs::metadata(root.path().join("worker/session.pb")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        dir.clear().unwrap();
        assert!(dir.session().unwrap().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn members_come_back_with_the_assignments() {
        let root = tempfile::tempdir().unwrap();
        let dir = WorkerDir::open(root.path()).unwrap();
        let members = Arc::new([(proto::model::NodeId::random(), "192.0.2.1:7946".parse().unwrap())].into());
        let assigned =
            Assigned { roster: Some(Roster { members, ..Roster::default() }), ..Assigned::default() };
        dir.save_assigned(&assigned).unwrap();
        let (sender, receiver) = watch::channel(Arc::default());
        sender.send_replace(Arc::new(assigned.clone()));
        drop(sender);
        flush(dir.clone(), receiver).await;
        assert_eq!(dir.assigned().unwrap(), Some(assigned));
    }

    #[test]
    fn changed_services_are_stored_at_once_if_any_has_rules() {
        let mut w = network::fixture::World::new();
        w.service("web", &["10.0.1.2"], 0, &[]);
        let plain = w.assigned.clone();
        w.service("db", &["10.0.1.3"], 0, &[]);
        assert_eq!(Urgency::between(&plain, &w.assigned), Urgency::Soon);
        w.service_mut("db").endpoint.callers = Some(Vec::new());
        assert_eq!(Urgency::between(&plain, &w.assigned), Urgency::AtOnce);
    }

    #[test]
    fn a_damaged_file_is_as_good_as_none() {
        let root = tempfile::tempdir().unwrap();
        let dir = WorkerDir::open(root.path()).unwrap();
        let assigned = network::fixture::World::new().assigned;
        // Zeros are a valid protobuf message of another type.
        for damage in [&b"\xff\xff\xff"[..], &[0; 4096], b""] {
            dir.save_assigned(&assigned).unwrap();
            dir.sync_assigned().unwrap();
            assert_eq!(dir.assigned().unwrap().as_ref(), Some(&assigned));
            for name in [ASSIGNED, SESSION, GENERATION] {
                fs::write(root.path().join("worker").join(name), damage).unwrap();
            }
            assert!(dir.assigned().unwrap().is_none() && dir.session().unwrap().is_none());
            dir.next_generation().unwrap();
            for name in [ASSIGNED, SESSION, GENERATION] {
                let aside = root.path().join("worker").join(format!("{name}.damaged"));
                assert_eq!(fs::read(aside).unwrap(), damage, "what was there stays to be looked at");
            }
        }
    }

    #[test]
    fn a_power_cut_before_the_sync_leaves_the_assignments_before() {
        let root = tempfile::tempdir().unwrap();
        let dir = WorkerDir::open(root.path()).unwrap();
        let assigned = network::fixture::World::new().assigned;
        dir.save_assigned(&assigned).unwrap();
        dir.sync_assigned().unwrap();
        dir.save_assigned(&Assigned { generation: assigned.generation + 1, ..assigned.clone() }).unwrap();
        let draft = root.path().join("worker/assigned.pb.draft");
        let len = fs::metadata(&draft).unwrap().len();
        fs::write(&draft, vec![0; usize::try_from(len).unwrap()]).unwrap();
        assert_eq!(dir.assigned().unwrap().unwrap(), assigned);
    }

    #[test]
    fn generations_rise_even_if_the_clock_does_not() {
        let root = tempfile::tempdir().unwrap();
        let dir = WorkerDir::open(root.path()).unwrap();
        let first = dir.next_generation().unwrap();
        let future = first + 1_000_000_000;
        fs::write(root.path().join("worker/generation"), future.to_string()).unwrap();
        assert_eq!(dir.next_generation().unwrap(), future + GENERATION_STEP);
        assert_eq!(dir.next_generation().unwrap(), future + 2 * GENERATION_STEP);
        dir.skip_generations(2 * future).unwrap();
        assert!(dir.next_generation().unwrap() > 2 * future);
    }
}
