//! Tests of jobs, which run to completion once per version of the spec.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::Arc;

use proto::model::{
    Availability, HAS_RUN, Millis, NodeState, ReplicatedJob, RestartCondition, RestartPolicy, ServiceId,
    ServiceMode, ServiceSpec, Task, TaskState,
};

use super::{
    fixture::{add_nodes, add_service, edit_node, edit_service, report_node, service},
    world::World,
};

fn begin(world: &mut World, mode: ServiceMode, edit: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
    let mut job = service(&world.state, "job", 0, &["app"], &[]);
    job.spec.mode = mode;
    edit(&mut job.spec);
    let id = add_service(&mut world.state, job, world.now);
    world.run();
    id
}

fn replicated(total: u64, concurrent: u64) -> ServiceMode {
    ServiceMode::ReplicatedJob(ReplicatedJob { total, concurrent })
}

/// The running tasks, by slot.
fn running(world: &World, id: &ServiceId) -> Vec<Arc<Task>> {
    world.live(id).into_iter().filter(|t| t.status.state == TaskState::Running).collect()
}

fn complete(world: &World, id: &ServiceId) -> usize {
    world.live(id).iter().filter(|t| t.is_complete()).count()
}

#[test]
fn so_many_at_once_until_all_are_complete() {
    let mut world = World::new(&["n1", "n2"]);
    let id = begin(&mut world, replicated(5, 2), |_| {});
    for done in 0..5 {
        let now = running(&world, &id);
        assert_eq!((now.len(), complete(&world, &id)), (2.min(5 - done), done));
        world.end(&now[0], TaskState::Complete);
        world.run();
    }
    world.run_out();
    assert_eq!((running(&world, &id).len(), complete(&world, &id)), (0, 5));
    assert_eq!(world.live(&id).iter().map(|t| t.slot).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    // Completed tasks stay completed, even if their node is gone.
    edit_node(&mut world.state, "n1", |n| n.availability = Availability::Drain);
    report_node(&mut world.state, "n2", NodeState::Down);
    world.run_out();
    assert_eq!((world.tasks().len(), complete(&world, &id)), (5, 5));
}

#[test]
fn each_update_is_another_run() {
    let mut world = World::new(&["n1"]);
    let id = begin(&mut world, replicated(3, 3), |_| {});
    let first = running(&world, &id);
    world.end(&first[0], TaskState::Complete);
    world.run();
    let asked = world.service(&id).executed_at;
    world.pass(Millis::secs(7));
    // An update without any change.
    edit_service(&mut world.state, &id, world.now, |_| {});
    assert_eq!(world.service(&id).executed_at, asked.after(Millis::secs(7)));
    world.run_out();
    let second = running(&world, &id);
    assert_eq!((second.len(), complete(&world, &id)), (3, 0), "it begins from nothing");
    assert!(world.service(&id).update_status.is_none(), "jobs are not updated");
    let old = |t: &Arc<Task>| world.state.tasks.get(&t.id).map(|t| (t.desired, t.status.state));
    assert_eq!(old(&first[0]), Some((TaskState::Shutdown, TaskState::Complete)));
    assert_eq!(old(&first[1]), Some((TaskState::Shutdown, TaskState::Shutdown)));
    edit_service(&mut world.state, &id, world.now, |s| s.mode = replicated(1, 1));
    world.run_out();
    assert!(world.tasks().iter().all(|t| t.slot == 1), "slots that it has no more leave no history");
}

#[test]
fn a_failure_is_tried_again_or_given_up_as_the_policy_says() {
    for (condition, attempts, failures) in
        [(RestartCondition::Any, 0, 3), (RestartCondition::OnFailure, 2, 3), (RestartCondition::None, 0, 1)]
    {
        let mut world = World::new(&["n1"]);
        let policy = RestartPolicy { condition, max_attempts: attempts, ..RestartPolicy::default() };
        let id = begin(&mut world, replicated(2, 1), |s| s.task.restart = Some(policy));
        for _ in 0..failures {
            let failed = running(&world, &id)[0].clone();
            assert_eq!(failed.slot, 1, "{condition:?}");
            world.end(&failed, TaskState::Failed);
            world.run_out();
        }
        let next = running(&world, &id)[0].clone();
        // If the policy gives up the first slot, the second one is next.
        assert_eq!(next.slot, if condition == RestartCondition::Any { 1 } else { 2 }, "{condition:?}");
        world.end(&next, TaskState::Complete);
        world.run_out();
        assert_eq!(running(&world, &id).len(), usize::from(condition == RestartCondition::Any));
        assert_eq!(complete(&world, &id), 1);
    }
}

#[test]
fn what_a_lost_node_ran_runs_elsewhere() {
    let mut world = World::new(&["n1", "n2"]);
    let id = begin(&mut world, replicated(1, 1), |_| {});
    let lost = running(&world, &id)[0].clone();
    let node = lost.node_id.clone().unwrap().to_string();
    report_node(&mut world.state, &node, NodeState::Down);
    world.run_out();
    let new = running(&world, &id)[0].clone();
    assert!(new.node_id != lost.node_id && new.slot == lost.slot);
    // The node was alive, and its task has just completed.
    report_node(&mut world.state, &node, NodeState::Ready);
    world.end(&lost, TaskState::Complete);
    world.run_out();
    assert!(running(&world, &id).is_empty(), "the job is done; nobody runs it twice");
    assert_eq!(world.state.tasks.get(&new.id).unwrap().status.state, TaskState::Shutdown);
}

#[test]
fn a_global_job_runs_once_on_each_node_that_fits() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    edit_node(&mut world.state, "n3", |n| n.availability = Availability::Drain);
    let id = begin(&mut world, ServiceMode::GlobalJob, |_| {});
    let nodes = |world: &World| -> Vec<String> {
        let mut nodes: Vec<_> =
            running(world, &id).iter().map(|t| t.node_id.as_ref().unwrap().to_string()).collect();
        nodes.sort();
        nodes
    };
    assert_eq!(nodes(&world), ["n1", "n2"]);
    for task in running(&world, &id) {
        world.end(&task, TaskState::Complete);
    }
    world.run_out();
    assert_eq!((running(&world, &id).len(), complete(&world, &id)), (0, 2));
    edit_node(&mut world.state, "n1", |n| n.availability = Availability::Drain);
    world.run_out();
    edit_node(&mut world.state, "n1", |n| n.availability = Availability::Active);
    edit_node(&mut world.state, "n3", |n| n.availability = Availability::Active);
    add_nodes(&mut world.state, &["n4"]);
    world.run_out();
    assert_eq!(nodes(&world), ["n3", "n4"], "those that have yet to run it");
    edit_service(&mut world.state, &id, world.now, |s| s.task.force_update += 1);
    world.run_out();
    assert_eq!(nodes(&world), ["n1", "n2", "n3", "n4"]);
}

#[test]
fn service_that_has_run_elsewhere_runs_next_when_it_is_forced() {
    for mode in [replicated(2, 1), ServiceMode::GlobalJob, ServiceMode::Replicated(2), ServiceMode::Global] {
        let mut world = World::new(&["n1", "n2"]);
        let id = begin(&mut world, mode, |spec| {
            spec.labels.insert(HAS_RUN.into(), "n2,n1".into());
            spec.task.restart =
                Some(RestartPolicy { condition: RestartCondition::OnFailure, ..RestartPolicy::default() });
        });
        world.run_out();
        let states: Vec<TaskState> = world.tasks().iter().map(|task| task.status.state).collect();
        assert_eq!(states, [TaskState::Complete; 2], "{mode:?}");
        if !mode.is_job() {
            edit_service(&mut world.state, &id, world.now, |spec| spec.labels.clear());
            world.run_out();
            assert_eq!(world.tasks().len(), 2, "{mode:?}");
        }
        edit_service(&mut world.state, &id, world.now, |spec| spec.task.force_update += 1);
        world.run_out();
        assert!(!running(&world, &id).is_empty(), "{mode:?}");
    }
}

#[test]
fn service_that_has_run_elsewhere_waits_for_its_restart_delay_and_runs_on_other_nodes() {
    let mut world = World::new(&["n1", "n2"]);
    let id =
        begin(&mut world, ServiceMode::Global, |spec| _ = spec.labels.insert(HAS_RUN.into(), "n1".into()));
    assert_eq!(running(&world, &id).len(), 1);
    world.run_out();
    assert_eq!(running(&world, &id).len(), 2);
}
