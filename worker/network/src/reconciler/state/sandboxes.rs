//! Adds and removes sandboxes.

use ebpf::sockets::MAX_NETWORKS;
use kernel::{Family, IpFamily, Ns, Observed, Scope, features};
use proto::model::{Network, OverlayEncryption, Owner, PortConfig, Workload, WorkloadId};

use super::Engine;
use crate::{
    desired::{DnsPorts, LocalSandbox, Translation, needs_gateway_bridge, netns_file},
    error::NetworkError,
    plan::{overlay, rulesets::SANDBOX_TABLE},
    reconciler::SandboxRequest,
};

impl Engine {
    /// Adds a sandbox to the desired state; an existing one gets the new workload.
    pub fn admit(&mut self, request: SandboxRequest) -> Result<(), NetworkError> {
        self.add(request, false)
    }

    /// The same for a container that has run since before the daemon started.
    pub fn readmit(&mut self, request: SandboxRequest) -> Result<(), NetworkError> {
        self.add(request, true)
    }

    fn add(&mut self, request: SandboxRequest, runs: bool) -> Result<(), NetworkError> {
        let SandboxRequest { workload, networks, guest } = request;
        for network in &networks {
            self.must_encrypt(network)?;
        }
        let gateway_host = match needs_gateway_bridge(&workload, &networks) {
            true => Some(self.store()?.number(&workload.id)?),
            false => None,
        };
        let before = self.local.sandboxes.get(&workload.id);
        let dns = before.and_then(|s| s.dns);
        let is_inherited = before.map_or(runs, |s| s.is_inherited);
        let host_ports = match before {
            Some(s) if !s.host_ports.is_empty() => s.host_ports.clone(),
            _ => self.ports.publish(&workload, &networks, gateway_host.is_some(), runs)?,
        };
        let (id, translation) = (workload.id.clone(), self.translation(&workload));
        let sandbox = LocalSandbox {
            workload,
            networks,
            gateway_host,
            host_ports,
            translation,
            dns,
            is_inherited,
            guest,
        };
        self.local.sandboxes.insert(id, sandbox);
        self.table.local_changed();
        Ok(())
    }

    /// Refuses encrypted networks if the kernel does not support their encryption.
    fn must_encrypt(&mut self, network: &Network) -> Result<(), NetworkError> {
        let (Some(by), Some(member)) = (overlay::encryption(network), &self.member) else { return Ok(()) };
        if self.encrypts.contains(&by) {
            return Ok(());
        }
        let tried = match by {
            OverlayEncryption::Esp => features::esp(IpFamily::of(member.underlay.addr)),
            OverlayEncryption::Wireguard => features::wireguard(),
        };
        tried.map_err(|error| NetworkError::Encrypted {
            network: network.spec.name.clone(),
            cause: error.cause.to_string(),
        })?;
        self.encrypts.insert(by);
        Ok(())
    }

    /// How a sandbox's virtual IPs are translated. Existing ones keep their way, whatever the current setting is.
    fn translation(&self, workload: &Workload) -> Translation {
        // Containers of other runtimes are in other cgroups, to which our programs are not attached.
        let is_ours = !matches!(workload.owner, Owner::Runtime { .. });
        if !(self.at_sockets.is_on() && is_ours && workload.endpoints.len() <= MAX_NETWORKS) {
            return Translation::Table;
        }
        if let Some(before) = self.local.sandboxes.get(&workload.id) {
            return before.translation;
        }
        let ns = Ns::Path(self.local.netns_dir.join(netns_file(workload)));
        let table = (Family::Inet, SANDBOX_TABLE.to_owned());
        let has_table = |seen: Observed| seen.ns(&ns).is_some_and(|there| there.tables.contains_key(&table));
        match self.kernel.observe(&Scope::of([ns.clone()])).is_ok_and(has_table) {
            true => Translation::Table,
            false => Translation::Sockets,
        }
    }

    pub fn set_dns(&mut self, workload: &WorkloadId, ports: DnsPorts) {
        if let Some(sandbox) = self.local.sandboxes.get_mut(workload) {
            (sandbox.dns, sandbox.is_inherited) = (Some(ports), false);
            // The namespace is restored. The process id is no longer needed, and may be reused soon.
            sandbox.guest = None;
        }
    }

    pub fn set_host_ports(&mut self, workload: &WorkloadId, ports: Vec<PortConfig>) {
        if let Some(sandbox) = self.local.sandboxes.get_mut(workload) {
            sandbox.host_ports = ports;
        }
    }

    pub fn dismiss(&mut self, workload: &WorkloadId) {
        self.local.sandboxes.remove(workload);
        self.table.local_changed();
        if let Some(store) = &mut self.store {
            store.forget(workload);
        }
        self.ports.unbind(workload);
    }
}
