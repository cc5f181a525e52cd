#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::IpAddr;

use proto::model::{
    Attachment, Availability, EndpointMode, Meta, NetworkAttachmentConfig, NetworkSpec, PortConfig,
    RegistryAuth, Role, TaskAllocation, TaskState, TaskStatus, Vni, endpoint_digest,
};

use proto::model::TaskSpec;

use super::*;
use crate::dispatcher::view::Concerned;
use crate::{
    api::validate::service::tests::service,
    ca::joined,
    store::{fixtures, state::State},
};

/// Two nodes, the networks `ingress`, `app` and `other`, the services `web` on `app` and `db` on `other`, and the service
/// `api`, which publishes a port.
struct World {
    state: State,
    nodes: [NodeId; 2],
    ingress: NetworkId,
    app: NetworkId,
    other: NetworkId,
    web: Service,
    db: Service,
}

impl World {
    fn new() -> Self {
        let mut state = State::default();
        let nodes = [NodeId::random(), NodeId::random()];
        for id in &nodes {
            state.put(joined(id, Role::Worker, Availability::Active));
        }
        let [ingress, app, other] = ["ingress", "app", "other"].map(|name| {
            let network = Network {
                id: NetworkId::random(),
                meta: Meta::default(),
                spec: NetworkSpec { name: name.into(), ingress: name == "ingress", ..NetworkSpec::default() },
                allocation: None,
                conditions: Vec::new(),
            };
            let id = network.id.clone();
            state.put(network);
            id
        });
        let on = |service: &mut Service, network: &NetworkId| {
            service.spec.task.networks = vec![NetworkAttachmentConfig {
                target: network.to_string(),
                aliases: Vec::new(),
                driver_opts: Default::default(),
            }];
        };
        let (mut web, mut db, mut api) = (service("web"), service("db"), service("api"));
        on(&mut web, &app);
        on(&mut db, &other);
        db.spec.endpoint.mode = EndpointMode::DnsRr;
        api.spec.endpoint.ports = vec![PortConfig { target: 80, published: 80, ..PortConfig::default() }];
        for s in [&web, &db, &api] {
            state.put(s.clone());
        }
        state.revision = Revision(1);
        Self { state, nodes, ingress, app, other, web, db }
    }

    fn task(&mut self, service: &Service, network: &NetworkId, node: usize, state: TaskState) -> Task {
        let task = Task {
            slot: 1,
            spec: service.spec.task.clone(),
            spec_version: Revision(1),
            allocation: Some(TaskAllocation {
                attachments: vec![Attachment {
                    network: network.clone(),
                    addrs: vec!["10.0.1.5/24".parse().unwrap()],
                    aliases: Vec::new(),
                }],
                ..TaskAllocation::default()
            }),
            node_id: Some(self.nodes[node].clone()),
            status: TaskStatus { state, ..TaskStatus::default() },
            ..Task::new(TaskId::random(), service.id.clone(), service.spec.name.clone())
        };
        self.state.put(task.clone());
        task
    }

    fn set(&self, node: usize) -> AssignmentSet {
        let view = View::of(Arc::new(self.state.clone()));
        AssignmentSet::of(&view, &self.nodes[node], None).unwrap().with_digests(&view)
    }
}

fn keys<K: Ord + Clone, V>(map: &BTreeMap<K, V>) -> Vec<K> {
    map.keys().cloned().collect()
}

#[test]
fn a_node_is_told_of_what_its_tasks_need_and_no_more() {
    let mut world = World::new();
    let (web, app, db, other) = (world.web.clone(), world.app.clone(), world.db.clone(), world.other.clone());
    let task = world.task(&web, &app, 0, TaskState::Running);
    world.task(&db, &other, 1, TaskState::Running);
    let set = world.set(0);
    assert_eq!(keys(&set.tasks), [task.id.clone()]);
    let mut networks = vec![world.ingress.clone(), app.clone()];
    networks.sort();
    assert_eq!(keys(&set.networks), networks);
    let names: Vec<&str> = set.services.values().map(|s| s.spec.name.as_str()).collect();
    assert!(names.len() == 2 && names.contains(&"web") && names.contains(&"api"), "{names:?}");
    assert_eq!(set.digests[&app], endpoint_digest([&task.id]));
    assert_eq!(set.digests[&world.ingress].count, 0);
    assert!(AssignmentSet::of(&View::of(Arc::new(world.state.clone())), &NodeId::random(), None).is_none());
}

#[test]
fn the_service_of_a_task_without_a_network_is_told_too() {
    let mut world = World::new();
    let (batch, app) = (service("batch"), world.app.clone());
    world.state.put(batch.clone());
    let mut task = world.task(&batch, &app, 0, TaskState::Assigned);
    task.allocation = None;
    world.state.put(task.clone());
    assert!(world.set(0).services.contains_key(&batch.id), "its templates may name its labels");
    assert!(!world.set(1).services.contains_key(&batch.id));
    task.status.state = TaskState::Complete;
    world.state.put(task);
    assert!(!world.set(0).services.contains_key(&batch.id));
}

#[test]
fn service_of_an_earlier_release_stays_without_apparmor() {
    let mut world = World::new();
    let (app, mut web) = (world.app.clone(), world.web.clone());
    world.task(&web, &app, 0, TaskState::Running);
    let profile = |world: &World| {
        world.set(0).tasks.values().next().unwrap().spec.container.machine.confinement.apparmor.clone()
    };
    assert_eq!(profile(&world), None);
    web.spec.as_written = r#"{"privileges":{"AppArmor":{"Mode":"disabled"},"NoNewPrivileges":true}}"#.into();
    world.state.put(web);
    assert_eq!(profile(&world).as_deref(), Some(UNCONFINED));
}

#[test]
fn only_nodes_that_run_a_service_are_told_what_it_runs() {
    let mut world = World::new();
    let (app, mut web) = (world.app.clone(), world.web.clone());
    world.task(&web, &app, 0, TaskState::Running);
    let before = world.set(0);

    let auth = RegistryAuth { password: "hush".into(), ..RegistryAuth::default() };
    web.spec.task.container.pull_auth = Some(auth.clone());
    web.spec.task.container.env = vec!["PASSWORD=hush".into()];
    web.spec.as_written = "hush".into();
    web.previous_spec = Some(Box::new(web.spec.clone()));
    web.spec_version = Revision(2);
    world.state.put(web.clone());
    assert!(world.set(0).since(&before).is_none(), "nothing that workers read of a service");

    web.spec.labels.insert("tier".into(), "front".into());
    world.state.put(web.clone());
    let set = world.set(0);
    let told = set.since(&before).unwrap().services;
    assert_eq!(told.len(), 1);
    assert!(set.complete(None).services.contains(&told[0]));
    let told = Service::try_from(told[0].clone()).unwrap();
    assert_eq!((&told.id, &told.spec.name, &told.spec.labels), (&web.id, &web.spec.name, &web.spec.labels));
    assert_eq!(told.spec.task, TaskSpec { networks: web.spec.task.networks.clone(), ..TaskSpec::default() });
    assert!(told.previous_spec.is_none() && told.spec.as_written.is_empty());

    world.task(&web, &app, 1, TaskState::Assigned);
    let task = Task::try_from(world.set(1).complete(None).tasks[0].clone()).unwrap();
    assert_eq!(task.spec.container.pull_auth, Some(auth), "its own task's");
}

#[test]
fn a_task_that_is_over_is_kept_and_its_network_is_not() {
    let mut world = World::new();
    let (web, app) = (world.web.clone(), world.app.clone());
    let task = world.task(&web, &app, 0, TaskState::Failed);
    let set = world.set(0);
    assert_eq!(keys(&set.tasks), [task.id]);
    assert_eq!(keys(&set.networks), [world.ingress]);
}

#[test]
fn a_task_that_is_bound_to_a_node_and_not_placed_yet_is_not_told() {
    let mut world = World::new();
    let (web, app) = (world.web.clone(), world.app.clone());
    for state in [TaskState::New, TaskState::Pending] {
        world.task(&web, &app, 0, state);
    }
    assert!(world.set(0).tasks.is_empty());
    let task = world.task(&web, &app, 0, TaskState::Assigned);
    assert_eq!(keys(&world.set(0).tasks), [task.id]);
}

#[test]
fn a_nodes_own_reports_are_no_news_to_it() {
    let mut world = World::new();
    let (web, app) = (world.web.clone(), world.app.clone());
    let mut task = world.task(&web, &app, 0, TaskState::Starting);
    let before = world.set(0);
    assert!(world.set(0).since(&before).is_none(), "nothing moved");

    task.status.state = TaskState::Running;
    world.state.put(task.clone());
    let message = world.set(0).since(&before).unwrap();
    assert!(message.tasks.is_empty());
    assert_eq!(message.digests.len(), 1, "the network has one running endpoint more");

    let before = world.set(0);
    task.desired = TaskState::Shutdown;
    world.state.put(task.clone());
    let message = world.set(0).since(&before).unwrap();
    assert_eq!(message.tasks.len(), 1);
    assert_eq!(message.tasks[0].id, task.id.to_string());
    assert!(message.networks.is_empty() && message.services.is_empty() && message.node.is_none());
}

#[test]
fn what_comes_and_goes_is_told() {
    let mut world = World::new();
    let (web, app) = (world.web.clone(), world.app.clone());
    let empty = world.set(0);
    let mut task = world.task(&web, &app, 0, TaskState::Assigned);
    let full = world.set(0);
    let message = full.since(&empty).unwrap();
    assert_eq!((message.tasks.len(), message.networks.len(), message.services.len()), (1, 1, 1));
    task.status.state = TaskState::Shutdown;
    world.state.put(task);
    let message = world.set(0).since(&full).unwrap();
    assert_eq!(message.removed_networks, [app.to_string()]);
    assert_eq!(message.removed_services, [web.id.to_string()]);
    assert!(message.removed_tasks.is_empty());
}

#[test]
fn addresses_of_the_node_and_of_a_network_are_news() {
    let mut world = World::new();
    let before = world.set(1);
    let mut node = (**world.state.nodes.get(&world.nodes[1]).unwrap()).clone();
    node.status.message = "a heartbeat came".into();
    world.state.put(node.clone());
    assert!(world.set(1).since(&before).is_none());
    node.ingress_addrs = vec!["10.0.0.7".parse::<IpAddr>().unwrap()];
    world.state.put(node);
    let mut ingress = (**world.state.networks.get(&world.ingress).unwrap()).clone();
    ingress.allocation = Some(proto::model::NetworkAllocation {
        vni: Vni::FIRST,
        mtu: 1450,
        subnets: Vec::new(),
        driver_options: Default::default(),
    });
    world.state.put(ingress);
    let message = world.set(1).since(&before).unwrap();
    assert!(message.node.is_some());
    assert_eq!(message.networks.len(), 1);
}

#[test]
fn secrets_go_only_where_tasks_use_them_and_go_with_the_last() {
    let mut world = World::new();
    world.state.put(fixtures::secret(1));
    world.state.put(fixtures::secret(2));
    world.state.put(fixtures::config(1));
    let app = world.app.clone();
    let mut using = world.web.clone();
    using.spec.task.container = fixtures::using_files(1).spec.task.container;
    let before = world.set(0);
    let mut task = world.task(&using, &app, 0, TaskState::Assigned);
    let set = world.set(0);
    let message = set.since(&before).unwrap();
    assert_eq!(message.secrets, [pb::Secret::from(fixtures::secret(1))], "with what it holds");
    assert_eq!(message.configs, [pb::Config::from(fixtures::config(1))]);
    assert_eq!((set.complete(None).secrets, set.complete(None).configs), (message.secrets, message.configs));
    let other = world.set(1).complete(None);
    assert!(other.secrets.is_empty() && other.configs.is_empty(), "no task there uses them");

    let mut labelled = fixtures::secret(1);
    labelled.spec.labels.clear();
    world.state.put(labelled);
    assert!(world.set(0).since(&set).is_none(), "labels are the user's");

    let before = world.set(0);
    task.status.state = TaskState::Shutdown;
    world.state.put(task);
    let message = world.set(0).since(&before).unwrap();
    assert_eq!(message.removed_secrets, ["secret1"]);
    assert_eq!(message.removed_configs, ["config1"]);
}

#[test]
fn the_roster_tells_of_other_nodes_tasks_from_assignment_to_end() {
    let mut world = World::new();
    let (web, app) = (world.web.clone(), world.app.clone());
    let set = |world: &World| world.set(0).with_roster(&View::of(Arc::new(world.state.clone())));
    let own = world.task(&web, &app, 0, TaskState::Running);
    let mut before = set(&world);
    assert_eq!(before.complete(None).roster.unwrap().networks[0].holders[0].task_id, own.id.as_str());
    let mut task = world.task(&web, &app, 1, TaskState::Pending);
    let mut told = Vec::new();
    for state in
        [TaskState::Pending, TaskState::Assigned, TaskState::Starting, TaskState::Running, TaskState::Failed]
    {
        task.status.state = state;
        world.state.put(task.clone());
        let now = set(&world);
        told.push(now.since(&before).and_then(|m| m.roster).map(|roster| {
            let [network] = &roster.networks[..] else { panic!("{roster:?}") };
            (network.holders.iter().map(|h| h.running).collect::<Vec<_>>(), network.ended.len())
        }));
        before = now;
    }
    assert_eq!(told, [None, Some((vec![false], 0)), None, Some((vec![true], 0)), Some((vec![], 1))]);
}

#[test]
fn members_are_left_out_for_a_node_that_knows_them() {
    let mut world = World::new();
    let mut node = (**world.state.nodes.get(&world.nodes[1]).unwrap()).clone();
    let addr: std::net::SocketAddr = "192.0.2.1:7946".parse().unwrap();
    node.description =
        Some(proto::model::NodeDescription { advertise_addr: Some(addr.ip()), ..Default::default() });
    world.state.put(node);
    let set = world.set(0).with_roster(&View::of(Arc::new(world.state.clone())));
    let told = |addr| {
        let digest = proto::model::members_digest([(&world.nodes[1], &addr)]);
        set.complete(Some(digest)).roster.map(|roster| (roster.same_members, roster.members.len()))
    };
    assert_eq!(told(addr), Some((true, 0)));
    assert_eq!(told("192.0.2.1:7947".parse().unwrap()), Some((false, 1)));
}

#[test]
fn roster_is_not_late_for_a_task_of_the_first_releases() {
    let mut world = World::new();
    let mut node = (**world.state.nodes.get(&world.nodes[1]).unwrap()).clone();
    node.description =
        Some(proto::model::NodeDescription { engine_version: "0.1.0".into(), ..Default::default() });
    world.state.put(node);
    let view = View::of(Arc::new(world.state.clone()));
    let (web, app) = (world.web.clone(), world.app.clone());
    world.task(&web, &app, 1, TaskState::Assigned);
    let mut concerned = Concerned::default();
    view.following(Arc::new(world.state.clone()), &mut concerned);
    assert!(concerned.soon.networks.contains(&app) && concerned.eventually.is_empty());
}

#[test]
fn a_change_concerns_its_node_at_once_its_network_eventually_and_nobody_else() {
    let mut world = World::new();
    let (web, app, db, other) = (world.web.clone(), world.app.clone(), world.db.clone(), world.other.clone());
    world.task(&web, &app, 0, TaskState::Running);
    let mut view = View::of(Arc::new(world.state.clone()));
    let mut woken = |world: &World| {
        let mut concerned = Concerned::default();
        view = view.following(Arc::new(world.state.clone()), &mut concerned);
        let fresh = View::of(view.state.clone());
        let [set, expected] = [&view, &fresh].map(|view| {
            AssignmentSet::of(view, &world.nodes[0], None).unwrap().with_roster(view).complete(None)
        });
        assert_eq!(set, expected);
        let numbers =
            |nodes: BTreeSet<NodeId>| (0..2).filter(|n| nodes.contains(&world.nodes[*n])).collect::<Vec<_>>();
        [concerned.urgently, concerned.eventually]
            .map(|audience| audience.resolve(&view).map(numbers).unwrap())
    };
    world.task(&db, &other, 1, TaskState::Running);
    assert_eq!(woken(&world), [vec![1], vec![1]]);
    let mut task = world.task(&web, &app, 1, TaskState::Assigned);
    assert_eq!(woken(&world), [vec![1], vec![0, 1]]);
    for (state, eventually) in
        [(TaskState::Starting, vec![]), (TaskState::Running, vec![0, 1]), (TaskState::Failed, vec![0])]
    {
        task.status.state = state;
        world.state.put(task.clone());
        assert_eq!(woken(&world), [vec![1], eventually], "{state}");
    }
}
