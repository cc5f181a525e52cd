//! Tests of moves of volumes, with nodes that do at once what each phase asks of them.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use proptest::prelude::*;
use proto::{
    error::ApiError,
    model::{
        Availability::{Active, Drain},
        FOLLOW_VOLUMES, Mount,
        MovePhase::{self, Aborted, CatchingUp, Copying, Finishing, Moved, Preparing, Switching},
        MoveSide, NodeState, ServiceId, ServiceMode, ServiceSpec, TaskState, UpdateConfig, UpdateOrder,
        VolumeMove,
    },
};

use super::{
    fixture::{self, edit_service, node_id, report_node},
    world::World,
};
use crate::{
    moves::{
        self,
        request::{self, Resolution},
    },
    store::{
        apply::apply,
        command::{Command, MoveChange, Outcome, Proposal, RULES},
    },
};

fn mount(source: &str) -> Mount {
    Mount { source: source.into(), target: format!("/{}", source.len()), ..Mount::default() }
}

fn follows(spec: &mut ServiceSpec) {
    spec.labels.insert(FOLLOW_VOLUMES.into(), "true".into());
}

impl World {
    /// Runs a service on `n1`, which then has its volumes.
    fn run_on_n1(&mut self, name: &str, volumes: &[&str], edit: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
        let others: Vec<String> = self.state.nodes.values().skip(1).map(|node| node.id.to_string()).collect();
        others.iter().for_each(|node| self.set_availability(node, proto::model::Availability::Pause));
        let mut service = fixture::service(&self.state, name, 1, &["app"], &[]);
        service.spec.task.container.mounts = volumes.iter().copied().map(mount).collect();
        edit(&mut service.spec);
        let id = fixture::add_service(&mut self.state, service, self.now);
        self.list("n1", |names| names.extend(volumes.iter().map(ToString::to_string)));
        self.run();
        others.iter().for_each(|node| self.set_availability(node, Active));
        id
    }

    fn list(&mut self, node: &str, edit: impl FnOnce(&mut Vec<String>)) {
        let listed = self.state.nodes.get(node).unwrap().volumes.clone();
        let mut names = listed.unwrap_or_default().names();
        edit(&mut names);
        self.attempt(Command::ReportVolumes { id: node_id(node), volumes: names.into_iter().collect() })
            .unwrap();
    }

    fn attempt(&mut self, command: Command) -> Outcome {
        let revision = proto::model::Revision(self.state.revision.0 + 1);
        let proposal = Proposal { commands: vec![command], at: self.now, rules: RULES };
        apply(&mut self.state, revision, &proposal).outcomes.remove(0)
    }

    fn resolve(&self, volume: &str, from: Option<&str>, to: &str) -> Result<Resolution, ApiError> {
        let node = |name| &**self.state.nodes.get::<str>(name).unwrap();
        request::of_volume(&self.state, volume, from.map(node), node(to), self.now)
    }

    fn begin(&mut self, volume: &str, to: &str) {
        let Resolution::New(new) = self.resolve(volume, None, to).unwrap() else { panic!("no new move") };
        self.attempt(Command::CreateMove(Box::new(new))).unwrap();
    }

    fn latest(&self) -> VolumeMove {
        VolumeMove::clone(
            self.state.volume_moves.values().max_by_key(|moving| moving.meta.created_in).unwrap(),
        )
    }

    fn change(&mut self, change: MoveChange) -> Outcome {
        let VolumeMove { id, step, .. } = self.latest();
        self.attempt(Command::ChangeMove { id, step, change })
    }

    fn is_in_use(&self, node: &proto::model::NodeId) -> bool {
        let volumes = self.latest().scope.volumes;
        let running = self.state.tasks_by_node(node).filter(|task| task.status.state == TaskState::Running);
        running.flat_map(|task| &task.spec.container.mounts).any(|mount| volumes.contains(&mount.source))
    }

    /// Lets a node that is up do its work for the latest move.
    fn work(&mut self, side: MoveSide) {
        let moving = self.latest();
        let is_up = |id| {
            self.state
                .nodes
                .get::<proto::model::NodeId>(id)
                .is_some_and(|n| n.status.state == NodeState::Ready)
        };
        let node = if side == MoveSide::Source { &moving.from } else { &moving.to };
        let needs_source = side == MoveSide::Target && moving.phase.transfers();
        if !moving.awaits(side) || !is_up(node) || needs_source && !is_up(&moving.from) {
            return;
        }
        let volumes = &moving.scope.volumes;
        match (side, moving.phase) {
            (MoveSide::Target, Finishing) if self.is_in_use(&moving.from) => return,
            (MoveSide::Target, Finishing) => {
                self.list(node.as_str(), |names| names.extend(volumes.iter().cloned()))
            }
            (MoveSide::Source, Moved) | (MoveSide::Target, Copying | Aborted) => {
                self.list(node.as_str(), |names| names.retain(|name| !volumes.contains(name)));
            }
            _ => {}
        }
        self.change(MoveChange::Confirm(side)).unwrap();
    }

    /// Runs everything until the latest move is in a phase, or nothing happens any more.
    fn run_to(&mut self, phase: Option<MovePhase>) {
        for _ in 0..50 {
            let plan = moves::plan(&self.state, self.now);
            self.apply(&plan);
            if Some(self.latest().phase) == phase {
                return;
            }
            self.run();
            self.work(MoveSide::Source);
            self.work(MoveSide::Target);
        }
        assert_eq!(phase, None, "{:?}", self.latest());
    }

    /// The nodes of a service's running tasks.
    fn places(&self, id: &ServiceId) -> Vec<String> {
        let running = self.live(id).into_iter().filter(|task| task.status.state == TaskState::Running);
        running.map(|task| task.node_id.as_ref().unwrap().to_string()).collect()
    }
}

#[test]
fn move_takes_along_all_that_shares_a_task_or_a_volume() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    let db = world.run_on_n1("db", &["data", "wal"], follows);
    let archiver = world.run_on_n1("archiver", &["wal", "backups"], |spec| {
        spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    });
    world.begin("data", "n3");
    assert_eq!(world.latest().scope.described(), "volumes backups, data, wal");
    world.run_to(Some(Finishing));
    assert_eq!([world.places(&db), world.places(&archiver)], [["n1"], ["n1"]]);
    world.run_to(Some(Moved));
    assert_eq!(world.serving(&db) + world.serving(&archiver), 0);
    world.run_to(None);
    assert_eq!([world.places(&db), world.places(&archiver)], [["n3"], ["n3"]]);
    assert!(!world.latest().holds_slots && world.newest(&db).conditions.is_empty());
    let claims = |node| world.state.nodes.get::<str>(node).unwrap().claims.len();
    assert_eq!([claims("n1"), claims("n3")], [0, 4]);
    assert_eq!(world.resolve("data", None, "n3"), Ok(Resolution::Done));
}

#[test]
fn claim_stays_on_the_target_if_another_slot_runs_there_first() {
    let mut world = World::new(&["n1", "n2"]);
    let db = world.run_on_n1("db", &["data"], follows);
    world.begin("data", "n2");
    world.run_to(Some(Moved));
    let mut other =
        proto::model::Task::clone(world.state.tasks_by_service(&db).find(|task| task.has_run()).unwrap());
    other.id = proto::model::TaskId::random();
    other.slot = 2;
    other.node_id = Some(node_id("n2"));
    other.allocation = None;
    other.status.state = TaskState::Running;
    world.state.put(other);
    let plan = crate::scheduler::plan(&world.state, world.now);
    world.apply(&plan);
    let claims = |node| world.state.nodes.get::<str>(node).unwrap().claims.len();
    assert_eq!([claims("n1"), claims("n2")], [0, 2]);
}

#[test]
fn move_starts_a_slot_that_waits_for_its_drained_node() {
    let mut world = World::new(&["n1", "n2"]);
    let db = world.run_on_n1("db", &["data"], follows);
    world.set_availability("n1", Drain);
    world.run_out();
    world.begin("data", "n2");
    world.run_to(None);
    assert_eq!(world.places(&db), ["n2"]);
}

#[test]
fn claim_of_a_slot_without_tasks_moves_too() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    let db = world.run_on_n1("db", &["data"], follows);
    edit_service(&mut world.state, &db, world.now, |spec| spec.mode = ServiceMode::Replicated(0));
    world.run();
    world.begin("data", "n3");
    world.run_to(None);
    world.list("n2", |names| names.push("data".into()));
    edit_service(&mut world.state, &db, world.now, |spec| spec.mode = ServiceMode::Replicated(1));
    world.run_out();
    assert_eq!(world.places(&db), ["n3"]);
}

#[test]
fn cancelled_move_leaves_the_task_with_its_data_even_if_that_does_not_follow() {
    for phase in [Copying, Preparing, CatchingUp, Finishing] {
        let mut world = World::new(&["n1", "n2", "n3"]);
        let db = world.run_on_n1("db", &["data"], |_| {});
        world.run_on_n1("crowd", &[], |spec| spec.mode = ServiceMode::Replicated(3));
        let before = world.newest(&db).id.clone();
        world.begin("data", "n2");
        world.run_to(Some(phase));
        world.run();
        world.change(MoveChange::Cancel).unwrap();
        world.run_to(None);
        assert_eq!((world.places(&db), world.live(&db).len()), (vec!["n1".to_owned()], 1), "{phase:?}");
        assert_eq!(world.newest(&db).id == before, phase != Finishing, "{phase:?}");
    }
}

#[test]
fn slot_that_need_not_follow_may_run_on_the_target_of_a_cancelled_move() {
    let mut world = World::new(&["n1", "n2"]);
    let cache = world
        .run_on_n1("cache", &["tmp"], |spec| _ = spec.labels.insert(FOLLOW_VOLUMES.into(), "false".into()));
    world.begin("tmp", "n2");
    world.run_to(Some(Finishing));
    world.set_availability("n1", Drain);
    world.change(MoveChange::Cancel).unwrap();
    world.run_to(None);
    assert_eq!(world.places(&cache), ["n2"]);
}

#[test]
fn move_waits_for_a_task_that_the_source_is_preparing() {
    let mut world = World::new(&["n1", "n2"]);
    let db = world.run_on_n1("db", &["data"], follows);
    let mut late = proto::model::Task::clone(&world.newest(&db));
    world.begin("data", "n2");
    world.run_to(Some(Finishing));
    world.run();
    late.id = proto::model::TaskId::random();
    late.allocation = None;
    late.desired = TaskState::Shutdown;
    late.status.state = TaskState::Preparing;
    world.state.put(late);
    world.work(MoveSide::Source);
    world.work(MoveSide::Target);
    assert_eq!(
        moves::waits_for(&world.state, &world.latest(), world.now).as_deref(),
        Some("db.1 is stopping on n1")
    );
    world.run_to(None);
    assert_eq!(world.places(&db), ["n2"]);
}

#[test]
fn move_that_is_decided_cannot_be_cancelled() {
    let mut world = World::new(&["n1", "n2"]);
    world.run_on_n1("db", &["data"], follows);
    world.begin("data", "n2");
    world.run_to(Some(Finishing));
    assert!(world.change(MoveChange::Enter(Switching, world.latest().scope)).is_err(), "it is not verified");
    world.run_to(Some(Switching));
    assert!(world.change(MoveChange::Cancel).is_err());
}

#[test]
fn task_runs_on_the_source_while_the_target_is_down_and_the_move_goes_on() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    let db = world.run_on_n1("db", &["data"], |_| {});
    world.begin("data", "n2");
    world.run_to(Some(Finishing));
    world.run();
    report_node(&mut world.state, "n2", NodeState::Down);
    world.run_to(None);
    assert_eq!((world.latest().phase, world.places(&db)), (Copying, vec!["n1".to_owned()]));
    assert_eq!(
        moves::waits_for(&world.state, &world.latest(), world.now).as_deref(),
        Some("node n2 is down")
    );
    report_node(&mut world.state, "n2", NodeState::Ready);
    world.run_to(None);
    assert_eq!(world.places(&db), ["n2"]);
}

#[test]
fn copy_is_kept_if_the_source_is_lost_for_good() {
    let mut world = World::new(&["n1", "n2"]);
    let db = world.run_on_n1("db", &["data"], |_| {});
    world.begin("data", "n2");
    report_node(&mut world.state, "n1", NodeState::Down);
    world.run_to(None);
    assert_eq!(world.serving(&db), 0);
    world.attempt(Command::RemoveNode(node_id("n1"))).unwrap();
    world.run_to(None);
    assert_eq!((world.latest().phase, world.latest().keeps_copy), (Aborted, true));
}

#[test]
fn successor_without_its_image_ends_the_move_before_anything_stops() {
    let mut world = World::new(&["n1", "n2"]);
    let db = world.run_on_n1("db", &["data"], follows);
    let before = world.newest(&db).id.clone();
    world.begin("data", "n2");
    world.run_to(Some(Preparing));
    world.settle();
    world.end(&world.newest(&db), TaskState::Rejected);
    world.run_to(None);
    assert!(world.latest().error.starts_with("db.1 cannot start on the target"), "{:?}", world.latest());
    assert_eq!((world.newest(&db).id.clone(), world.serving(&db)), (before, 1));
}

#[test]
fn update_during_a_move_is_carried_out_on_the_source_first() {
    let mut world = World::new(&["n1", "n2"]);
    let db = world.run_on_n1("db", &["data"], |_| {});
    world.begin("data", "n2");
    world.run_to(Some(CatchingUp));
    edit_service(&mut world.state, &db, world.now, |spec| spec.task.container.image = "db:2".into());
    world.run_to(Some(Copying));
    world.run();
    assert_eq!(
        (world.places(&db), &*world.newest(&db).spec.container.image),
        (vec!["n1".to_owned()], "db:2")
    );
    world.run_to(None);
    assert_eq!(world.places(&db), ["n2"]);
}

#[test]
fn request_is_refused_with_its_obstacle() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.run_on_n1("pinned", &["a"], |spec| spec.task.placement.constraints = vec!["node.id==n1".into()]);
    world.run_on_n1("agent", &["bb"], |spec| {
        spec.mode = ServiceMode::Global;
        spec.task.placement.constraints = vec!["node.id==n1".into()];
    });
    world.run_on_n1("db", &["data"], follows);
    world.run_on_n1("spool", &["of-{{.Node.ID}}"], |_| {});
    world.list("n1", |names| names.push("of-n1".into()));
    world.list("n3", |names| names.push("data".into()));
    let refusal = |world: &World, volume, from| world.resolve(volume, from, "n2").unwrap_err().message;
    assert!(
        refusal(&world, "a", None)
            .ends_with("n2 cannot take pinned.1: scheduling constraint node.id==n1 not satisfied")
    );
    assert!(refusal(&world, "bb", None).contains("the global service agent uses volume bb on n1"));
    assert!(refusal(&world, "of-n1", None).ends_with("other files on another node"));
    assert_eq!(refusal(&world, "none", None), "no node has a local volume none");
    assert_eq!(refusal(&world, "data", None), "several nodes have a volume data: n1, n3");
    world.set_availability("n2", Drain);
    assert!(refusal(&world, "data", Some("n1")).ends_with("n2 takes no tasks: it is drained or paused"));
}

#[test]
fn volume_is_in_one_move_at_a_time() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.run_on_n1("db", &["data"], follows);
    let Ok(Resolution::New(rival)) = world.resolve("data", None, "n3") else { panic!("no move") };
    world.begin("data", "n2");
    assert!(world.attempt(Command::CreateMove(Box::new(rival))).is_err());
    assert_eq!(world.resolve("data", None, "n2"), Ok(Resolution::Known(world.latest().id)));
    assert_eq!(world.resolve("data", None, "n3").unwrap_err().message, "volume data is being moved to n2");
}

#[test]
fn drain_moves_what_minds_its_data_to_a_node_without_a_namesake() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.run_on_n1("cache", &["tmp"], |spec| _ = spec.labels.insert(FOLLOW_VOLUMES.into(), "false".into()));
    world.run_on_n1("db", &["data"], |_| {});
    world.list("n2", |names| names.push("data".into()));
    let next = |world: &World| {
        request::of_node(&world.state, world.state.nodes.get("n1").unwrap(), world.now).unwrap()
    };
    let Resolution::New(new) = next(&world) else { panic!("no move") };
    assert_eq!((new.scope.described(), new.to.as_str()), ("volume data".to_owned(), "n3"));
    world.attempt(Command::CreateMove(Box::new(new))).unwrap();
    world.run_to(None);
    assert_eq!(next(&world), Resolution::Done);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: proptest::test_runner::RngSeed::Fixed(7), ..ProptestConfig::default() })]

    #[test]
    fn task_is_only_started_where_its_data_is(does_follow: bool, events in prop::collection::vec(0..32_u8, 0..90)) {
        let mut world = World::new(&["n1", "n2", "n3"]);
        let db = world.run_on_n1("db", &["data"], |spec| if does_follow { follows(spec) });
        world.begin("data", "n2");
        let check = |world: &World| {
            let moving = world.latest();
            let home = if moving.phase == Moved { &moving.to } else { &moving.from };
            let mut started = world.live(&db).into_iter().filter(|task| task.desired > TaskState::Accepted);
            let is_bound = does_follow || moving.holds_slots;
            assert!(!is_bound || started.all(|task| task.node_id.as_ref().is_none_or(|node| node == home)), "{moving:?}");
        };
        for event in events {
            match event {
                0..7 => world.apply(&moves::plan(&world.state, world.now)),
                7..12 => _ = world.settle(),
                12..16 => _ = world.agents(),
                16..19 => world.work(MoveSide::Source),
                19..23 => world.work(MoveSide::Target),
                23 => report_node(&mut world.state, "n1", NodeState::Down),
                24 => report_node(&mut world.state, "n2", NodeState::Down),
                25..28 => ["n1", "n2"].into_iter().for_each(|node| report_node(&mut world.state, node, NodeState::Ready)),
                28 => edit_service(&mut world.state, &db, world.now, |spec| spec.task.force_update += 1),
                29 if world.latest().step > 3 => _ = world.change(MoveChange::Cancel),
                30 => world.live(&db).iter().filter(|task| task.has_run()).for_each(|task| world.end(task, TaskState::Failed)),
                _ => world.pass(proto::model::Millis::secs(6)),
            }
            check(&world);
        }
        ["n1", "n2"].into_iter().for_each(|node| report_node(&mut world.state, node, NodeState::Ready));
        for _ in 0..3 {
            world.run_to(None);
            world.run_out();
        }
        check(&world);
        let moving = world.latest();
        prop_assert!(moving.phase.has_ended() && !moving.holds_slots, "{moving:?}");
        prop_assert_eq!((world.serving(&db), world.live(&db).len()), (1, 1));
    }
}
