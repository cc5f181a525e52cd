#![allow(clippy::unwrap_used)]

use proto::model::ContainerSpec;
use serde_json::json;

use super::*;

fn wanted(body: Value) -> Result<ContainerCreateRequest, ApiError> {
    read(crate::json::read(body.to_string().as_bytes())?, "/web")
}

/// The body that the client sends for `docker run -d --network host img`.
fn plain() -> Value {
    let text = r#"{"Hostname":"","Domainname":"","User":"","AttachStdin":false,"AttachStdout":false,"AttachStderr":false,"Tty":false,
        "OpenStdin":false,"StdinOnce":false,"Env":null,"Cmd":null,"Image":"img","Volumes":{},"WorkingDir":"","Entrypoint":null,
        "OnBuild":null,"Labels":{},"HostConfig":{"Binds":null,"ContainerIDFile":"","LogConfig":{"Type":"","Config":{}},
        "NetworkMode":"host","PortBindings":{},"RestartPolicy":{"Name":"no","MaximumRetryCount":0},"AutoRemove":false,
        "VolumeDriver":"","VolumesFrom":null,"ConsoleSize":[0,0],"CapAdd":null,"CapDrop":null,"CgroupnsMode":"","Dns":[],
        "ExtraHosts":null,"Links":null,"OomScoreAdj":0,"Privileged":false,"PublishAllPorts":false,"ReadonlyRootfs":false,
        "ShmSize":0,"CpuShares":0,"Memory":0,"NanoCpus":0,"MemorySwappiness":-1,"PidsLimit":0,"Ulimits":[],"MaskedPaths":null},
        "NetworkingConfig":{"EndpointsConfig":{"host":{"IPAMConfig":null,"Links":null,"Aliases":null,"MacAddress":"",
        "DriverOpts":null,"GwPriority":0,"NetworkID":"","IPPrefixLen":0,"DNSNames":null}}}}"#;
    serde_json::from_str(text).unwrap()
}

fn with(pointer: &str, value: Value) -> Value {
    let mut body = plain();
    let (parent, field) = pointer.rsplit_once('/').unwrap();
    body.pointer_mut(parent).unwrap().as_object_mut().unwrap().insert(field.into(), value);
    body
}

#[test]
fn what_clients_send_of_themselves_means_nothing() {
    let wanted = wanted(plain()).unwrap();
    let spec = ContainerSpec { image: "img".into(), ..ContainerSpec::default() };
    assert_eq!(wanted.definition.spec, spec);
    assert_eq!((wanted.definition.name.as_str(), wanted.definition.restart), ("web", model::RestartRule::No));
    assert_eq!(wanted.definition.networks.len(), 1);
    assert_eq!(wanted.options.console_size, None);
}

#[test]
fn what_is_asked_for_is_read() {
    let body = json!({
        "Image": "img", "Cmd": "one word", "Entrypoint": ["/e"], "Tty": true, "StopTimeout": -1, "Volumes": {"/a": {}, "/v": {}},
        "ExposedPorts": {"80/tcp": {}, "53/udp": {}}, "Healthcheck": {"Test": ["CMD", "true"], "Interval": 5_000_000_000_u64},
        "HostConfig": {
            "NetworkMode": "app", "Binds": ["v:/v:ro", "/h:/h", "/x"], "Tmpfs": {"/t": "size=1m,mode=700,exec,uid=5"},
            "PortBindings": {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}]},
            "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 3}, "PidsLimit": -1, "Memory": 4096, "CpuQuota": 50_000,
            "ExtraHosts": ["x:1.2.3.4"], "Dns": ["1.1.1.1"], "ConsoleSize": [40, 100], "Init": true,
        },
        "NetworkingConfig": {"EndpointsConfig": {"app": {"IPAMConfig": {"IPv4Address": "10.1.2.3"}, "Aliases": ["al"]}, "more": {}}},
    });
    let ContainerCreateRequest { definition, options, .. } = wanted(body).unwrap();
    let spec = definition.spec;
    assert_eq!((spec.args, spec.command), (vec!["one word".to_owned()], vec!["/e".to_owned()]));
    let mounts: Vec<_> = spec
        .mounts
        .iter()
        .map(|m| (m.kind.as_str(), m.source.as_str(), m.target.as_str(), m.read_only))
        .collect();
    assert_eq!(
        mounts,
        [
            ("volume", "v", "/v", true),
            ("bind", "/h", "/h", false),
            ("volume", "", "/x", false),
            ("tmpfs", "", "/t", false),
            ("volume", "", "/a", false),
        ]
    );
    assert_eq!(spec.mounts[1].options["bind-create-src"], "true");
    assert_eq!(spec.mounts[3].options["tmpfs-size"], "1048576");
    assert!(["tmpfs-exec", "tmpfs-uid"].iter().all(|key| spec.mounts[3].options.contains_key(*key)));
    assert_eq!((spec.stop_grace_period, spec.init, spec.tty), (Some(Millis::UNLIMITED), Some(true), true));
    assert_eq!(spec.machine.shares.cpu_quota, 50_000);
    assert_eq!(spec.hosts, ["1.2.3.4 x"]);
    assert_eq!(spec.healthcheck.unwrap().interval, Millis::secs(5));
    assert_eq!(definition.ports.len(), 2, "one for each family");
    let exposed: Vec<_> = definition.exposed.iter().map(|p| (p.target, p.published)).collect();
    assert_eq!(exposed, [(53, 0), (80, 0)]);
    assert_eq!(definition.restart.to_string(), "on-failure:3");
    assert_eq!(definition.limits, model::Resources { memory_bytes: 4096, ..model::Resources::default() });
    let networks: Vec<_> =
        definition.networks.iter().map(|n| (n.network.as_str(), n.addrs.len(), n.aliases.len())).collect();
    assert_eq!(networks, [("app", 1, 1), ("more", 0, 0)]);
    assert_eq!(options.console_size, Some((40, 100)));
}

#[test]
fn who_names_no_network_is_on_the_bridge() {
    for (mode, endpoints) in
        [("default", json!({"default": {"MacAddress": "02:00:00:00:00:01"}})), ("", json!({}))]
    {
        let mut body = with("/HostConfig/NetworkMode", json!(mode));
        body["NetworkingConfig"]["EndpointsConfig"] = endpoints;
        let networks = wanted(body).unwrap().definition.networks;
        assert_eq!((networks.len(), networks[0].network.as_str()), (1, "bridge"));
        assert_eq!(networks[0].mac.is_none(), mode.is_empty());
    }
}

#[test]
fn listed_endpoints_replace_the_network_mode() {
    for mode in ["", "bridge", "0123456789ab"] {
        let mut body = with("/HostConfig/NetworkMode", json!(mode));
        body["NetworkingConfig"]["EndpointsConfig"] = json!({"app": {}});
        let networks = wanted(body).unwrap().definition.networks;
        assert_eq!((networks.len(), networks[0].network.as_str()), (1, "app"), "{mode}");
    }
}

#[test]
fn links_are_the_containers_on_the_bridge_and_the_places_elsewhere() {
    let links = |mode: &str, endpoint: Value| {
        let mut body = with("/HostConfig/Links", json!(["db:store"]));
        body["HostConfig"]["NetworkMode"] = json!(mode);
        body["NetworkingConfig"]["EndpointsConfig"] = json!({ mode: endpoint });
        wanted(body).unwrap().definition.networks[0].links.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(links("bridge", json!({})), ["db:store"]);
    assert_eq!(links("app", json!({"Links": ["db:other"]})), ["db:other"]);
}

#[test]
fn another_containers_network_and_what_is_lost_on_the_machines() {
    let shared = wanted(with("/HostConfig/NetworkMode", json!("container:web"))).unwrap();
    assert_eq!(shared.definition.networks[0].network, "container:web");
    let mut all = with("/HostConfig/NetworkMode", json!("container:web"));
    all["HostConfig"]["PublishAllPorts"] = json!(true);
    assert!(wanted(all).unwrap_err().message.contains("port publishing and the container type network mode"));
    let host = wanted(with("/HostConfig/PortBindings", json!({"80/tcp": [{"HostPort": "80"}]}))).unwrap();
    assert_eq!(host.warnings, ["Published ports are discarded when using host network mode"]);
}

#[test]
fn ports_keep_their_addresses() {
    let bindings = json!({"80/tcp": [
        {"HostIp": "127.0.0.1", "HostPort": "8080"}, {"HostIp": "0.0.0.0", "HostPort": "81"}, {"HostIp": "::1", "HostPort": ""},
    ], "53/udp": [{"HostIp": "0.0.0.0", "HostPort": ""}, {"HostIp": "::", "HostPort": ""}]});
    let ports = wanted(with("/HostConfig/PortBindings", bindings)).unwrap().definition.ports;
    let said: Vec<_> = ports.iter().map(|p| (p.target, p.host_ip, p.published)).collect();
    let ip = |text: &str| text.parse::<IpAddr>().ok();
    assert_eq!(
        said,
        [(53, None, 0), (80, ip("127.0.0.1"), 8080), (80, ip("0.0.0.0"), 81), (80, ip("::1"), 0)]
    );
}

#[test]
fn harmless_fields_are_taken_and_those_of_docker_with_a_warning() {
    let body = json!({
        "image": "img", "ArgsEscaped": true, "NewThing": 7, "NetworkDisabled": true,
        "HostConfig": {"OomKillDisable": true, "CgroupParent": "", "IpcMode": "none"},
    });
    let ContainerCreateRequest { definition, warnings, .. } = wanted(body).unwrap();
    assert!(definition.is_isolated() && definition.spec.image == "img");
    assert!(matches!(&warnings[..], [one] if one.starts_with("OomKillDisable is discarded")), "{warnings:?}");
}

#[test]
fn what_is_not_there_is_refused_by_name() {
    for (pointer, value, words) in [
        ("/HostConfig/VolumesFrom", json!(["db:x"]), "invalid mode for volumes-from"),
        ("/HostConfig/Runtime", json!("runsc"), "rn's own runtime"),
        ("/HostConfig/DeviceRequests", json!([{"Count": -1}]), "could not select device driver"),
        ("/HostConfig/Devices", json!([{"PathOnHost": 7}]), "HostConfig.Devices"),
        ("/HostConfig/IpcMode", json!("nosuch"), "HostConfig.IpcMode"),
        ("/HostConfig/Isolation", json!("hyperv"), "isolation"),
        ("/ExposedPorts", json!({"0/tcp": {}}), "1 to 65535"),
        ("/HostConfig/Binds", json!(["a:/b:q"]), "invalid mode: q"),
        ("/HostConfig/Binds", json!(["a:b"]), "absolute"),
        ("/HostConfig/Tmpfs", json!({"/t": "frob"}), "option \"frob\""),
        ("/HostConfig/PortBindings", json!({"80/tcp": [{"HostIp": "here"}]}), "HostIp is an address"),
        ("/HostConfig/PortBindings", json!({"0/tcp": []}), "1 to 65535"),
        ("/HostConfig/PortBindings", json!({"1/xtp": []}), "tcp, udp or sctp"),
        (
            "/HostConfig/RestartPolicy",
            json!({"Name": "always", "MaximumRetryCount": 1}),
            "maximum retry count",
        ),
        ("/HostConfig/Memory", json!(-1), "HostConfig.Memory"),
        ("/HostConfig/Memory", json!("x"), "HostConfig.Memory"),
        ("/HostConfig/ExtraHosts", json!(["x"]), "add-host"),
        ("/HostConfig/Dns", json!(["x"]), "HostConfig.Dns"),
    ] {
        let error = wanted(with(pointer, value.clone())).unwrap_err();
        assert!(error.message.contains(words), "{pointer} {value}: {error}");
    }
    for (pointer, value) in [
        ("/HostConfig/IpcMode", json!("private")),
        ("/HostConfig/Runtime", json!("runc")),
        ("/HostConfig/ShmSize", json!(67_108_864)),
        ("/HostConfig/Binds", json!(["a:/b:z", "/a:/c:ro,Z"])),
    ] {
        wanted(with(pointer, value)).unwrap();
    }
}
