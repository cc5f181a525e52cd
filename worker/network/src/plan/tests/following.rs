//! A pass that follows a change, against one over everything.

use super::*;
use crate::services::{of_network::services_by_network, table::Earlier};

/// A node that remembers its last pass.
pub(super) struct Follower {
    world: World,
    desired: NodeDesired,
    known: Known,
    pub kernel: FakeKernel,
}

impl Follower {
    pub fn new(world: &World) -> Self {
        let (desired, kernel, mut known) = (desired(world), kernel(), Known::new());
        pass(&kernel, &desired, &mut known, &Focus::All);
        Self { world: world.clone(), desired, known, kernel }
    }

    /// The next desired state, what has to be observed for it, and the plan.
    pub fn plan(&self, w: &World) -> (NodeDesired, Observed, Plan) {
        let table = &self.desired.table;
        let services = if Arc::ptr_eq(&w.assigned.services, &self.world.assigned.services) {
            table.networks.iter().map(|(id, network)| (id.clone(), Arc::clone(&network.services))).collect()
        } else {
            services_by_network(&w.assigned)
        };
        let earlier = Earlier { table, assigned: &self.world.assigned, view: &self.world.view };
        let table = ServiceTable::following(Some(earlier), &services, &w.assigned, &w.view, &w.member.me);
        let next = NodeDesired::following(Some(&self.desired), Some(w.swarm()), &w.local, Arc::new(table));
        let focus = Focus::between(&self.desired, &next);
        let observed = self.kernel.observe(&scope(&next, &self.known, &focus)).unwrap();
        let plan = plan(&next, &observed, &self.known, &focus);
        (next, observed, plan)
    }

    pub fn execute(&mut self, world: &World, desired: NodeDesired, plan: Plan) {
        for unit in plan.units {
            unit.steps.iter().for_each(|step| self.kernel.execute(step).unwrap());
            self.known.extend(unit.known);
        }
        self.known.retain(|path| desired.netns_files().any(|file| file == path));
        (self.world, self.desired) = (world.clone(), desired);
    }
}

/// Few addresses and many tasks, so that they contend for them, and a service has sometimes more than 16.
fn edit(w: &mut World, (kind, n): (u8, u8)) {
    let service = ["web", "db"][usize::from(n % 2)];
    let node = ["a", "b", "c", "d"][usize::from(n / 2 % 4)];
    let (slot, host) = (u64::from(n / 8), 20 + u32::from(n % 29));
    let is_free = |w: &World| w.local.sandboxes.values().all(|sandbox| sandbox.gateway_host != Some(host));
    let state =
        [EndpointState::Ready, EndpointState::Draining, EndpointState::Starting][usize::from(kind % 3)];
    match kind {
        0..3 if node != "a" || is_free(w) => _ = w.task(service, slot, node, host, state),
        0..4 => (0..n % 24).for_each(|k| {
            _ = w.task(service, 40 + u64::from(k), "b", 40 + u32::from(k), EndpointState::Ready)
        }),
        4 => w.view.endpoints.retain(|record| record.slot % 5 != slot % 5),
        5 if w.view.nodes.contains_key(node) => w.set_alive(node, n % 3 == 0),
        5 | 6 if node != "a" => {
            w.node(node, &format!("10.77.0.{}", 2 + n % 5), &[&format!("10.0.0.{}", 18 + n % 5)])
        }
        7 if node != "a" => _ = w.view.nodes.remove(node),
        8 => w.service(
            service,
            &[&format!("10.0.1.{}", 2 + n % 2)],
            8080 + u16::from(n % 6),
            &[["www", "db", "*.web"][usize::from(n % 3)]],
        ),
        9 => w.service("db", &[], 0, &["web"]),
        10 => w.service_mut(service).endpoint.callers = (n % 3 != 0).then(Vec::new),
        11 => w.edit_endpoints(|record| record.ipv4_only = record.slot % 3 == slot % 3),
        12 => {
            w.local.sandboxes.retain(|_, sandbox| sandbox.gateway_host.is_some_and(|own| own % 2 == host % 2))
        }
        13 => _ = w.service_mut(service).labels.insert(proto::model::PREFER_LABEL.into(), "nearest".into()),
        14 => {
            let clients =
                ["none", "10.1.0.0/16", "10.2.0.1,fd00::/8", ""][usize::from(n / 2 % 4)].parse().ok();
            w.service_mut(service).ports.iter_mut().for_each(|port| port.from.clone_from(&clients));
        }
        15 => w.local.default_clients = (n % 3 == 0).then(|| "10.3.0.0/24".parse().unwrap()),
        16 => {
            w.service_mut(service).endpoint.callers =
                Some(vec![format!("web:{}", 80 + n % 3).parse().unwrap()])
        }
        _ => w.service_mut(service).ports.iter_mut().for_each(|port| port.mesh.client_affinity = n % 5 == 0),
    }
}

fn first_world() -> World {
    let mut w = World::new();
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    w.service("db", &["10.0.1.3"], 8081, &[]);
    w.task("web", 99, "a", 10, EndpointState::Ready);
    w
}

fn any_edits() -> impl Strategy<Value = Vec<Vec<(u8, u8)>>> {
    proptest::collection::vec(proptest::collection::vec((0u8..18, any::<u8>()), 1..4), 1..10)
}

fn assert_converged(follower: &Follower, w: &World) {
    assert_empty(
        &pass(&follower.kernel, &desired(w), &mut Known::new(), &Focus::All),
        "a pass over everything",
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pass_that_follows_changes_equals_one_over_everything(passes in any_edits()) {
        let mut w = first_world();
        let mut follower = Follower::new(&w);
        for edits in passes {
            edits.into_iter().for_each(|one| edit(&mut w, one));
            let (next, _, plan) = follower.plan(&w);
            prop_assert_eq!(&next, &desired(&w));
            follower.execute(&w, next, plan);
            assert_converged(&follower, &w);
        }
    }

    /// The fake kernel refuses an element whose key it has with another value.
    #[test]
    fn passes_without_removals_need_not_read_what_they_have_left(passes in any_edits()) {
        let mut w = first_world();
        let (mut follower, mut surplus) = (Follower::new(&w), Surplus::default());
        for edits in passes {
            edits.into_iter().for_each(|one| edit(&mut w, one));
            let (next, observed, plan) = follower.plan(&w);
            follower.execute(&w, next, plan.without_removals(&observed, &mut surplus));
            let observed = follower.kernel.observe(&scope(&follower.desired, &Known::new(), &Focus::All)).unwrap();
            let missing = super::plan(&follower.desired, &observed, &follower.known, &Focus::All);
            assert_empty(&missing.without_removals(&observed, &mut Surplus::default()), "a pass that reads");
        }
    }
}
