//! Every option of every command, and what happens to its value: no option is accepted and then ignored, except
//! Docker's two for the client's log, which rnctl does not have. The test fails for an option without a row, so that whoever adds
//! an option must say what it does.

use clap::{Arg, ArgAction, Command, CommandFactory};

use crate::cli::Cli;

/// What happens to an option's value.
enum Does {
    /// The option has no value.
    Switch,
    /// Any text is valid.
    Text,
    /// The command line parses it. Contains a valid value and an invalid one.
    Reads(&'static str, &'static str),
    /// It is checked by the command before it contacts the daemon, or by the daemon before it changes anything.
    /// Contains the code that does this.
    Checked(&'static str),
    /// Docker's option has no counterpart here, and is refused with an error that names it.
    Refused,
}

use Does::{Checked, Reads, Refused, Switch, Text};

/// The first matching row counts. Rows without a command apply to all commands with this option.
const ROWS: &[(&str, Does)] = &[
    // Options that mean something else in certain commands, or before the command.
    (" --config", Text),
    (" --node", Reads("host2", "")),
    ("doctor --node", Text),
    ("doctor --format", Reads("json", "yaml")),
    ("trace --format", Reads("json", "yaml")),
    ("container run --attach", Reads("STDERR", "out")),
    ("container create --attach", Reads("stdin", "out")),
    ("run --attach", Reads("STDERR", "out")),
    ("create --attach", Reads("stdin", "out")),
    ("stop --signal", Reads("sigint", "SIGNOPE")),
    ("restart --signal", Reads("sigint", "SIGNOPE")),
    ("container stop --signal", Reads("sigint", "SIGNOPE")),
    ("container restart --signal", Reads("sigint", "SIGNOPE")),
    ("build --pull", Switch),
    ("image build --pull", Switch),
    ("build --network", Checked("docker_api::build, by the daemon")),
    ("image build --network", Checked("docker_api::build, by the daemon")),
    ("rm --link", Switch),
    ("container rm --link", Switch),
    ("volume create --driver", Checked("docker_api::volume::VolumeCreate::wanted, by the daemon")),
    ("events --since", Checked("cmd::events")),
    ("system events --since", Checked("cmd::events")),
    ("system events --until", Checked("cmd::events")),
    ("network connect --alias", Text),
    ("events --until", Checked("cmd::events")),
    ("flows --format", Reads("json", "yaml")),
    ("ui --port", Reads("8000", "65536")),
    ("ui --no-open", Switch),
    ("secret create --driver", Refused),
    ("stack deploy --detach", Reads("false", "maybe")),
    ("stack deploy --dependency-timeout", Reads("30s", "soon")),
    ("stack deploy --profile", Text),
    ("stack config --profile", Text),
    ("stack import --from", Checked("api::transport::Transport, context::Contexts::get")),
    ("stack import --secret", Reads("key=./key", "key")),
    ("stack rm --detach", Reads("false", "maybe")),
    ("config create --driver", Refused),
    ("service create --mode", Checked("CreateArgs::spec")),
    ("service create --replicas", Reads("2", "-1")),
    ("service create --name", Checked("manager::api::validate::name")),
    ("service create --host", Reads("db:10.0.0.1", "db")),
    ("service create --init", Reads("false", "maybe")),
    ("service create --tty", Reads("true", "maybe")),
    ("service create --read-only", Reads("true", "maybe")),
    ("service update --init", Reads("false", "maybe")),
    ("service update --tty", Reads("true", "maybe")),
    ("service update --read-only", Reads("true", "maybe")),
    ("service update --rollback", Switch),
    ("service update --isolate", Reads("false", "maybe")),
    ("service create --privileged", Reads("false", "maybe")),
    ("service update --privileged", Reads("false", "maybe")),
    // All other options.
    ("--add-host", Reads("db:10.0.0.1", "db")),
    ("--advertise-addr", Checked("rnd::swarm")),
    ("--all", Switch),
    ("--all-nodes", Switch),
    ("--all-tags", Switch),
    ("--allow-from", Reads("label=tier=front", "label=")),
    ("--allow-from-add", Reads("api", "a b")),
    ("--allow-from-rm", Reads("api", "a b")),
    ("--annotation", Reads("a=b", "=b")),
    ("--archive", Switch),
    ("--args", Reads("a 'b c'", "'a")),
    ("--attach", Switch),
    ("--attachable", Switch),
    ("--autolock", Reads("true", "maybe")),
    ("--aux-address", Reads("a=10.0.0.1", "a")),
    ("--author", Text),
    ("--availability", Reads("drain", "gone")),
    ("--blkio-weight", Reads("300", "x")),
    ("--blkio-weight-device", Reads("/dev/sda:300", "/dev/sda:5")),
    ("--build-arg", Checked("parse::keyval")),
    ("--cache-from", Text),
    ("--ca-cert", Checked("cmd::swarm::ca, and the managers' CA")),
    ("--ca-key", Checked("cmd::swarm::ca, and the managers' CA")),
    ("--cap-add", Reads("NET_ADMIN", "NOPE")),
    ("--cap-drop", Reads("all", "NOPE")),
    ("--cert-expiry", Reads("2160h", "90d")),
    ("--cgroupns", Reads("host", "other")),
    ("--change", Checked("image::changes")),
    ("--cidfile", Checked("cmd::container::run")),
    ("--compose-file", Checked("compose_file::load")),
    ("--compress", Switch),
    ("--config", Reads("source=a,target=/a,mode=0400", "target=/a")),
    ("--config-add", Reads("a", "source=a,x=1")),
    ("--config-from", Checked("docker_api::network")),
    ("--config-only", Switch),
    ("--config-rm", Text),
    ("--context", Checked("context::Contexts::get")),
    ("--constraint", Checked("manager::scheduler::constraint")),
    ("--constraint-add", Checked("manager::scheduler::constraint")),
    ("--constraint-rm", Text),
    ("--container-label", Reads("a=b", "=b")),
    ("--container-label-add", Reads("a", "a b=c")),
    ("--container-label-rm", Text),
    ("--converged", Switch),
    ("--cpu-period", Reads("100000", "x")),
    ("--cpu-quota", Reads("-1", "x")),
    ("--cpu-shares", Reads("512", "x")),
    ("--cpus", Reads("0.5", "half")),
    ("--cpuset-cpus", Checked("the daemon: it has them or says which it has not")),
    ("--cpuset-mems", Checked("the daemon: it has them or says which it has not")),
    ("--data-path-addr", Checked("rnd::swarm")),
    ("--data-path-port", Reads("4789", "x")),
    ("--debug", Switch),
    ("--default-addr-pool", Reads("10.0.0.0/8", "10.0.0.0/33")),
    ("--default-addr-pool-mask-length", Reads("24", "x")),
    ("--description", Text),
    ("--deadline", Reads("30m", "soon")),
    ("--detach", Switch),
    ("--detach-keys", Checked("the command, by its keys")),
    ("--details", Switch),
    ("--device", Reads("/dev/a:/dev/b:rw", "/dev/a:/dev/b:x")),
    ("--device-add", Reads("/dev/a:/dev/b:rw", "/dev/a,/dev/b")),
    ("--device-cgroup-rule", Reads("c 7:128 rwm", "x")),
    ("--device-read-bps", Reads("/dev/sda:1mb", "/dev/sda")),
    ("--device-read-iops", Reads("/dev/sda:500", "/dev/sda:1mb")),
    ("--device-rm", Text),
    ("--device-write-bps", Reads("/dev/sda:1mb", "sda:1mb")),
    ("--device-write-iops", Reads("/dev/sda:500", "/dev/sda:x")),
    ("--digests", Switch),
    ("--disable-content-trust", Reads("false", "maybe")),
    ("--dispatcher-heartbeat", Reads("5s", "5")),
    ("--dns", Reads("10.0.0.1", "here")),
    ("--dns-add", Reads("fd00::1", "here")),
    ("--dns-option", Reads("ndots:2", "ndots:2 debug")),
    ("--dns-option-add", Reads("ndots:2", "")),
    ("--dns-option-rm", Text),
    ("--dns-rm", Reads("10.0.0.1", "here")),
    ("--dns-search", Reads("corp.example", "a b")),
    ("--dns-search-add", Reads(".", "")),
    ("--dns-search-rm", Text),
    ("--docker", Checked("cmd::context::What")),
    ("--domainname", Checked("proto::rules")),
    ("--driver", Checked("proto::model::NetworkDriver")),
    ("--dry-run", Switch),
    ("--driver-opt", Reads("a=1", "a")),
    ("--encrypt", Switch),
    ("--endpoint-mode", Reads("dnsrr", "lvs")),
    ("--entrypoint", Reads("sh -c", "'sh")),
    ("--env", Checked("parse::keyval")),
    ("--env-add", Checked("parse::keyval")),
    ("--env-file", Checked("parse::keyval")),
    ("--env-rm", Text),
    ("--external-ca", Reads("protocol=cfssl,url=https://ca.example/sign", "protocol=cfssl")),
    ("--file", Checked("cmd::image::build")),
    ("--filter", Checked("output::filter")),
    ("--follow", Switch),
    ("--follow-link", Switch),
    ("--follow-volumes", Reads("false", "maybe")),
    ("--force", Switch),
    ("--force-new-cluster", Switch),
    ("--force-rm", Switch),
    ("--format", Checked("output::template")),
    ("--gateway", Reads("10.0.0.1", "here")),
    ("--gpus", Reads("all", "some")),
    ("--group", Reads("audio", "")),
    ("--group-add", Reads("audio", "")),
    ("--group-rm", Text),
    ("--gw-priority", Reads("-1", "high")),
    ("--health-cmd", Text),
    ("--health-interval", Reads("1m30s", "90")),
    ("--health-retries", Reads("3", "-1")),
    ("--health-start-interval", Reads("1s", "1")),
    ("--health-start-period", Reads("0s", "-1s")),
    ("--health-timeout", Reads("1.5s", "soon")),
    ("--from", Checked("context::Contexts::get")),
    ("--expose", Reads("80-81/udp", "80:80")),
    ("--mac-address", Reads("02:00:00:00:00:01", "x")),
    ("--hold-level", Reads("true", "maybe")),
    ("--host", Checked("api::transport::Transport")),
    ("--host-add", Reads("db:fd00::1", "db:")),
    ("--host-rm", Reads("db", "db:")),
    ("--hostname", Checked("proto::rules")),
    ("--human", Reads("false", "maybe")),
    ("--idle", Switch),
    ("--iidfile", Text),
    ("--image", Checked("proto::rules")),
    ("--ingress", Switch),
    ("--init", Switch),
    ("--input", Text),
    ("--interactive", Switch),
    ("--internal", Switch),
    ("--ip", Reads("10.0.0.9", "fd00::9")),
    ("--ip-range", Reads("10.0.0.0/24", "x")),
    ("--ip6", Reads("fd00::9", "10.0.0.9")),
    ("--ipam-driver", Checked("manager::api::validate::network")),
    ("--ipam-opt", Reads("a=b", "=b")),
    ("--ipc", Reads("host", "other")),
    ("--ipv4", Reads("true", "maybe")),
    ("--ipv6", Reads("false", "maybe")),
    ("--isolate", Switch),
    ("--label", Reads("a=", "=a")),
    ("--label-add", Reads("a=b=c", "")),
    ("--label-file", Checked("parse::keyval")),
    ("--label-rm", Text),
    ("--last", Reads("3", "x")),
    ("--latest", Switch),
    ("--limit", Reads("5", "x")),
    ("--limit-cpu", Reads("0.5", "-1")),
    ("--limit-memory", Reads("64MB", "lots")),
    ("--limit-pids", Reads("9", "-1")),
    ("--link", Reads("db:store", "a:b:c")),
    ("--link-local-ip", Reads("169.254.9.9", "here")),
    ("--listen-addr", Checked("rnd::swarm")),
    ("--load", Switch),
    ("--log-driver", Checked("proto::model::LogDriver")),
    ("--log-level", Reads("debug", "loud")),
    ("--log-opt", Reads("max-size=10m", "max-size")),
    ("--max-snapshots", Reads("0", "-1")),
    ("--memory", Reads("1.5g", "1x")),
    ("--memory-reservation", Reads("1.5g", "1x")),
    ("--message", Text),
    (
        "--mount",
        Reads(
            "type=bind,src=/a,dst=/b,bind-recursive=disabled",
            "type=bind,src=/a,dst=/b,bind-recursive=nonsense",
        ),
    ),
    ("--mount-add", Reads("source=v,target=/v", "source=v,target=/v,volume-subpath=..")),
    ("--mount-rm", Text),
    ("--name", Checked("proto::rules::definition")),
    ("--network", Reads("app", "")),
    ("--network-add", Reads("name=app,alias=a", "alias=a")),
    ("--network-alias", Checked("proto::rules::definition")),
    ("--network-rm", Checked("the managers: it is looked up")),
    ("--no-cache", Switch),
    ("--no-healthcheck", Switch),
    ("--no-prune", Switch),
    ("--no-resolve", Switch),
    ("--no-resolve-image", Switch),
    ("--no-stdin", Switch),
    ("--no-stream", Switch),
    ("--no-task-ids", Switch),
    ("--no-trunc", Switch),
    ("--oom-kill-disable", Switch),
    ("--opt", Reads("com.docker.network.driver.mtu=1400", "=1")),
    ("--output", Text),
    ("--partial", Switch),
    ("--pause", Reads("false", "maybe")),
    ("--passphrase-file", Checked("cmd::swarm::passphrase")),
    ("--password", Text),
    ("--password-stdin", Switch),
    ("--pid", Reads("container:a", "container:")),
    ("--pids-limit", Reads("9", "x")),
    ("--placement-pref", Reads("spread=node.labels.z", "zone")),
    ("--placement-pref-add", Reads("spread=node.labels.z", "spread=")),
    ("--placement-pref-rm", Text),
    ("--platform", Checked("image::manifest")),
    ("--pretty", Switch),
    ("--privileged", Switch),
    ("--progress", Text),
    ("--prune", Switch),
    ("--publish", Reads("8080-8082:80-82/udp", "80/icmp")),
    ("--publish-all", Switch),
    ("--publish-add", Reads("target=80,published=8080,mode=host", "published=80")),
    ("--publish-rm", Reads("target=80,published=8080,mode=host", "published=80")),
    ("--pull", Reads("never", "sometimes")),
    ("--quiet", Switch),
    ("--raw", Switch),
    ("--read-only", Switch),
    ("--replicas", Reads("3", "some")),
    ("--replicas-max-per-node", Reads("3", "-1")),
    ("--reserve-cpu", Reads("0.001", "1e3")),
    ("--reserve-memory", Reads("32 MiB", "32 XB")),
    ("--resolve-image", Reads("never", "sometimes")),
    ("--restart", Checked("proto::model::restart")),
    ("--restart-condition", Reads("on-failure", "sometimes")),
    ("--restart-delay", Reads("2s", "2")),
    ("--restart-max-attempts", Reads("3", "-1")),
    ("--restart-window", Reads("1h", "1 h")),
    ("--rm", Switch),
    ("--role", Reads("manager", "boss")),
    ("--rollback-delay", Reads("0", "-1s")),
    ("--rollback-failure-action", Reads("pause", "stop")),
    ("--rollback-max-failure-ratio", Reads("0.2", "2")),
    ("--rollback-monitor", Reads("5s", "5")),
    ("--rollback-order", Reads("start-first", "first")),
    ("--rollback-parallelism", Reads("0", "-1")),
    ("--rotate", Switch),
    ("--runtime", Checked("docker_api::container::fields, by the daemon")),
    ("--scope", Checked("cmd::network")),
    ("--secret", Reads("source=a,target=a,uid=7", "source=a,uid=root")),
    ("--secret-add", Reads("a", "source=a,mode=0999")),
    ("--secret-rm", Text),
    ("--security-opt", Checked("the daemon: it has them or says which it has not")),
    ("--shm-size", Reads("64m", "1x")),
    ("--sig-proxy", Reads("false", "maybe")),
    ("--signal", Checked("proto::parse::signal, by the daemon")),
    ("--since", Reads("10m", "yesterday")),
    ("--size", Switch),
    ("--slot", Reads("2", "x")),
    ("--snapshot-interval", Reads("1000", "x")),
    ("--skip-interpolation", Switch),
    ("--stop-grace-period", Reads("0s", "10")),
    ("--stop-signal", Reads("sigint", "SIGNOPE")),
    ("--stop-timeout", Reads("-1", "10s")),
    ("--storage-opt", Reads("size=1g", "size")),
    ("--subnet", Reads("10.0.0.0/24", "10.0.0.0/33")),
    ("--subnet-add", Checked("cmd::network")),
    ("--sysctl", Reads("net.core.somaxconn=9", "net.nope=1")),
    ("--sysctl-add", Reads("kernel.sem=1", "vm.swappiness=1")),
    ("--sysctl-rm", Text),
    ("--tag", Checked("proto::parse::reference, by the daemon")),
    ("--target", Checked("node::builds, by the daemon")),
    ("--tail", Text),
    ("--task-history-limit", Reads("-1", "x")),
    ("--template-driver", Reads("golang", "jinja")),
    ("--time", Reads("-1", "10s")),
    ("--timeout", Reads("30s", "30")),
    ("--timestamps", Switch),
    ("--tmpfs", Reads("/a:size=1m", "a")),
    ("--tls", Switch),
    ("--tlscacert", Checked("context::endpoint::Connection")),
    ("--tlscert", Checked("context::endpoint::Connection")),
    ("--tlskey", Checked("context::endpoint::Connection")),
    ("--tlsverify", Switch),
    ("--token", Checked("rnd::swarm")),
    ("--tty", Switch),
    ("--type", Reads("image", "thing")),
    ("--ulimit", Reads("nofile=1024:2048", "nosuch=1")),
    ("--ulimit-add", Reads("core=-1", "nofile=2:1")),
    ("--ulimit-rm", Text),
    ("--until", Reads("2026-01-31T10:00", "tomorrow")),
    ("--update-delay", Reads("1m30s", "soon")),
    ("--update-failure-action", Reads("rollback", "stop")),
    ("--update-max-failure-ratio", Reads("0.2", "2")),
    ("--update-monitor", Reads("5s", "5")),
    ("--update-order", Reads("start-first", "first")),
    ("--update-parallelism", Reads("0", "-1")),
    ("--user", Checked("image::users, by the image's passwd")),
    ("--username", Text),
    ("--userns", Reads("host", "other")),
    ("--uts", Reads("host", "other")),
    ("--verbose", Switch),
    ("--verify", Switch),
    ("--volume", Reads("/a:/b:ro", "a:b")),
    ("--volume-driver", Checked("docker_api::container::create, by the daemon")),
    ("--volumes", Switch),
    ("--volumes-from", Checked("the daemon: it knows the container or says that it does not")),
    ("--with-registry-auth", Switch),
    ("--workdir", Checked("proto::rules")),
    // Docker's options for services.
    ("--credential-spec", Checked("ContainerFlags::apply")),
    ("--generic-resource", Checked("proto::parse::generic")),
    ("--generic-resource-add", Checked("proto::parse::generic")),
    ("--generic-resource-rm", Checked("Lists::apply")),
    ("--isolation", Checked("ContainerFlags::apply")),
    ("--max-concurrent", Reads("2", "-1")),
    ("--memory-swap", Reads("-1", "1x")),
    ("--memory-swappiness", Reads("100", "101")),
    ("--oom-score-adj", Reads("-1000", "1001")),
];

fn row(command: &str, flag: &str) -> Option<&'static Does> {
    let full = format!("{command} {flag}");
    let find = |wanted: &str| ROWS.iter().find(|(name, _)| *name == wanted).map(|(_, does)| does);
    find(&full).or_else(|| find(flag))
}

/// The required arguments and other required options of a command.
fn needs(path: &str, command: &Command, flag: &str) -> Vec<String> {
    if path.is_empty() {
        return vec!["info".into()];
    }
    // `wait` waits for convergence or for containers.
    if path == "wait" {
        return if flag == "converged" { Vec::new() } else { vec!["--converged".into()] };
    }
    let mut words = Vec::new();
    for arg in command.get_arguments().filter(|a| a.is_required_set()) {
        let is_pair = arg.get_value_names().is_some_and(|names| names.iter().any(|name| name.contains('=')));
        let usual = if is_pair { "x=1" } else { "x" };
        let value = arg.get_possible_values().first().map_or(usual.to_owned(), |v| v.get_name().to_owned());
        match arg.get_long() {
            Some(long) if long == flag => {}
            Some(long) => words.push(format!("--{long}={value}")),
            None => {
                let n = arg.get_num_args().map_or(1, |n| n.min_values().max(1));
                words.extend(std::iter::repeat_n(value, n));
            }
        }
    }
    words
}

fn parses(path: &str, flag: &[String], needs: &[String]) -> Result<(), String> {
    let words = std::iter::once("rnctl").chain(path.split_whitespace()).map(str::to_owned);
    let line: Vec<String> = words.chain(flag.iter().cloned()).chain(needs.iter().cloned()).collect();
    Cli::command().try_get_matches_from(&line).map(drop).map_err(|e| format!("{line:?}: {e}"))
}

fn check(path: &str, command: &Command, arg: &Arg, found: &mut Vec<String>) {
    let Some(long) = arg.get_long().filter(|long| !["help", "version"].contains(long)) else { return };
    let (flag, needs) = (format!("--{long}"), needs(path, command, long));
    let Some(does) = row(path, &flag) else {
        found.push(format!("{path} {flag} has no row"));
        return;
    };
    let is_switch = matches!(arg.get_action(), ArgAction::SetTrue);
    let with = |value: &str| parses(path, &[format!("{flag}={value}")], &needs);
    match does {
        Switch if !is_switch => found.push(format!("{path} {flag} takes a value")),
        Switch | Refused if is_switch => found.extend(parses(path, &[flag.clone()], &needs).err()),
        _ if is_switch => found.push(format!("{path} {flag} takes no value")),
        Reads(good, bad) => {
            found.extend(with(good).err());
            if with(bad).is_ok() {
                found.push(format!("{path} {flag}={bad} is taken"));
            }
        }
        Checked("") => found.push(format!("{path} {flag}: who checks it?")),
        Text | Checked(_) | Refused | Switch => {}
    }
}

fn walk(path: &str, command: &Command, found: &mut Vec<String>, seen: &mut Vec<String>) {
    for arg in command.get_arguments() {
        check(path, command, arg, found);
        seen.extend(arg.get_long().map(|long| format!("--{long}")));
    }
    for sub in command.get_subcommands() {
        walk(format!("{path} {}", sub.get_name()).trim_start(), sub, found, seen);
    }
}

#[test]
fn each_flag_is_done_or_refused() {
    let mut command = Cli::command();
    command.build();
    let (mut found, mut seen) = (Vec::new(), Vec::new());
    walk("", &command, &mut found, &mut seen);
    for (name, _) in ROWS {
        let flag = name.rsplit(' ').next().unwrap_or_default();
        if !seen.iter().any(|s| s == flag) {
            found.push(format!("{name} is no flag any more"));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}
