use std::{net::SocketAddr, path::Path, time::Instant};

use kernel::facts::{Device, HostFacts};
use proto::{
    error::ApiError,
    model::{NodeId, SubnetAddr},
};

use super::*;
use crate::{Addresses, Certificate, Claim, Machine, ManagerList, Schedule, Scope, StoredNode};

fn machine(host: u8, mac: u8) -> Machine {
    let addrs = vec![SubnetAddr::single([192, 0, 2, host].into())];
    let device = Device { name: "eth0".into(), mtu: 1500, up: true, managed: false, addrs };
    let network = HostFacts { devices: vec![device], ..HostFacts::default() };
    Machine { network, cards: vec![("eth0".into(), [mac; 6])], ..Machine::default() }
}

/// The steps of a node that has last run on `machine(1, 1)`, until nothing is left to do, and its state then.
fn start_on(machine: &Machine, role: Role, claim: Claim) -> (Vec<Step>, State<()>) {
    let first = self::machine(1, 1);
    let addresses = Addresses::choose(&first, &Default::default(), None).unwrap();
    let mut stored = StoredNode { addresses, home: Some(first.home(None)), table: None };
    let (mut claim, mut steps, mut running) = (claim, Vec::new(), None);
    let mut manager = ManagerStatus::Stopped { has_state: role == Role::Manager };
    let mut worker = WorkerStatus::Stopped;
    loop {
        let certificate = Certificate {
            node: NodeId::random(),
            role,
            fingerprint: 0,
            is_stored: true,
            is_old: false,
            is_invalid: false,
            is_of_old_root: false,
        };
        let Plan { state, wants } = plan(&Stored::Node(()), |()| Observed {
            stored: &stored,
            home_file: Path::new("home.json"),
            wireguard_port: 51820,
            machine,
            claim: &claim,
            certificate,
            vpn: None,
            running,
            manager,
            worker: worker.clone(),
        });
        let Some(Want { action: Action::Step(step), .. }) = wants.into_iter().next() else {
            return (steps, state);
        };
        match step.clone() {
            Step::Win { .. } => claim = Claim::Won,
            Step::Lose(refusal) => claim = Claim::Lost(refusal),
            Step::SaveAddresses(addresses) => stored.addresses = *addresses,
            Step::SaveHome(home) => stored.home = Some(home),
            Step::StartManager(spec) => {
                (running, manager) = (Some(spec), ManagerStatus::Running { raft_id: 1 })
            }
            Step::StartWorker(spec) => (running, worker) = (Some(spec), WorkerStatus::Disconnected),
            other => panic!("{other:?}"),
        }
        steps.push(step);
    }
}

#[test]
fn node_without_managers_runs_only_where_it_cannot_be_a_clone() {
    let keeps = |machine, role| {
        let (steps, state) = start_on(&machine, role, Claim::Unanswered);
        (state == State::Member(())).then(|| steps[0] == Step::Win { keeps_tasks: true })
    };
    assert_eq!(keeps(machine(1, 1), Role::Worker), Some(true));
    assert_eq!(keeps(machine(2, 1), Role::Worker), Some(true), "a new lease");
    assert_eq!(keeps(machine(1, 2), Role::Worker), Some(true), "a new card");
    assert_eq!(keeps(machine(2, 2), Role::Worker), None);
    assert_eq!(keeps(machine(2, 2), Role::Manager), Some(false), "there may be no leader without it");
}

#[test]
fn refused_machine_starts_nothing_and_may_leave_without_force() {
    let (steps, state) =
        start_on(&machine(2, 2), Role::Manager, Claim::Refused(ApiError::precondition("runs")));
    assert!(matches!((&steps[..], &state), ([Step::Lose(_)], State::Clone(_))), "{steps:?}");
    assert_eq!(state.admits(Change::Leaving { force: false }), Ok(()));
    assert!(state.admits(Change::Joining).is_err());
}

#[test]
fn moved_node_starts_once_at_its_new_address() {
    let (steps, _) = start_on(&machine(2, 2), Role::Manager, Claim::Granted);
    let [
        Step::Win { .. },
        Step::SaveAddresses(_),
        Step::SaveHome(_),
        Step::StartManager(first),
        Step::StartWorker(second),
    ] = steps[..]
    else {
        panic!("{steps:?}")
    };
    assert_eq!((first, first.advertise_addr), (second, ([192, 0, 2, 2], 2377).into()));
}

#[test]
fn schedule_slows_what_stays_wanted_and_restarts_that_recur() {
    let pauses = |action: Action, is_mended: bool| {
        let (mut schedule, mut now) = (Schedule::default(), Instant::now());
        let attempt = |_| {
            schedule.follow(vec![Want { action: action.clone(), delay: Duration::ZERO }], now);
            let pause = schedule.next_due().unwrap() - now;
            now += pause;
            assert_eq!((schedule.begin(now), schedule.begin(now)), (Some(action.clone()), None));
            schedule.end(&action, now);
            if is_mended {
                schedule.follow(Vec::new(), now);
            }
            pause.as_millis()
        };
        (0..7).map(attempt).collect::<Vec<_>>()
    };
    assert_eq!(pauses(Action::Join, false), [0, 250, 500, 1000, 2000, 4000, 4000]);
    assert_eq!(pauses(Step::SaveCertificate.into(), true), [0; 7]);
    assert_eq!(pauses(Step::Outrank.into(), true), [0, 250, 500, 1000, 2000, 4000, 8000]);
}

#[test]
fn given_managers_are_tried_first_and_last() {
    let at = |host| SocketAddr::from(([192, 0, 2, host], 2377));
    let mut list = ManagerList { given: vec![at(1)], ..ManagerList::default() };
    assert_eq!(list.addresses(Scope::Current, |_| None), [at(1)].into(), "before the first session");
    list.listed.insert(NodeId::random(), at(2));
    assert_eq!(list.addresses(Scope::Current, |_| None), [at(2)].into(), "it may have been removed");
    assert_eq!(list.addresses(Scope::Any, |_| Some(at(3).ip())), [at(1), at(3)].into());
    list.connected = Some(at(2));
    assert_eq!(list.addresses(Scope::Any, |_| None), [at(2)].into());
}
