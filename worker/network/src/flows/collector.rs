//! Takes the kernel's counts around each pass of the reconciler.

use std::{collections::BTreeMap, error::Error, mem, sync::Arc};

use ebpf::sockets::{Cookie, Sockets};
use kernel::{Cause, Ns, counters::Counters, netns};
use proto::model::{Port, WorkloadId};

use super::{
    ConnectionCounter, End, Flow, Flows, Outcomes,
    directory::{self, Directory},
    growth,
};
use crate::{
    desired::{LocalFacts, NodeDesired},
    plan::rulesets::REFUSED_PORTS,
    reconciler::{Config, Translator},
};

pub(crate) struct Collector {
    pub flows: Arc<Flows>,
    /// None if connections are not counted.
    counter: Option<Arc<ConnectionCounter>>,
    /// They refuse a virtual IP without backends before there is a handshake, and count that themselves.
    translator: Option<Arc<Sockets>>,
    cookies: BTreeMap<WorkloadId, Cookie>,
    directory: Directory,
    /// Kept open, because closing a netfilter socket waits for the kernel to clean up after transactions.
    host: Option<Counters>,
    /// The counters of the mesh's ports without a backend, when they were read last.
    refused: BTreeMap<Port, u64>,
    /// The last attempt has failed, and the log says so.
    is_failing: bool,
}

impl Collector {
    pub fn new(config: &Config) -> Self {
        Self {
            flows: Arc::new(Flows::new(config.fast_path.clone())),
            counter: config.connection_counter.clone(),
            translator: match &config.translator {
                Translator::Sockets(sockets) => Some(Arc::clone(sockets)),
                Translator::Tables(_) => None,
            },
            cookies: BTreeMap::new(),
            directory: Directory::default(),
            host: None,
            refused: BTreeMap::new(),
            is_failing: false,
        }
    }

    /// The sandbox gets another namespace.
    pub fn forget(&mut self, workload: &WorkloadId) {
        self.cookies.remove(workload);
    }

    /// Saves the counters that the pass is going to remove.
    pub fn before_pass(&self, desired: &NodeDesired) {
        self.flows.drops.lock().follow(desired);
    }

    /// Names what was counted since the last pass. `knows_peers`: gossip has filled the view; until then the counts wait in
    /// the kernel.
    pub fn after_pass(&mut self, desired: &NodeDesired, facts: &LocalFacts, knows_peers: bool) {
        let Some(counter) = self.counter.clone() else { return };
        self.look_up(desired);
        let earlier = mem::replace(&mut self.directory, Directory::new(desired, facts, &self.cookies));
        let mut result = counter.watch(&self.directory.subnets()).map_err(Into::into);
        if knows_peers {
            result = result.and(self.collect(&counter, &earlier, desired));
        }
        self.note(result);
    }

    /// The same while nothing has changed since the last pass.
    pub fn between_passes(&mut self, desired: &NodeDesired) {
        let Some(counter) = self.counter.clone() else { return };
        let result = self.collect(&counter, &Directory::default(), desired);
        self.note(result);
    }

    fn note(&mut self, result: Result<(), Box<dyn Error>>) {
        if let (Err(error), false) = (&result, self.is_failing) {
            tracing::warn!(%error, "cannot count all connections; trying again");
        }
        self.is_failing = result.is_err();
    }

    /// Reads the cookies of new namespaces. A missing one is reported by its sandbox.
    fn look_up(&mut self, desired: &NodeDesired) {
        self.cookies.retain(|workload, _| desired.sandboxes.contains_key(workload));
        for (workload, sandbox) in &desired.sandboxes {
            if !self.cookies.contains_key(workload)
                && let Ok(Ok(cookie)) = netns::in_ns(&Ns::Path(sandbox.netns.clone()), Cookie::here)
            {
                self.cookies.insert(workload.clone(), cookie);
            }
        }
    }

    fn collect(
        &mut self,
        counter: &ConnectionCounter,
        earlier: &Directory,
        desired: &NodeDesired,
    ) -> Result<(), Box<dyn Error>> {
        // Even an empty map takes time, since the kernel looks into each of its buckets.
        if earlier.has_sandboxes() || self.directory.has_sandboxes() {
            let mut counted = counter.take()?;
            if let Some(translator) = &self.translator {
                counted.extend(translator.take_refused()?);
            }
            self.flows.add(
                counted.iter().flat_map(|counted| directory::flows([earlier, &self.directory], counted)),
            );
        }
        if desired.mesh.is_some() {
            self.collect_refused(earlier, &desired.names.mesh_table)?;
        }
        Ok(())
    }

    /// Clients that the mesh has refused, and that no container has seen.
    fn collect_refused(&mut self, earlier: &Directory, table: &str) -> Result<(), Cause> {
        let host = self.host.take().map_or_else(|| Counters::open(&Ns::Host), Ok)?;
        let before = mem::replace(&mut self.refused, self.host.insert(host).by_port(table, REFUSED_PORTS)?);
        self.flows.add(self.refused.iter().filter_map(|(port, now)| {
            let refused = Some(growth(before.get(port), *now)).filter(|refused| *refused > 0)?;
            let to = earlier.publisher(*port).or_else(|| self.directory.publisher(*port))?;
            Some(Flow::new(End::Outside, to, Outcomes { refused, ..Outcomes::default() }))
        }));
        Ok(())
    }
}
