//! The output for objects of the API.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;

use docker_api::{node::DockerNode, service::Service, swarm::ClusterInfo, task::Task};
use proto::model::{
    Availability, ManagerStatus, Meta, Node, NodeDescription, NodeId, NodeSpec, NodeState, NodeStatus,
    Reachability, Revision, Role, Timestamp,
};
use serde_json::json;

use super::*;
use crate::output::{listing::ListFlags, omitted, template::Format};

const NOW: Timestamp = Timestamp(1_795_550_400_000);

fn meta(version: u64) -> Meta {
    Meta { created_at: NOW, created_in: Revision(version), updated_at: NOW, version: Revision(version) }
}

fn node() -> Node {
    Node {
        id: NodeId::random(),
        meta: meta(2),
        spec: NodeSpec { availability: Availability::Drain, role: Role::Manager, ..NodeSpec::default() },
        description: Some(NodeDescription {
            hostname: "host1".into(),
            os: "linux".into(),
            arch: "x86_64".into(),
            nano_cpus: 2_000_000_000,
            memory_bytes: 1 << 30,
            engine_version: "0.1.0".into(),
            underlay_mtu: 1500,
            ..NodeDescription::default()
        }),
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            addr: Some("10.9.0.1".parse().unwrap()),
        },
        manager_status: Some(ManagerStatus {
            raft_id: 1,
            addr: Some("10.9.0.1:2377".parse().unwrap()),
            leader: true,
            reachability: Reachability::Reachable,
        }),
        role: Role::Manager,
        ingress_addrs: vec!["10.0.0.2".parse().unwrap()],
        raft_id: 1,
        raft_addr: None,
        conditions: vec![],
        spec_version: Default::default(),
        keys: Vec::new(),
        drained_at: Default::default(),
        volumes: None,
        claims: Vec::new(),
    }
}

fn web() -> Value {
    let port = json!({"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"});
    json!({
        "ID": "svc0000000000000000000000",
        "Spec": {
            "Name": "web",
            "Labels": {},
            "TaskTemplate": {
                "ContainerSpec": {"Image": "hello:1@sha256:abc", "Args": ["/bin/httpd"]},
                "Resources": {"Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 67_108_864}},
                "Networks": [{"Target": "net"}],
            },
            "Mode": {"Replicated": {"Replicas": 3}},
            "UpdateConfig": {
                "Parallelism": 1, "FailureAction": "pause", "Monitor": 90_000_000_000_u64, "MaxFailureRatio": 0, "Order": "stop-first",
            },
            "EndpointSpec": {"Mode": "vip", "Ports": [port]},
        },
        "Endpoint": {"Spec": {}, "Ports": [port]},
    })
}

/// A task of a service, created `created` milliseconds ago.
fn task(id: &str, slot: u64, created: u64, desired: &str, state: &str) -> Task {
    let at = docker_api::time::rfc3339(Timestamp(NOW.0 - created));
    let task = json!({
        "ID": format!("{id:0<25}"),
        "CreatedAt": at,
        "ServiceID": "svc",
        "Slot": slot,
        "NodeID": "node",
        "Spec": {"ContainerSpec": {"Image": "hello:1@sha256:abc"}},
        "Status": {"State": state, "Timestamp": at},
        "DesiredState": desired,
    });
    serde_json::from_value(task).unwrap()
}

fn ps(tasks: &mut [Task], whole: bool) -> String {
    let named = |id: &str, name: &str| BTreeMap::from([(id.to_owned(), name.to_owned())]);
    let names = task::Names { services: named("svc", "web"), nodes: named("node", "host1") };
    names.sort(tasks);
    task::LISTING.render(&names.rows(tasks, true, whole, NOW).unwrap(), &ListFlags::default()).unwrap()
}

#[test]
fn history_stands_under_the_task_that_replaced_it() {
    let mut failed = task("c", 1, 65_000, "shutdown", "failed");
    failed.status.err = "task: non-zero exit (137): out of memory".into();
    let mut pending = task("e", 2, 3_000, "running", "pending");
    pending.node_id = String::new();
    // rnd also gives reasons that are not errors.
    pending.rn.get_or_insert_default().reason = "no suitable node".into();
    let mut bound = task("a", 10, 5_000, "running", "running");
    let port = json!([{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}]);
    bound.status.port_status.ports = serde_json::from_value(port).unwrap();
    let mut tasks = [
        bound,
        failed,
        pending,
        task("d", 1, 5_000, "running", "running"),
        task("b", 1, 7_200_000, "shutdown", "shutdown"),
    ];
    let text = ps(&mut tasks, false);
    let want = "\
ID             NAME        IMAGE     NODE      DESIRED STATE   CURRENT STATE               ERROR                              PORTS
d00000000000   web.1       hello:1   host1     Running         Running 5 seconds ago
c00000000000    \\_ web.1   hello:1   host1     Shutdown        Failed about a minute ago   \"task: non-zero exit (137): ou…\"
b00000000000    \\_ web.1   hello:1   host1     Shutdown        Shutdown 2 hours ago
e00000000000   web.2       hello:1             Running         Pending 3 seconds ago       \"no suitable node\"
a00000000000   web.10      hello:1   host1     Running         Running 5 seconds ago                                          *:80->80/tcp
";
    assert_eq!(text, want);
    let plain = task::Names::default().rows(&tasks, false, false, NOW).unwrap();
    let names: Vec<_> = plain.iter().filter_map(|row| row["Name"].as_str()).collect();
    assert_eq!(names, ["svc.1", "svc.1", "svc.1", "svc.2", "svc.10"], "what scripts read has no tree");
    let whole = ps(&mut tasks, true);
    assert!(whole.contains("\"task: non-zero exit (137): out of memory\""), "{whole}");
    assert!(whole.contains("hello:1@sha256:abc") && whole.contains("d000000000000000000000000"), "{whole}");
}

#[test]
fn a_service_for_people() {
    let service: Service = serde_json::from_value(web()).unwrap();
    let text = pretty::service(&service, &[("net".to_owned(), "app".to_owned())].into(), Timestamp(0));
    let want = "\
ID:                     svc0000000000000000000000
Name:                   web
Service Mode:           Replicated
 Replicas:              3
UpdateConfig:
 Parallelism:           1
 On failure:            pause
 Monitoring Period:     1m30s
 Max failure ratio:     0
 Order:                 stop-first
ContainerSpec:
 Image:                 hello:1@sha256:abc
 Args:                  /bin/httpd
Limits:
 CPU:                   0.5
 Memory:                64MiB
Networks:               app
Endpoint Mode:          vip
Ports:
 PublishedPort:         8080
  Protocol:             tcp
  TargetPort:           80
  PublishMode:          ingress
";
    assert_eq!(text, want);
}

#[test]
fn templates_may_name_what_json_leaves_out() {
    let mut row = web().as_object().cloned().unwrap();
    omitted::complete(&mut row, &empty::service());
    assert_eq!(Value::Object(omitted::printed(&row)), web());
    for (template, want) in [
        ("{{json .UpdateStatus}} {{json .PreviousSpec}}", "null null"),
        ("{{if .UpdateStatus}}yes{{else}}no{{end}}", "no"),
        ("{{.Spec.TaskTemplate.ContainerSpec.Env}}", "[]"),
        ("{{.Spec.TaskTemplate.Resources.Limits.Pids}}", "0"),
        ("{{range .Endpoint.VirtualIPs}}{{.Addr}}{{end}}", ""),
    ] {
        assert_eq!(Format::parse(template).unwrap().render(&row).unwrap(), want, "{template}");
    }
    let leader = "{{if .ManagerStatus}}{{.ManagerStatus.Leader}}{{end}}";
    for (object, whole, template, want) in [
        (json!({"ManagerStatus": {"Reachability": "reachable"}}), empty::node(), leader, "false"),
        (json!({"ID": "a worker"}), empty::node(), leader, ""),
        (json!({"Name": "app"}), empty::network(), "{{range .Peers}}{{.Name}}{{end}}{{json .Peers}}", "null"),
    ] {
        let mut row = object.as_object().cloned().unwrap();
        omitted::complete(&mut row, &whole);
        assert_eq!(Format::parse(template).unwrap().render(&row).unwrap(), want, "{template}");
    }
}

#[test]
fn names_are_sorted_as_people_do() {
    let mut names = ["web10", "web2", "db", "web"];
    names.sort_by_key(|name| natural(name));
    assert_eq!(names, ["db", "web", "web2", "web10"]);
}

#[test]
fn a_node_has_a_certificate_of_the_root_or_needs_one() {
    let mut shown = docker_api::node::node(&node(), "");
    shown.description.tls_info.trust_root = "OLD".into();
    let status =
        |shown: &DockerNode, swarm: Option<&ClusterInfo>| node::row(shown, "", swarm)["TLSStatus"].clone();
    assert_eq!(status(&shown, None), "Unknown");
    let mut swarm = ClusterInfo::default();
    swarm.tls_info.trust_root = "OLD".into();
    assert_eq!(status(&shown, Some(&swarm)), "Ready");
    swarm.root_rotation_in_progress = true;
    assert_eq!(status(&shown, Some(&swarm)), "Needs Rotation");
    shown.description.tls_info.trust_root = "NEXT".into();
    assert_eq!(status(&shown, Some(&swarm)), "Ready");
}

#[test]
fn a_node_for_people() {
    let mut shown = docker_api::node::node(&node(), "");
    shown.description.tls_info.trust_root = "PEM\n".into();
    let text = pretty::node(&shown);
    assert!(text.ends_with("TLS Info:\n TrustRoot:\nPEM\n"), "{text}");
    assert!(text.contains(" Availability:          Drain\n"), "{text}");
    assert!(text.contains(" Raft Status:           Reachable\n"), "{text}");
    assert!(text.contains(" Memory:                1GiB\n"), "{text}");
}

#[test]
fn pretty_conditions_have_code_severity_help_and_causes() {
    use docker_api::{rn, service::Service};
    use proto::model::{Condition, ObjectKind};
    let stored = |kind: &str| Condition { kind: kind.into(), message: "why".into(), since: Timestamp(1) };
    let mut service = Service::default();
    service.rn.get_or_insert_default().conditions =
        rn::Condition::all(ObjectKind::Service, &["port 80/tcp", "later"].map(stored));
    let text = super::pretty::service(&service, &Default::default(), Timestamp(2));
    let expected = "
Condition:              port 80/tcp: why
 Code:                  port-in-use
 Severity:              error
 Help:                  stop the program that holds the port, or publish another one
 Possible Cause:        port-in-use of a node
Condition:              later: why
 Code:                  unknown
";
    assert!(text.contains(expected), "{text}");
}
