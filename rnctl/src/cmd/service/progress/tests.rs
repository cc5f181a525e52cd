//! The progress of a service, as it is shown to the user.

use docker_api::{
    node::Platform,
    rn::{Condition, ServiceExtra, TaskExtra},
    service::spec::{Global, Placement, Replicated, ServiceSpec},
    swarm::Driver,
    task::TaskStatus,
};

use super::*;

fn replicated(replicas: u64) -> Mode {
    Mode { replicated: Some(Replicated { replicas: Some(replicas) }), ..Mode::default() }
}

fn service(mode: Mode) -> Service {
    Service {
        id: "id-of-web".into(),
        spec: ServiceSpec { name: "web".into(), mode, ..ServiceSpec::default() },
        rn: Some(ServiceExtra { spec_version: 5, ..ServiceExtra::default() }),
        ..Service::default()
    }
}

fn task(slot: u64, state: TaskState) -> Task {
    let state = state.as_str().to_lowercase();
    Task {
        slot,
        desired_state: "running".into(),
        status: TaskStatus { state, ..TaskStatus::default() },
        rn: Some(TaskExtra { spec_version: 5, ..TaskExtra::default() }),
        ..Task::default()
    }
}

/// The same task, with a reason for its state.
fn saying(reason: &str, mut task: Task) -> Task {
    reason.clone_into(&mut task.status.err);
    if let Some(rn) = &mut task.rn {
        reason.clone_into(&mut rn.reason);
    }
    task
}

fn of_spec(version: u64, mut task: Task) -> Task {
    task.rn.get_or_insert_default().spec_version = version;
    task
}

fn waiting_for(message: &str) -> Vec<Condition> {
    vec![Condition { message: message.into(), ..Condition::default() }]
}

fn lines(service: &Service, tasks: &[Task], width: usize) -> String {
    Progress::of(service, tasks).lines(width).join("\n")
}

#[test]
fn each_place_says_where_it_stands() {
    let service = service(replicated(4));
    let waits = saying("no suitable node", task(3, TaskState::Pending));
    let tasks = [task(1, TaskState::Running), task(2, TaskState::Preparing), waits];
    assert_eq!(
        lines(&service, &tasks, 8),
        "overall progress: 1 out of 4 tasks\n1/4: running   [=======>]\n2/4: preparing [====>   ]\n3/4: no suitable node\n4/4: "
    );
}

#[test]
fn a_failure_stays_visible_while_its_replacement_starts() {
    let service = service(replicated(1));
    let mut failed = saying("task: non-zero exit (1)", task(1, TaskState::Failed));
    failed.desired_state = "shutdown".into();
    let tasks = [failed.clone(), task(1, TaskState::Ready)];
    assert_eq!(
        lines(&service, &tasks, 0),
        "overall progress: 0 out of 1 tasks\n1/1: task: non-zero exit (1)"
    );
    let tasks = [failed, task(1, TaskState::Running)];
    assert_eq!(lines(&service, &tasks, 0), "overall progress: 1 out of 1 tasks\n1/1: running");
}

#[test]
fn what_ran_to_its_end_is_not_waited_for() {
    let mut service = service(replicated(2));
    service.spec.task_template.restart_policy =
        Some(RestartPolicy { condition: "none".into(), ..RestartPolicy::default() });
    let ended = |slot, state, err: &str| {
        let mut task = saying(err, task(slot, state));
        (task.spec, task.desired_state) = (service.spec.task_template.clone(), "shutdown".into());
        task
    };
    let tasks = [ended(1, TaskState::Complete, ""), ended(2, TaskState::Complete, "")];
    assert_eq!(
        lines(&service, &tasks, 0),
        "overall progress: 0 out of 2 tasks\n1/2: complete\n2/2: complete"
    );
    let progress = Progress::of(&service, &tasks);
    assert!(progress.converged() && matches!(super::ended(&service, &tasks), Some(Ok(()))));
    assert!(progress.verdict(&service).unwrap().ends_with("2 of 2 tasks are complete"));
    assert!(!Progress::of(&service, &tasks[..1]).converged(), "the second is still to come");
    assert!(super::ended(&service, &tasks[..1]).is_none());
    let tasks = [ended(1, TaskState::Complete, ""), ended(2, TaskState::Failed, "task: non-zero exit (3)")];
    let failure = super::ended(&service, &tasks).and_then(Result::err).unwrap();
    assert_eq!(failure.code(), 1);
    assert!(failure.to_string().contains("does not replace them: 2/2: task: non-zero exit (3)"), "{failure}");
    // The image's platforms are part of the service's spec but not of the tasks'. Docker's clients add them.
    let platforms = vec![Platform::default()];
    service.spec.task_template.placement = Some(Placement { platforms, ..Placement::default() });
    assert!(Progress::of(&service, &tasks).converged());
}

#[test]
fn tasks_of_an_older_spec_and_surplus_ones_are_not_done_yet() {
    let mut service = service(replicated(1));
    service.spec.task_template.log_driver = Some(Driver::default());
    let old = of_spec(4, task(1, TaskState::Running));
    assert!(!Progress::of(&service, &[old.clone()]).converged());
    // Scaling changes the version of the service's spec, but not the tasks' part of it.
    service.spec.task_template = old.spec.clone();
    assert!(Progress::of(&service, &[old.clone()]).converged());
    // Neither does a constraint that the task's node satisfies.
    let constraints = vec!["node.role==worker".into()];
    service.spec.task_template.placement = Some(Placement { constraints, ..Placement::default() });
    assert!(Progress::of(&service, &[old.clone()]).converged());
    service.spec.task_template.placement = None;
    let mut leaving = task(2, TaskState::Running);
    assert!(!Progress::of(&service, &[old.clone(), leaving.clone()]).converged());
    leaving.desired_state = "remove".into();
    assert!(Progress::of(&service, &[old, leaving]).converged());
}

#[test]
fn any_slots_may_be_left_when_a_service_was_made_smaller() {
    let service = service(replicated(2));
    let tasks = [task(1, TaskState::Running), task(3, TaskState::Running)];
    assert_eq!(lines(&service, &tasks, 0), "overall progress: 2 out of 2 tasks\n1/2: running\n2/2: running");
    assert!(Progress::of(&service, &tasks).converged());
    let one = [task(3, TaskState::Running)];
    assert_eq!(lines(&service, &one, 0), "overall progress: 1 out of 2 tasks\n1/2: running\n2/2: ");
    let three = [task(1, TaskState::Running), task(2, TaskState::Running), task(3, TaskState::Running)];
    assert!(!Progress::of(&service, &three).converged(), "one has to go yet");
}

#[test]
fn an_update_of_ports_is_not_over_before_its_tasks_are_new() {
    let mut service = service(replicated(2));
    let going = |state: UpdateState| {
        Some(UpdateStatusJson { state: state.as_str().into(), ..UpdateStatusJson::default() })
    };
    service.update_status = going(UpdateState::Updating);
    let mut tasks = [task(1, TaskState::Running), of_spec(4, task(2, TaskState::Running))];
    assert_eq!(Progress::of(&service, &tasks).running, 1);
    service.update_status = going(UpdateState::RollbackStarted);
    assert_eq!(Progress::of(&service, &tasks).running, 2, "what was not touched yet is as it shall be");
    // dockerd does not report which tasks are new, so only its update status counts.
    (service.update_status, service.rn) = (going(UpdateState::Updating), None);
    tasks.iter_mut().for_each(|task| task.rn = None);
    assert!(!Progress::of(&service, &tasks).converged());
    service.update_status = going(UpdateState::Completed);
    assert!(Progress::of(&service, &tasks).converged());
}

#[test]
fn a_rollback_shows_and_a_paused_update_is_an_error() {
    let mut service = service(replicated(1));
    let status = |state: UpdateState, message: &str| {
        let state = state.as_str().into();
        Some(UpdateStatusJson { state, message: message.into(), ..UpdateStatusJson::default() })
    };
    service.update_status = status(UpdateState::RollbackStarted, "update rolled back due to failure");
    assert_eq!(
        lines(&service, &[task(1, TaskState::Running)], 0),
        "rollback: update rolled back due to failure\noverall progress: rolling back update: 1 out of 1 tasks\n1/1: running"
    );
    assert!(stopped(&service).is_ok());
    service.update_status = status(UpdateState::Paused, "update paused due to failure");
    let failure = stopped(&service).unwrap_err();
    assert_eq!(failure.code(), 1);
    assert!(failure.to_string().starts_with("service update paused: update paused due to failure\n"));
    service.update_status = status(UpdateState::RollbackPaused, "x");
    assert!(stopped(&service).unwrap_err().to_string().starts_with("service rollback paused: x"));
}

#[test]
fn a_global_service_has_a_place_on_each_node() {
    let service = service(Mode { global: Some(Global {}), ..Mode::default() });
    let mut tasks = [task(0, TaskState::Running), task(0, TaskState::Starting)];
    tasks[1].node_id = "another".into();
    let progress = Progress::of(&service, &tasks);
    assert_eq!((progress.running, progress.wanted), (1, 2));
}

#[test]
fn many_places_are_one_line_and_the_service_says_what_it_waits_for() {
    let mut service = service(replicated(50));
    service.rn.get_or_insert_default().conditions = waiting_for("pool is used up");
    assert_eq!(lines(&service, &[], 0), "overall progress: 0 out of 50 tasks\nwaiting: pool is used up");
    let condition = &mut service.rn.get_or_insert_default().conditions[0];
    [condition.severity, condition.code, condition.help] = ["error", "later", "add one"].map(String::from);
    assert!(lines(&service, &[], 0).ends_with("waiting: pool is used up\n  later (error): add one"));
}
