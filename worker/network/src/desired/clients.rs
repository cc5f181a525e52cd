//! The published ports that not everybody may connect to.

use std::{net::IpAddr, sync::Arc};

use proto::model::policy::{Clients, PolicyMode, PortRange};

use crate::flows::End;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestrictedPort {
    /// Where clients find it; none = at all of the machine's addresses, unspecified = at all of that family.
    pub addr: Option<IpAddr>,
    pub ports: PortRange,
    pub clients: Clients,
    pub mode: PolicyMode,
    /// Whose it is.
    pub server: End,
}

/// Those of one table.
pub type RestrictedPorts = Arc<Vec<RestrictedPort>>;

/// Who may connect to a port with these clients of its own; none = everybody.
pub fn effective_clients(own: Option<&Clients>, default: Option<&Clients>) -> Option<Clients> {
    own.or(default).filter(|clients| !clients.is_everybody()).cloned()
}

impl RestrictedPort {
    pub fn is_at(&self, addr: IpAddr) -> bool {
        self.addr.is_none_or(|own| own == addr || (own.is_unspecified() && own.is_ipv4() == addr.is_ipv4()))
    }

    /// Adds it to a list, as a part of the last one if it continues that.
    pub(super) fn append_to(self, list: &mut Vec<Self>) {
        let is_continued = |last: &&mut Self| {
            last.ports.last.checked_add(1) == Some(self.ports.first)
                && (last.addr, last.ports.protocol) == (self.addr, self.ports.protocol)
                && (&last.clients, last.mode, &last.server) == (&self.clients, self.mode, &self.server)
        };
        match list.last_mut().filter(is_continued) {
            Some(last) => last.ports.last = self.ports.last,
            None => list.push(self),
        }
    }
}
