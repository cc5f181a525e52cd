//! Tests that a flag's wrong value is refused while the command line is parsed, before a daemon is asked.

use clap::{Command, CommandFactory};

use crate::cli::Cli;

/// A flag, a valid value and an invalid one. Without a command, the row is about any that has the flag.
const ROWS: &[(&str, &str, &str)] = &[
    ("--node", "host2", ""),
    ("doctor --format", "json", "yaml"),
    ("trace --format", "json", "yaml"),
    ("run --attach", "STDERR", "out"),
    ("stop --signal", "sigint", "SIGNOPE"),
    ("flows --format", "json", "yaml"),
    ("ui --port", "8000", "65536"),
    ("stack deploy --detach", "false", "maybe"),
    ("stack deploy --dependency-timeout", "30s", "soon"),
    ("stack import --secret", "key=./key", "key"),
    ("stack rm --detach", "false", "maybe"),
    ("service create --replicas", "2", "-1"),
    ("service create --host", "db:10.0.0.1", "db"),
    ("service create --init", "false", "maybe"),
    ("service create --tty", "true", "maybe"),
    ("service create --read-only", "true", "maybe"),
    ("service update --isolate", "false", "maybe"),
    ("service create --privileged", "false", "maybe"),
    ("--add-host", "db:10.0.0.1", "db"),
    ("--allow-from", "label=tier=front", "label="),
    ("--allow-from-add", "api", "a b"),
    ("--allow-from-rm", "api", "a b"),
    ("--allow-to", "*.example.com:443", "10.0.0.1/8"),
    ("--allow-to-add", "[2001:db8::/32]:53/udp", "a.*.com"),
    ("--allow-to-rm", "any:443", "example.com:0"),
    ("--client", "203.0.113.9", "203.0.113.0/24"),
    ("--egress-address", "192.0.2.80", "192.0.2"),
    ("--policy", "audit", "sometimes"),
    ("--publish-from", "10.0.0.0/8", "10.0.0.0/33"),
    ("--annotation", "a=b", "=b"),
    ("--args", "a 'b c'", "'a"),
    ("--autolock", "true", "maybe"),
    ("--aux-address", "a=10.0.0.1", "a"),
    ("--availability", "drain", "gone"),
    ("--blkio-weight", "300", "x"),
    ("--blkio-weight-device", "/dev/sda:300", "/dev/sda:5"),
    ("--cap-add", "NET_ADMIN", "NOPE"),
    ("--cap-drop", "all", "NOPE"),
    ("--cert-expiry", "2160h", "90d"),
    ("--cgroupns", "host", "other"),
    ("--config", "source=a,target=/a,mode=0400", "target=/a"),
    ("--config-add", "a", "source=a,x=1"),
    ("--container-label", "a=b", "=b"),
    ("--container-label-add", "a", "a b=c"),
    ("--cpu-period", "100000", "x"),
    ("--cpu-quota", "-1", "x"),
    ("--cpu-shares", "512", "x"),
    ("--cpus", "0.5", "half"),
    ("--data-path-port", "4789", "x"),
    ("--default-addr-pool", "10.0.0.0/8", "10.0.0.0/33"),
    ("--default-addr-pool-mask-length", "24", "x"),
    ("--deadline", "30m", "soon"),
    ("--device", "/dev/a:/dev/b:rw", "/dev/a:/dev/b:x"),
    ("--device-add", "/dev/a:/dev/b:rw", "/dev/a,/dev/b"),
    ("--device-cgroup-rule", "c 7:128 rwm", "x"),
    ("--device-read-bps", "/dev/sda:1mb", "/dev/sda"),
    ("--device-read-iops", "/dev/sda:500", "/dev/sda:1mb"),
    ("--device-write-bps", "/dev/sda:1mb", "sda:1mb"),
    ("--device-write-iops", "/dev/sda:500", "/dev/sda:x"),
    ("--disable-content-trust", "false", "maybe"),
    ("--dispatcher-heartbeat", "5s", "5"),
    ("--dns", "10.0.0.1", "here"),
    ("--dns-add", "fd00::1", "here"),
    ("--dns-option", "ndots:2", "ndots:2 debug"),
    ("--dns-option-add", "ndots:2", ""),
    ("--dns-rm", "10.0.0.1", "here"),
    ("--dns-search", "corp.example", "a b"),
    ("--dns-search-add", ".", ""),
    ("--driver-opt", "a=1", "a"),
    ("--endpoint-mode", "dnsrr", "lvs"),
    ("--entrypoint", "sh -c", "'sh"),
    ("--external-ca", "protocol=cfssl,url=https://ca.example/sign", "protocol=cfssl"),
    ("--follow-volumes", "false", "maybe"),
    ("--gateway", "10.0.0.1", "here"),
    ("--gpus", "all", "some"),
    ("--group", "audio", ""),
    ("--group-add", "audio", ""),
    ("--gw-priority", "-1", "high"),
    ("--health-interval", "1m30s", "90"),
    ("--health-retries", "3", "-1"),
    ("--health-start-interval", "1s", "1"),
    ("--health-start-period", "0s", "-1s"),
    ("--health-timeout", "1.5s", "soon"),
    ("--expose", "80-81/udp", "80:80"),
    ("--mac-address", "02:00:00:00:00:01", "x"),
    ("--hold-level", "true", "maybe"),
    ("--host-add", "db:fd00::1", "db:"),
    ("--host-rm", "db", "db:"),
    ("--human", "false", "maybe"),
    ("--ip", "10.0.0.9", "fd00::9"),
    ("--ip-range", "10.0.0.0/24", "x"),
    ("--ip6", "fd00::9", "10.0.0.9"),
    ("--ipam-opt", "a=b", "=b"),
    ("--ipc", "host", "other"),
    ("--ipv4", "true", "maybe"),
    ("--ipv6", "false", "maybe"),
    ("--label", "a=", "=a"),
    ("--label-add", "a=b=c", ""),
    ("--last", "3", "x"),
    ("--limit", "5", "x"),
    ("--limit-cpu", "0.5", "-1"),
    ("--limit-memory", "64MB", "lots"),
    ("--limit-pids", "9", "-1"),
    ("--link", "db:store", "a:b:c"),
    ("--link-local-ip", "169.254.9.9", "here"),
    ("--log-level", "debug", "loud"),
    ("--log-opt", "max-size=10m", "max-size"),
    ("--max-snapshots", "0", "-1"),
    ("--memory", "1.5g", "1x"),
    ("--memory-reservation", "1.5g", "1x"),
    (
        "--mount",
        "type=bind,src=/a,dst=/b,bind-recursive=disabled",
        "type=bind,src=/a,dst=/b,bind-recursive=nonsense",
    ),
    ("--mount-add", "source=v,target=/v", "source=v,target=/v,volume-subpath=.."),
    ("--network", "app", ""),
    ("--network-add", "name=app,alias=a", "alias=a"),
    ("--opt", "com.docker.network.driver.mtu=1400", "=1"),
    ("--pause", "false", "maybe"),
    ("--pid", "container:a", "container:"),
    ("--pids-limit", "9", "x"),
    ("--placement-pref", "spread=node.labels.z", "zone"),
    ("--placement-pref-add", "spread=node.labels.z", "spread="),
    ("--publish", "8080-8082:80-82/udp", "80/icmp"),
    ("--publish-add", "target=80,published=8080,mode=host", "published=80"),
    ("--publish-rm", "target=80,published=8080,mode=host", "published=80"),
    ("--pull", "never", "sometimes"),
    ("--replicas", "3", "some"),
    ("--replicas-max-per-node", "3", "-1"),
    ("--reserve-cpu", "0.001", "1e3"),
    ("--reserve-memory", "32 MiB", "32 XB"),
    ("--resolve-image", "never", "sometimes"),
    ("--restart-condition", "on-failure", "sometimes"),
    ("--restart-delay", "2s", "2"),
    ("--restart-max-attempts", "3", "-1"),
    ("--restart-window", "1h", "1 h"),
    ("--role", "manager", "boss"),
    ("--rollback-delay", "0", "-1s"),
    ("--rollback-failure-action", "pause", "stop"),
    ("--rollback-max-failure-ratio", "0.2", "2"),
    ("--rollback-monitor", "5s", "5"),
    ("--rollback-order", "start-first", "first"),
    ("--rollback-parallelism", "0", "-1"),
    ("--secret", "source=a,target=a,uid=7", "source=a,uid=root"),
    ("--secret-add", "a", "source=a,mode=0999"),
    ("--shm-size", "64m", "1x"),
    ("--sig-proxy", "false", "maybe"),
    ("--since", "10m", "yesterday"),
    ("--slot", "2", "x"),
    ("--snapshot-interval", "1000", "x"),
    ("--stop-grace-period", "0s", "10"),
    ("--stop-signal", "sigint", "SIGNOPE"),
    ("--stop-timeout", "-1", "10s"),
    ("--storage-opt", "size=1g", "size"),
    ("--subnet", "10.0.0.0/24", "10.0.0.0/33"),
    ("--sysctl", "net.core.somaxconn=9", "net.nope=1"),
    ("--sysctl-add", "kernel.sem=1", "vm.swappiness=1"),
    ("--task-history-limit", "-1", "x"),
    ("--template-driver", "golang", "jinja"),
    ("--time", "-1", "10s"),
    ("--timeout", "30s", "30"),
    ("--tmpfs", "/a:size=1m", "a"),
    ("--type", "image", "thing"),
    ("--ulimit", "nofile=1024:2048", "nosuch=1"),
    ("--ulimit-add", "core=-1", "nofile=2:1"),
    ("--until", "2026-01-31T10:00", "tomorrow"),
    ("--update-delay", "1m30s", "soon"),
    ("--update-failure-action", "rollback", "stop"),
    ("--update-max-failure-ratio", "0.2", "2"),
    ("--update-monitor", "5s", "5"),
    ("--update-order", "start-first", "first"),
    ("--update-parallelism", "0", "-1"),
    ("--userns", "host", "other"),
    ("--uts", "host", "other"),
    ("--volume", "/a:/b:ro", "a:b"),
    ("--max-concurrent", "2", "-1"),
    ("--memory-swap", "-1", "1x"),
    ("--memory-swappiness", "100", "101"),
    ("--oom-score-adj", "-1000", "1001"),
];

/// The command lines of all commands that have the flag, each with its required arguments.
fn lines_with(flag: &str, words: &[String], command: &Command) -> Vec<(Vec<String>, Vec<String>)> {
    let words = [words, &[command.get_name().to_owned()]].concat();
    let mut lines: Vec<_> = command.get_subcommands().flat_map(|sub| lines_with(flag, &words, sub)).collect();
    if command.get_arguments().any(|arg| arg.get_long() == Some(flag)) {
        lines.push((words, required(command, flag)));
    }
    lines
}

fn required(command: &Command, flag: &str) -> Vec<String> {
    match command.get_name() {
        "rnctl" => return vec!["info".into()],
        "wait" => return vec!["--converged".into()],
        _ => {}
    }
    let mut words = Vec::new();
    for arg in command.get_arguments().filter(|arg| arg.is_required_set() && arg.get_long() != Some(flag)) {
        let value = arg.get_possible_values().first().map_or("x=1".to_owned(), |v| v.get_name().to_owned());
        match arg.get_long() {
            Some(long) => words.push(format!("--{long}={value}")),
            None => words.extend(vec![value; arg.get_num_args().map_or(1, |n| n.min_values().max(1))]),
        }
    }
    words
}

#[test]
fn flags_take_valid_values_and_refuse_others() {
    let mut cli = Cli::command();
    cli.build();
    let mut wrong = Vec::new();
    for (row, valid, invalid) in ROWS {
        let (command, flag) = row.split_once("--").unwrap();
        let mut lines = lines_with(flag, &[], &cli);
        lines.retain(|(words, _)| command.is_empty() || words[1..].join(" ") == command.trim());
        let mut parses = |(words, required): &(Vec<String>, Vec<String>), value: &str| {
            cli.try_get_matches_from_mut([words, &[format!("--{flag}={value}")][..], required].concat())
                .is_ok()
        };
        if !lines.iter().any(|line| parses(line, valid) && !parses(line, invalid)) {
            wrong.push(row);
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}
