#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::*;
use crate::cmd::swarm::takeover::{
    record::{MachineId, Scale},
    survey::{Details, Inventory},
};

fn read<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// One machine `a`, on which each service has a task.
fn survey(services: &[(&str, &[&str], Value)]) -> Survey {
    let mut survey = Survey::default();
    survey.docker.nodes = read(json!([{"ID": "a", "Description": {"Hostname": "a"}}]));
    survey.machines.insert(MachineId("a".into()), Inventory { name: "a".into(), ..Inventory::default() });
    for (name, networks, mounts) in services {
        let networks: Vec<Value> = networks.iter().map(|name| json!({ "Target": name })).collect();
        let task = json!({"ContainerSpec": {"Image": "image", "Mounts": mounts}, "Networks": networks});
        let spec = json!({"Name": name, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 1}}});
        survey.docker.services.push(read(json!({"ID": name, "Spec": spec})));
        let status = json!({"State": "running"});
        survey.tasks.push(read(
            json!({"ServiceID": name, "Slot": 1, "NodeID": "a", "Status": status, "DesiredState": "running"}),
        ));
    }
    survey
}

fn machine(survey: &mut Survey) -> &mut Inventory {
    survey.machines.values_mut().next().unwrap()
}

fn plan(survey: &Survey, names: &[String]) -> Plan {
    Plan::new(survey, &Record::default(), &Choices { names, ..Choices::default() }).unwrap()
}

fn names(plan: &Plan) -> Vec<&str> {
    plan.groups.iter().map(|group| group.name.as_str()).collect()
}

fn volume(name: &str) -> Value {
    json!([{"Type": "volume", "Source": name, "Target": "/data"}])
}

#[test]
fn groups_are_joined_by_networks_and_volumes() {
    let mut survey = survey(&[
        ("proxy", &["front"], json!([])),
        ("db", &["back"], volume("data")),
        ("web", &["front", "back"], json!([])),
        ("dump", &[], volume("data")),
        ("agent", &["host"], json!([])),
        ("exporter", &["host"], json!([])),
    ]);
    machine(&mut survey).volumes = read(json!([{"Name": "data", "Driver": "local"}]));
    assert_eq!(names(&plan(&survey, &[])), ["agent", "db+dump+proxy+web", "exporter"]);
    assert_eq!(names(&plan(&survey, &["proxy".into()])), ["db+dump+proxy+web"]);
}

#[test]
fn writers_of_the_hosts_files_never_run_twice() {
    let bind = |source: &str, read_only| json!([{"Type": "bind", "Source": source, "Target": "/x", "ReadOnly": read_only}]);
    let survey = survey(&[
        ("a", &[], bind("/srv/data", false)),
        ("b", &[], bind("/srv/data", true)),
        ("c", &[], bind("/var/run/docker.sock", false)),
    ]);
    let stops: Vec<bool> =
        plan(&survey, &[]).groups.iter().map(|group| group.services[0].stops_first).collect();
    assert_eq!(stops, [true, false, false]);
}

#[test]
fn finished_migration_is_not_run_again() {
    let mut survey = survey(&[("migrate", &[], json!([]))]);
    survey.docker.services[0].spec.task_template.restart_policy =
        Some(read(json!({"Condition": "on-failure"})));
    (survey.tasks[0].status.state, survey.tasks[0].desired_state) = ("complete".into(), "shutdown".into());
    assert_eq!(plan(&survey, &[]).groups[0].services[0].scale, Scale::Finished);
}

#[test]
fn data_that_would_be_hidden_blocks_its_group() {
    let mut twice = survey(&[("db", &[], volume("data"))]);
    machine(&mut twice).volumes = read(json!([{"Name": "data", "Driver": "local"}]));
    machine(&mut twice).rn_volumes.insert("data".into());
    let mut gap = survey(&[("db", &[], volume("data-{{.Task.Slot}}"))]);
    gap.tasks[0].slot = 2;
    let by_id = survey(&[("db", &[], volume("data-{{.Node.ID}}"))]);
    for (survey, words) in
        [(twice, "with files on a already"), (gap, "named after slots"), (by_id, "has an id")]
    {
        let plan = plan(&survey, &[]);
        assert!(
            plan.groups.is_empty() && plan.blocked == ["db"] && plan.to_string().contains(words),
            "{plan}"
        );
    }
}

#[test]
fn container_with_files_of_its_own_stays_unless_asked_for() {
    let mut survey = survey(&[]);
    let mounts = json!([{"Name": "v", "Destination": "/srv/data"}]);
    machine(&mut survey).containers =
        read(json!([{"Id": "1", "Names": ["/c"], "State": "running", "Mounts": mounts}]));
    let mut with_changes = |paths: &[&str]| {
        let changes = read(paths.iter().map(|path| json!({ "Path": path })).collect());
        machine(&mut survey).details.insert("1".into(), Details { changes, ..Details::default() });
        survey.clone()
    };
    assert_eq!(names(&plan(&with_changes(&["/srv", "/srv/data", "/tmp", "/tmp/x"]), &[])), ["c"]);
    let survey = with_changes(&["/srv", "/srv/database"]);
    assert!(
        plan(&survey, &[]).to_string().contains("stays   container c on a: it has written /srv/database")
    );
    let asked = Choices { recreate: &["c".into()], ..Choices::default() };
    assert_eq!(names(&Plan::new(&survey, &Record::default(), &asked).unwrap()), ["c"]);
}
