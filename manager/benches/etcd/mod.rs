//! Debian's etcd: three members on this machine, with a disk each and TLS between them.

use std::{
    io,
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use http::uri::PathAndQuery;
use prost::Message;
use proto::codec::Codec;
use tempfile::TempDir;
use tonic::{
    Request, Status,
    client::Grpc,
    transport::{Channel, Endpoint},
};

const MEMBERS: usize = 3;
/// Time for the members to find each other and elect a leader.
const PATIENCE: Duration = Duration::from_secs(20);

/// The members; killed when dropped.
pub struct Etcd {
    members: Vec<Child>,
    leader: Option<Channel>,
    // Deleted after they have exited.
    dir: TempDir,
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in &mut self.members {
            // It may have exited already.
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

impl Etcd {
    /// Starts the members and waits for a leader; the error says why that failed.
    pub async fn start() -> Result<Self, String> {
        let failed = |e: io::Error| e.to_string();
        // Next to cargo's output, like the packages of the other benchmarks.
        let packages = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("packages");
        let unpacked = Command::new("../deploy/scripts/unpack.sh")
            .arg(&packages)
            .arg("etcd-server")
            .output()
            .map_err(failed)?;
        if !unpacked.status.success() {
            return Err(String::from_utf8_lossy(&unpacked.stderr).trim().to_owned());
        }
        let ports = free_ports(2 * MEMBERS).map_err(failed)?;
        let (peers, clients) = ports.split_at(MEMBERS);
        let peer = |n: usize| format!("https://127.0.0.1:{}", peers[n]);
        let client = |n: usize| format!("http://127.0.0.1:{}", clients[n]);
        let cluster: Vec<String> = (0..MEMBERS).map(|n| format!("m{n}={}", peer(n))).collect();
        let dir = tempfile::tempdir().map_err(failed)?;
        let mut etcd = Self { members: Vec::new(), leader: None, dir };
        for n in 0..MEMBERS {
            let mut command = Command::new(packages.join("usr/bin/etcd"));
            command.arg("--data-dir").arg(etcd.dir.path().join(n.to_string()));
            command.args(["--name", &format!("m{n}"), "--initial-cluster", &cluster.join(",")]);
            command.args(["--listen-peer-urls", &peer(n), "--initial-advertise-peer-urls", &peer(n)]);
            command.args(["--listen-client-urls", &client(n), "--advertise-client-urls", &client(n)]);
            command.args(["--peer-auto-tls", "--logger", "zap", "--log-level", "error"]);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            etcd.members.push(command.spawn().map_err(failed)?);
        }
        let started = Instant::now();
        while etcd.leader.is_none() {
            if started.elapsed() > PATIENCE {
                return Err("no member of etcd has come to lead".into());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
            for n in 0..MEMBERS {
                let endpoint = Endpoint::from_shared(client(n)).map_err(|e| e.to_string())?;
                let member = endpoint.connect_lazy();
                let path = "/etcdserverpb.Maintenance/Status";
                let status: Result<MemberStatus, Status> = call(member.clone(), path, ()).await;
                // A member that has not started does not answer; one without a leader answers 0.
                if status.is_ok_and(|s| s.header.is_some_and(|by| by.member == s.leader)) {
                    etcd.leader = Some(member);
                }
            }
        }
        Ok(etcd)
    }

    /// The leader: any other member would add a hop.
    pub fn leader(&self) -> Channel {
        self.leader.clone().unwrap()
    }
}

/// Writes one key.
pub async fn put(member: Channel, key: String, value: Vec<u8>) -> Result<(), Status> {
    call(member, "/etcdserverpb.KV/Put", Put { key: key.into_bytes(), value }).await
}

async fn call<Q, A>(member: Channel, path: &'static str, request: Q) -> Result<A, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let mut client = Grpc::new(member);
    client.ready().await.map_err(|e| Status::unavailable(e.to_string()))?;
    let path = PathAndQuery::from_static(path);
    Ok(client.unary(Request::new(request), path, Codec::default()).await?.into_inner())
}

/// Ports that are free at the moment.
fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let held: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    held.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

/// The fields of `etcdserverpb.PutRequest` that are needed here; likewise below.
#[derive(Clone, PartialEq, Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `etcdserverpb.StatusResponse`.
#[derive(Clone, PartialEq, Message)]
struct MemberStatus {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// `etcdserverpb.ResponseHeader`.
#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}
