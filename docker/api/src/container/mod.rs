//! Containers, and the list of containers.

pub mod archive;
mod as_written;
pub mod bind;
pub mod config;
pub mod create;
pub mod detach_keys;
mod device_request;
pub mod frames;
pub mod host_config;
mod ignored;
pub mod inspect;
pub mod log_line;
pub(crate) mod security;
pub mod stats;
pub mod update;

use std::{collections::BTreeMap, net::IpAddr};

use proto::{
    error::ApiError,
    model::{
        BRIDGE_NETWORK, ContainerRun, ContainerView, Definition, HOST_NETWORK, Health, MountKind, NO_NETWORK,
        OF_CONTAINER, PortConfig, PublishMode, RunState, Timestamp,
    },
};
use serde_json::{Map, Value, json};

use self::as_written::AsWritten;
use crate::{
    request::{filters::Filters, version::ApiVersion},
    time,
};

/// Filters of `GET /containers/json`.
pub const FILTERS: [&str; 14] = [
    "ancestor", "before", "exited", "expose", "health", "id", "is-task", "label", "name", "network",
    "publish", "since", "status", "volume",
];

const LISTS_ANNOTATIONS: ApiVersion = ApiVersion::minor(46);
const LISTS_HEALTH: ApiVersion = ApiVersion::minor(52);

/// `Up 5 seconds (healthy)`, `Exited (0) 2 minutes ago`, `Created`.
fn status(run: &ContainerRun, now: Timestamp) -> String {
    let since = |then: Timestamp| time::in_words(now.0.saturating_sub(then.0));
    let (up, down, code) = (since(run.started_at), since(run.finished_at), run.exit_code);
    match (run.state, run.health.as_ref().map(|report| report.health)) {
        (RunState::Created, _) => "Created".into(),
        (RunState::Running, None) => format!("Up {up}"),
        (RunState::Running, Some(Health::Starting)) => format!("Up {up} (health: starting)"),
        (RunState::Running, Some(health)) => format!("Up {up} ({})", health.as_str()),
        (RunState::Paused, _) => format!("Up {up} (Paused)"),
        (RunState::Restarting, _) => format!("Restarting ({code}) {down} ago"),
        (RunState::Exited, _) => format!("Exited ({code}) {down} ago"),
    }
}

/// `80/tcp`.
fn port_key(port: &PortConfig) -> String {
    format!("{}/{}", port.target, port.protocol)
}

fn is_published(port: &PortConfig) -> bool {
    port.mode == PublishMode::Host && port.published != 0
}

/// The host's addresses on which a port is published, as Docker shows them, each with the host's port. A routed family has none,
/// and comes last.
fn bindings(port: &PortConfig, run: &ContainerRun) -> Vec<(IpAddr, Option<u16>)> {
    let addrs = port.host_ip.map_or_else(|| vec![[0u8; 4].into(), [0u8; 16].into()], |one| vec![one]);
    let [routes_v4, routes_v6] = run.is_routed;
    let is_routed = |addr: IpAddr| if addr.is_ipv4() { routes_v4 } else { routes_v6 };
    let with_port = |addr| (addr, (!is_routed(addr)).then_some(port.published));
    let mut all: Vec<_> = addrs.into_iter().map(with_port).collect();
    all.sort_by_key(|(_, number)| number.is_none());
    all
}

fn or_empty(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

fn null_or_list(list: &[String]) -> Value {
    if list.is_empty() { Value::Null } else { list.into() }
}

/// The names that links on the default bridge give containers, by their own: `/parent/alias`.
pub fn link_names(all: &[ContainerView]) -> BTreeMap<&str, Vec<String>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for parent in all.iter().map(|parent| &parent.definition) {
        for link in parent.links() {
            names
                .entry(link.container.as_str())
                .or_default()
                .push(format!("/{}/{}", parent.name, link.alias));
        }
    }
    names
}

/// An entry of `GET /containers/json`. `link_names`: see [`link_names`].
pub fn summary(c: &ContainerView, link_names: &[String], now: Timestamp, version: ApiVersion) -> Value {
    let Definition { id, name, created_at, spec, .. } = &c.definition;
    let command = match c.run.command.as_slice() {
        [] => [&spec.command[..], &spec.args].concat().join(" "),
        words => words.join(" "),
    };
    let ports = c.run.ports.iter().flat_map(|port| {
        let one = |(ip, number): (IpAddr, Option<u16>)| {
            Some(json!({"IP": ip, "PrivatePort": port.target, "PublicPort": number?, "Type": port.protocol.as_str()}))
        };
        let bound: Vec<Value> = bindings(port, &c.run).into_iter().filter_map(one).collect();
        if is_published(port) && !bound.is_empty() {
            bound
        } else {
            vec![json!({"PrivatePort": port.target, "Type": port.protocol.as_str()})]
        }
    });
    let mut summary = json!({
        "Id": id,
        "Names": ([&[format!("/{name}")], link_names].concat()),
        "Image": if c.has_image_moved { &c.image_id } else { &spec.image },
        "ImageID": c.image_id,
        "Command": command,
        "Created": created_at.0 / 1000,
        "Ports": ports.collect::<Vec<_>>(),
        "Labels": spec.labels,
        "State": c.run.state.as_str(),
        "Status": status(&c.run, now),
        "HostConfig": {"NetworkMode": network_mode(c)},
        "NetworkSettings": {},
        "Mounts": null,
    });
    // Assigned separately, because `json!` would copy them.
    summary["NetworkSettings"]["Networks"] = networks(c).into();
    summary["Mounts"] = mounts(c).into();
    let (health, streak) =
        c.run.health.as_ref().map_or(("none", 0), |report| (report.health.as_str(), report.failing_streak));
    if version >= LISTS_HEALTH {
        summary["Health"] = json!({"Status": health, "FailingStreak": streak});
    }
    if let Some(annotations) =
        AsWritten::annotations(&c.definition.as_written).filter(|_| version >= LISTS_ANNOTATIONS)
    {
        summary["HostConfig"]["Annotations"] = annotations;
    }
    if let Some((written, all)) = c.size {
        summary["SizeRw"] = written.into();
        summary["SizeRootFs"] = all.into();
    }
    summary
}

/// The mounts that its user or image asked for.
fn mounts(container: &ContainerView) -> Vec<Value> {
    let written =
        AsWritten::read(if container.mounts.is_empty() { "" } else { &container.definition.as_written });
    let shown = container.mounts.iter().filter(|mount| !written.is_tmpfs(&mount.target)).map(|mount| {
        let mut shown = json!({
            "Type": mount.kind,
            "Source": mount.source.to_string_lossy(),
            "Destination": Some(mount.target.trim_end_matches('/')).filter(|path| !path.is_empty()).unwrap_or("/"),
            "Mode": written.mode(&mount.target).unwrap_or_default(),
            "RW": !mount.read_only,
            "Propagation": match mount.kind {
                MountKind::Bind if mount.is_shared => written.propagation(&mount.target).unwrap_or("rshared"),
                MountKind::Bind if mount.sees_later_mounts => written.propagation(&mount.target).unwrap_or("rslave"),
                MountKind::Bind => written.propagation(&mount.target).unwrap_or("rprivate"),
                _ => "",
            },
        });
        if let (false, Some(fields)) = (mount.volume.is_empty(), shown.as_object_mut()) {
            fields.insert("Name".into(), mount.volume.clone().into());
            fields.insert("Driver".into(), mount.plugin.as_deref().unwrap_or("local").into());
        }
        shown
    });
    shown.collect()
}

/// The name of its first network.
fn network_mode(container: &ContainerView) -> &str {
    container.networks.first().map_or("", |n| n.name.as_str())
}

/// Its endpoints by network name.
fn networks(container: &ContainerView) -> Map<String, Value> {
    // A container that shares another one's network has no endpoint of its own.
    let own = container.networks.iter().filter(|n| !n.name.starts_with(OF_CONTAINER));
    let networks = own.map(|n| {
        let settings = &n.settings;
        let [(v4, v4_length, v4_gateway), (v6, v6_length, v6_gateway)] = [false, true].map(|v6| {
            let addr = n.addrs.iter().find(|a| a.addr.is_ipv6() == v6);
            let gateway = n.gateways.iter().find(|a| a.is_ipv6() == v6);
            (or_empty(addr.map(|a| a.addr)), addr.map_or(0, |a| a.prefix), or_empty(gateway))
        });
        let mut ipam = Map::new();
        for addr in &settings.addrs {
            ipam.entry(if addr.is_ipv4() { "IPv4Address" } else { "IPv6Address" }).or_insert(json!(addr));
        }
        if !settings.link_local.is_empty() {
            ipam.insert("LinkLocalIPs".to_owned(), json!(settings.link_local));
        }
        let links: Vec<String> = settings.links.iter().map(ToString::to_string).collect();
        let has_names = !matches!(n.name.as_str(), BRIDGE_NETWORK | HOST_NETWORK | NO_NETWORK);
        let own = [container.definition.name.as_str(), container.definition.id.short()];
        let names = own.into_iter().chain(settings.aliases.iter().map(String::as_str));
        let endpoint = json!({
            "IPAMConfig": if ipam.is_empty() { Value::Null } else { ipam.into() },
            // On the default bridge, links belong to the container instead.
            "Links": if has_names && !links.is_empty() { json!(links) } else { Value::Null },
            "DriverOpts": if settings.driver_opts.is_empty() { Value::Null } else { json!(settings.driver_opts) },
            "GwPriority": settings.gateway_priority,
            "Aliases": null_or_list(&settings.aliases),
            "DNSNames": if has_names { names.collect() } else { Value::Null },
            "MacAddress": or_empty(n.mac), "NetworkID": or_empty(n.id.as_ref()), "EndpointID": n.endpoint,
            "Gateway": v4_gateway, "IPAddress": v4, "IPPrefixLen": v4_length,
            "IPv6Gateway": v6_gateway, "GlobalIPv6Address": v6, "GlobalIPv6PrefixLen": v6_length,
        });
        (n.name.clone(), endpoint)
    });
    networks.collect()
}

/// Checks the values of filters.
///
/// # Errors
/// Names the first that is not valid.
pub fn check(filters: &Filters) -> Result<(), ApiError> {
    filters.check_values(
        "status",
        &["created", "running", "paused", "restarting", "removing", "exited", "dead"],
    )?;
    filters.check_values("health", &["none", "starting", "healthy", "unhealthy"])?;
    filters.switch("is-task")?;
    match filters.values("exited").find(|code| code.parse::<i32>().is_err()) {
        Some(code) => Err(ApiError::invalid(format!("invalid filter 'exited={code}'"))),
        None => Ok(()),
    }
}

/// The containers and images to which filters refer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bounds {
    /// When the container in `before` was created.
    pub before: Option<Timestamp>,
    /// When the container in `since` was created.
    pub since: Option<Timestamp>,
    /// Ids of the images in `ancestor` and of their descendants, `sha256:…`.
    pub ancestors: Vec<String>,
}

/// Whether a container matches the filters.
pub fn matches(c: &ContainerView, filters: &Filters, bounds: &Bounds) -> bool {
    let Definition { id, name, created_at, spec, .. } = &c.definition;
    let is_port = |wanted: &str, published: bool| {
        let (number, wanted_protocol) = wanted.split_once('/').unwrap_or((wanted, "tcp"));
        let (from, to) = number.split_once('-').unwrap_or((number, number));
        let (Ok(from), Ok(to)) = (from.parse::<u32>(), to.parse::<u32>()) else { return false };
        c.run.ports.iter().any(|port| {
            let number = if published { port.published } else { port.target };
            (!published || is_published(port))
                && (from..=to).contains(&u32::from(number))
                && port.protocol.as_str() == wanted_protocol
        })
    };
    let of_volume = |wanted: &str| {
        c.mounts.iter().any(|m| m.volume == wanted || m.target == wanted || m.source.as_os_str() == wanted)
    };
    // Compare image ids, since names change. If the container's image no longer exists, compare the name that it was created
    // with.
    let ancestor = |wanted: &str| {
        bounds.ancestors.contains(&c.image_id)
            || spec.image == wanted
            || spec.image.strip_suffix(":latest") == Some(wanted)
    };
    let health = c.run.health.as_ref().map_or("none", |report| report.health.as_str());
    filters.any("id", |value| id.as_str().contains(value))
        && (filters.finds("name", name) || filters.finds("name", &format!("/{name}")))
        && filters.labels("label", &spec.labels)
        && filters.exact("status", c.run.state.as_str())
        && filters
            .any("exited", |code| c.run.state == RunState::Exited && code.parse() == Ok(c.run.exit_code))
        && filters.exact("health", health)
        && filters.any("network", |value| {
            c.networks
                .iter()
                .any(|n| n.name == value || n.id.as_ref().is_some_and(|id| id.as_str().starts_with(value)))
        })
        && filters.any("ancestor", ancestor)
        && filters.any("volume", of_volume)
        && filters.any("publish", |value| is_port(value, true))
        && filters.any("expose", |value| is_port(value, false))
        && filters.switch("is-task").ok().flatten().is_none_or(|wanted| wanted == c.task.is_some())
        && bounds.before.is_none_or(|before| *created_at < before)
        && bounds.since.is_none_or(|since| *created_at > since)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::MountPoint;

    use super::*;

    fn mount(kind: &str, volume: &str, source: &str, target: &str) -> MountPoint {
        let text = str::to_owned;
        MountPoint {
            kind: kind.parse().unwrap(),
            volume: text(volume),
            source: source.into(),
            target: text(target),
            ..MountPoint::default()
        }
    }

    fn web() -> ContainerView {
        let mut definition = Definition::new("abcd".repeat(16).parse().unwrap());
        (definition.name, definition.created_at) = ("web".into(), Timestamp(2000));
        definition.spec.image = "img:1".into();
        definition.spec.labels.insert("a".into(), "b".into());
        ContainerView {
            definition,
            task: None,
            image_id: String::new(),
            has_image_moved: false,
            networks: Vec::new(),
            size: None,
            run: ContainerRun {
                state: RunState::Exited,
                exit_code: 3,
                finished_at: Timestamp(4000),
                ports: vec![PortConfig { published: 8080, ..PortConfig::exposed("80").unwrap() }],
                ..ContainerRun::default()
            },
            mounts: vec![
                mount("volume", "vol", "/volumes/vol/_data", "/v"),
                MountPoint { sees_later_mounts: true, ..mount("bind", "", "/data", "/srv") },
                MountPoint { read_only: true, ..mount("tmpfs", "", "", "/t") },
            ],
        }
    }

    #[test]
    fn filters_choose() {
        for (filters, expected) in [
            (r#"{"name":["we"]}"#, true),
            (r#"{"name":["^/web$"]}"#, true),
            (r#"{"name":["^eb"]}"#, false),
            (r#"{"name":["^/we"]}"#, true),
            (r#"{"name":["w.b","x"]}"#, true),
            (r#"{"name":["(we"]}"#, false),
            (r#"{"id":["abc"],"status":["exited","running"]}"#, true),
            (r#"{"exited":["3"]}"#, true),
            (r#"{"exited":["0"]}"#, false),
            (r#"{"publish":["8080"],"expose":["80/tcp"]}"#, true),
            (r#"{"publish":["80"]}"#, false),
            (r#"{"ancestor":["img:1"]}"#, true),
            (r#"{"ancestor":["other"]}"#, false),
            (r#"{"volume":["vol"]}"#, true),
            (r#"{"volume":["/w"]}"#, false),
            (r#"{"label":["a=b"],"health":["none"],"is-task":["false"]}"#, true),
            (r#"{"is-task":["true"]}"#, false),
        ] {
            let filters = Filters::parse(filters).unwrap();
            check(&filters).unwrap();
            assert_eq!(matches(&web(), &filters, &Bounds::default()), expected, "{filters:?}");
        }
        assert!(!matches(
            &web(),
            &Filters::default(),
            &Bounds { before: Some(Timestamp(2000)), ..Bounds::default() }
        ));
        for bad in [r#"{"status":["well"]}"#, r#"{"exited":["x"]}"#, r#"{"is-task":["x"]}"#] {
            assert!(check(&Filters::parse(bad).unwrap()).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_line_says_what_docker_does() {
        let line = summary(&web(), &[], Timestamp(7000), ApiVersion::NEWEST);
        assert_eq!(line["Names"], json!(["/web"]));
        assert_eq!(line["Status"], "Exited (3) 3 seconds ago");
        assert_eq!(line["Ports"][1]["IP"], "::");
        assert!(line.get("SizeRw").is_none());
        let mounts: Vec<_> = ["Type", "Name", "Source", "Destination", "RW", "Propagation"]
            .map(|field| {
                line["Mounts"].as_array().unwrap().iter().map(|m| m[field].clone()).collect::<Value>()
            })
            .into();
        assert_eq!(
            json!(mounts),
            json!([
                ["volume", "bind", "tmpfs"],
                ["vol", null, null],
                ["/volumes/vol/_data", "/data", ""],
                ["/v", "/srv", "/t"],
                [true, true, false],
                ["", "rslave", ""],
            ])
        );
    }
}
