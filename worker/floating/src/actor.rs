//! The task that keeps all of a node's floating addresses. Without any, it only waits for the managers.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use gossip::PeerView;
use kernel::lease::Interface;
use proto::model::{AddressClaim, AddressClaims, Event, EventKind, Inability, NodeId};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use crate::{
    Config, MeshHealth, Mode, Offers, Status, Stored,
    address::Address,
    election::{PROBE_INTERVAL, Rival, Situation},
    fitness::{Fitness, Side},
    lan::Lan,
    succession,
};

/// After a start nothing changes for so long, until gossip has brought the others' claims.
const START_DELAY: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The view changes with every task in the swarm.
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// The reconciler repairs most failures sooner.
const MESH_FAILURE_TOLERANCE: Duration = Duration::from_secs(3);

pub struct Actor {
    config: Config,
    stored: Stored,
    lans: BTreeMap<Interface, Lan>,
    holders: BTreeMap<IpAddr, NodeId>,
    mesh_broken_since: Option<Instant>,
    hook_ended: Arc<Notify>,
    status: watch::Sender<Status>,
}

impl Actor {
    pub fn new(config: Config, stored: Stored, status: watch::Sender<Status>) -> Self {
        Self {
            config,
            stored,
            lans: BTreeMap::new(),
            holders: BTreeMap::new(),
            mesh_broken_since: None,
            hook_ended: Arc::default(),
            status,
        }
    }

    pub async fn run(mut self, mut mode: watch::Receiver<Mode>) {
        let mut view = self.config.gossip.view();
        let _ = tokio::time::timeout(START_DELAY, mode.changed()).await;
        loop {
            let current = *mode.borrow_and_update();
            if matches!(current, Mode::Restarting | Mode::Gone) {
                return concurrency::blocking(|| self.end(current));
            }
            let (offers, seen) =
                (self.config.offers.borrow_and_update().clone(), view.borrow_and_update().clone());
            if !(offers.is_empty() && self.stored.addresses.is_empty()) {
                concurrency::blocking(|| self.pass(&offers, &seen, current));
                sleep(MIN_PAUSE).await;
            }
            let is_in_use = !self.stored.addresses.is_empty();
            let is_urgent = self.stored.addresses.values().any(|address| address.candidacy.is_campaigning());
            tokio::select! {
                changed = mode.changed() => if changed.is_err() { return },
                Ok(()) = self.config.offers.changed() => {}
                Ok(()) = view.changed(), if is_in_use => {}
                () = self.hook_ended.notified() => {}
                () = sleep(if is_urgent { PROBE_INTERVAL } else { CHECK_INTERVAL } - MIN_PAUSE), if is_in_use => {}
            }
        }
    }

    fn pass(&mut self, offers: &Offers, view: &PeerView, mode: Mode) {
        let now = Instant::now();
        for addr in offers.keys() {
            self.stored.addresses.entry(*addr).or_insert_with(|| {
                Address::new(self.stored.platform.clone(), *addr, AddressClaim::default(), now)
            });
        }
        self.look_around(view, now);
        let mesh = (self.config.mesh)();
        self.mesh_broken_since =
            (mesh.health == MeshHealth::Broken).then(|| self.mesh_broken_since.unwrap_or(now));
        let is_broken = self.mesh_broken_since.is_some_and(|since| now > since + MESH_FAILURE_TOLERANCE);
        let of_node = (mode == Mode::Leaving)
            .then_some(Inability::Leaving)
            .or(is_broken.then_some(Inability::MeshBroken));

        let (me, has_hook) = (&self.config.me, self.config.hook.is_some());
        let successions = succession::of(offers.keys().copied(), view);
        let side = Side::of(view, mesh.has_session);
        let is_in_minority = side != Side::Majority;
        for (addr, address) in &mut self.stored.addresses {
            let others = view.claims(*addr).filter(|(node, _)| node.node != *me);
            let rivals = Vec::from_iter(others.map(|(node, claim)| Rival {
                node: &node.node,
                is_alive: node.alive,
                claim,
            }));
            let lan = address.location.interface.as_ref().and_then(|interface| self.lans.get(interface));
            let offer = offers.get(addr);
            let by_managers = offer.map_or(Some(Inability::AddressRemoved), |offer| offer.inability);
            let has_rivals = rivals.iter().any(|rival| rival.claim.neighbour.is_some());
            let last_move = offer.and_then(|offer| offer.last_move.as_ref());
            let is_chosen = last_move.is_some_and(|last| last.to == *me);
            address.assess(Fitness::new(*addr, &mesh.ports, side), has_hook, &rivals);
            address.reacquire(&rivals, now);
            address.identify_lan(lan.filter(|_| !has_hook), &rivals);
            let of_lan = (address.claim().is_elsewhere() && !is_chosen).then_some(Inability::NoSubnet);
            // Only the managers know which ports each node has. Without them, any is better than none.
            let better_nodes = if !mesh.has_session && !is_chosen && address.claim().host_ports == 0 {
                rivals
                    .iter()
                    .filter(|rival| rival.claim.host_ports > 0)
                    .map(|rival| rival.node.clone())
                    .collect()
            } else {
                offer.map(|offer| offer.better_nodes.clone()).unwrap_or_default()
            };
            let situation = Situation {
                now,
                me,
                rivals: &rivals,
                succession: successions.get(addr).map_or(&[], Vec::as_slice),
                inability: by_managers
                    .or(of_node)
                    .or(of_lan)
                    .or(address.inability(lan, has_hook, has_rivals, now)),
                last_move,
                better_nodes: &better_nodes,
                is_fittest: address.is_fittest(),
                is_in_minority,
                has_hook,
            };
            address.candidacy.claim.is_impaired = mesh.health == MeshHealth::Impaired;
            address.observe(lan, &situation);
            address.candidacy.decide(&situation);
            // A silent node may only be restarting its daemon.
            let serving = rivals.iter().filter(|rival| rival.is_alive || !view.down.contains(rival.node));
            address.apply(lan, &situation, &Vec::from_iter(serving.copied()));
            if let Some(program) = &self.config.hook {
                address.call_hook(program, &self.hook_ended);
            }
        }
        self.stored.addresses.retain(|addr, address| offers.contains_key(addr) || !address.is_released());
        self.lans.retain(|interface, _| {
            self.stored
                .addresses
                .values()
                .any(|address| address.location.interface.as_ref() == Some(interface))
        });
        self.publish();
        self.tell_of_holders(view);
    }

    /// Finds each address's interface, and listens there.
    fn look_around(&mut self, view: &PeerView, now: Instant) {
        let mut peers = BTreeMap::<Interface, BTreeSet<IpAddr>>::new();
        for (addr, address) in &mut self.stored.addresses {
            match self.stored.platform.locate(*addr) {
                Ok(location) => address.location = location,
                Err(error) => tracing::warn!(%error, "cannot look for a floating address"),
            }
            if let Some(interface) = address.location.interface.clone() {
                let live = view.claims(*addr).filter(|(node, _)| node.alive && node.node != self.config.me);
                peers
                    .entry(interface)
                    .or_default()
                    .extend(live.filter_map(|(_, claim)| Some(claim.neighbour?.0)));
            }
        }
        for (interface, peers) in peers {
            match self.lans.entry(interface) {
                Entry::Occupied(mut lan) => lan.get_mut().listen(&peers, now),
                Entry::Vacant(place) => match Lan::open(&*self.stored.platform, place.key(), now) {
                    Ok(lan) => _ = place.insert(lan),
                    Err(error) => {
                        tracing::error!(device = place.key().name, %error, "cannot open a packet socket")
                    }
                },
            }
        }
    }

    fn publish(&mut self) {
        let claims: AddressClaims = self.stored.claims();
        if claims != self.status.borrow().claims {
            self.config.gossip.set_claims(claims.clone());
            self.stored.save();
        }
        self.status.send_replace(Status {
            claims,
            is_released: self.stored.addresses.values().all(Address::is_released),
        });
    }

    fn tell_of_holders(&mut self, view: &PeerView) {
        self.holders.retain(|addr, _| self.stored.addresses.contains_key(addr));
        for addr in self.stored.addresses.keys() {
            let Some(holder) = view.holder(*addr) else { continue };
            if self.holders.insert(*addr, holder.node.clone()).as_ref() != Some(&holder.node) {
                let event = Event::swarm(EventKind::Address, "hold", &addr.to_string());
                (self.config.on_event)(event.with("node", &holder.hostname).with("node.id", &holder.node));
            }
        }
    }

    fn end(&mut self, mode: Mode) {
        for address in self.stored.addresses.values_mut() {
            if mode == Mode::Restarting {
                address.extend_lease();
                address.candidacy.claim.is_restarting = address.claim().holds();
                continue;
            }
            address.candidacy.release();
            address.set_table(None);
            if let Err(error) = address.set_lease(Instant::now()) {
                tracing::warn!(%error, "a floating address stays until it expires");
            }
        }
        if mode == Mode::Gone {
            self.stored.addresses.clear();
        }
        self.publish();
    }
}
