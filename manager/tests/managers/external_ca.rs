//! Tests with an external CA: a simulated CFSSL server with real TLS.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::SystemTime,
};

use certs::{Identity, RootCa, Subject, issue::DEFAULT_VALIDITY, new_csr};
use manager::bootstrap::InitOptions;
use proto::{
    error::{ApiError, Kind},
    model::{ClusterId, NodeId, Role},
    pb,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    sync::{Mutex, Notify},
    task::JoinHandle,
};
use tokio_rustls::TlsAcceptor;

use crate::support::{Host, join_as};

struct Signer {
    url: String,
    /// If set, it issues certificates for another node.
    lies: Arc<AtomicBool>,
    /// Notified when it has read a request.
    asked: Arc<Notify>,
    /// It waits for this lock before each reply.
    turn: Arc<Mutex<()>>,
    server: JoinHandle<()>,
}

/// Starts a CA that issues from `root`. It accepts clients with a certificate from that root or from `old_pem`.
async fn signer(root: RootCa, old_pem: &str) -> Signer {
    let (key, csr) = new_csr().unwrap();
    // A node's id is one of the host names in its certificate.
    let subject = Subject {
        node_id: "localhost".parse().unwrap(),
        role: Role::Worker,
        cluster_id: ClusterId::random(),
    };
    let cert = root.issue(&csr, &subject, DEFAULT_VALIDITY, SystemTime::now()).unwrap();
    let own = Identity::new(&format!("{}{old_pem}", root.cert_pem()), &cert, &key).unwrap();
    let mut config = (*own.server_config()).clone();
    config.alpn_protocols.clear();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://localhost:{}/sign", listener.local_addr().unwrap().port());
    let lies = Arc::new(AtomicBool::new(false));
    let (asked, turn) = (Arc::new(Notify::new()), Arc::new(Mutex::new(())));
    let (told, heard, awaited) = (lies.clone(), asked.clone(), turn.clone());
    let server = tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            let Ok(mut tls) = acceptor.accept(tcp).await else { continue };
            let (mut read, mut piece) = (Vec::new(), [0; 4096]);
            let request = loop {
                let n = tls.read(&mut piece).await.unwrap();
                read.extend_from_slice(&piece[..n]);
                let head = read.windows(4).position(|w| w == b"\r\n\r\n");
                match head.map(|at| serde_json::from_slice::<Value>(&read[at + 4..])) {
                    Some(Ok(request)) => break request,
                    _ => assert_ne!(n, 0, "half a request"),
                }
            };
            heard.notify_waiters();
            drop(awaited.lock().await);
            let body = sign(&root, &request, told.load(Ordering::Relaxed)).to_string();
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            tls.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
            let _ = tls.shutdown().await;
        }
    });
    Signer { url, lies, asked, turn, server }
}

fn sign(root: &RootCa, request: &Value, lies: bool) -> Value {
    let (wanted, unit) = (&request["subject"], &request["subject"]["names"][0]);
    let named = Subject {
        node_id: if lies { NodeId::random() } else { wanted["CN"].as_str().unwrap().parse().unwrap() },
        role: if unit["OU"] == "swarm-manager" { Role::Manager } else { Role::Worker },
        cluster_id: unit["O"].as_str().unwrap().parse().unwrap(),
    };
    let version = wanted["SerialNumber"].as_str().map(|text| text.parse().unwrap()).unwrap_or_default();
    let csr = request["certificate_request"].as_str().unwrap();
    let pem = root.issue_as_of(csr, &named, version, DEFAULT_VALIDITY, SystemTime::now()).unwrap();
    json!({"success": true, "result": {"certificate": pem}, "errors": [], "messages": []})
}

#[tokio::test(flavor = "multi_thread")]
async fn an_external_ca_signs_and_is_not_believed_blindly() {
    let mut host = Host::init(InitOptions::default()).await;
    let root = RootCa::create(SystemTime::now()).unwrap();
    let (digest, pem) = (root.digest(), root.cert_pem().to_owned());
    let cluster = host.cluster().await;
    let signer = signer(root, &cluster.root_ca.unwrap().cert_pem).await;
    let external =
        pb::ExternalCa { url: signer.url.clone(), ca_cert: pem.clone(), ..pb::ExternalCa::default() };
    let rotate = pb::UpdateClusterRequest {
        version: cluster.meta.unwrap().version,
        spec: Some(pb::ClusterSpec { external_cas: vec![external], ..cluster.spec.unwrap() }),
        rotate_root: Some(pb::RotateRoot { cert_pem: pem, key_pem: String::new() }),
        ..pb::UpdateClusterRequest::default()
    };
    let is_refused = |error: ApiError, kind: Kind, words: &str| {
        assert_eq!(error.kind, kind, "{error}");
        assert!(error.message.contains(&signer.url) && error.message.contains(words), "{error}");
    };

    signer.lies.store(true, Ordering::Relaxed);
    let refused = host.control.update_cluster(rotate.clone()).await.unwrap_err();
    is_refused(ApiError::from_status(&refused), Kind::Precondition, "it names manager");
    let unchanged = host.cluster().await;
    assert!(unchanged.root_ca.unwrap().rotation.is_none() && unchanged.spec.unwrap().external_cas.is_empty());

    signer.lies.store(false, Ordering::Relaxed);
    host.control.update_cluster(rotate).await.unwrap();
    let token = host.tokens().await.0;
    let joined = join_as(host.addr(), &token).await.unwrap();
    assert_eq!((joined.issuer(), joined.role()), (Some(digest), Role::Worker));

    // If the token is replaced while the CA signs, the node is not admitted.
    let (turn, asked, addr) = (signer.turn.lock().await, signer.asked.notified(), host.addr());
    let late = tokio::spawn(async move { join_as(addr, &token).await });
    asked.await;
    let rotate =
        pb::UpdateClusterRequest { rotate_worker_token: true, ..pb::UpdateClusterRequest::default() };
    host.control.update_cluster(rotate).await.unwrap();
    drop(turn);
    assert_eq!(late.await.unwrap().unwrap_err().kind, Kind::Denied);
    let token = host.tokens().await.0;

    signer.lies.store(true, Ordering::Relaxed);
    is_refused(join_as(host.addr(), &token).await.unwrap_err(), Kind::Precondition, "it names worker");
    signer.server.abort();
    // Its socket is closed once the task has ended.
    while !signer.server.is_finished() {
        tokio::task::yield_now().await;
    }
    is_refused(join_as(host.addr(), &token).await.unwrap_err(), Kind::Timeout, "cannot be reached");
    let nodes = host.control.list_nodes(pb::ListNodesRequest {}).await.unwrap().into_inner().nodes;
    assert_eq!(nodes.len(), 2, "who was refused is no node");
    host.manager.shutdown().await;
}
