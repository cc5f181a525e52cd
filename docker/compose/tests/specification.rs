//! Files as the Compose specification has them, and the promise that Docker's files keep their meaning.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::path::Path;

use compose_file::{Dialect, Loaded, Settings, emit, load, translate};
use serde_json::{Value, json};

/// The files beside the stack's.
const DISK: [(&str, &str); 11] = [
    ("/work/.env", "TAG=unasked"),
    ("/work/one.env", "TAG=1\nTOKEN='hu$h'\nSHELL=file"),
    ("/work/two.env", "export TAG=${TAG}b\nCOMPOSE_PROFILES=tools"),
    ("/work/app.env", "A=\"quoted\"\nB=file"),
    ("/work/app.labels", "tier=file\nteam='a b'"),
    (
        "/work/lib/base.yml",
        "services: {base: {extends: root, volumes: ['./data:/data'], tty: true}, root: {image: root, ports: [80], cap_add: [A]}}",
    ),
    ("/work/db/.env", "DB=9\nSHELL=included"),
    (
        "/work/db/db.yml",
        "services: {db: {image: 'db:$DB', hostname: $SHELL}}\nconfigs: {c: {file: c}}\nnetworks: {n: {external: true}}",
    ),
    ("/work/lib/db.yml", "services: {db: {image: other, env_file: ../app.env}}"),
    ("/work/url.env", "A=later\nURL=pg://${HOST}/x\nBELL=\"\\a\\0101\""),
    ("/work/loop.yml", "include: [loop.yml]"),
];

fn try_load(files: &[&str], env_files: &[&str], profiles: &[&str]) -> Result<Loaded, String> {
    let find = |path: &Path| DISK.iter().find(|(name, _)| path == Path::new(name));
    let owned = |texts: &[&str]| Vec::from_iter(texts.iter().map(|text| text.to_string()));
    let settings = Settings {
        environment: &[("SHELL".to_owned(), "sh".to_owned())].into(),
        env_files: &owned(env_files),
        profiles: &owned(profiles),
        name: None,
        folder: Path::new("/work"),
        interpolates: true,
        read: &|path| {
            find(path).map(|(_, text)| text.to_string()).ok_or(format!("cannot read {}", path.display()))
        },
        exists: &|path| find(path).is_some(),
    };
    let files: Vec<_> =
        files.iter().enumerate().map(|(k, text)| (format!("{k}.yml"), text.to_string())).collect();
    load(&files, &settings).map_err(|e| e.to_string())
}

fn loaded(files: &[&str]) -> Loaded {
    try_load(files, &[], &[]).unwrap_or_else(|e| panic!("{e}"))
}

fn try_plan(loaded: &Loaded) -> Result<translate::Plan, String> {
    translate::plan(&translate::Namespace::new("s").unwrap(), &loaded.compose).map_err(|e| e.to_string())
}

fn plan(files: &[&str]) -> translate::Plan {
    try_plan(&loaded(files)).unwrap()
}

/// Compares parts of a value, each given by its JSON pointer.
#[track_caller]
fn assert_parts(value: &impl serde::Serialize, parts: Value) {
    let value = serde_json::to_value(value).unwrap();
    for (pointer, want) in parts.as_object().unwrap() {
        assert_eq!(value.pointer(pointer).unwrap_or(&Value::Null), want, "{pointer} of {value}");
    }
}

#[test]
fn a_stack_that_docker_reads_keeps_dockers_meaning() {
    let base = "services: {web: {image: 'x$TAG', hostname: '${NONE:-${SHELL}}', ports: [80], tmpfs: /t, restart: 'no', env_file: app.env,
        volumes: [{type: bind, source: /a, target: /a, bind: {create_host_path: true}}]}}";
    let over = "services: {web: {ports: !reset []}}";
    let docker = loaded(&[base, over]);
    assert_eq!(docker.dialect, Dialect::Docker);
    assert_parts(
        &try_plan(&docker).unwrap().services["web"],
        json!({"/TaskTemplate/ContainerSpec/Image": "x", "/TaskTemplate/ContainerSpec/Hostname": "${SHELL}",
            "/TaskTemplate/ContainerSpec/Env/0": "A=\"quoted\"", "/EndpointSpec/Ports/0/TargetPort": 80,
            "/TaskTemplate/ContainerSpec/Mounts": [{"Type": "bind", "Source": "/a", "Target": "/a", "BindOptions": {}}],
            "/TaskTemplate/RestartPolicy": null}),
    );
    let said = docker.warnings.join("\n");
    for words in [
        "app.env: quotes",
        "empty: TAG",
        "$ within ${...}, create_host_path, the tags !reset and !override, tmpfs",
    ] {
        assert!(said.contains(words), "{said}");
    }
    assert_parts(
        &plan(&[base, over, "name: s"]).services["web"],
        json!({"/TaskTemplate/ContainerSpec/Image": "x", "/TaskTemplate/ContainerSpec/Hostname": "sh",
            "/TaskTemplate/ContainerSpec/Env/0": "A=quoted", "/EndpointSpec/Ports": null,
            "/TaskTemplate/ContainerSpec/Mounts/0/BindOptions/CreateMountpoint": true,
            "/TaskTemplate/ContainerSpec/Mounts/1/Target": "/t", "/TaskTemplate/RestartPolicy/Condition": "none"}),
    );
    let versioned = loaded(&[base, "name: s\nversion: '3.8'"]);
    assert_eq!(versioned.compose.services["web"].environment["A"].as_deref(), Some("\"quoted\""));
    assert_eq!(
        loaded(&["services: {web: {image: '${NONE:-x:${SHELL}}'}}"]).compose.services["web"].image,
        "x:sh"
    );
}

#[test]
fn newer_keys_reach_the_requests() {
    let text = r#"
name: shop
version: 2.4
services:
  web:
    image: ${COMPOSE_PROJECT_NAME}:$TAG
    cpus: 0.5
    mem_limit: 1g
    mem_reservation: 1024
    pids_limit: "9"
    scale: 3
    group_add: [wheel, 7]
    dns_opt: [use-vc]
    pull_policy: always
    extra_hosts: {db: [10.0.0.1, "[fd00::1]"]}
    environment: {DEBUG: true, SHELL: "", PRICE: $$5}
    env_file: [{path: none.env, required: false}, {path: app.env, format: raw}]
    label_file: app.labels
    labels: {tier: own}
    tmpfs: ["/t:size=1k,mode=700,uid=5,noexec"]
    ports: [{name: http, target: 80, published: "8080", host_ip: 10.0.0.5, app_protocol: http}]
    secrets: [{source: token, mode: "0400"}]
    deploy: {x-note: 1, resources: {limits: {memory: 4096}}}
networks:
  default: {enable_ipv6: false, ipam: {config: [{subnet: 10.9.0.0/24, gateway: 10.9.0.9}]}}
secrets: {token: {environment: TOKEN}}
configs: {page: {content: "in $SHELL"}}
"#;
    let read = try_load(&[text], &["/work/one.env", "/work/two.env"], &[]).unwrap();
    assert_eq!(read.left_out.warnings(), ["Ignoring unsupported options: app_protocol, pull_policy\n"]);
    let made = try_plan(&read).unwrap();
    assert_parts(
        &made.services["web"].task_template.container_spec,
        json!({"/Image": "shop:1b", "/Groups": ["wheel", "7"], "/DNSConfig/Options": ["use-vc"],
            "/Hosts": ["10.0.0.1 db", "fd00::1 db"], "/Env": ["A=\"quoted\"", "B=file", "DEBUG=true", "PRICE=$5", "SHELL="],
            "/Labels/tier": "own", "/Labels/team": "a b", "/Secrets/0/File/Mode": 0o400,
            "/Mounts/0/TmpfsOptions": {"SizeBytes": 1024, "Mode": 0o700, "Options": [["uid", "5"]]}}),
    );
    assert_parts(
        &made.services["web"],
        json!({"/Mode/Replicated/Replicas": 3, "/Labels/rn.publish.8080~1tcp": "host_ip=10.0.0.5", "/EndpointSpec/Ports/0/Name": "http",
            "/TaskTemplate/Resources": {"Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 4096, "Pids": 9}, "Reservations": {"MemoryBytes": 1024}}}),
    );
    assert_parts(&made.networks[0], json!({"/EnableIPv6": false, "/IPAM/Config/0/Gateway": "10.9.0.9"}));
    assert_eq!((made.secrets[0].content.as_str(), made.configs[0].content.as_str()), ("hu$h", "in sh"));

    let printed = emit::escaped(&read.compose);
    assert!(!printed.contains("hu$"), "{printed}");
    assert_eq!(try_plan(&try_load(&[&printed], &["/work/one.env"], &[]).unwrap()), Ok(made));
    assert!(
        try_plan(&loaded(&[text])).unwrap_err().starts_with("secret token: the variable TOKEN has no value")
    );
}

#[test]
fn files_are_included_extended_and_overridden() {
    let base = "include: [db/db.yml]
networks: {n: {external: true}, own: {driver: overlay}}
services:
  old: {image: x}
  web:
    extends: {file: lib/base.yml, service: base}
    tty: false
    cap_add: [A, B]
    ports: !override ['53:53']
    environment: {B: own, GONE: 1}
    healthcheck: {test: a, retries: 2}
    depends_on: [db, old]";
    let over = "networks: {own: {internal: true}}
services:
  old: !reset
  db: {user: nobody}
  web:
    ports: ['53:53/udp']
    env_file: app.env
    environment: {GONE: !reset null}
    healthcheck: {test: b}
    depends_on: {old: !reset {}, db: {condition: service_healthy}}";
    assert_parts(
        &loaded(&[base, over]).compose,
        json!({"/services/old": null, "/services/db": {"image": "db:9", "hostname": "sh", "user": "nobody"},
            "/configs/c/file": "/work/db/c", "/networks/own": {"driver": "overlay", "internal": true},
            "/services/web/image": "root", "/services/web/tty": null, "/services/web/cap_add": ["A", "B"],
            "/services/web/volumes/0/source": "/work/lib/data", "/services/web/ports/0/protocol": "tcp",
            "/services/web/ports/1/protocol": "udp", "/services/web/ports/2": null,
            "/services/web/environment": {"A": "quoted", "B": "own"},
            "/services/web/healthcheck": {"test": ["CMD-SHELL", "b"], "retries": 2},
            "/services/web/depends_on": {"db": {"condition": "service_healthy", "required": true}}}),
    );
}

#[test]
fn later_documents_are_merged_before_anything_is_resolved() {
    let base = "include: [lib/db.yml]
services:
  db: {user: own}
  copy: {extends: db}
  web: {image: x, command: a, entrypoint: [], environment: [A=1, B=1, B=2, B=1], stop_grace_period: 1d1h,
        depends_on: {db: {condition: service_started, required: false}}}
---
services:
  db: {env_file: url.env, environment: {HOST: db}}
  copy:
  web: {command: [], environment: [A], labels: , depends_on: {db: {condition: service_healthy}}}
---";
    assert_parts(
        &loaded(&[base, "# nothing"]).compose.services,
        json!({"/db/user": "own", "/copy/image": "other", "/copy/user": "own",
            "/db/environment": {"A": "later", "B": "file", "BELL": "\u{7}A", "HOST": "db", "URL": "pg://db/x"},
            "/web/command": null, "/web/entrypoint": [""], "/web/environment": {"A": null, "B": "1"},
            "/web/stop_grace_period": "25h0m0s",
            "/web/depends_on/db": {"condition": "service_healthy", "required": false}}),
    );
    let docker = loaded(&["services: {a: {image: x}}\n---\nservices: {b: {image: x}}"]);
    assert!(docker.compose.services.len() == 1 && docker.warnings.join("").contains("all after ---"));
}

#[test]
fn requests_for_gpus_become_cdi_names() {
    let made = plan(&["services:
  a: {gpus: all}
  b: {deploy: {resources: {reservations: {devices: [{driver: nvidia, count: 2, capabilities: [gpu]}]}}}}"]);
    assert_eq!(made.services["a"].labels["rn.devices"], "any/gpu=all");
    assert_eq!(made.services["b"].labels["rn.devices"], "nvidia.com/gpu=0,nvidia.com/gpu=1");
}

#[test]
fn profiles_choose_services() {
    let text = "services: {web: {image: x}, tool: {image: x, profiles: [tools], secrets: [key]},
        ai: {profiles: [dev], env_file: none.env, provider: {type: model}}}\nsecrets: {key: {file: key}}";
    let chosen = |env_files: &[&str], profiles: &[&str]| {
        let compose = try_load(&[text], env_files, profiles)?.compose;
        Ok::<_, String>(
            Vec::from_iter(compose.services.into_keys().chain(compose.secrets.into_keys())).join(" "),
        )
    };
    assert_eq!(chosen(&[], &[]).unwrap(), "web");
    assert_eq!(chosen(&[], &["tools"]).unwrap(), "tool web key");
    assert_eq!(chosen(&["/work/two.env"], &[]).unwrap(), "tool web key");
    assert_eq!(chosen(&["/work/two.env"], &["other"]).unwrap(), "web");
    assert!(chosen(&[], &["*"]).unwrap_err().contains("cannot read /work/none.env"));
}

#[test]
fn dependencies_order_the_services() {
    let order = |plan: &translate::Plan| {
        Vec::from_iter(plan.steps.iter().map(|step| step.service.as_str())).join(" ")
    };
    let short = plan(&[
        "services: {a: {depends_on: [c]}, b: {depends_on: [none]}, c: {depends_on: [d]}, d: {depends_on: [c]}}",
    ]);
    assert_eq!(order(&short), "b c a d");
    assert!(short.warnings[0].contains("b depends on none") && short.warnings[1].contains("(c -> d -> c)"));

    let long = plan(&["services:
  app: {depends_on: {migrate: {condition: service_completed_successfully}, none: {condition: service_healthy, required: false}}}
  migrate: {depends_on: {db: {condition: service_healthy}}, deploy: {update_config: {order: start-first}}}
  db: {depends_on: [app]}"]);
    assert_eq!(order(&long), "db migrate app");
    assert_parts(
        &long.services["migrate"],
        json!({"/Mode": {"ReplicatedJob": {}}, "/UpdateConfig": null, "/TaskTemplate/RestartPolicy/Condition": "none"}),
    );
}

#[test]
fn devices_and_privileges_become_labels() {
    let made = plan(&["services:
  a: {devices: [/dev/a, '/dev/b:r', {source: /dev/c, target: /dev/d, permissions: rw}, nvidia.com/gpu=all, sda]}
  b: {privileged: true, deploy: {labels: {rn.host-access: required}}}
  c: {privileged: false}"]);
    let labels = |name: &str, want| assert_parts(&made.services[name].labels, want);
    labels(
        "a",
        json!({"/rn.devices": "/dev/a,/dev/b:/dev/b:r,/dev/c:/dev/d:rw,nvidia.com/gpu=all", "/rn.host-access": "preferred", "/rn.privileged": null}),
    );
    labels("b", json!({"/rn.privileged": "true", "/rn.host-access": "required"}));
    labels("c", json!({"/rn.privileged": null, "/rn.host-access": null}));
    assert!(matches!(&made.warnings[..], [bad, all] if bad.contains("device sda") && all.contains("(a, b)")));
}

#[test]
fn what_cannot_work_is_refused_with_its_place() {
    for (text, want) in [
        ("services: {a: {extends: b}, b: {extends: a}}", "services.a.extends leads back to service a"),
        (
            "services: {a: {extends: {file: lib/base.yml, service: b}}}",
            "service b, which is not in /work/lib/base.yml",
        ),
        ("include: [loop.yml]", "include.0 refers to /work/loop.yml: include.0 leads back to /work/loop.yml"),
        ("include: [db/db.yml, lib/db.yml]", "include.1 has another service db"),
        ("include: ['oci://example/app']", "only local files"),
        ("configs: {c: {file: c, content: c}}", "config.file and config.content conflict"),
        ("services: {a: {post_start: [{command: x}]}}", "post_start: Run the command"),
        (
            "services: {a: {tmpfs: '/t:suid', scale: 1}}",
            "services.a.tmpfs /t:suid: the option suid is not supported",
        ),
        ("services: {a: {scale: many}}", "services.a.scale must be an integer"),
        (
            "services: {a: {depends_on: {b: {condition: service_healthy}}}}",
            "service a: depends on b, which is not",
        ),
        ("services: {a: {depends_on: {a: {condition: service_healthy}}}}", "a cycle (a -> a)"),
        (
            "services: {a: {depends_on: {b: {condition: service_completed_successfully}}}, b: {restart: always}}",
            "services.b is always restarted",
        ),
    ] {
        let error = try_load(&[text], &[], &[]).and_then(|read| try_plan(&read)).unwrap_err();
        assert!(error.contains(want), "{text}: {error}");
    }
}
