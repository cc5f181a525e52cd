#![allow(clippy::unwrap_used)]

use clap::Parser;
use docker_api::container::create::{self, ContainerCreateRequest};
use proto::model;

use super::*;

#[derive(Parser)]
#[command(disable_help_flag = true)]
struct Line {
    #[command(flatten)]
    args: CreateArgs,
}

fn args(line: &str) -> CreateArgs {
    Line::try_parse_from(std::iter::once("run").chain(line.split(' ')))
        .map_err(|e| e.to_string())
        .unwrap()
        .args
}

fn definition(line: &str) -> model::Definition {
    wanted(line).definition
}

/// The arguments as the daemon understands them.
fn wanted(line: &str) -> ContainerCreateRequest {
    let args = args(line);
    let attached = args.attached();
    let body = serde_json::to_value(args.config(attached).unwrap()).unwrap();
    create::read(body, "web").unwrap()
}

#[test]
fn the_daemon_understands_what_was_typed() {
    let made = wanted(
        "--network app --network name=more,alias=m,ip6=fd00::9 --network-alias al --ip 10.0.0.9 -p 8080-8081:80-81/udp -p 80 \
         --add-host db:fd00::1 --dns 1.1.1.1 --entrypoint /e --stop-timeout=-1 -i -e A=1 -v v:/v:ro --mount type=bind,src=/a,dst=/b \
         --tmpfs /t:size=1m --cpus 0.5 -m 64m --pids-limit=-1 --ulimit nofile=1:2 --restart on-failure:3 --rm --health-cmd true \
         --log-opt max-size=1m --sysctl net.core.somaxconn=9 --cap-add NET_ADMIN --init --read-only -l a=b img one two",
    )
    .definition;
    let spec = made.spec;
    assert_eq!((spec.image.as_str(), spec.args), ("img", vec!["one".to_owned(), "two".to_owned()]));
    assert_eq!((spec.command, spec.env), (vec!["/e".to_owned()], vec!["A=1".to_owned()]));
    assert_eq!(
        (spec.open_stdin, spec.stdin_once, spec.stop_grace_period),
        (true, true, Some(Millis::UNLIMITED))
    );
    assert_eq!(spec.hosts, ["fd00::1 db"]);
    assert_eq!(spec.mounts.iter().map(|m| m.target.as_str()).collect::<Vec<_>>(), ["/v", "/b", "/t"]);
    assert!(spec.mounts.first().is_some_and(|m| m.read_only) && spec.read_only && spec.init == Some(true));
    assert!(spec.healthcheck.is_some() && spec.log_driver.is_some() && spec.ulimits.len() == 1);
    let networks: Vec<_> = made.networks.iter().map(|n| (n.network.as_str(), n.aliases.len())).collect();
    assert_eq!(networks, [("app", 1), ("more", 1)]);
    let ports: Vec<_> = made.ports.iter().map(|p| (p.published, p.target)).collect();
    assert_eq!(ports, [(0, 80), (8080, 80), (8081, 81)]);
    assert_eq!((made.restart, made.auto_remove), (model::RestartRule::OnFailure(Some(3)), true));
    let limits = made.limits;
    assert_eq!((limits.nano_cpus, limits.memory_bytes, limits.pids), (500_000_000, 64 << 20, 0));
}

#[test]
fn each_network_has_what_is_said_of_it() {
    let made = definition(
        "--ip 10.0.0.9 --link db:store --hostname h --domainname corp.example --add-host up:host-gateway img",
    );
    let [bridge] = made.networks.as_slice() else { panic!("{:?}", made.networks) };
    assert_eq!(
        (bridge.network.as_str(), bridge.addrs.len(), bridge.links.as_slice()),
        ("bridge", 1, &["db:store".parse().unwrap()][..])
    );
    let spec = made.spec;
    assert_eq!((spec.domainname.as_str(), spec.hosts), ("corp.example", vec!["host-gateway up".to_owned()]));
    let made = definition(
        "--network app --network name=more,link-local-ip=169.254.9.9,driver-opt=a=1 --link db --link-local-ip fe80::9 img",
    );
    let [app, more] = made.networks.as_slice() else { panic!("{:?}", made.networks) };
    assert_eq!(
        (app.links.as_slice(), app.link_local.as_slice()),
        (&["db:db".parse().unwrap()][..], &["fe80::9".parse().unwrap()][..])
    );
    assert_eq!((more.link_local.len(), more.driver_opts.get("a").map(String::as_str)), (1, Some("1")));
    assert!(more.links.is_empty());
    assert_eq!(definition("--network container:web img").networks[0].network, "container:web");
    assert_eq!(definition("img").networks[0].network, "bridge");
}

#[test]
fn attach_flags_select_streams() {
    let streams = |line: &str| {
        let Attached { stdin, stdout, stderr } = args(line).attached();
        (stdin, stdout, stderr)
    };
    assert_eq!(streams("img"), (false, true, true));
    assert_eq!(streams("-it img"), (true, true, true));
    assert_eq!(streams("-a STDERR -a stdin -i img"), (true, false, true));
    let detached = args("-i img").config(Attached::NONE).unwrap();
    assert!(detached.open_stdin && !detached.stdin_once);
}

#[test]
fn conflicting_flags_are_refused() {
    for line in [
        "--network name=a,ip=10.0.0.1 --ip 10.0.0.2 img",
        "--network name=a,alias=b --network-alias c img",
        "--network a --network host img",
        "--network a --network a img",
        "-x",
    ] {
        let refused = Line::try_parse_from(["run"].into_iter().chain(line.split(' ')))
            .map_or(true, |line| line.args.config(Attached::NONE).is_err());
        assert!(refused, "{line}");
    }
}

#[test]
fn host_options_are_sent_unchanged() {
    let config =
        args("--privileged --device /dev/a --pid host --gpus all --memory-swap=-1 --cpuset-cpus 0-3 --volumes-from db:ro \
              --blkio-weight 300 --device-write-bps /dev/a:1mb --device-read-iops /dev/a:5 \
              --annotation a=b --runtime runsc --storage-opt size=1g --volume-driver nfs img")
            .config(Attached::NONE)
            .unwrap();
    let sent = serde_json::to_value(&config).unwrap();
    let host = &sent["HostConfig"];
    assert_eq!((&host["Privileged"], &host["PidMode"]), (&json!(true), &json!("host")));
    assert_eq!((&host["MemorySwap"], &host["CpusetCpus"]), (&json!(-1), &json!("0-3")));
    assert_eq!(host["DeviceRequests"][0]["Capabilities"], json!([["gpu"]]));
    assert_eq!(host["Devices"][0]["PathInContainer"], "/dev/a");
    assert_eq!(host["VolumesFrom"], json!(["db:ro"]));
    assert_eq!((&host["BlkioWeight"], &host["BlkioDeviceReadIOps"][0]["Rate"]), (&json!(300), &json!(5)));
    assert_eq!((&host["Annotations"], &host["StorageOpt"]), (&json!({"a": "b"}), &json!({"size": "1g"})));
    assert_eq!((&host["Runtime"], &host["VolumeDriver"]), (&json!("runsc"), &json!("nfs")));
    assert_eq!(host["BlkioDeviceWriteBps"], json!([{"Path": "/dev/a", "Rate": 1 << 20}]));
}

#[test]
fn labels_of_the_line_go_over_those_of_files() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::io::Write::write_all(&mut file.as_file(), b"# for all\na=1\nb=2\nc\n").unwrap();
    let line = format!("--label-file {} -l b=3 img", file.path().display());
    let labels = args(&line).config(Attached::NONE).unwrap().labels;
    let labels: Vec<_> = labels.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    assert_eq!(labels, [("a", "1"), ("b", "3"), ("c", "")]);
    assert!(args("--label-file /nope img").config(Attached::NONE).is_err());
}
