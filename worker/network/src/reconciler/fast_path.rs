//! Keeps the programs of the mesh's fast path attached to the mesh device and to the tasks' ports, and their maps up to date.

use std::{collections::BTreeMap, os::fd::AsFd, sync::Arc};

use ebpf::mesh::{Device, Devices, MeshPrograms, Program, Task};
use kernel::{
    Cause, KernelError, Ns,
    filters::{Filters, Hook},
    netns::Scratch,
};
use proto::model::{Mac, WorkloadId};

use crate::{
    desired::{NodeDesired, Sandbox},
    error::UnitError,
    plan::{Focus, UnitKey, fast_path::tasks},
};

/// Loads the programs, and makes sure that this kernel can attach them. Blocks for some milliseconds.
///
/// # Errors
/// What the kernel has refused.
pub fn load_fast_path() -> Result<Arc<MeshPrograms>, UnitError> {
    let programs = MeshPrograms::load()?;
    let scratch = Scratch::new().map_err(|error| KernelError {
        command: "unshare --net".into(),
        cause: Cause::System { what: "make the namespace", error },
    })?;
    let filters = Filters::open(&scratch.ns())?;
    attach(&filters, &filters.observe("lo")?, &programs.to_task)?;
    Ok(Arc::new(programs))
}

/// The reconciler's state of the programs.
pub(super) struct FastPath {
    /// None if the fast path is not used.
    programs: Option<Arc<MeshPrograms>>,
    /// Opened on first use.
    filters: Option<Arc<Filters>>,
    /// The content of the maps, which only this process can write.
    tasks: BTreeMap<WorkloadId, Vec<Task>>,
}

impl FastPath {
    pub(super) fn new(programs: Option<Arc<MeshPrograms>>) -> Self {
        Self { programs, filters: None, tasks: BTreeMap::new() }
    }

    /// Follows a pass that has looked at `focus`, and may have replaced devices there. `is_whole`: whether a unit is as
    /// desired. Returns how many filters were changed.
    pub(super) fn follow(
        &mut self,
        desired: &NodeDesired,
        focus: &Focus,
        is_whole: impl Fn(&UnitKey) -> bool,
    ) -> Result<u64, UnitError> {
        let Some(mesh) = desired.mesh.as_ref().filter(|_| is_whole(&UnitKey::Mesh)) else { return Ok(0) };
        let filters = match &self.filters {
            Some(filters) => Arc::clone(filters),
            None => Arc::clone(self.filters.insert(Arc::new(Filters::open(&Ns::Host)?))),
        };
        let hook = filters.observe(&desired.names.mesh_device)?;
        let Some(programs) = self.programs.clone() else { return remove(&filters, desired, hook) };
        let [gateway, _] = desired.gateway.host(desired.gateway_settings.own);
        let bridge = filters.observe(&desired.names.gateway_bridge)?;
        let devices = Devices {
            mesh: Device { index: hook.index, mac: mesh.mac.0 },
            mesh_mtu: u16::try_from(mesh.mtu).unwrap_or(u16::MAX),
            bridge: Device { index: bridge.index, mac: Mac::of(gateway.addr).0 },
        };

        // First, because a new task may have the address of one that has gone.
        let is_gone = |id: &WorkloadId| desired.sandboxes.get(id).is_none_or(|s| s.fast_path.is_empty());
        for (_, gone) in self.tasks.extract_if(.., |id, _| is_gone(id)) {
            gone.iter().for_each(|task| programs.forget(task));
        }
        let mut changed = Vec::new();
        for (id, sandbox) in desired.sandboxes.iter().filter(|(_, s)| !s.fast_path.is_empty()) {
            let unit = UnitKey::Sandbox(id.clone());
            let known = self.tasks.entry(id.clone()).or_default();
            let is_current = known.first().is_some_and(|task| task.devices == devices);
            if !is_current || focus.includes(&unit) || focus.includes(&UnitKey::FastPath) {
                changed.push(connect(&programs, &filters, devices, sandbox, is_whole(&unit), known));
            }
        }
        // Last: an earlier daemon's program serves the open connections until our maps are complete.
        changed.push(attach(&filters, &hook, &programs.to_task));
        changed.into_iter().sum()
    }
}

/// Puts a task on the fast path, the way back first. `known`: its elements in the maps.
///
/// A sandbox that is not whole may lack the routes for it. But if it has been on the fast path, its connections depend on that.
fn connect(
    programs: &MeshPrograms,
    filters: &Filters,
    devices: Devices,
    sandbox: &Sandbox,
    is_whole: bool,
    known: &mut Vec<Task>,
) -> Result<u64, UnitError> {
    let Some((_, port)) = sandbox.gateway.as_ref().map(|gateway| gateway.link.peer()) else { return Ok(0) };
    let port = match filters.observe(port) {
        Ok(port) if is_whole || port.program.is_some() => port,
        Err(error) if is_whole => return Err(error.into()),
        Ok(_) | Err(_) => return Ok(0),
    };
    let wanted: Vec<Task> = tasks(sandbox, &port, devices).collect();
    for old in &*known {
        match wanted.iter().find(|new| (new.ingress, new.port) == (old.ingress, old.port)) {
            Some(new) => programs.forget_subnets(old, new),
            None => programs.forget(old),
        }
    }
    *known = wanted;
    known.iter().try_for_each(|task| programs.pass_replies(task))?;
    let changed = attach(filters, &port, &programs.from_task)?;
    known.iter().try_for_each(|task| programs.pass_requests(task))?;
    Ok(changed)
}

/// Removes an earlier daemon's programs, whose maps nobody keeps up to date. Returns how many there were.
fn remove(filters: &Filters, desired: &NodeDesired, mesh: Hook) -> Result<u64, UnitError> {
    if mesh.program.is_none() {
        return Ok(0);
    }
    let gateways = desired.sandboxes.values().filter_map(|sandbox| sandbox.gateway.as_ref());
    // A port that is missing has no program either.
    let ports = gateways.filter_map(|gateway| filters.observe(gateway.link.peer().1).ok());
    // The mesh device's goes last, so that the others are tried again if one fails.
    let hooks = ports.filter(|port| port.program.is_some()).chain([mesh]);
    hooks.map(|hook| Ok(filters.detach(&hook).map(|()| 1)?)).sum()
}

/// Returns 1 if the device did not have the program yet.
fn attach(filters: &Filters, hook: &Hook, program: &Program) -> Result<u64, UnitError> {
    if hook.program == Some(program.id) {
        return Ok(0);
    }
    filters.attach(hook, program.fd.as_fd())?;
    Ok(1)
}
