//! Decides the next step for one task: a pure function of what is wanted and what exists. No steps are remembered, so after
//! a restart of the daemon the same function continues from what it finds.

use proto::model::{Health, TaskState, Workload};

/// What the managers, or a user, want for a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// Only fetch its image: the task that it replaces may still have its ports and volumes.
    Fetch,
    /// Prepare it, but do not start it yet.
    Prepare,
    /// Run it.
    Run,
    /// Stop it, but keep the container and its logs.
    Stop,
    /// It is no longer assigned: stop and delete it.
    Forget,
}

impl Goal {
    /// The goal for a workload; none = it is no longer wanted.
    pub fn of(workload: Option<&Workload>) -> Self {
        match workload {
            None => Goal::Forget,
            Some(workload) if workload.desired < TaskState::Ready => Goal::Fetch,
            Some(workload) if workload.desired < TaskState::Running => Goal::Prepare,
            Some(workload) if workload.desired == TaskState::Running => Goal::Run,
            Some(_) => Goal::Stop,
        }
    }

    const fn is_up_wanted(self) -> bool {
        matches!(self, Goal::Fetch | Goal::Prepare | Goal::Run)
    }
}

/// State of the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerPhase {
    /// There is none.
    Nothing,
    /// Created, not started.
    Created,
    /// Running.
    Running,
    /// Ended.
    Exited {
        /// Its exit code.
        code: i32,
        /// The end was not observed, because the machine or the shim went down.
        lost: bool,
    },
}

/// What other nodes have been told about its endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Advertised {
    /// Nothing, or that they are gone.
    Nothing,
    /// They have addresses.
    Starting,
    /// They accept connections.
    Ready,
    /// They accept no new connections. Every live member has applied that, or had the time to.
    Draining,
}

/// The observed state, on which the next step depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observed {
    /// What is wanted.
    pub goal: Goal,
    /// State of the container.
    pub held: ContainerPhase,
    /// Whether its sandbox exists.
    pub network: bool,
    /// What other nodes have been told.
    pub advertised: Advertised,
    /// Health of the container; without a health check it is healthy.
    pub health: Health,
    /// The state last reported.
    pub reported: TaskState,
    /// The container existed when the daemon started, and has not been touched yet.
    pub found: bool,
    /// The managers think that it has started, but its container is gone. After a restore, it has ended since the backup, and its
    /// addresses and data may be another task's.
    pub deleted: bool,
}

/// A step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Get the image, and report that it is ready.
    Fetch,
    /// Prepare image, sandbox and container.
    Prepare,
    /// Report that it is ready to start.
    Ready,
    /// Adopt the sandbox of a container that has survived a restart of the daemon.
    Adopt,
    /// Start the container.
    Start,
    /// Publish its endpoints, wait until other nodes have applied them, then report it as running.
    Announce,
    /// Tell other nodes to open no new connections, and wait until they have applied that.
    Drain,
    /// Send the stop signal, wait for the grace period, then kill.
    Stop,
    /// Withdraw its endpoints, remove the sandbox, report the final state.
    Finish(TaskState),
    /// Withdraw its endpoints and remove the sandbox, after the final state was already reported.
    CleanUp,
    /// Delete the remains of a lost container, so that a new one can be created.
    Discard,
    /// Delete the container and its logs, and end.
    Delete,
    /// Wait for a change.
    Wait,
}

/// The next step.
pub fn next(o: &Observed) -> Action {
    if o.reported.is_terminal() {
        return match o.held {
            ContainerPhase::Created | ContainerPhase::Running => Action::Stop,
            ContainerPhase::Nothing | ContainerPhase::Exited { .. }
                if o.network || o.advertised != Advertised::Nothing =>
            {
                Action::CleanUp
            }
            ContainerPhase::Nothing | ContainerPhase::Exited { .. } if o.goal == Goal::Forget => {
                Action::Delete
            }
            ContainerPhase::Nothing | ContainerPhase::Exited { .. } => Action::Wait,
        };
    }
    match (o.goal.is_up_wanted(), o.held) {
        (true, ContainerPhase::Nothing) if o.deleted => Action::Finish(TaskState::Failed),
        (true, ContainerPhase::Nothing) if o.goal == Goal::Fetch => {
            if o.reported < TaskState::Ready {
                Action::Fetch
            } else {
                Action::Wait
            }
        }
        (true, ContainerPhase::Nothing) => Action::Prepare,
        (true, ContainerPhase::Created | ContainerPhase::Running) if !o.network => Action::Adopt,
        (true, ContainerPhase::Created) => match o.goal {
            Goal::Run => Action::Start,
            _ if o.reported < TaskState::Ready => Action::Ready,
            _ => Action::Wait,
        },
        // An unhealthy container ends like an unwanted one: drain first.
        (true, ContainerPhase::Running) if o.health == Health::Unhealthy => match o.advertised {
            Advertised::Ready => Action::Drain,
            _ => Action::Stop,
        },
        (true, ContainerPhase::Running) if o.health == Health::Starting => Action::Wait,
        (true, ContainerPhase::Running) if o.advertised != Advertised::Ready => Action::Announce,
        (true, ContainerPhase::Running) => Action::Wait,
        // An end that nobody observed is not a result of the task. After a reboot the node runs it again, even without a
        // manager.
        (true, ContainerPhase::Exited { lost: true, .. }) if o.found => Action::Discard,
        (true, ContainerPhase::Exited { code: 0, lost: false }) if o.health != Health::Unhealthy => {
            Action::Finish(TaskState::Complete)
        }
        (true, ContainerPhase::Exited { .. }) => Action::Finish(TaskState::Failed),
        (false, ContainerPhase::Running) if o.advertised == Advertised::Ready => Action::Drain,
        (false, ContainerPhase::Running | ContainerPhase::Created) => Action::Stop,
        (false, ContainerPhase::Nothing | ContainerPhase::Exited { .. }) => {
            Action::Finish(TaskState::Shutdown)
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use proptest::prelude::*;

    use super::*;

    fn fresh(goal: Goal) -> Observed {
        Observed {
            goal,
            held: ContainerPhase::Nothing,
            network: false,
            advertised: Advertised::Nothing,
            health: Health::Healthy,
            reported: TaskState::Assigned,
            found: false,
            deleted: false,
        }
    }

    /// The observed state after an action has succeeded.
    fn done(o: Observed, action: Action) -> Observed {
        match action {
            Action::Prepare => Observed {
                held: ContainerPhase::Created,
                network: true,
                advertised: Advertised::Starting,
                reported: o.reported.max(TaskState::Ready),
                found: false,
                ..o
            },
            Action::Fetch | Action::Ready => Observed { reported: TaskState::Ready, ..o },
            Action::Adopt => Observed { network: true, ..o },
            Action::Start => {
                Observed { held: ContainerPhase::Running, reported: o.reported.max(TaskState::Starting), ..o }
            }
            Action::Announce => Observed { advertised: Advertised::Ready, reported: TaskState::Running, ..o },
            Action::Drain => Observed { advertised: Advertised::Draining, ..o },
            Action::Stop => Observed { held: ContainerPhase::Exited { code: 143, lost: false }, ..o },
            Action::Finish(state) => {
                Observed { network: false, advertised: Advertised::Nothing, reported: state, ..o }
            }
            Action::CleanUp => Observed { network: false, advertised: Advertised::Nothing, ..o },
            Action::Discard => Observed {
                held: ContainerPhase::Nothing,
                network: false,
                advertised: Advertised::Nothing,
                ..o
            },
            Action::Delete => Observed { held: ContainerPhase::Nothing, ..o },
            Action::Wait => o,
        }
    }

    /// Performs all actions until there is nothing to do.
    fn run(mut o: Observed) -> (Vec<Action>, Observed) {
        let mut actions = Vec::new();
        loop {
            let action = next(&o);
            if action == Action::Wait {
                return (actions, o);
            }
            o = done(o, action);
            actions.push(action);
            assert!(actions.len() < 20, "no end: {actions:?}");
            if action == Action::Delete {
                return (actions, o);
            }
        }
    }

    #[test]
    fn the_usual_life() {
        use Action::*;
        let (actions, running) = run(fresh(Goal::Run));
        assert_eq!(actions, [Prepare, Start, Announce]);
        let (actions, stopped) = run(Observed { goal: Goal::Stop, ..running });
        assert_eq!(actions, [Drain, Stop, Finish(TaskState::Shutdown)]);
        assert_eq!(run(Observed { goal: Goal::Forget, ..stopped }).0, [Delete]);
    }

    #[test]
    fn successor_has_only_its_image_until_it_may_start() {
        use Action::*;
        let (actions, waiting) = run(fresh(Goal::Fetch));
        assert_eq!((actions, waiting.reported, waiting.network), (vec![Fetch], TaskState::Ready, false));
        assert_eq!(run(Observed { goal: Goal::Run, ..waiting }).0, [Prepare, Start, Announce]);
        assert_eq!(run(Observed { goal: Goal::Stop, ..waiting }).0, [Finish(TaskState::Shutdown)]);
    }

    #[test]
    fn each_case_has_its_action() {
        use Action::*;
        let exited = |code| ContainerPhase::Exited { code, lost: false };
        let running = Observed {
            held: ContainerPhase::Running,
            network: true,
            advertised: Advertised::Ready,
            reported: TaskState::Running,
            ..fresh(Goal::Run)
        };
        let prepared = Observed {
            held: ContainerPhase::Created,
            network: true,
            advertised: Advertised::Starting,
            reported: TaskState::Ready,
            ..fresh(Goal::Prepare)
        };
        let over = Observed { held: exited(1), reported: TaskState::Failed, ..fresh(Goal::Run) };
        let lost =
            Observed { held: ContainerPhase::Exited { code: 0, lost: true }, network: false, ..running };
        let cases: &[(&str, Observed, &[Action])] = &[
            ("ready, but not to be started yet", fresh(Goal::Prepare), &[Prepare]),
            ("and then started", Observed { goal: Goal::Run, ..prepared }, &[Start, Announce]),
            (
                "never started, not wanted",
                Observed { goal: Goal::Stop, ..prepared },
                &[Stop, Finish(TaskState::Shutdown)],
            ),
            ("not wanted before anything was done", fresh(Goal::Stop), &[Finish(TaskState::Shutdown)]),
            ("forgotten at once", fresh(Goal::Forget), &[Finish(TaskState::Shutdown), Delete]),
            ("ended well", Observed { held: exited(0), ..running }, &[Finish(TaskState::Complete)]),
            ("ended badly", Observed { held: exited(3), ..running }, &[Finish(TaskState::Failed)]),
            (
                "ended while it was being stopped",
                Observed { goal: Goal::Stop, held: exited(0), ..running },
                &[Finish(TaskState::Shutdown)],
            ),
            (
                "found after a restart of the daemon",
                Observed { network: false, advertised: Advertised::Nothing, found: true, ..running },
                &[Adopt, Announce],
            ),
            (
                "found, created only",
                Observed {
                    held: ContainerPhase::Created,
                    network: false,
                    advertised: Advertised::Nothing,
                    found: true,
                    ..running
                },
                &[Adopt, Start, Announce],
            ),
            (
                "found, and stopped in the meantime",
                Observed {
                    goal: Goal::Stop,
                    network: false,
                    advertised: Advertised::Nothing,
                    found: true,
                    ..running
                },
                &[Stop, Finish(TaskState::Shutdown)],
            ),
            ("lost in a reboot", Observed { found: true, ..lost }, &[Discard, Prepare, Start, Announce]),
            ("shim lost while we watched", lost, &[Finish(TaskState::Failed)]),
            (
                "nothing left after a reboot",
                Observed {
                    held: ContainerPhase::Nothing,
                    network: false,
                    advertised: Advertised::Nothing,
                    ..running
                },
                &[Prepare, Start, Announce],
            ),
            ("not healthy yet", Observed { health: Health::Starting, ..fresh(Goal::Run) }, &[Prepare, Start]),
            (
                "sick",
                Observed { health: Health::Unhealthy, ..running },
                &[Drain, Stop, Finish(TaskState::Failed)],
            ),
            (
                "never healthy, and polite when stopped",
                Observed { health: Health::Unhealthy, held: exited(0), ..prepared },
                &[Finish(TaskState::Failed)],
            ),
            ("over, kept for its output", over, &[]),
            ("over and forgotten", Observed { goal: Goal::Forget, ..over }, &[Delete]),
            ("over, sandbox left behind", Observed { network: true, ..over }, &[CleanUp]),
            (
                "forgotten while running",
                Observed { goal: Goal::Forget, ..running },
                &[Drain, Stop, Finish(TaskState::Shutdown), Delete],
            ),
        ];
        for (name, observed, expected) in cases {
            let (actions, _) = run(*observed);
            assert_eq!(actions, *expected, "{name}");
        }
    }

    fn any_observed() -> impl Strategy<Value = Observed> {
        let goal = prop_oneof![Just(Goal::Prepare), Just(Goal::Run), Just(Goal::Stop), Just(Goal::Forget)];
        let held = prop_oneof![
            Just(ContainerPhase::Nothing),
            Just(ContainerPhase::Created),
            Just(ContainerPhase::Running),
            (0..2, any::<bool>()).prop_map(|(code, lost)| ContainerPhase::Exited { code, lost }),
        ];
        let advertised = prop_oneof![
            Just(Advertised::Nothing),
            Just(Advertised::Starting),
            Just(Advertised::Ready),
            Just(Advertised::Draining)
        ];
        let reported = prop_oneof![
            Just(TaskState::Assigned),
            Just(TaskState::Ready),
            Just(TaskState::Running),
            Just(TaskState::Failed),
            Just(TaskState::Shutdown)
        ];
        let health = prop_oneof![Just(Health::Starting), Just(Health::Healthy), Just(Health::Unhealthy)];
        (goal, held, any::<bool>(), advertised, health, reported, any::<bool>()).prop_map(
            |(goal, held, network, advertised, health, reported, found)| Observed {
                goal,
                held,
                network,
                advertised,
                health,
                reported,
                found,
                deleted: false,
            },
        )
    }

    proptest! {
        /// From any state, a task reaches its goal. Its reported state never goes back, and nothing is leaked.
        #[test]
        fn every_state_comes_to_rest(start in any_observed()) {
            let mut o = start;
            for _ in 0..20 {
                let action = next(&o);
                if action == Action::Wait {
                    break;
                }
                let after = done(o, action);
                prop_assert!(after.reported >= o.reported, "{:?} by {:?}", o, action);
                o = after;
                if action == Action::Delete {
                    prop_assert_eq!(o.goal, Goal::Forget);
                    break;
                }
            }
            if o.reported.is_terminal() {
                prop_assert!(!o.network && o.advertised == Advertised::Nothing);
                prop_assert!(!matches!(o.held, ContainerPhase::Created | ContainerPhase::Running));
            } else if o.goal == Goal::Run {
                prop_assert_eq!((o.held, o.network), (ContainerPhase::Running, true));
                prop_assert!(o.advertised == Advertised::Ready || o.health == Health::Starting);
            } else {
                prop_assert_eq!(o.goal, Goal::Prepare);
            }
            prop_assert!(o.goal != Goal::Forget || o.held == ContainerPhase::Nothing);
        }
    }
}
