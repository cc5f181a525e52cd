//! `RN_FREEZE=1 cargo test -p manager backup` writes the samples of a new level. Existing ones are never overwritten.

use std::{fs, net::SocketAddr, path::PathBuf};

use backup_file::Passphrase;
use proto::model::{Availability, ClusterSpec, Level, Node, NodeState, Role};

use super::*;
use crate::{
    bootstrap::{Bootstrap, InitOptions},
    raft::NoPeers,
    store::{Command, OpenDatabase, StoreConfig, fixtures, seal},
};

const TAKEN_AT: Timestamp = Timestamp(1_790_000_000_000);

/// A swarm of a manager and a worker, with an object of each kind. Its keys are made up for it.
fn sample(level: Level, autolock: bool) -> Backup {
    let Bootstrap { mut cluster, node, ingress, .. } = Bootstrap::new(InitOptions::default()).unwrap();
    cluster.level = level;
    if autolock {
        cluster.spec = ClusterSpec { autolock, ..cluster.spec };
        cluster.unlock_key = seal::new_unlock_key().unwrap();
    }
    let mut state = State::default();
    state.revision = Revision(41);
    state.put(cluster.clone());
    state.put(Node { raft_id: 7, raft_addr: Some(addr(1)), ..node });
    state.put(fixtures::node(1));
    state.put(ingress);
    state.put(fixtures::network(1));
    state.put(fixtures::service(1, &[1], Vec::new()));
    state.put(fixtures::task(1, 1));
    state.put(fixtures::secret(1));
    state.put(fixtures::config(1));
    Backup {
        state: Arc::new(state),
        cluster: Arc::new(cluster),
        taken_at: TAKEN_AT,
        taken_on: "host1".into(),
        engine_version: engine_version(),
        is_current: true,
        voucher: None,
    }
}

fn addr(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn heir() -> Heir {
    Heir { addr: addr(2), availability: Availability::Active, description: None }
}

/// Restores a backup, and returns the state of the new manager once it has taken a write.
async fn restored(backup: &Backup) -> (Restored, Arc<State>) {
    let dir = tempfile::tempdir().unwrap();
    let restored = backup.restore(heir()).await.unwrap();
    restored.install(dir.path(), OpenDatabase::default()).await.unwrap();
    let config = StoreConfig::new(dir.path(), restored.identity.node_id().clone(), heir().addr);
    let store =
        Store::open(StoreConfig { unlock: restored.unlock.clone(), ..config }, NoPeers).await.unwrap();
    store.leadership().wait_for(crate::store::Leadership::is_leader).await.unwrap();
    store.propose_one(Command::CreateNetwork(Box::new(fixtures::network(2)))).await.unwrap();
    let state = store.read();
    store.shutdown().await;
    (restored, state)
}

#[tokio::test]
async fn frozen_backups_are_restored() {
    let passphrase: Passphrase = "pässphrase".parse().unwrap();
    for (kind, passphrase) in [("plain", None), ("encrypted", Some(&passphrase))] {
        for level in (Level::NODE_KEYS.0..=Level::NEWEST.0).map(Level) {
            let path = PathBuf::from(format!("tests/frozen/backup_{kind}_at_level_{level}.bin"));
            if !path.exists() && std::env::var_os("RN_FREEZE").is_some() {
                fs::write(&path, sample(level, passphrase.is_some()).seal(passphrase).unwrap()).unwrap();
            }
            let file =
                fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}; RN_FREEZE=1 writes it", path.display()));
            let backup = Backup::open(&*file, passphrase).unwrap();
            assert_eq!((backup.taken_at, &*backup.taken_on, backup.is_current), (TAKEN_AT, "host1", true));
            let (restored, state) = restored(&backup).await;
            assert_eq!((state.level(), restored.unlock.is_some()), (level, passphrase.is_some()));
            assert!(state.revision > Revision(41));
            assert!(state.secrets.values().map(|secret| &**secret).eq([&fixtures::secret(1)]));
            let counts = [state.nodes.len(), state.services.len(), state.tasks.len(), state.configs.len()];
            assert_eq!(counts, [3, 1, 1, 1]);
        }
    }
}

#[tokio::test]
async fn restore_leaves_one_manager_in_a_later_epoch_at_any_level() {
    for level in [Level::FIRST, Level::NEWEST] {
        let mut backup = sample(level, false);
        // As if the clock of the new machine were far behind.
        backup.taken_at = Timestamp(4_000_000_000_000);
        let (restored, state) = restored(&backup).await;
        let cluster = state.cluster.as_ref().unwrap();
        assert_eq!((cluster.level, cluster.epoch), (level, 4_000_000_000));
        assert_eq!(restored.identity.peer().version.epoch, cluster.epoch);
        assert_eq!(cluster.network_keys, backup.cluster.network_keys);
        assert_eq!((restored.workers.len(), restored.managers.len()), (1, 1));
        for node in state.nodes.values() {
            let is_heir = node.id == *restored.identity.node_id();
            assert_eq!([node.raft_id != 0, node.spec.role == Role::Manager], [is_heir; 2]);
            assert_eq!(node.keys.len(), usize::from(is_heir && level >= Level::NODE_KEYS));
            assert_eq!(node.status.state, NodeState::Unknown);
            assert_eq!(super::stragglers::is_awaited(node), restored.workers.contains(&node.id));
        }
    }
}

#[tokio::test]
async fn restore_dates_what_a_fast_clock_has_created_before_the_epoch() {
    let mut backup = sample(Level::NEWEST, false);
    let (mut network, mut task) = (fixtures::network(1), fixtures::task(1, 1));
    network.meta.created_at = Timestamp(4_000_000_000_000);
    task.meta.created_at = network.meta.created_at;
    let state = Arc::make_mut(&mut backup.state);
    state.put(network.clone());
    state.put(task.clone());
    let (_, state) = restored(&backup).await;
    let epoch = super::stragglers::epoch_start(&state);
    assert!(state.networks.get(&network.id).unwrap().meta.created_at < epoch);
    assert!(state.tasks.get(&task.id).unwrap().meta.created_at < epoch);
}

#[test]
fn backup_of_a_higher_level_is_refused() {
    let file = sample(Level(Level::NEWEST.0 + 1), false).seal(None).unwrap();
    let error = Backup::open(&*file, None).err().unwrap();
    assert!(error.help.as_ref().is_some_and(|help| help.contains("upgrade")), "{error}");
}

#[test]
fn backup_with_any_content_is_read_or_refused() {
    let backup = sample(Level::NEWEST, false);
    smoke::smoke([backup.encode(), backup.seal(None).unwrap()], 1000, crate::fuzzing::backup);
}
