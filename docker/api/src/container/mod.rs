//! Containers, and the list of containers.

pub mod archive;
mod as_written;
pub mod bind;
pub mod config;
pub mod create;
pub mod detach_keys;
pub(crate) mod fields;
pub mod frames;
mod host_config;
pub mod inspect;
pub mod log_line;
pub mod stats;
pub mod top;
pub mod update;

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{
        BRIDGE_NETWORK, EndpointSettings, HOST_NETWORK, MountKind, MountPoint, NO_NETWORK, Protocol,
        Timestamp,
    },
    pb::{PortConfig, PublishMode},
};
use serde_json::{Map, Value, json};

use crate::{request::filters::Filters, time};

/// Filters of `GET /containers/json`.
pub const FILTERS: [&str; 14] = [
    "ancestor", "before", "exited", "expose", "health", "id", "is-task", "label", "name", "network",
    "publish", "since", "status", "volume",
];

/// A container.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Container {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The image name that the user gave.
    pub image: String,
    /// The image's id, `sha256:…`; empty if unknown.
    pub image_id: String,
    /// Its command line.
    pub command: String,
    /// When it was created, in ms since the epoch.
    pub created_at: u64,
    /// `created`, `running`, `paused`, `restarting` or `exited`.
    pub state: String,
    /// When it was last started, in ms since the epoch; 0 if never.
    pub started_at: u64,
    /// When it last ended, in ms since the epoch; 0 if not yet.
    pub finished_at: u64,
    /// Its exit code.
    pub exit_code: i32,
    /// Its first process; 0 if it does not run.
    pub pid: u32,
    /// `starting`, `healthy` or `unhealthy`; empty without a health check.
    pub health: String,
    /// Published ports.
    pub ports: Vec<PortConfig>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Its task; empty for a container started by hand.
    pub task_id: String,
    /// Its endpoints, in order.
    pub networks: Vec<ContainerNetwork>,
    /// Mounts that its user or image asked for.
    pub mounts: Vec<MountPoint>,
}

/// A container's endpoint on a network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerNetwork {
    /// The network's id; empty if the network does not exist yet.
    pub network_id: String,
    /// The network's name.
    pub name: String,
    /// Addresses with prefix lengths; empty if the container does not run.
    pub addrs: Vec<String>,
    /// MAC address.
    pub mac: String,
    /// IPv4 gateway.
    pub gateway: String,
    /// IPv6 gateway.
    pub gateway6: String,
    /// Further DNS names on this network.
    pub aliases: Vec<String>,
    /// Addresses that the user asked for.
    pub wanted_addrs: Vec<String>,
    /// All settings of the user; `None` for tasks.
    pub settings: Option<EndpointSettings>,
}

/// A container in a list.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ListedContainer {
    /// The container.
    pub container: Container,
    /// Sizes of its writable layer and of its whole root file system, if requested.
    pub size: Option<(u64, u64)>,
}

/// `Up 5 seconds (healthy)`, `Exited (0) 2 minutes ago`, `Created`.
pub fn status(container: &Container, now: Timestamp) -> String {
    let since = |then: u64| time::in_words(now.0.saturating_sub(then));
    match container.state.as_str() {
        "running" | "paused" => {
            let up = since(container.started_at);
            match container.health.as_str() {
                _ if container.state == "paused" => format!("Up {up} (Paused)"),
                "" | "none" => format!("Up {up}"),
                "starting" => format!("Up {up} (health: starting)"),
                health => format!("Up {up} ({health})"),
            }
        }
        "exited" => format!("Exited ({}) {} ago", container.exit_code, since(container.finished_at)),
        "restarting" => format!("Restarting ({}) {} ago", container.exit_code, since(container.finished_at)),
        _ => "Created".into(),
    }
}

pub(crate) fn protocol(port: &PortConfig) -> &'static str {
    Protocol::try_from(port.protocol()).map_or("tcp", Protocol::as_str)
}

pub(crate) fn is_published(port: &PortConfig) -> bool {
    port.mode() == PublishMode::Host && port.published_port != 0
}

/// The host's addresses on which a port is published, as Docker shows them.
pub(crate) fn host_ips(port: &PortConfig) -> Vec<&str> {
    match port.host_ip.as_str() {
        "" => vec!["0.0.0.0", "::"],
        one => vec![one],
    }
}

/// An entry of `GET /containers/json`.
pub fn summary(listed: &ListedContainer, now: Timestamp) -> Value {
    let ListedContainer { container: c, size } = listed;
    let ports = c.ports.iter().flat_map(|port| {
        let one = |ip: &str| {
            json!({"IP": ip, "PrivatePort": port.target_port, "PublicPort": port.published_port, "Type": protocol(port)})
        };
        match is_published(port) {
            true => host_ips(port).into_iter().map(one).collect(),
            false => vec![json!({"PrivatePort": port.target_port, "Type": protocol(port)})],
        }
    });
    let mut summary = json!({
        "Id": c.id,
        "Names": [format!("/{}", c.name)],
        "Image": c.image,
        "ImageID": c.image_id,
        "Command": c.command,
        "Created": c.created_at / 1000,
        "Ports": ports.collect::<Vec<_>>(),
        "Labels": c.labels,
        "State": c.state,
        "Status": status(c, now),
        "HostConfig": {"NetworkMode": network_mode(c)},
        "NetworkSettings": {},
        "Mounts": null,
    });
    // Assigned separately, because `json!` would copy them.
    summary["NetworkSettings"]["Networks"] = networks(c).into();
    summary["Mounts"] = mounts(c).into();
    if let Some((written, all)) = size {
        summary["SizeRw"] = (*written).into();
        summary["SizeRootFs"] = (*all).into();
    }
    summary
}

/// The mounts that its user or image asked for.
pub(crate) fn mounts(container: &Container) -> Vec<Value> {
    let shown = container.mounts.iter().map(|mount| {
        let mut shown = json!({
            "Type": mount.kind,
            "Source": mount.source.to_string_lossy(),
            "Destination": mount.target,
            "Mode": "",
            "RW": !mount.read_only,
            "Propagation": match mount.kind {
                MountKind::Bind if mount.is_shared => "rshared",
                MountKind::Bind if mount.sees_later_mounts => "rslave",
                MountKind::Bind => "rprivate",
                _ => "",
            },
        });
        if let (false, Some(fields)) = (mount.volume.is_empty(), shown.as_object_mut()) {
            fields.insert("Name".into(), mount.volume.clone().into());
            fields.insert("Driver".into(), "local".into());
        }
        shown
    });
    shown.collect()
}

/// The name of its first network.
pub(crate) fn network_mode(container: &Container) -> &str {
    container.networks.first().map_or("", |n| n.name.as_str())
}

/// Its endpoints by network name.
pub(crate) fn networks(container: &Container) -> Map<String, Value> {
    // A container that shares another one's network has no endpoint of its own.
    let own = container.networks.iter().filter(|n| !n.name.starts_with("container:"));
    let networks = own.map(|n| {
        let settings = n.settings.clone().unwrap_or_default();
        let find = |v6: bool| {
            let found = n.addrs.iter().find(|a| a.contains(':') == v6).and_then(|a| a.split_once('/'));
            found.map_or(("", 0), |(addr, length)| (addr, length.parse::<u8>().unwrap_or_default()))
        };
        let ((v4, v4_length), (v6, v6_length)) = (find(false), find(true));
        let wanted = |v6: bool| n.wanted_addrs.iter().find(|a| a.contains(':') == v6);
        let mut ipam = Map::new();
        ipam.extend(wanted(false).map(|a| ("IPv4Address".to_owned(), Value::from(a.as_str()))));
        ipam.extend(wanted(true).map(|a| ("IPv6Address".to_owned(), Value::from(a.as_str()))));
        if !settings.link_local.is_empty() {
            ipam.insert("LinkLocalIPs".to_owned(), json!(settings.link_local));
        }
        let links: Vec<String> = settings.links.iter().map(ToString::to_string).collect();
        let has_names = !matches!(n.name.as_str(), BRIDGE_NETWORK | HOST_NETWORK | NO_NETWORK);
        let own = [container.name.as_str(), container.id.get(..12).unwrap_or_default()];
        let names = own.into_iter().chain(n.aliases.iter().map(String::as_str));
        let endpoint = json!({
            "IPAMConfig": if ipam.is_empty() { Value::Null } else { ipam.into() },
            // On the default bridge, links belong to the container instead.
            "Links": if has_names && !links.is_empty() { json!(links) } else { Value::Null },
            "DriverOpts": if settings.driver_opts.is_empty() { Value::Null } else { json!(settings.driver_opts) },
            "GwPriority": settings.gateway_priority,
            "Aliases": if n.aliases.is_empty() { Value::Null } else { json!(n.aliases) },
            "DNSNames": if has_names { names.collect() } else { Value::Null },
            "MacAddress": n.mac, "NetworkID": n.network_id, "EndpointID": "",
            "Gateway": n.gateway, "IPAddress": v4, "IPPrefixLen": v4_length,
            "IPv6Gateway": n.gateway6, "GlobalIPv6Address": v6, "GlobalIPv6PrefixLen": v6_length,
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
    pub before: Option<u64>,
    /// When the container in `since` was created.
    pub since: Option<u64>,
    /// Ids of the images in `ancestor`, `sha256:…`.
    pub ancestors: Vec<String>,
}

/// Whether a container matches the filters.
pub fn matches(listed: &ListedContainer, filters: &Filters, bounds: &Bounds) -> bool {
    let c = &listed.container;
    let is_port = |wanted: &str, published: bool| {
        let (number, wanted_protocol) = wanted.split_once('/').unwrap_or((wanted, "tcp"));
        let (from, to) = number.split_once('-').unwrap_or((number, number));
        let (Ok(from), Ok(to)) = (from.parse::<u32>(), to.parse::<u32>()) else { return false };
        c.ports.iter().any(|port| {
            let number = if published { port.published_port } else { port.target_port };
            (!published || is_published(port))
                && (from..=to).contains(&number)
                && protocol(port) == wanted_protocol
        })
    };
    let of_volume = |wanted: &str| {
        c.mounts.iter().any(|m| m.volume == wanted || m.target == wanted || m.source.as_os_str() == wanted)
    };
    // Compare image ids, since names change. If the container's image no longer exists, compare the name that it was created
    // with.
    let ancestor = |wanted: &str| {
        bounds.ancestors.contains(&c.image_id)
            || c.image == wanted
            || c.image.strip_suffix(":latest") == Some(wanted)
    };
    let health = if c.health.is_empty() { "none" } else { &c.health };
    filters.any("id", |value| c.id.contains(value))
        && (filters.finds("name", &c.name) || filters.finds("name", &format!("/{}", c.name)))
        && filters.labels("label", &c.labels)
        && filters.exact("status", &c.state)
        && filters.any("exited", |code| c.state == "exited" && code.parse() == Ok(c.exit_code))
        && filters.exact("health", health)
        && filters.any("network", |value| {
            c.networks
                .iter()
                .any(|n| n.name == value || (!n.network_id.is_empty() && n.network_id.starts_with(value)))
        })
        && filters.any("ancestor", ancestor)
        && filters.any("volume", of_volume)
        && filters.any("publish", |value| is_port(value, true))
        && filters.any("expose", |value| is_port(value, false))
        && filters.switch("is-task").ok().flatten().is_none_or(|wanted| wanted != c.task_id.is_empty())
        && bounds.before.is_none_or(|before| c.created_at < before)
        && bounds.since.is_none_or(|since| c.created_at > since)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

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

    fn web() -> ListedContainer {
        let port = PortConfig {
            target_port: 80,
            published_port: 8080,
            mode: PublishMode::Host.into(),
            ..PortConfig::default()
        };
        let container = Container {
            id: "abcdef".into(),
            name: "web".into(),
            image: "img:1".into(),
            state: "exited".into(),
            exit_code: 3,
            created_at: 2000,
            finished_at: 4000,
            ports: vec![port],
            labels: [("a".to_owned(), "b".to_owned())].into(),
            mounts: vec![
                mount("volume", "vol", "/volumes/vol/_data", "/v"),
                MountPoint { sees_later_mounts: true, ..mount("bind", "", "/data", "/srv") },
                MountPoint { read_only: true, ..mount("tmpfs", "", "", "/t") },
            ],
            ..Container::default()
        };
        ListedContainer { container, ..ListedContainer::default() }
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
        assert!(!matches(&web(), &Filters::default(), &Bounds { before: Some(2000), ..Bounds::default() }));
        for bad in [r#"{"status":["well"]}"#, r#"{"exited":["x"]}"#, r#"{"is-task":["x"]}"#] {
            assert!(check(&Filters::parse(bad).unwrap()).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_line_says_what_docker_does() {
        let line = summary(&web(), Timestamp(7000));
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
