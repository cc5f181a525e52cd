//! Finds new backends for connections whose task or its node died while they were being established. With translation at sockets,
//! the socket's destination is fixed, so packets have to be redirected. A client retransmits its SYN after a second, then
//! more slowly, so the new backend may disappear too before it has answered.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use proto::model::{NetworkId, Port, ServiceId};

use crate::services::ServiceTable;

/// A connection that is not established yet: destination address and source port.
pub type Opening = (IpAddr, Port);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Heir {
    network: NetworkId,
    service: ServiceId,
    /// None while the service has no other ready task.
    addr: Option<IpAddr>,
}

/// Redirected connections of one sandbox that have no answer yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Succession(BTreeMap<Opening, Heir>);

impl Succession {
    /// The next state. `opening`: connections that are not established now; `networks`: those of the sandbox; `died`:
    /// addresses whose task or node has died since `before`.
    pub fn next<'a>(
        &self,
        opening: &BTreeSet<Opening>,
        died: &BTreeSet<IpAddr>,
        (before, now): (&ServiceTable, &ServiceTable),
        networks: impl Iterator<Item = &'a NetworkId> + Clone,
    ) -> Self {
        let heir = |connection: &Opening| {
            let (lost, port) = *connection;
            let of_dead = || died.contains(&lost).then(|| orphan(before, networks.clone(), lost)).flatten();
            let mut heir = self.0.get(connection).cloned().or_else(of_dead)?;
            let table = now.networks.get(&heir.network);
            let mut ready = table.map(|table| table.backend_addrs(&heir.service, lost)).unwrap_or_default();
            ready.retain(|addr| *addr != lost);
            if !heir.addr.is_some_and(|addr| ready.contains(&addr)) {
                heir.addr = ready.get(usize::from(port) % ready.len().max(1)).copied();
            }
            Some((*connection, heir))
        };
        Self(opening.iter().filter_map(heir).collect())
    }

    /// The new destination of each redirected connection.
    pub fn led(&self) -> impl Iterator<Item = (Opening, IpAddr)> {
        self.0.iter().filter_map(|(connection, heir)| Some((*connection, heir.addr?)))
    }

    /// Former destinations of connections that `next` redirects elsewhere.
    pub fn left(&self, next: &Self) -> BTreeSet<IpAddr> {
        let way = |of: &Self, connection: &Opening| {
            of.0.get(connection).and_then(|heir| heir.addr).unwrap_or(connection.0)
        };
        let ways = next.0.keys().map(|connection| (way(self, connection), way(next, connection)));
        ways.filter(|(old, new)| old != new).map(|(old, _)| old).collect()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Finds a new backend of the service to which `lost` belonged.
fn orphan<'a>(
    before: &ServiceTable,
    mut networks: impl Iterator<Item = &'a NetworkId>,
    lost: IpAddr,
) -> Option<Heir> {
    networks.find_map(|network| {
        let mut services = before.networks.get(network)?.backends.iter();
        let (service, _) = services.find(|(_, tasks)| tasks.all().any(|task| task.addrs.contains(&lost)))?;
        Some(Heir { network: network.clone(), service: service.clone(), addr: None })
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use gossip::EndpointState;

    use super::*;
    use crate::fixture::{World, id};

    #[test]
    fn what_was_on_its_way_to_a_lost_task_goes_to_one_that_is_ready_until_it_is_answered() {
        let mut w = World::new();
        w.service("web", &["10.0.1.2", "fd00:2::2"], 0, &[]);
        for (slot, node) in [(1, "a"), (2, "b"), (3, "c")] {
            w.task("web", slot, node, 10 + u32::try_from(slot).unwrap(), EndpointState::Ready);
        }
        let table = |w: &World| Arc::new(ServiceTable::compute(&w.assigned, &w.view, &w.member.me));
        let all: BTreeSet<Opening> =
            [("10.0.1.12", 100), ("10.0.1.12", 101), ("fd00:2::c", 100), ("10.0.1.13", 7), ("10.0.1.99", 8)]
                .map(|(addr, port)| (addr.parse().unwrap(), port))
                .into();
        let led = |of: &Succession| -> Vec<String> {
            of.led().map(|((lost, port), to)| format!("{lost} {port} > {to}")).collect()
        };
        let networks = [id("other"), id("app")];
        let died: BTreeSet<IpAddr> = ["10.0.1.12", "fd00:2::c"].map(|a| a.parse().unwrap()).into();
        let (before, none) = (table(&w), BTreeSet::new());
        w.set_alive("b", false);
        let now = table(&w);
        let first = Succession::default().next(&all, &died, (&before, &now), networks.iter());
        assert_eq!(
            led(&first),
            ["10.0.1.12 100 > 10.0.1.11", "10.0.1.12 101 > 10.0.1.13", "fd00:2::c 100 > fd00:2::b"]
        );
        assert_eq!(Succession::default().left(&first), died);

        // The successor dies too, before the client has sent another packet.
        w.set_alive("c", false);
        let later = table(&w);
        let second = first.next(&all, &none, (&now, &later), networks.iter());
        assert_eq!(led(&second)[1], "10.0.1.12 101 > 10.0.1.11");
        assert_eq!(first.left(&second), ["10.0.1.13".parse().unwrap()].into());

        // At first no task is left, and then there is one again.
        w.view.endpoints = Default::default();
        let nobody = second.next(&all, &none, (&later, &table(&w)), networks.iter());
        assert!(led(&nobody).is_empty() && !nobody.is_empty());
        w.set_alive("c", true);
        w.task("web", 3, "c", 13, EndpointState::Ready);
        let third = nobody.next(&all, &none, (&later, &table(&w)), networks.iter());
        assert_eq!(led(&third)[0], "10.0.1.12 100 > 10.0.1.13");
        assert!(
            third.next(&BTreeSet::new(), &none, (&later, &later), networks.iter()).is_empty(),
            "all have their answers"
        );
    }
}
