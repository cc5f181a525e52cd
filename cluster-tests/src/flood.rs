//! Many unauthenticated clients that try to occupy a manager's port, from one namespace.

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::Result;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
};

use crate::{
    intruder::{Intruder, ask, field},
    lan::enter,
};

/// What the clients do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Connect, and send nothing.
    Silent,
    /// Begin a TLS handshake, and send nothing more.
    Half,
    /// Complete the handshake, and keep the connection open.
    Whole,
    /// Request a certificate with an invalid token.
    BadToken,
}

/// How often the clients achieved what they wanted.
#[derive(Debug, Default)]
pub struct Counts {
    /// Connections made.
    pub connections: AtomicU64,
    /// Completed handshakes.
    pub handshakes: AtomicU64,
    /// Tokens that were refused.
    pub tokens: AtomicU64,
}

/// A running flood, which ends when it is dropped.
pub struct Flood {
    counts: Arc<Counts>,
    /// Takes the kinds of new clients. The flood ends when it is closed.
    clients: Option<mpsc::UnboundedSender<(Kind, usize)>>,
    thread: Option<JoinHandle<()>>,
}

impl Flood {
    /// Starts a flood from the namespace at `ns`, without clients yet.
    pub fn start(ns: PathBuf, targets: Vec<SocketAddr>) -> Result<Self> {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        let (counts, intruder) = (Arc::new(Counts::default()), Intruder::anonymous()?);
        let (clients, mut wanted) = mpsc::unbounded_channel::<(Kind, usize)>();
        let counted = counts.clone();
        let thread = std::thread::spawn(move || {
            let run = || -> Result<()> {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                runtime.block_on(async {
                    while let Some((kind, n)) = wanted.recv().await {
                        tokio::spawn(client(
                            kind,
                            intruder.clone(),
                            targets[n % targets.len()],
                            counted.clone(),
                        ));
                    }
                });
                Ok(())
            };
            if let Err(error) = enter(&ns, run).and_then(|done| done) {
                eprintln!("the flood: {error:#}");
            }
        });
        Ok(Self { counts, clients: Some(clients), thread: Some(thread) })
    }

    /// Adds `each` clients of each kind. A client whose connection is closed connects again at once.
    pub fn add(&self, kinds: &[Kind], each: usize) {
        let Some(clients) = &self.clients else { return };
        for client in (0..each).flat_map(|n| kinds.iter().map(move |kind| (*kind, n))) {
            // If the thread has failed, it has said why.
            let _ = clients.send(client);
        }
    }

    /// Connections, handshakes and refused tokens so far.
    pub fn counts(&self) -> (u64, u64, u64) {
        let of = |n: &AtomicU64| n.load(Ordering::Relaxed);
        (of(&self.counts.connections), of(&self.counts.handshakes), of(&self.counts.tokens))
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.clients = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn client(kind: Kind, intruder: Intruder, to: SocketAddr, counts: Arc<Counts>) {
    loop {
        if once(kind, &intruder, to, &counts).await.is_err() {
            // Refused. Try again at once, but let the other clients run in between.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

async fn once(kind: Kind, intruder: &Intruder, to: SocketAddr, counts: &Counts) -> Result<()> {
    let one = |n: &AtomicU64| _ = n.fetch_add(1, Ordering::Relaxed);
    if matches!(kind, Kind::Silent | Kind::Half) {
        let mut tcp = TcpStream::connect(to).await?;
        one(&counts.connections);
        if kind == Kind::Half {
            tcp.write_all(&intruder.hello()?).await?;
        }
        // Until the manager closes the connection.
        tcp.read_to_end(&mut Vec::new()).await?;
        return Ok(());
    }
    let mut tls = intruder.connect(to).await?;
    one(&counts.connections);
    one(&counts.handshakes);
    if kind == Kind::Whole {
        tls.read_to_end(&mut Vec::new()).await?;
        return Ok(());
    }
    let token = format!("SWMTKN-1-{}-{}", "1".repeat(50), "2".repeat(25));
    ask(tls, "Ca/IssueCertificate", &[], &field(2, &token)).await?;
    one(&counts.tokens);
    Ok(())
}
