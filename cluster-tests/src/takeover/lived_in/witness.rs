//! Each program holds a connection to the witness for as long as it runs, so that two at once, a run too many and a lost write are
//! seen when they happen.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufRead, BufReader, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    os::{fd::AsRawFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use parking_lot::{Mutex, MutexGuard};
use serde::Deserialize;

use super::Side;
use crate::{Cluster, http};

/// One of the daemons.
#[derive(Debug, Clone)]
pub struct Daemon {
    pub host: usize,
    pub side: Side,
    pub data_root: PathBuf,
    pub socket: PathBuf,
}

/// What a program runs with.
pub type Facts = BTreeMap<String, String>;

#[derive(Deserialize)]
struct Hello {
    name: String,
    id: String,
    slot: String,
    mounts: String,
    /// Its id, and the number of its records.
    ledger: Option<(String, usize)>,
    facts: Facts,
}

/// One run of a program.
#[derive(Debug, Clone)]
pub struct Instance {
    pub name: String,
    pub id: String,
    pub host: usize,
    pub side: Side,
    pub facts: Facts,
    pub ledger: Option<String>,
    pub listens_since: Option<Instant>,
    connection: Arc<TcpStream>,
}

impl Instance {
    /// Asks the kernel, since the thread that reads the connection may lag behind.
    fn runs(&self) -> bool {
        let mut watched =
            libc::pollfd { fd: self.connection.as_raw_fd(), events: libc::POLLRDHUP, revents: 0 };
        // SAFETY: the pointer is to one valid entry, whose descriptor stays open during the call.
        unsafe { libc::poll(&raw mut watched, 1, 0) == 0 }
    }
}

#[derive(Default)]
pub struct State {
    instances: Vec<Instance>,
    /// The ledger that each slot of a program has had.
    ledgers: BTreeMap<(String, String), String>,
    /// The number of records that each ledger's writers have reported.
    acknowledged: BTreeMap<String, usize>,
    violations: Vec<String>,
    /// These programs fail when they start on this side.
    pub refused: BTreeSet<(String, Side)>,
    /// The operator has started these in Docker a second time, which the takeover cannot prevent.
    pub excused: BTreeSet<String>,
    pub singletons: BTreeSet<String>,
    /// These prune their daemon when they start.
    pub janitors: BTreeSet<String>,
}

impl State {
    /// Returns whether it may run.
    fn admit(&mut self, hello: &Hello, instance: Instance) -> bool {
        let Instance { name, side, host, .. } = &instance;
        if self.refused.contains(&(name.clone(), *side)) {
            return false;
        }
        let is_excused =
            |instance: &Instance| instance.side == Side::Docker && self.excused.contains(&instance.name);
        let mut found = Vec::new();
        for other in
            self.instances.iter().filter(|other| other.name == *name && other.runs() && !is_excused(other))
        {
            if other.ledger.is_some() && other.ledger == instance.ledger {
                found.push(format!("its data has two writers, the other in {}", other.side));
            } else if self.singletons.contains(name) {
                found.push(format!("it must not run twice, and runs in {} too", other.side));
            }
        }
        if let Some((id, records)) = hello.ledger.as_ref().filter(|_| !is_excused(&instance)) {
            if self.ledgers.entry((name.clone(), hello.slot.clone())).or_insert_with(|| id.clone()) != id {
                found.push(format!("slot {} has started without its data", hello.slot));
            }
            let acknowledged = self.acknowledged.entry(id.clone()).or_default();
            if records < acknowledged {
                found.push(format!("of {acknowledged} acknowledged writes, {records} are left"));
            }
        }
        if !is_excused(&instance) {
            self.violations
                .extend(found.iter().map(|what| format!("{name} in {side} on host{}: {what}", host + 1)));
        }
        self.instances.push(instance);
        true
    }
}

pub struct Witness {
    pub addr: SocketAddr,
    listener: TcpListener,
    state: Arc<Mutex<State>>,
}

impl Witness {
    /// Listens on the cluster's client.
    pub fn start(cluster: &Cluster, daemons: Vec<Daemon>) -> Result<Self> {
        let ip = cluster.client_port.addr(true);
        let listener = cluster.client.enter(|| TcpListener::bind((ip, 0)))??;
        let witness =
            Self { addr: listener.local_addr()?, listener: listener.try_clone()?, state: Arc::default() };
        let (state, daemons) = (witness.state.clone(), Arc::new(daemons));
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (state, daemons) = (state.clone(), daemons.clone());
                // A program may be killed at any point.
                thread::spawn(move || listen_to(stream, &state, &daemons).ok());
            }
        });
        Ok(witness)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// All runs so far.
    pub fn history(&self) -> Vec<Instance> {
        self.state().instances.clone()
    }

    pub fn serving(&self) -> Vec<Instance> {
        self.history()
            .into_iter()
            .filter(|instance| instance.listens_since.is_some() && instance.runs())
            .collect()
    }

    pub fn runs_of(&self, name: &str) -> usize {
        self.state().instances.iter().filter(|instance| instance.name == name).count()
    }

    /// The programs that have had data, each with the id of a ledger and how many records that must have.
    pub fn ledgers(&self) -> Vec<(String, String, usize)> {
        let state = self.state();
        state
            .ledgers
            .iter()
            .map(|((name, _), id)| (name.clone(), id.clone(), state.acknowledged[id]))
            .collect()
    }

    pub fn verdict(&self) -> Result<()> {
        let violations = &self.state().violations;
        ensure!(violations.is_empty(), "{}", violations.join("\n"));
        Ok(())
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        // This ends the thread that accepts connections.
        let _ = socket2::SockRef::from(&self.listener).shutdown(Shutdown::Both);
    }
}

fn listen_to(stream: TcpStream, state: &Mutex<State>, daemons: &[Daemon]) -> Result<()> {
    let connection = Arc::new(stream);
    let mut lines = BufReader::new(&*connection).lines();
    let hello: Hello = serde_json::from_str(&lines.next().context("no greeting")??)?;
    // The root file system comes first, and is below the data root of its daemon.
    let root = hello.mounts.lines().next().unwrap_or_default();
    let daemon = daemons.iter().find(|daemon| root.contains(&format!("{}/", daemon.data_root.display())));
    let daemon = daemon.context("no daemon has started it")?;
    let instance = Instance {
        name: hello.name.clone(),
        id: hello.id.clone(),
        host: daemon.host,
        side: daemon.side,
        facts: hello.facts.clone(),
        ledger: hello.ledger.as_ref().map(|(id, _)| id.clone()),
        listens_since: None,
        connection: connection.clone(),
    };
    if !state.lock().admit(&hello, instance) {
        return Ok(());
    }
    if state.lock().janitors.contains(&hello.name) {
        prune(&daemon.socket)?;
    }
    (&*connection).write_all(b"go\n")?;
    for line in lines {
        let (line, mut state) = (line?, state.lock());
        if let Some(((id, _), records)) = hello.ledger.as_ref().zip(line.parse().ok()) {
            let acknowledged = state.acknowledged.entry(id.clone()).or_default();
            *acknowledged = (*acknowledged).max(records);
        } else if let Some(own) =
            state.instances.iter_mut().find(|other| Arc::ptr_eq(&other.connection, &connection))
        {
            own.listens_since = Some(Instant::now());
        }
    }
    Ok(())
}

/// `docker system prune -af`.
pub fn prune(socket: &Path) -> Result<()> {
    for path in [
        "/containers/prune",
        "/networks/prune",
        "/images/prune?filters=%7B%22dangling%22%3A%5B%22false%22%5D%7D",
    ] {
        http::exchange(UnixStream::connect(socket)?, http::request("POST", path, None).as_bytes())?;
    }
    Ok(())
}
