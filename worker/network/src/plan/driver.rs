//! Network drivers. Each has a file beside this one, and a row here.

use kernel::Links;
use proto::model::{Network, NetworkDriver, WorkloadId};

use super::{Planner, Unit, bridge, lan, overlay, plugin};
use crate::{
    desired::{DesiredNetwork, DriverState, InterfaceLink, LocalFacts, Swarm},
    services::ServiceTable,
};

/// The functions that the planners need from a driver. All are pure.
pub(crate) struct Driver {
    /// The desired state of a network on this node; none if it cannot be known yet.
    pub network: fn(&Network, Option<Swarm<'_>>, &LocalFacts, &ServiceTable) -> Option<DesiredNetwork>,
    /// The kind of a workload's interface, and its other end.
    pub link: fn(&Network, &WorkloadId, &LocalFacts) -> InterfaceLink,
    /// Links and settings to observe in the network's namespace.
    pub scope: fn(&DesiredNetwork) -> (Links, Vec<String>),
    /// Plans the steps for the network's devices.
    pub plan: for<'a> fn(&Planner<'a>, &'a DesiredNetwork) -> Unit,
    /// Updates forwarding entries without looking at the kernel, if there is anything to update.
    pub update: fn(&Planner<'_>, &DesiredNetwork) -> Option<Unit>,
}

/// For drivers without forwarding entries.
pub(super) fn nothing(_: &Planner<'_>, _: &DesiredNetwork) -> Option<Unit> {
    None
}

/// The driver of a network.
pub(crate) fn of(driver: &NetworkDriver) -> &'static Driver {
    match driver {
        NetworkDriver::Overlay(_) => &overlay::DRIVER,
        // Configuration networks have no devices.
        NetworkDriver::Bridge(_) | NetworkDriver::Configuration(_) => &bridge::DRIVER,
        NetworkDriver::Macvlan(_) | NetworkDriver::Ipvlan(_) => &lan::DRIVER,
        NetworkDriver::Plugin(_) => &plugin::DRIVER,
    }
}

/// The driver that has computed this state.
pub(super) fn of_state(state: &DriverState) -> &'static Driver {
    match state {
        DriverState::Overlay { .. } => &overlay::DRIVER,
        DriverState::Bridge(_) => &bridge::DRIVER,
        DriverState::Lan(_) => &lan::DRIVER,
    }
}
