//! What is written at each level, and what is refused because it is too new.

use openraft::EntryPayload;
use prost::Message;

use super::*;
use crate::{
    raft::{Encoded, Entry, wire::Wire},
    store::{
        OpenError, State,
        apply::apply,
        command::{Proposal, RULES},
        convert::decode_proposal,
        disk::{self, Family},
        fixtures::{once, one_of_each, service, unmarked_cluster},
        format,
        kind::list::StateMessage,
        level, snapshot,
    },
};

fn report(version: &str) -> Command {
    let described = crate::tests::fixture::node("node1").description.unwrap();
    let own_subnets = vec!["192.0.2.0/24".parse().unwrap()];
    let description = NodeDescription { engine_version: version.into(), own_subnets, ..described };
    Command::ReportNode { id: id("node", 1), status: None, description: Some(Box::new(description)) }
}

/// A swarm as the first release has left it.
async fn first_release(home: &Home) -> Store {
    let store = home.open(&Mesh::default()).await;
    let commands =
        vec![Command::InitCluster(Box::new(unmarked_cluster())), Command::CreateNode(Box::new(node(1)))];
    store.initialise(commands).await.unwrap();
    store
}

/// Stops the store and opens its database.
async fn database(home: &Home, store: Store) -> disk::Disk {
    store.shutdown().await;
    drop(store);
    disk::Disk::open(&home.config().dir, &OpenDatabase::default(), None).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn level_0_writes_only_what_the_first_release_knows() {
    let home = Home::new(1);
    let store = first_release(&home).await;
    let begun = store.read().revision;
    let mut web = service(1, &[], Vec::new());
    web.spec.as_written = "{}".into();
    let commands = vec![
        report("0.1.0"),
        Command::CreateSecret(Box::new(secret(1))),
        once(1, Command::CreateService(Box::new(web))),
        Command::RemoveTask(id("task", 1)),
    ];
    let outcomes = store.propose(commands).await.unwrap();
    let said: Vec<_> =
        outcomes.into_iter().map(|o| o.err().map(|e| e.to_string()).unwrap_or_default()).collect();
    assert!(said[1].starts_with("secrets need cluster level 1, and the swarm is at level 0"), "{said:?}");
    assert_eq!([&said[0], &said[2], &said[3]], ["", "", "task task1 does not exist"]);
    let state = store.read();
    assert_eq!(state.level(), Level::FIRST, "the leader itself has left no trace of level 1");
    assert_eq!(state.services.values().next().unwrap().spec.as_written, "");

    let last = database(&home, store).await.last(Family::Log).unwrap().unwrap();
    let entry = Entry::from_bytes(&last).unwrap();
    let EntryPayload::Normal(Encoded(bytes)) = entry.payload else { panic!("{entry:?}") };
    let proposal = decode_proposal(&bytes).unwrap();
    assert_eq!((entry.log_id.index, proposal.rules, proposal.commands.len()), (begun.0 + 1, 0, 3));
}

#[test]
fn features_of_a_higher_level_are_refused() {
    let refused = |level| -> Vec<&str> {
        one_of_each()
            .into_iter()
            .filter(|(_, c)| level::fit(level, c.clone()).is_err())
            .map(|(n, _)| n)
            .collect()
    };
    assert_eq!(refused(Level::NEWEST), [""; 0]);
    assert_eq!(refused(Level::SECRETS), ["add_node_key"]);
    let at_first = refused(Level::FIRST);
    for name in ["add_subnets", "create_config", "create_job", "create_service_with_files", "remove_secret"] {
        assert!(at_first.contains(&name), "{name}: {at_first:?}");
    }
    let keyed = Command::CreateNode(Box::new(Node { keys: vec![NodeKey(vec![4])], ..node(1) }));
    assert_eq!(level::fit(Level::SECRETS, keyed), Ok(Command::CreateNode(Box::new(node(1)))));
    let mut unconfined = service(1, &[], Vec::new());
    unconfined.spec.task.container.machine.confinement.apparmor = Some(proto::model::UNCONFINED.into());
    let plain = Command::CreateService(Box::new(service(1, &[], Vec::new())));
    assert_eq!(level::fit(Level::SECRETS, Command::CreateService(Box::new(unconfined))), Ok(plain));
    let mut beside = service(1, &[1, 2], Vec::new());
    beside.spec.task.networks[0].target = "host".into();
    for command in [Command::CreateService(Box::new(beside)), Command::BeginRootRotation(Box::default())] {
        assert!(level::fit(Level::SECRETS, command).is_err());
    }
    assert_eq!(level::rules(Level::NEWEST), RULES);
}

#[test]
fn rules_of_the_border_are_refused_below_their_level() {
    let edits: [fn(&mut proto::model::ServiceSpec); 4] = [
        |spec| _ = spec.labels.insert("rn.allow-to".into(), "none".into()),
        |spec| _ = spec.labels.insert("rn.policy".into(), "audit".into()),
        |spec| spec.endpoint.callers = Some(vec!["api:80".parse().unwrap()]),
        |spec| {
            let port = crate::store::fixtures::port(80, proto::model::PublishMode::Host);
            spec.endpoint.ports = vec![proto::model::PortConfig { from: Some(Default::default()), ..port }];
        },
    ];
    for edit in edits {
        let mut web = service(1, &[], Vec::new());
        edit(&mut web.spec);
        let command = Command::CreateService(Box::new(web));
        assert!(level::fit(Level(6), command.clone()).is_err(), "{command:?}");
        assert_eq!(level::fit(Level::BORDER, command.clone()), Ok(command));
    }
}

#[test]
fn update_failures_and_manual_changes_are_left_out_below_their_level() {
    let failure = proto::model::UpdateFailure {
        task: id("task", 1),
        task_name: "web.1".into(),
        node: None,
        image: "web:2".into(),
        reason: "why".into(),
        exit_code: Some(3),
    };
    let commands = |failure: Option<proto::model::UpdateFailure>| {
        let mut web = service(1, &[], Vec::new());
        web.spec.manual_changes.extend(failure.iter().map(|_| "Labels.tier".to_owned()));
        let (id, expect) = (web.id.clone(), Revision(4));
        let status = proto::model::UpdateStatus { failure: failure.clone(), ..Default::default() };
        [
            Command::SetUpdateStatus { id: id.clone(), of_version: expect, status },
            Command::SetServiceSpec { id: id.clone(), expect, spec: Box::new(web.spec) },
            Command::RollbackService { id, expect, automatic: true, message: "why".into(), failure },
        ]
    };
    for (full, plain) in commands(Some(failure)).into_iter().zip(commands(None)) {
        assert_eq!(level::fit(Level::NEWEST, full.clone()), Ok(full.clone()));
        assert_eq!(level::fit(Level::PREVIOUS, full), Ok(plain));
    }
}

#[test]
fn rules_0_version_nodes_and_services_as_the_first_release_does() {
    let mut state = State::default();
    let web = service(1, &[], Vec::new());
    let drained = NodeSpec { availability: Availability::Drain, ..NodeSpec::default() };
    let drain =
        |expect| Command::SetNodeSpec { id: id("node", 1), expect: Revision(expect), spec: drained.clone() };
    let entries = [
        Command::CreateNode(Box::new(node(1))),
        report("0.1.0"),
        drain(1),
        drain(2),
        Command::CreateService(Box::new(web.clone())),
        Command::SetServiceSpec { id: web.id.clone(), expect: Revision(5), spec: Box::new(web.spec.clone()) },
    ];
    let accepted = (1..).zip(entries).map(|(index, command)| {
        let proposal = Proposal { commands: vec![command], at: Timestamp(1), rules: 0 };
        apply(&mut state, Revision(index), &proposal).outcomes[0].is_ok()
    });
    assert_eq!(accepted.collect::<Vec<_>>(), [true, true, false, true, true, true]);
    assert_eq!(state.nodes.get("node1").unwrap().spec_version, Revision(0));
    assert_eq!(state.services.get(&web.id).unwrap().meta.version, Revision(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_risen_level_keeps_older_versions_out() {
    let home = Home::new(1);
    let store = first_release(&home).await;
    let raise = || store.propose_one(Command::RaiseLevel(Level::NEWEST));
    store.propose_one(report("0.1.0")).await.unwrap();
    assert!(raise().await.unwrap_err().to_string().contains("node node1 cannot do level"));
    assert!(StateMessage::decode(&*snapshot::encode(&store.read())).is_ok());
    assert!(!home.config().dir.join("format").exists());

    store.propose_one(report(&engine_version())).await.unwrap();
    raise().await.unwrap();
    assert!(store.propose_one(report("0.1.0")).await.unwrap_err().to_string().contains("too old"));
    // This is how they read snapshots and rows.
    assert!(StateMessage::decode(&*snapshot::encode(&store.read())).is_err());
    let disk = database(&home, store).await;
    let mut rows = disk.scan(Family::Kind("cluster"), &[]).unwrap();
    assert!(rows.any(|row| pb::Cluster::decode(&*row.unwrap().1).is_err()));
    assert_eq!(disk.load().unwrap().0.level(), Level::NEWEST);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_stops_at_a_level_that_it_does_not_know() {
    let home = Home::new(1);
    let store = home.initialise(&Mesh::default(), 0, ClusterSpec::default()).await;
    let before = store.read();
    assert!(store.propose_one(Command::RaiseLevel(Level(Level::NEWEST.0 + 1))).await.is_err());
    assert!(store.propose_one(create(1)).await.is_err());
    assert_eq!(before.diff(&store.read()), []);
    store.shutdown().await;
}

#[test]
fn newer_rules_and_snapshots_are_refused_by_name() {
    let entry = pb::Proposal { rules: RULES + 1, ..Default::default() }.encode_to_vec();
    assert!(decode_proposal(&entry).unwrap_err().to_string().contains(&format!("has rules {}", RULES + 1)));
    let refusal = snapshot::decode(&format::snapshot_header(Level(99))).map(drop).unwrap_err().to_string();
    assert!(refusal.contains("snapshot has format 99"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_database_is_refused_and_left_untouched() {
    let home = Home::new(1);
    let store = home.initialise(&Mesh::default(), 1, ClusterSpec::default()).await;
    drop(database(&home, store).await);
    let dir = home.config().dir;
    format::record(&dir, Level(99)).unwrap();
    let files = || -> std::collections::BTreeMap<_, _> {
        let all = [dir.clone(), dir.join("db")].into_iter().flat_map(|dir| std::fs::read_dir(dir).unwrap());
        all.map(|file| file.unwrap().path()).map(|path| (path.clone(), std::fs::read(path).ok())).collect()
    };
    let before = files();
    let Err(error @ OpenError::TooNew(_)) = Store::open(home.config(), Mesh::default()).await else {
        panic!("it is not refused as too new")
    };
    assert!(error.to_string().contains("has format 99"), "{error}");
    assert!(files() == before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_of_the_first_release_gets_new_families_only_with_their_rows() {
    let home = Home::new(1);
    drop(database(&home, first_release(&home).await).await);
    let (path, options) = (home.config().dir.join("db"), rocksdb::Options::default());
    let families = || rocksdb::DB::list_cf(&options, &path).unwrap();
    let db =
        rocksdb::DBWithThreadMode::<rocksdb::MultiThreaded>::open_cf(&options, &path, families()).unwrap();
    ["secret", "config", "idempotency_record"].into_iter().for_each(|family| db.drop_cf(family).unwrap());
    drop(db);
    let before = families();

    let store = home.open(&Mesh::default()).await;
    store.propose_one(once(1, report(&engine_version()))).await.unwrap();
    assert_eq!(families(), before);
    store.propose_one(Command::RaiseLevel(Level::NEWEST)).await.unwrap();
    store.propose_one(Command::CreateSecret(Box::new(secret(1)))).await.unwrap();
    assert_eq!(database(&home, store).await.load().unwrap().0.secrets.len(), 1);
}
