//! Managers notice that their states differ.

use std::path::Path;

use certs::SharedIdentity;
use manager::{
    bootstrap::{Bootstrap, InitOptions},
    run::{Manager, ManagerConfig, Start},
};
use proto::{
    model::NetworkSpec,
    pb::{self, control_client::ControlClient},
};

use crate::support::{eventually, join_as};

async fn start(dir: &Path, identity: &SharedIdentity, start: Start) -> Manager {
    let any = "127.0.0.1:0".parse().unwrap();
    let config = ManagerConfig {
        dir: dir.to_owned(),
        identity: identity.clone(),
        listen_addr: any,
        advertise_addr: any,
        loops: Default::default(),
        unlock: None,
        limits: Default::default(),
        hints: manager::raft::no_hints(),
        environment: Default::default(),
    };
    Manager::start(config, start).await.unwrap()
}

/// Deletes a network from a stopped manager's rows, but not from its log.
async fn lose_network(dir: &Path, id: &str) {
    let (path, options) = (dir.join("db"), rocksdb::Options::default());
    let families = rocksdb::DB::list_cf(&options, &path).unwrap();
    let delete = || {
        let db = rocksdb::DB::open_cf(&options, &path, &families)?;
        db.delete_cf(&db.cf_handle("network").unwrap(), id)
    };
    eventually("the database is closed", || std::future::ready(delete().is_ok())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_row_becomes_a_condition() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let bootstrap = Bootstrap::new(InitOptions::default()).unwrap();
    let (identity, token) =
        (SharedIdentity::new(bootstrap.identity.clone()), bootstrap.cluster.root_ca.manager_token.clone());
    let first = start(dirs[0].path(), &identity, Start::First(Box::new(bootstrap))).await;
    let spec = Some(NetworkSpec { name: "app".into(), ..NetworkSpec::default() }.into());
    let network = ControlClient::new(first.local()).create_network(pb::CreateNetworkRequest { spec }).await;
    first.shutdown().await;
    lose_network(dirs[0].path(), &network.unwrap().get_ref().id).await;

    let first = start(dirs[0].path(), &identity, Start::Again).await;
    let joined = SharedIdentity::new(join_as(first.listening(), &token).await.unwrap());
    let second = start(dirs[1].path(), &joined, Start::Joining(vec![first.listening()])).await;
    let warnings = || manager::divergence::warnings(&first.store().read()).collect::<Vec<_>>();
    eventually("a condition", || std::future::ready(!warnings().is_empty())).await;
    assert!(matches!(&warnings()[..], [only] if only.contains("(network)")), "{:?}", warnings());
    second.shutdown().await;
    first.shutdown().await;
}
