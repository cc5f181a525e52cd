//! Tests of what the cluster level decides about joining and renewing nodes.

use std::time::{Duration, SystemTime};

use certs::{Connector, Identity, RootCa, SharedIdentity, Subject, Target, join::renew, new_csr, possession};
use manager::{bootstrap::InitOptions, store::Command};
use proto::{
    error::{ApiError, Kind},
    model::{ClusterSpec, HOLD_LEVEL, Level},
    pb::{self, ca_client::CaClient},
};

use crate::support::{Host, channel, join_as};

/// Joins as a release of that level does.
async fn join_at(host: &mut Host, Level(level): Level) -> Result<(), ApiError> {
    let root = host.cluster().await.root_ca.unwrap();
    let mut ca =
        CaClient::new(Connector::joiner(&root.cert_pem).unwrap().channel(Target::manager(host.addr())));
    let (csr_pem, token) = (new_csr().unwrap().1, root.worker_token);
    ca.issue_certificate(pb::IssueCertificateRequest { csr_pem, token, level, ..Default::default() }).await?;
    Ok(())
}

async fn renewed(host: &Host, identity: &Identity) -> Result<Identity, ApiError> {
    renew(channel(host.addr(), identity.clone()), identity).await
}

/// A certificate in the name of a node, made with the key on a manager's disk.
fn forged(host: &Host, node: &Identity) -> Identity {
    let ca = host.manager.cluster().unwrap().root_ca.clone();
    let subject =
        Subject { node_id: node.node_id().clone(), role: node.role(), cluster_id: node.cluster_id().clone() };
    let (key_pem, csr_pem) = new_csr().unwrap();
    let root = RootCa::from_pem(&ca.cert_pem, &ca.key_pem).unwrap();
    let cert_pem = root.issue(&csr_pem, &subject, Duration::from_secs(3600), SystemTime::now()).unwrap();
    Identity::new(&ca.cert_pem, &cert_pem, &key_pem).unwrap()
}

async fn worker(host: &mut Host) -> Identity {
    let token = host.tokens().await.0;
    join_as(host.addr(), &token).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_the_previous_release_join_only_a_swarm_that_is_held() {
    let spec = ClusterSpec { labels: [(HOLD_LEVEL.into(), "true".into())].into(), ..ClusterSpec::default() };
    let mut held = Host::init(InitOptions { spec, ..InitOptions::default() }).await;
    assert_eq!(held.manager.store().read().level(), Level::PREVIOUS);
    join_at(&mut held, Level::FIRST).await.unwrap_err();
    join_at(&mut held, Level::PREVIOUS).await.unwrap();
    let refusal = held.control.raise_level(pb::RaiseLevelRequest {}).await.unwrap_err();
    assert!(refusal.message().contains("has not reported its version"), "{refusal}");
    held.manager.shutdown().await;

    let mut newest = Host::init(InitOptions::default()).await;
    let refusal = join_at(&mut newest, Level::PREVIOUS).await.unwrap_err();
    assert!(refusal.message.contains("too old for the swarm"), "{refusal}");
    assert_eq!(newest.manager.store().read().nodes.len(), 1);
    newest.manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forged_certificate_is_renewed_neither_before_nor_during_a_rotation() {
    let mut host = Host::init(InitOptions::default()).await;
    let node = worker(&mut host).await;
    let forgeries = [forged(&host, &node), forged(&host, &host.identity.current())];
    assert_eq!(renewed(&host, &forgeries[0]).await.map(drop).unwrap_err().kind, Kind::Denied);
    let rotate = pb::UpdateClusterRequest { rotate_root: Some(Default::default()), ..Default::default() };
    host.control.update_cluster(rotate).await.unwrap();
    for forgery in &forgeries {
        assert_eq!(renewed(&host, forgery).await.map(drop).unwrap_err().kind, Kind::Denied);
    }

    // The node's public key is on the same disk, but knowing it is not enough.
    let csr_pem = new_csr().unwrap().1;
    let current_key = host.manager.store().read().nodes.get(node.node_id()).unwrap().keys[0].0.clone();
    let proof = possession::prove(&forgeries[0], &csr_pem).unwrap().1;
    let request = pb::IssueCertificateRequest { csr_pem, current_key, proof, ..Default::default() };
    let connector = Connector::member(SharedIdentity::new(forgeries[0].clone()));
    let mut ca = CaClient::new(connector.channel(Target::manager(host.addr())));
    assert_eq!(ca.issue_certificate(request).await.unwrap_err().code(), tonic::Code::PermissionDenied);
    let conditions = || host.manager.store().read().nodes.get(node.node_id()).unwrap().conditions.clone();
    assert!(conditions().iter().any(|c| c.message.contains("was refused")), "{:?}", conditions());

    renewed(&host, &node).await.unwrap();
    assert_eq!(conditions(), []);
    host.manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_renews_after_lost_replies_and_after_a_restored_backup() {
    let mut host = Host::init(InitOptions::default()).await;
    let first = worker(&mut host).await;
    let mut node = first.clone();
    for _ in 0..6 {
        renewed(&host, &node).await.unwrap();
    }
    for _ in 0..6 {
        node = renewed(&host, &node).await.unwrap();
    }
    assert!(renewed(&host, &first).await.is_err(), "old keys are forgotten");
    host.manager.store().propose_one(Command::BeginEpoch(1)).await.unwrap();
    renewed(&host, &first).await.unwrap();
    assert!(renewed(&host, &node).await.is_err(), "the first renewal has settled who the node is");
    host.manager.shutdown().await;
}
