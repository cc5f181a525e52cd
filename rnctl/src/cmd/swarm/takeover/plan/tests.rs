#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::*;
use crate::cmd::swarm::takeover::survey::{Details, Inventory};

fn read<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// One machine `a`, on which each service has a task.
fn survey(services: &[(&str, &[&str], Value)]) -> Survey {
    let mut survey = Survey::default();
    survey.swarms.docker.nodes = read(json!([{"ID": "a", "Description": {"Hostname": "a"}}]));
    survey.machines.insert(MachineId("a".into()), Inventory { name: "a".into(), ..Inventory::default() });
    for (name, networks, mounts) in services {
        let networks: Vec<Value> = networks.iter().map(|name| json!({ "Target": name })).collect();
        let task = json!({"ContainerSpec": {"Image": "image", "Mounts": mounts}, "Networks": networks});
        let spec = json!({"Name": name, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 1}}, "UpdateConfig": {"Order": "start-first"}});
        survey.swarms.docker.services.push(read(json!({"ID": name, "Spec": spec})));
        let status = json!({"State": "running"});
        survey.tasks.docker.push(read(
            json!({"ServiceID": name, "Slot": 1, "NodeID": "a", "Status": status, "DesiredState": "running"}),
        ));
    }
    survey
}

fn machine(survey: &mut Survey) -> &mut Inventory {
    survey.machines.values_mut().next().unwrap()
}

fn plan(survey: &Survey, names: &[String]) -> Plan {
    Plan::new(survey, &Record::default(), &Choices { names, ..Choices::all(Side::Rn) }).unwrap()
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
    machine(&mut survey).engines.docker.volumes = read(json!([{"Name": "data", "Driver": "local"}]));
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
    survey.swarms.docker.services[0].spec.task_template.restart_policy =
        Some(read(json!({"Condition": "on-failure"})));
    (survey.tasks.docker[0].status.state, survey.tasks.docker[0].desired_state) =
        ("complete".into(), "shutdown".into());
    assert_eq!(plan(&survey, &[]).groups[0].services[0].scale, Scale::Finished);
}

#[test]
fn data_that_would_be_hidden_blocks_its_group() {
    let mut twice = survey(&[("db", &[], volume("data"))]);
    machine(&mut twice).engines.docker.volumes = read(json!([{"Name": "data", "Driver": "local"}]));
    machine(&mut twice).storage =
        read(json!({"Volumes": {"data": {"HasFiles": {"Docker": true, "Rn": true}}}}));
    let mut gap = survey(&[("db", &[], volume("data-{{.Task.Slot}}"))]);
    gap.tasks.docker[0].slot = 2;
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
    machine(&mut survey).engines.docker.containers =
        read(json!([{"Id": "1", "Names": ["/c"], "State": "running", "Mounts": mounts}]));
    let mut with_changes = |paths: &[&str]| {
        let changes = read(paths.iter().map(|path| json!({ "Path": path })).collect());
        machine(&mut survey)
            .engines
            .docker
            .details
            .insert("1".into(), Details { changes, ..Details::default() });
        survey.clone()
    };
    assert_eq!(names(&plan(&with_changes(&["/srv", "/srv/data", "/tmp", "/tmp/x"]), &[])), ["c"]);
    let survey = with_changes(&["/srv", "/srv/database"]);
    assert!(
        plan(&survey, &[]).to_string().contains("stays   container c on a: it has written /srv/database")
    );
    let asked = Choices { recreate: &["c".into()], ..Choices::all(Side::Rn) };
    assert_eq!(names(&Plan::new(&survey, &Record::default(), &asked).unwrap()), ["c"]);
}

#[test]
fn volumes_of_idle_slots_move_and_unused_ones_are_named() {
    let mut survey = survey(&[("db", &[], volume("{{.Service.Name}}2-{{.Node.Hostname}}{{.Task.Slot}}"))]);
    let all = ["db2-a1", "db2-a12", "db2-b1"];
    let files = json!({"HasFiles": {"Docker": true, "Rn": false}});
    machine(&mut survey).engines.docker.volumes =
        read(all.iter().map(|name| json!({"Name": name, "Driver": "local"})).collect());
    machine(&mut survey).storage.volumes =
        all.iter().map(|name| ((*name).to_owned(), read(files.clone()))).collect();
    let whole = plan(&survey, &[]);
    assert!(whole.groups[0].services[0].volumes.iter().map(|(_, name)| name).eq(&all[..2]), "{whole}");
    assert!(whole.to_string().contains("stays   volume db2-b1 on a"), "{whole}");
    assert_eq!(names(&plan(&survey, &["db2-b1".into()])), ["db2-b1"]);
}

#[test]
fn copy_that_does_not_fit_holds_up_only_its_group() {
    let mut survey = survey(&[("a", &[], volume("a")), ("b", &[], volume("b")), ("c", &[], json!([]))]);
    let files = json!({"HasFiles": {"Docker": true, "Rn": false}, "CopyBytes": 6000});
    machine(&mut survey).engines.docker.volumes =
        read(json!([{"Name": "a", "Driver": "local"}, {"Name": "b", "Driver": "local"}]));
    machine(&mut survey).storage =
        read(json!({"Volumes": {"a": files, "b": files}, "FreeBytes": {"Rn": 10_000}}));
    let plan = plan(&survey, &[]);
    assert_eq!((names(&plan), &plan.blocked), (vec!["a", "c"], &vec!["b".to_owned()]));
    assert!(plan.to_string().contains("volume a on a (copied, 6kB)"), "{plan}");
}

#[test]
fn record_of_release_1_0_leads_back() {
    let service = json!({"name": "db", "stack": null, "scale": {"replicated": 1}, "constraints": [], "placement": ["a"], "running": 1,
        "is_tied_to_slots": false, "stops_first": true, "ports": [["tcp", 80]], "volumes": [["a", "data"]]});
    let container =
        json!({"machine": "a", "name": "pet", "restart_policy": {"Name": "always"}, "volumes": []});
    let group =
        json!({"name": "db", "to": "rn", "step": "done", "services": [service], "containers": [container]});
    let record: Record =
        read(json!({"owns_swarm": true, "is_formed": true, "joined": ["a"], "groups": [group]}));
    let mut survey = survey(&[("db", &[], volume("data"))]);
    survey.swarms.rn = survey.swarms.docker.clone();
    survey.tasks.rn = std::mem::take(&mut survey.tasks.docker);
    survey.swarms.docker.services[0].spec.mode = read(json!({"Replicated": {"Replicas": 0}}));
    machine(&mut survey).rn_id = Some("a".into());
    machine(&mut survey).engines.rn.volumes = read(json!([{"Name": "data", "Driver": "local"}]));
    let plan = Plan::new(&survey, &record, &Choices::all(Side::Docker)).unwrap();
    assert!(names(&plan) == ["db"] && plan.dissolves && plan.groups[0].all_volumes().len() == 1, "{plan}");
}
