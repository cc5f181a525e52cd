#![allow(clippy::unwrap_used, clippy::expect_used)]

use proto::model::{ContainerId, ContainerSpec, Mount, MountKind, Resources, Ulimit};
use serde_json::{Value, json};
use shim_wire::CopyUp;

use super::*;
use crate::resolution::{NameServers, PRISTINE, WITH_RESOLVER};

fn config(spec: ContainerSpec) -> NewContainer {
    NewContainer {
        id: "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
            .parse::<ContainerId>()
            .unwrap(),
        name: "web.1".to_owned(),
        task: None,
        spec,
        limits: Resources { nano_cpus: 1_500_000_000, memory_bytes: 64 << 20, pids: 100 },
        netns: Some("/run/rn/netns/t1".into()),
        shared: None,
        addrs: vec![],
        name_servers: NameServers::Resolver,
        files: vec![],
        auto_remove: false,
    }
}

fn image() -> ImageConfig {
    ImageConfig {
        entrypoint: vec!["/entry".to_owned()],
        cmd: vec!["serve".to_owned()],
        env: vec!["A=image".to_owned(), "B=image".to_owned()],
        working_dir: "/srv".to_owned(),
        ..ImageConfig::default()
    }
}

fn compose_with(config: &NewContainer, uid: u32) -> Result<Bundle> {
    compose_beside(config, uid, &BTreeMap::new(), &[])
}

fn compose_beside(
    config: &NewContainer,
    uid: u32,
    joined: &BTreeMap<MachineNamespace, i32>,
    devices: &[DeviceNode],
) -> Result<Bundle> {
    let user = User { uid, gid: 7, groups: vec![8], home: "/home/x".to_owned() };
    compose(&Inputs {
        config,
        image: &image(),
        user: &user,
        dir: Path::new("/data/containers/c"),
        etc: Path::new("/data/containers/c"),
        run_dir: Path::new("/run/rn/containers/c"),
        volumes: Path::new("/data/volumes"),
        cgroup: "/rn/d/c",
        unified_cgroups: true,
        init: None,
        user_namespace: None,
        devices,
        joined,
        capabilities: u64::MAX,
        kernel: (6, 1),
        apparmor: Some("rn-default"),
        throttle_counters: &["/sys/devices/system/cpu/cpu0/thermal_throttle".to_owned()],
        machine: &Machine {
            hostname: "node1".to_owned(),
            hosts: "127.0.0.1\tlocalhost\n10.0.0.1\tnode1\n".to_owned(),
            resolv_conf: "nameserver 192.0.2.53\n".to_owned(),
            upstream_resolv_conf: "nameserver 192.0.2.54\n".to_owned(),
        },
    })
}

fn bundle(spec: ContainerSpec) -> Bundle {
    compose_with(&config(spec), 0).unwrap()
}

impl Bundle {
    /// What the shim reads.
    fn json(&self) -> Value {
        serde_json::to_value(&self.config).unwrap()
    }
}

fn strings(value: &Value) -> Vec<&str> {
    value.as_array().unwrap().iter().map(|item| item.as_str().unwrap()).collect()
}

#[test]
fn in_the_machines_network_a_container_goes_by_its_name() {
    let own = bundle(ContainerSpec::default());
    let host = compose_with(&NewContainer { netns: None, ..config(ContainerSpec::default()) }, 0).unwrap();
    let has_netns = |b: &Bundle| {
        let oci = b.json();
        let list = oci["linux"]["namespaces"].as_array().unwrap();
        list.iter().any(|n| n["type"] == "network")
    };
    assert!(has_netns(&own) && !has_netns(&host));
    assert_eq!((own.hostname.as_str(), host.hostname.as_str()), ("0123456789ab", "node1"));
    assert_eq!(own.json()["linux"]["sysctl"]["net.ipv4.ip_unprivileged_port_start"], "0");
    assert_eq!(host.json()["linux"]["sysctl"], json!({}), "they would be the machine's");
    let file = |name: &str| &host.files.iter().find(|(n, _)| *n == name).unwrap().1;
    assert_eq!(file("hosts"), "127.0.0.1\tlocalhost\n10.0.0.1\tnode1\n");
    assert!(file("resolv.conf").contains("\nnameserver 192.0.2.53\n"));
}

#[test]
fn in_another_containers_network_it_goes_by_its_name_and_has_its_files() {
    let container = ContainerId::random();
    let shared = Some(crate::SharedNetwork { container, hostname: "web".to_owned() });
    let made = compose_with(&NewContainer { shared, ..config(ContainerSpec::default()) }, 0).unwrap();
    assert_eq!((made.hostname.as_str(), made.files.as_slice()), ("web", &[][..]));
    assert_eq!(made.json()["linux"]["sysctl"], json!({}), "they are the other's");
    assert!(made.json()["linux"]["namespaces"].to_string().contains("/run/rn/netns/t1"));
}

#[test]
fn another_containers_namespaces_are_those_of_its_process() {
    let joined = [(MachineNamespace::Pid, 7)].into();
    let made = compose_beside(&config(ContainerSpec::default()), 0, &joined, &[]).unwrap();
    let oci = made.json();
    let namespaces = oci["linux"]["namespaces"].as_array().unwrap();
    assert!(namespaces.contains(&json!({"type": "pid", "path": "/proc/7/ns/pid"})));
    assert!(namespaces.contains(&json!({"type": "ipc"})), "its own");
}

#[test]
fn without_a_resolver_it_has_the_machines_name_servers_and_may_get_one_later() {
    let spec = ContainerSpec {
        hostname: "web".into(),
        domainname: "corp.example".into(),
        ..ContainerSpec::default()
    };
    let name_servers = NameServers::Machine { ipv6: false };
    let addrs = vec!["172.17.0.2".parse().unwrap()];
    let made = compose_with(&NewContainer { name_servers, addrs, ..config(spec) }, 0).unwrap();
    let file = |name: &str| &made.files.iter().find(|(n, _)| *n == name).unwrap().1;
    assert!(
        file("resolv.conf").contains("\nnameserver 192.0.2.54\n") && file(PRISTINE) == file("resolv.conf")
    );
    assert!(file(WITH_RESOLVER).contains("\nnameserver 127.0.0.11\n"));
    assert!(file("hosts").ends_with("172.17.0.2\tweb.corp.example web\n"));
    assert_eq!(made.json()["linux"]["sysctl"]["kernel.domainname"], "corp.example");
}

#[test]
fn the_command_is_put_together_as_docker_does() {
    let list = |items: &[&str]| items.iter().map(|item| (*item).to_owned()).collect::<Vec<_>>();
    for (command, args, want) in [
        (&[][..], &[][..], &["/entry", "serve"][..]),
        (&[], &["x"], &["/entry", "x"]),
        (&["sh"], &[], &["sh"]),
        (&["sh"], &["-c", "y"], &["sh", "-c", "y"]),
    ] {
        let made =
            bundle(ContainerSpec { command: list(command), args: list(args), ..ContainerSpec::default() });
        assert_eq!(made.command, want);
        assert_eq!(strings(&made.json()["process"]["args"]), want);
    }
}

#[test]
fn environment_is_layered() {
    let env = ["A=spec", "B", "C=spec", "HOME=/root"].map(str::to_owned).to_vec();
    let made = bundle(ContainerSpec { env, hostname: "h".to_owned(), ..ContainerSpec::default() });
    assert_eq!(
        strings(&made.json()["process"]["env"]),
        [DEFAULT_PATH, "HOSTNAME=h", "A=spec", "C=spec", "HOME=/root"]
    );
    let made = bundle(ContainerSpec::default());
    assert!(strings(&made.json()["process"]["env"]).contains(&"HOSTNAME=0123456789ab"), "the short id");
    assert!(strings(&made.json()["process"]["env"]).contains(&"HOME=/home/x"));
}

#[test]
fn annotations_are_passed_on() {
    let annotations = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
    let made = bundle(ContainerSpec { annotations, ..ContainerSpec::default() });
    assert_eq!(made.json()["annotations"], json!({"a": "b"}));
}

#[test]
fn limits_confine_and_a_plain_user_holds_no_capability() {
    let spec = ContainerSpec {
        ulimits: vec![Ulimit { name: "nofile".to_owned(), soft: 1024, hard: -1 }],
        user: "app".to_owned(),
        ..ContainerSpec::default()
    };
    let made = compose_with(&config(spec), 1000).unwrap();
    let linux = &made.json()["linux"];
    assert_eq!(linux["resources"]["memory"]["limit"], 64 << 20);
    assert_eq!(linux["resources"]["cpu"]["quota"], 150_000);
    assert_eq!(linux["resources"]["pids"]["limit"], 100);
    assert_eq!(
        made.json()["process"]["rlimits"][0],
        json!({ "type": "RLIMIT_NOFILE", "soft": 1024, "hard": u64::MAX })
    );
    let caps = &made.json()["process"]["capabilities"];
    assert_eq!((strings(&caps["bounding"]).len(), strings(&caps["effective"]).len()), (14, 0));
    assert!(caps.get("inheritable").is_none() && caps.get("ambient").is_none());
    assert!(
        made.json()["process"].get("noNewPrivileges").is_none(),
        "its absence is what lets set-user-id programs work"
    );
}

#[test]
fn mounts_are_ordered_checked_and_resolved() {
    let mount = |kind: &str, source: &str, target: &str| Mount {
        kind: kind.parse().unwrap(),
        source: source.to_owned(),
        target: target.to_owned(),
        ..Mount::default()
    };
    let spec = ContainerSpec {
        mounts: vec![
            mount("tmpfs", "", "/a/b"),
            mount("volume", "data", "/a"),
            mount("bind", "/host", "/c/"),
        ],
        ..ContainerSpec::default()
    };
    let made = bundle(spec);
    let oci = made.json();
    let targets: Vec<_> = oci["mounts"]
        .as_array()
        .unwrap()
        .iter()
        .map(|mount| mount["destination"].as_str().unwrap())
        .collect();
    assert!(
        targets.ends_with(&["/a", "/c/", "/a/b", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"]),
        "{targets:?}"
    );
    assert_eq!(made.mounts.binds, [(PathBuf::from("/host"), false)]);
    assert_eq!(made.mounts.volumes, [CopyUp { from: "/a".into(), to: "/data/volumes/data/_data".into() }]);
    for wrong in [
        mount("bind", "relative", "/x"),
        mount("bind", "/ok", "x"),
        mount("bind", "/ok", "/"),
        mount("bind", "/ok", "/a/../../b"),
        mount("volume", "../up", "/x"),
    ] {
        let spec = ContainerSpec { mounts: vec![wrong.clone()], ..ContainerSpec::default() };
        assert!(compose_with(&config(spec), 0).is_err(), "{wrong:?}");
    }
}

#[test]
fn mounts_at_dev_are_put_aside() {
    let mount = |source: &str, target: &str| Mount {
        kind: MountKind::Bind,
        source: source.to_owned(),
        target: target.to_owned(),
        ..Mount::default()
    };
    let mounts = vec![mount("/x", "/dev/shm"), mount("/dev", "/dev/"), mount("/y", "/device")];
    let made = bundle(ContainerSpec { mounts, ..ContainerSpec::default() });
    let text = |mount: &Value, key: &str| mount[key].as_str().unwrap().to_owned();
    let oci = made.json();
    let mounts = oci["mounts"].as_array().unwrap().iter();
    let places: Vec<_> = mounts.map(|m| text(m, "source") + " " + &text(m, "destination")).collect();
    assert!(
        places[..places.len() - shim_wire::ETC_FILES.len()]
            .ends_with(&["/dev /dev/.mounted", "/y /device", "/x /dev/.mounted/shm"].map(str::to_owned)),
        "{places:?}"
    );
    assert!(made.mounts.has_dev && places.contains(&"/dev/pts /dev/pts".to_owned()));
    assert!(!bundle(ContainerSpec::default()).mounts.has_dev);
}

#[test]
fn invalid_specs_are_refused_with_a_reason() {
    for (spec, reason) in [
        (ContainerSpec { init: Some(true), ..ContainerSpec::default() }, "init"),
        (ContainerSpec { dir: "relative".to_owned(), ..ContainerSpec::default() }, "absolute"),
        (ContainerSpec { cap_add: vec!["NOPE".to_owned()], ..ContainerSpec::default() }, "capability"),
        (ContainerSpec { stop_signal: "SIGNOPE".to_owned(), ..ContainerSpec::default() }, "signal"),
        (
            ContainerSpec {
                ulimits: vec![Ulimit { name: "x".to_owned(), soft: 1, hard: 1 }],
                ..ContainerSpec::default()
            },
            "ulimit",
        ),
    ] {
        let error = compose_with(&config(spec), 0).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn secrets_are_files_of_their_own_that_nobody_writes() {
    let file = |target: &str| crate::ContainerFile {
        target: target.to_owned(),
        uid: 1,
        gid: 2,
        mode: 0o400,
        data: proto::model::Payload(b"x".to_vec()),
    };
    let files = vec![file("/run/secrets/key"), file("/etc/app.conf")];
    let spec = ContainerSpec {
        mounts: vec![Mount { kind: MountKind::Tmpfs, target: "/run".to_owned(), ..Mount::default() }],
        ..ContainerSpec::default()
    };
    let made = compose_with(&NewContainer { files, ..config(spec) }, 0).unwrap();
    let oci = made.json();
    let mounts = oci["mounts"].as_array().unwrap();
    let last: Vec<_> = mounts[mounts.len() - 3..]
        .iter()
        .map(|m| (m["source"].as_str().unwrap(), m["destination"].as_str().unwrap()))
        .collect();
    let dir = "/run/rn/containers/c/files";
    assert_eq!(
        last,
        [
            ("/data/containers/c/resolv.conf", "/etc/resolv.conf"),
            (&*format!("{dir}/0"), "/run/secrets/key"),
            (&*format!("{dir}/1"), "/etc/app.conf"),
        ]
    );
    assert!(strings(&mounts[mounts.len() - 1]["options"]).contains(&"ro"));
    assert!(!made.json().to_string().contains("\"x\""), "what is in them is elsewhere");
}

#[test]
fn variables_keep_their_place_until_they_are_removed() {
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let mut env = words("A=1 B=2 C=3");
    merge_environment(&mut env, &words("B=x=y A D E= A=4"));
    assert_eq!(env, words("B=x=y C=3 E= A=4"));
}

#[test]
fn machine_access_grants_only_what_was_asked() {
    let fuse = DeviceNode {
        source: "/dev/fuse".into(),
        path: "/dev/fuse".into(),
        kind: 'c',
        major: 10,
        minor: 229,
        access: "rw".into(),
        ..DeviceNode::default()
    };
    let mut spec = ContainerSpec::default();
    spec.machine.namespaces = [MachineNamespace::Pid, MachineNamespace::Uts].into();
    let made = compose_beside(&config(spec), 0, &BTreeMap::new(), &[fuse]).unwrap();
    let linux = &made.json()["linux"];
    let own: Vec<_> = linux["namespaces"].as_array().unwrap().iter().map(|n| &n["type"]).collect();
    assert_eq!(own, ["mount", "ipc", "network", "cgroup"]);
    assert_eq!(*made.config.hostname(), None, "the machine keeps its name");
    let rule = json!({"allow": true, "type": "c", "major": 10, "minor": 229, "access": "rw"});
    assert_eq!(linux["resources"]["devices"].as_array().unwrap().last(), Some(&rule));
    assert_eq!(linux["devices"][0]["path"], "/dev/fuse");
    assert_eq!(made.devices.rules[0].access, 6);
    assert!(linux["maskedPaths"].to_string().contains("cpu0/thermal_throttle"));
    assert_eq!(made.json()["process"]["apparmorProfile"], "rn-default");

    let mut spec = ContainerSpec::default();
    spec.machine.privileged = true;
    let privileged = bundle(spec).json();
    for guard in ["seccomp", "maskedPaths", "readonlyPaths"] {
        assert!(linux.get(guard).is_some() && privileged["linux"].get(guard).is_none(), "{guard}");
    }
    assert_eq!(privileged["hostname"], "0123456789ab");
}
