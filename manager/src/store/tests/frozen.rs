//! Data written by older versions must stay readable. For a new kind of data, `RN_FREEZE=1 cargo test -p manager frozen`
//! creates a file. Existing files are never overwritten.

use std::{collections::BTreeMap, path::PathBuf};

use openraft::{CommittedLeaderId, EntryPayload, raft::VoteRequest};
use prost::Message;

use super::*;
use crate::{
    raft::{
        Encoded, Entry, LogId, Member, Membership, Vote,
        wire::{Ballot, BallotKind, Wire},
    },
    store::{
        command::Proposal,
        convert::decode_proposal,
        fixtures::{one_of_each, unmarked_cluster},
        snapshot,
        state::State,
    },
};

/// The frozen bytes of `name`.
fn frozen(name: &str, now: &[u8]) -> Vec<u8> {
    let path = PathBuf::from(format!("tests/frozen/{name}.bin"));
    if !path.exists() && std::env::var_os("RN_FREEZE").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, now).unwrap();
    }
    std::fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}; RN_FREEZE=1 writes it", path.display()))
}

#[test]
fn frozen_commands_are_read() {
    for (name, command) in one_of_each() {
        let proposal = Proposal { commands: vec![command], at: Timestamp(1_700_000_000_000), rules: 0 };
        let bytes = pb::Proposal::from(proposal.clone()).encode_to_vec();
        assert_eq!(decode_proposal(&bytes).as_ref(), Ok(&proposal), "{name}");
        assert_eq!(decode_proposal(&frozen(name, &bytes)), Ok(proposal), "{name}");
    }
}

#[test]
fn frozen_entries_are_read() {
    let log_id = LogId::new(CommittedLeaderId::new(3, 7), 42);
    let member = Member { node_id: Some(id("node", 1)), addr: Some("[2001:db8::1]:2377".parse().unwrap()) };
    let nodes = BTreeMap::from([(7, member), (8, Member::default())]);
    let membership = Membership::new(vec![[7].into(), [7, 8].into()], nodes);
    for (name, payload) in [
        ("entry_blank", EntryPayload::Blank),
        ("entry_proposal", EntryPayload::Normal(Encoded(vec![1, 2, 3]))),
        ("entry_membership", EntryPayload::Membership(membership)),
    ] {
        let entry = Entry { log_id, payload };
        assert_eq!(Entry::from_bytes(&frozen(name, &entry.to_bytes())), Ok(entry), "{name}");
    }
}

#[test]
fn frozen_ballots_are_read() {
    for (name, kind) in [
        ("ballot_vote", BallotKind::Vote),
        ("ballot_pre_vote", BallotKind::PreVote),
        ("ballot_resignation", BallotKind::Resignation { successor: 8 }),
    ] {
        let last_log_id = Some(LogId::new(CommittedLeaderId::new(3, 7), 42));
        let ballot = Ballot { request: VoteRequest { vote: Vote::new(4, 7), last_log_id }, kind };
        assert_eq!(Ballot::from_bytes(&frozen(name, &ballot.to_bytes())), Ok(ballot), "{name}");
    }
}

#[test]
fn a_frozen_snapshot_is_read() {
    let mut state = State::default();
    state.put(unmarked_cluster());
    state.put(node(1));
    state.put(network(1));
    let bytes = snapshot::encode(&state);
    let read = snapshot::decode(&frozen("snapshot", &bytes)).unwrap();
    assert_eq!(state.diff(&read), []);
    state.put(secret(1));
    state.put(config(1));
    let bytes = snapshot::encode(&state);
    let read = snapshot::decode(&frozen("snapshot_with_files", &bytes)).unwrap();
    assert_eq!(state.diff(&read), []);
    assert_eq!(bytes, frozen("snapshot_with_files", &bytes), "below level 2, older managers must read it");
    state.put(Cluster { level: Level(2), ..cluster() });
    let bytes = snapshot::encode(&state);
    let read = snapshot::decode(&frozen("snapshot_at_level_2", &bytes)).unwrap();
    assert_eq!(state.diff(&read), []);
}

fn confined() -> Confinement {
    Confinement {
        seccomp: Some(SeccompProfile::Custom("{}".into())),
        apparmor: Some("mine".into()),
        no_new_privileges: Some(false),
        masked_paths: Some(Vec::new()),
        read_only_paths: Some(vec!["/proc/sys".into()]),
        writable_cgroups: Some(true),
        private_cgroups: true,
    }
}

fn network_as_written() -> Command {
    let mut network = crate::store::fixtures::network(1);
    network.spec.written_options = BTreeMap::from([("colour".into(), "red".into())]);
    network.spec.ipv6_by_default = true;
    Command::CreateNetwork(Box::new(network))
}

fn service_for(platforms: &[&str]) -> Command {
    let mut service = crate::store::fixtures::service(1, &[1], Vec::new());
    service.spec.task.placement.platforms = platforms.iter().map(ToString::to_string).collect();
    Command::CreateService(Box::new(service))
}

fn node_with(drivers: &[&str]) -> Command {
    let drivers = drivers.iter().map(ToString::to_string).collect();
    let description = proto::model::NodeDescription { drivers, ..Default::default() };
    let id = crate::store::fixtures::id("node", 1);
    Command::ReportNode { id, status: None, description: Some(Box::new(description)) }
}

#[test]
fn level_1_gets_no_platforms_and_no_drivers() {
    let fit = |command| crate::store::level::fit(Level::SECRETS, command);
    assert_eq!(fit(service_for(&["linux/amd64"])), Ok(service_for(&[])));
    assert_eq!(fit(node_with(&["local"])), Ok(node_with(&[])));
}

#[test]
fn frozen_dry_run_is_read() {
    let file = |name: &str| vec![pb::FileSpec { name: name.into(), ..Default::default() }];
    let request = pb::DryRunRequest {
        networks: vec![pb::NetworkSpec::default()],
        secrets: file("secret"),
        configs: file("config"),
        removed_services: vec!["old".into()],
        services: vec![pb::UpdateServiceRequest { key: "web".into(), ..Default::default() }],
        nodes: vec![pb::UpdateNodeRequest { key: "host".into(), ..Default::default() }],
    };
    assert_eq!(Message::decode(&*frozen("dry_run_request", &request.encode_to_vec())), Ok(request));
    let [service, name, from, to, code, severity, object, message, help] =
        std::array::from_fn(|n| n.to_string());
    let reply = pb::DryRunReply {
        refusals: vec!["why".into()],
        before: Some(pb::DryRunObjects::default()),
        after: Some(pb::DryRunObjects {
            networks: vec![Default::default()],
            secrets: file("secret"),
            configs: file("config"),
            services: vec![Default::default(); 2],
            nodes: vec![Default::default(); 3],
        }),
        tasks: vec![pb::DryRunTask {
            action: pb::dry_run_task::Action::Replace.into(),
            service,
            name,
            from,
            to,
            to_id: String::new(),
        }],
        problems: vec![pb::DryRunProblem { code, severity, object, message, help }],
        network_names: [("id".into(), "app".into())].into(),
    };
    assert_eq!(Message::decode(&*frozen("dry_run_reply", &reply.encode_to_vec())), Ok(reply));
}

#[test]
fn frozen_fields_of_level_2_are_read() {
    let mut service = crate::store::fixtures::service(1, &[1], Vec::new());
    service.spec.task.container.machine.confinement = confined();
    let check = pb::CheckServicesRequest { specs: vec![(&service.spec).into()], removed: vec!["old".into()] };
    assert_eq!(Message::decode(&*frozen("check_services_request", &check.encode_to_vec())), Ok(check));
    let reply = pb::CheckServicesReply { refusals: vec!["why".into()] };
    assert_eq!(Message::decode(&*frozen("check_services_reply", &reply.encode_to_vec())), Ok(reply));

    let staying =
        proto::model::RootRotation { cert_pem: "root".into(), key_pem: "key".into(), ..Default::default() };
    let spec = ClusterSpec { force_rotate: 3, ..ClusterSpec::default() };
    for (name, command) in [
        ("begin_rotation_to_the_current_root", Command::BeginRootRotation(Box::new(staying))),
        ("create_network_as_written", network_as_written()),
        ("create_service_with_platforms", service_for(&["linux/amd64", "linux/"])),
        ("report_node_with_drivers", node_with(&["local", "far"])),
        ("create_service_with_profiles", Command::CreateService(Box::new(service))),
        ("set_cluster_spec_with_force_rotate", Command::SetClusterSpec { expect: Revision(1), spec }),
    ] {
        let proposal = Proposal { commands: vec![command], at: Timestamp(1_700_000_000_000), rules: 5 };
        let bytes = pb::Proposal::from(proposal.clone()).encode_to_vec();
        assert_eq!(decode_proposal(&frozen(name, &bytes)), Ok(proposal), "{name}");
    }
}

/// Workers store it, but it shares its messages with tasks.
#[test]
fn frozen_definition_is_read() {
    let mut definition = Definition::new("ab".repeat(32).parse().unwrap());
    let machine = &mut definition.spec.machine;
    (machine.confinement, machine.shares.cpu_period, machine.shares.cpu_quota) = (confined(), 50_000, 25_000);
    let port = PortConfig::exposed("80").unwrap();
    definition.ports = vec![PortConfig { published: 8095, last_published: Some(8096), ..port }];
    let bytes =
        frozen("container_definition", &pb::ContainerDefinition::from(definition.clone()).encode_to_vec());
    assert_eq!(Definition::try_from(pb::ContainerDefinition::decode(&*bytes).unwrap()).unwrap(), definition);
}

#[test]
fn level_1_gets_no_fields_of_level_2_in_a_users_command() {
    use crate::store::fixtures::{network, once};
    let plain = once(1, Command::CreateNetwork(Box::new(network(1))));
    assert_eq!(crate::store::level::fit(Level::SECRETS, once(1, network_as_written())), Ok(plain));
}

fn service_with_access(edit: impl FnOnce(&mut proto::model::MachineAccess)) -> Command {
    let mut service = crate::store::fixtures::service(1, &[1], Vec::new());
    edit(&mut service.spec.task.container.machine);
    Command::CreateService(Box::new(service))
}

#[test]
fn frozen_fields_of_level_3_are_read_and_kept_from_level_2() {
    use proto::model::{Grants, LocalVolumes, NodeDescription};

    use crate::store::{fixtures::task, level::fit};
    let volumes: LocalVolumes = ["db".to_owned()].into_iter().collect();
    let grants = Grants { privileged: true, devices: vec!["/dev/dri".into()] };
    let description = Some(Box::new(NodeDescription { grants, ..Default::default() }));
    let optional = service_with_access(|access| {
        (access.privileged, access.is_optional) = (true, true);
        access.devices = vec!["/dev/a:/dev/b:r".parse().unwrap()];
    });
    let successor = proto::model::Task { desired: TaskState::Accepted, ..task(1, 1) };
    for (name, command, at_level_2) in [
        ("report_volumes", Command::ReportVolumes { id: id("node", 1), volumes: volumes.clone() }, None),
        (
            "set_evictions",
            Command::SetEvictions { service: id("service", 1), tasks: [id("task", 1)].into() },
            None,
        ),
        ("create_successor", Command::CreateTask(Box::new(successor)), None),
        ("create_privileged_service", service_with_access(|access| access.privileged = true), None),
        ("create_service_with_optional_access", optional, Some(service_with_access(|_| {}))),
        (
            "report_node_with_grants",
            Command::ReportNode { id: id("node", 1), status: None, description },
            Some(node_with(&[])),
        ),
    ] {
        assert_eq!(fit(Level::NODE_KEYS, command.clone()).ok(), at_level_2, "{name}");
        let proposal = Proposal { commands: vec![command], at: Timestamp(1_700_000_000_000), rules: 6 };
        let bytes = pb::Proposal::from(proposal.clone()).encode_to_vec();
        assert_eq!(decode_proposal(&frozen(name, &bytes)), Ok(proposal), "{name}");
    }

    let mut state = State::default();
    state.put(Cluster { level: Level(3), ..cluster() });
    state.put(proto::model::Node { drained_at: Timestamp(7), volumes: Some(volumes), ..node(1) });
    state.put(proto::model::Task { evicted_in: Revision(9), ..task(1, 1) });
    let read = snapshot::decode(&frozen("snapshot_at_level_3", &snapshot::encode(&state))).unwrap();
    assert_eq!(state.diff(&read), []);
}

#[test]
fn frozen_fields_of_level_5_are_read_and_kept_from_level_4() {
    use proto::model::{TaskStatus, VolumeClaim};

    let claims = vec![VolumeClaim { service: "db".into(), slot: 2, volume: "data".into() }];
    let report = |ipv4_only| {
        let status = TaskStatus { ipv4_only, ipv4_only_by_mesh: ipv4_only, ..TaskStatus::default() };
        Command::ReportTask { id: id("task", 1), status }
    };
    let subnet = "10.0.2.0/24".parse().unwrap();
    for (name, command, at_level_4) in [
        ("set_claims", Command::SetClaims { id: id("node", 1), claims: claims.clone() }, None),
        ("remove_subnet", Command::RemoveSubnet { id: id("network", 1), subnet }, None),
        ("report_task_with_families", report(true), Some(report(false))),
    ] {
        assert_eq!(crate::store::level::fit(Level::PATH_MTU, command.clone()).ok(), at_level_4, "{name}");
        let proposal = Proposal { commands: vec![command], at: Timestamp(1_700_000_000_000), rules: 6 };
        let bytes = pb::Proposal::from(proposal.clone()).encode_to_vec();
        assert_eq!(decode_proposal(&frozen(name, &bytes)), Ok(proposal), "{name}");
    }

    let mut state = State::default();
    state.put(Cluster { level: Level(5), ..cluster() });
    state.put(proto::model::Node { claims, ..node(1) });
    let read = snapshot::decode(&frozen("snapshot_at_level_5", &snapshot::encode(&state))).unwrap();
    assert_eq!(state.diff(&read), []);
}

#[test]
fn frozen_restart_counts_are_read_and_kept_from_level_6() {
    use proto::model::{Restarts, Task};

    use crate::store::fixtures::task;

    let restarts = Some(Restarts { count: 3, recent: vec![Timestamp(7)] });
    let command = Command::CreateTask(Box::new(Task { restarts, ..task(1, 1) }));
    let at_level_6 = crate::store::level::fit(Level::VPN, command.clone());
    assert_eq!(at_level_6, Ok(Command::CreateTask(Box::new(task(1, 1)))));
    let proposal = Proposal { commands: vec![command], at: Timestamp(1_700_000_000_000), rules: 6 };
    let bytes = pb::Proposal::from(proposal.clone()).encode_to_vec();
    assert_eq!(decode_proposal(&frozen("create_restarted_task", &bytes)), Ok(proposal));
}

#[test]
fn frozen_floating_addresses_are_read_and_kept_from_level_5() {
    let (addr, constraints) = ("192.0.2.10".parse().unwrap(), vec!["node.role==manager".to_owned()]);
    for (name, command) in [
        ("create_address", Command::CreateAddress { addr, constraints: constraints.clone() }),
        ("move_address", Command::MoveAddress { addr, to: id("node", 1) }),
        ("remove_address", Command::RemoveAddress(addr)),
    ] {
        assert!(crate::store::level::fit(Level::VOLUME_CLAIMS, command.clone()).is_err(), "{name}");
        let proposal = Proposal { commands: vec![command], at: Timestamp(1_700_000_000_000), rules: 6 };
        let bytes = pb::Proposal::from(proposal.clone()).encode_to_vec();
        assert_eq!(decode_proposal(&frozen(name, &bytes)), Ok(proposal), "{name}");
    }

    let last_move = Some(proto::model::AddressMove { to: id("node", 1), at: Timestamp(2) });
    let address = proto::model::FloatingAddress { addr, constraints, created_at: Timestamp(1), last_move };
    let mut state = State::default();
    state.put(Cluster { level: Level(6), floating_addresses: [(addr, address)].into(), ..cluster() });
    let read =
        snapshot::decode(&frozen("snapshot_with_floating_address", &snapshot::encode(&state))).unwrap();
    assert_eq!(state.diff(&read), []);
}

#[test]
fn frozen_vpn_is_read_and_kept_from_level_5() {
    use proto::model::{
        NodeDescription, OuterAddrs, ProbeKey, Vpn, VpnMember, VpnNumber, VpnReport, VpnStage, VpnTable,
    };

    let member = |n| (id("node", usize::from(n)), VpnMember { number: VpnNumber(n), is_inside: true });
    let vpn = Vpn {
        secret: ProbeKey([7; 32]),
        members: [member(1), member(2)].into(),
        last_number: VpnNumber(2),
        stage: VpnStage::Complete,
    };
    let command = Command::SetVpn(Some(vpn.clone()));
    assert!(crate::store::level::fit(Level::VOLUME_CLAIMS, command.clone()).is_err());
    let proposal = Proposal { commands: vec![command], at: Timestamp(1_700_000_000_000), rules: 6 };
    assert_eq!(
        decode_proposal(&frozen("set_vpn", &pb::Proposal::from(proposal.clone()).encode_to_vec())),
        Ok(proposal)
    );

    let at = |port| std::net::SocketAddr::from(([192, 0, 2, 1], port));
    let outer = OuterAddrs {
        advertise: at(2377),
        data_path: at(0).ip(),
        endpoints: vec![at(51820)],
        is_translated: false,
    };
    let report = VpnReport {
        outer,
        stage: VpnStage::Leaving,
        unreached: [id("node", 2)].into(),
        is_dependent: true,
        error: "none".into(),
        key_clock: 0,
    };
    let mut state = State::default();
    state.put(Cluster { level: Level(6), vpn: Some(vpn), ..cluster() });
    state.put(proto::model::Node {
        description: Some(NodeDescription { vpn: Some(report.into()), ..Default::default() }),
        ..node(1)
    });
    state.put(node(2));
    assert_eq!(
        state.diff(&snapshot::decode(&frozen("snapshot_with_vpn", &snapshot::encode(&state))).unwrap()),
        []
    );

    // Nodes store this, and both of a pair have to get the same key from leaders of any release.
    let [first, second] = [1, 2].map(|n| crate::vpn::table(&state, &id("node", n)).unwrap());
    assert_eq!(first.peers[0].key, second.peers[0].key);
    let stored = frozen("vpn_table", &pb::VpnTable::from(second.clone()).encode_to_vec());
    assert_eq!(VpnTable::try_from(pb::VpnTable::decode(&*stored).unwrap()), Ok(second));
}

#[test]
fn frozen_messages_of_level_6_are_read() {
    fn check<M: Message + Default + PartialEq + std::fmt::Debug>(name: &str, message: M) {
        assert_eq!(M::decode(&*frozen(name, &message.encode_to_vec())), Ok(message), "{name}");
    }

    let addr = || "192.0.2.10".to_owned();
    check(
        "create_address_request",
        pb::CreateAddressRequest { addr: addr(), constraints: vec!["node.role==manager".into()] },
    );
    check("move_address_request", pb::MoveAddressRequest { addr: addr(), node: "host2".into() });
    check("address_reply", pb::AddressReply { warnings: vec!["why".into()] });
    check("certificate_reply_with_vpn", pb::IssueCertificateReply { has_vpn: true, ..Default::default() });
    check("get_vpn_reply", pb::GetVpnReply { table: Some(pb::VpnTable::default()) });
    let address = Some(pb::FloatingAddress { addr: addr(), ..Default::default() });
    let addresses = vec![pb::AddressOffer { address, meets_constraints: true, ..Default::default() }];
    check(
        "session_at_level_6",
        pb::SessionMessage { addresses, vpn: Some(pb::VpnTable::default()), ..Default::default() },
    );
}

#[test]
fn frozen_offers_and_addresses_behind_nat_are_read() {
    let offer = pb::AddressOffer { better_nodes: vec!["node".into()], ..Default::default() };
    assert_eq!(
        pb::AddressOffer::decode(&*frozen("offer_with_better_nodes", &offer.encode_to_vec())),
        Ok(offer)
    );
    let outer =
        pb::OuterAddrs { advertise: "192.0.2.1:2377".into(), is_translated: true, ..Default::default() };
    assert_eq!(pb::OuterAddrs::decode(&*frozen("translated_addrs", &outer.encode_to_vec())), Ok(outer));
}

#[test]
fn frozen_session_at_level_7_is_read() {
    let session = pb::SessionMessage { awaited_key_clock: 7, heartbeat_period: 5000, ..Default::default() };
    assert_eq!(
        pb::SessionMessage::decode(&*frozen("session_at_level_7", &session.encode_to_vec())),
        Ok(session)
    );
}

#[test]
fn frozen_moves_of_volumes_are_read_and_kept_from_level_6() {
    use proto::model::{MovePhase, MoveScope, MoveSide, MovingSlot, VolumeMove};

    use crate::store::command::MoveChange;

    let slots = [MovingSlot { service: "db".into(), slot: 1 }].into();
    let scope = MoveScope { volumes: ["data".to_owned(), "wal".to_owned()].into(), slots };
    let mut moving = VolumeMove::new(id("move", 1), id("node", 1), id("node", 2), scope.clone());
    let changes = [
        MoveChange::Enter(MovePhase::Finishing, scope),
        MoveChange::Confirm(MoveSide::Source),
        MoveChange::Confirm(MoveSide::Target),
        MoveChange::Abort("why".into()),
        MoveChange::Cancel,
        MoveChange::Release,
        MoveChange::Forget,
    ];
    let mut commands = vec![Command::CreateMove(Box::new(moving.clone()))];
    commands.extend(changes.map(|change| Command::ChangeMove { id: moving.id.clone(), step: 4, change }));
    assert!(commands.iter().all(|command| crate::store::level::fit(Level(6), command.clone()).is_err()));
    let proposal = Proposal { commands, at: Timestamp(1_700_000_000_000), rules: 6 };
    let bytes = pb::Proposal::from(proposal.clone()).encode_to_vec();
    assert_eq!(decode_proposal(&frozen("move_commands", &bytes)), Ok(proposal));

    moving.enter(MovePhase::Aborted);
    let mut state = State::default();
    state.put(Cluster { level: Level(7), ..cluster() });
    state.put(VolumeMove { error: "why".into(), keeps_copy: true, ..moving });
    let read = snapshot::decode(&frozen("snapshot_with_move", &snapshot::encode(&state))).unwrap();
    assert_eq!(state.diff(&read), []);
}

#[test]
fn frozen_key_renewal_is_read_and_kept_from_level_6() {
    use proto::model::{
        KeyRenewal, NodeDescription, ProbeKey, RenewalStep, Vpn, VpnMember, VpnNumber, VpnTable,
    };

    let command = Command::RenewKeys { keys: Vec::new(), clock: 9, secret: ProbeKey([8; 32]) };
    assert!(crate::store::level::fit(Level::VPN, command.clone()).is_err());
    let proposal = Proposal { commands: vec![command], at: Timestamp(1_700_000_000_000), rules: 6 };
    assert_eq!(
        decode_proposal(&frozen("renew_keys", &pb::Proposal::from(proposal.clone()).encode_to_vec())),
        Ok(proposal)
    );

    let member = |n| (id("node", usize::from(n)), VpnMember { number: VpnNumber(n), is_inside: true });
    let vpn = Some(Vpn { members: [member(1), member(2)].into(), ..Vpn::default() });
    let key_renewal =
        Some(KeyRenewal { step: RenewalStep::Activated, other_secret: Some(ProbeKey([8; 32])) });
    let mut state = State::default();
    state.put(Cluster { level: Level::KEY_RENEWAL, key_clock: 9, vpn, key_renewal, ..cluster() });
    state.put(proto::model::Node {
        description: Some(NodeDescription { key_clock: 9, ..Default::default() }),
        ..node(1)
    });
    state.put(node(2));
    let stored = frozen("snapshot_with_key_renewal", &snapshot::encode(&state));
    assert_eq!(state.diff(&snapshot::decode(&stored).unwrap()), []);

    let table = crate::vpn::table(&state, &id("node", 1)).unwrap();
    let stored = frozen("vpn_table_in_renewal", &pb::VpnTable::from(table.clone()).encode_to_vec());
    assert_eq!(VpnTable::try_from(pb::VpnTable::decode(&*stored).unwrap()), Ok(table));
}

#[test]
fn frozen_failures_and_manual_changes_are_read() {
    let failure = Some(proto::model::UpdateFailure {
        task: id("task", 1),
        task_name: "web.1".into(),
        node: Some(id("node", 1)),
        image: "web:2".into(),
        reason: "why".into(),
        exit_code: Some(3),
    });
    let status = proto::model::UpdateStatus { failure: failure.clone(), ..Default::default() };
    let mut web = crate::store::fixtures::service(1, &[], Vec::new());
    web.spec.manual_changes.insert("Labels.tier".into());
    let (id, expect) = (web.id.clone(), Revision(4));
    for (name, command) in [
        ("create_service_with_manual_changes", Command::CreateService(Box::new(web))),
        (
            "set_update_status_with_failure",
            Command::SetUpdateStatus { id: id.clone(), of_version: expect, status },
        ),
        (
            "rollback_service_with_failure",
            Command::RollbackService { id, expect, automatic: true, message: "why".into(), failure },
        ),
    ] {
        let proposal = Proposal { commands: vec![command], at: Timestamp(1_700_000_000_000), rules: 0 };
        let bytes = pb::Proposal::from(proposal.clone()).encode_to_vec();
        assert_eq!(decode_proposal(&frozen(name, &bytes)), Ok(proposal), "{name}");
    }
}

#[test]
fn frozen_outdated_copies_are_read() {
    let request = pb::OutdatedCopiesRequest { tag: "web:2".into() };
    assert_eq!(Message::decode(&*frozen("outdated_copies_request", &request.encode_to_vec())), Ok(request));
    let reply = pb::OutdatedCopiesReply { node_ids: vec!["node1".into()] };
    assert_eq!(Message::decode(&*frozen("outdated_copies_reply", &reply.encode_to_vec())), Ok(reply));
}

#[test]
fn frozen_rules_of_the_border_are_read() {
    let mut port = crate::store::fixtures::port(5432, proto::model::PublishMode::Ingress);
    port.from = Some("203.0.113.0/24,2001:db8::/32".parse().unwrap());
    let mut db = crate::store::fixtures::service(1, &[], Vec::new());
    db.spec.endpoint.ports = vec![port];
    db.spec.endpoint.callers =
        Some(["api:5432", "label=tier:53/udp"].map(|rule| rule.parse().unwrap()).into());
    let commands = vec![Command::CreateService(Box::new(db))];
    let proposal = Proposal { commands, at: Timestamp(1_700_000_000_000), rules: 0 };
    let bytes = pb::Proposal::from(proposal.clone()).encode_to_vec();
    assert_eq!(decode_proposal(&frozen("create_service_with_rules", &bytes)), Ok(proposal));
}
