//! The hosts of a run, and ways to ask them that end even if a daemon hangs.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
    process::Stdio,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{
    chores::{COPIED, DEVICE},
    disk::Disk,
    fault::Outage,
    ledger::Ledger,
    operation::Repair,
    roster::{HOSTS, HostId, MANAGERS},
};
use crate::{Host, Site, doctor::Healthy, host, http, image::IMAGE, inventory::Inventory, wait};

/// Longer than any time for which a daemon waits for a leader.
const ANSWER: Duration = Duration::from_secs(30);

pub struct World {
    pub cluster: Healthy,
    pub disks: Vec<Disk>,
    pub outages: BTreeMap<HostId, Outage>,
    pub ledger: Ledger,
    /// What each host had before it joined.
    pub pristine: Vec<Inventory>,
    pub repairs: Vec<Repair>,
    /// Hosts that have ceased to be the node that they were, which ends the claims to their volumes.
    pub departed: BTreeSet<HostId>,
    /// The records on each host at the last verdict.
    pub records: [super::records::Records; HOSTS],
    turn: AtomicUsize,
}

impl World {
    /// Hosts whose daemons are not started yet.
    pub fn new(site: Site) -> Result<Self> {
        let cluster = Healthy::hosts_at(site, HOSTS)?;
        let disks = cluster.hosts.iter().map(Disk::of).collect::<Result<_>>()?;
        Ok(Self {
            cluster,
            disks,
            outages: BTreeMap::new(),
            ledger: Ledger::default(),
            pristine: Vec::new(),
            repairs: Vec::new(),
            departed: BTreeSet::new(),
            records: Default::default(),
            turn: AtomicUsize::new(0),
        })
    }

    pub fn form_swarm(&mut self, gossip_threshold: Option<usize>) -> Result<()> {
        for host in &mut self.cluster.hosts {
            host.flags.extend(gossip_threshold.map(|nodes| format!("--gossip-threshold={nodes}")));
            host.flags.push(format!("--allow-service-device={DEVICE}"));
            host.start()?;
        }
        self.cluster.import()?;
        for id in HostId::all().take(MANAGERS) {
            self.rnctl(id, &format!("tag {IMAGE} {COPIED}"))?;
        }
        for id in HostId::all() {
            // The default bridge comes with its first container, and stays.
            self.rnctl(id, &format!("run --rm {IMAGE} true"))?;
            self.pristine.push(Inventory::of(self.host(id))?);
        }
        self.cluster.form(MANAGERS)?;
        // So that the longer outages get a node declared down.
        self.rnctl(HostId(0), "swarm update --dispatcher-heartbeat 2s").map(drop)
    }

    pub fn note_departure(&mut self, host: HostId) {
        self.ledger.release_overlays(host);
        self.departed.insert(host);
    }

    pub fn host(&self, id: HostId) -> &Host {
        &self.cluster.hosts[id.0]
    }

    /// A host that says that it is a manager. They take turns, because some may be cut off.
    pub fn any_manager(&self) -> Result<HostId> {
        let next = || HostId(self.turn.fetch_add(1, Ordering::Relaxed) % HOSTS);
        let is_manager =
            |id: &HostId| self.get(*id, "/info").is_ok_and(|i| i["Swarm"]["ControlAvailable"] == true);
        std::iter::repeat_with(next).take(HOSTS).find(is_manager).context("no host is a manager")
    }

    /// Runs `rnctl` with arguments that are separated by spaces.
    pub fn rnctl(&self, id: HostId, line: &str) -> Result<String> {
        self.rnctl_with(id, line, "")
    }

    /// The same, with a standard input.
    pub fn rnctl_with(&self, id: HostId, line: &str, input: &str) -> Result<String> {
        self.rnctl_interrupted(id, line, input, ANSWER * wait::patience())
    }

    /// The same, with Ctrl-C after this time.
    pub fn rnctl_interrupted(&self, id: HostId, line: &str, input: &str, after: Duration) -> Result<String> {
        self.rnctl_at(id, &self.host(id).socket(), line, input, after)
    }

    /// The same, on the read-only socket.
    pub fn rnctl_as_reader(&self, id: HostId, line: &str) -> Result<String> {
        self.rnctl_at(id, &self.host(id).read_only_socket(), line, "", ANSWER * wait::patience())
    }

    fn rnctl_at(&self, id: HostId, socket: &str, line: &str, input: &str, limit: Duration) -> Result<String> {
        let host = self.answering(id)?;
        let mut command = host.ns.command("timeout");
        command.args(["--preserve-status", "--signal=INT", "--kill-after=10"]);
        command.arg(limit.as_secs_f32().to_string()).arg(host::binary("rnctl")?);
        command.args(["-H", socket]).args(line.split_whitespace());
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // If it has ended without reading, its status says why.
        let _ = child.stdin.take().context("no input")?.write_all(input.as_bytes());
        host::success(child.wait_with_output()?)
    }

    /// Reads from Docker's API.
    pub fn get(&self, id: HostId, path: &str) -> Result<Value> {
        let ask = || {
            let stream = self.answering(id)?.connect()?;
            stream.set_read_timeout(Some(ANSWER * wait::patience()))?;
            // HTTP/1.0 has no chunks.
            let answer =
                http::exchange(stream, format!("GET {path} HTTP/1.0\r\nHost: x\r\n\r\n").as_bytes())?;
            ensure!(answer.status == 200, "{}: {}", answer.status, answer.body);
            Ok(serde_json::from_str(&answer.body)?)
        };
        ask().with_context(|| format!("{id}: GET {path}"))
    }

    fn answering(&self, id: HostId) -> Result<&Host> {
        ensure!(self.outages.get(&id).is_none_or(|outage| outage.spares_the_api()), "{id} has an outage");
        Ok(self.host(id))
    }
}

impl Drop for World {
    fn drop(&mut self) {
        // The disks go after the daemons that use them, and before the directory that they are in.
        self.cluster.hosts.clear();
        self.disks.clear();
    }
}
