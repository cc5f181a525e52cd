//! The rate of new connections. One thread is both client and server, and they exchange one byte.

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
    time::Instant,
};

use anyhow::{Context, Result};

use super::{cores, task::Task};
use crate::{Cluster, lan};

/// Those of one measurement.
pub const CONNECTIONS: u32 = 100;

/// From a client to a server.
pub struct Route {
    pub from: Place,
    pub to: SocketAddr,
    pub server: TcpListener,
}

impl Route {
    /// Connections per second.
    pub fn rate(&self) -> Result<f64> {
        self.from.enter(|| {
            cores::pin_thread(cores::GENERATOR)?;
            let start = Instant::now();
            for _ in 0..CONNECTIONS {
                let mut client = TcpStream::connect(self.to)?;
                let (mut server, mut byte) = (self.server.accept()?.0, [0]);
                client.write_all(&byte)?;
                server.read_exact(&mut byte)?;
                server.write_all(&byte)?;
                client.read_exact(&mut byte)?;
            }
            Ok(f64::from(CONNECTIONS) / start.elapsed().as_secs_f64())
        })
    }
}

/// A network namespace and a cgroup. Sockets are counted by the cgroup in which they were created.
pub struct Place {
    netns: PathBuf,
    group: PathBuf,
}

impl Place {
    pub fn of(task: &Task) -> Result<Self> {
        Ok(Self { netns: task.netns.clone(), group: group(task.pid)? })
    }

    /// That of the cluster's client.
    pub fn outside(cluster: &Cluster) -> Result<Self> {
        Ok(Self { netns: cluster.client.path(), group: group("self")? })
    }

    pub fn listen(&self, port: u16) -> Result<TcpListener> {
        self.enter(|| Ok(TcpListener::bind(("0.0.0.0", port))?))
    }

    pub fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let own = group("self")?;
        fs::write(&self.group, "0")?;
        let result = lan::enter(&self.netns, work);
        fs::write(own, "0")?;
        result?
    }
}

/// The file by which a process joins the cgroup of another.
fn group(pid: impl std::fmt::Display) -> Result<PathBuf> {
    let all = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let (mount, own) = (skip::group::hierarchy(), all.lines().find_map(|line| line.strip_prefix("0::/")));
    mount.zip(own).map(|(mount, own)| mount.join(own).join("cgroup.procs")).context("no cgroup v2")
}
