//! `network`.

mod subnets;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use clap::{ArgAction, Args, Subcommand};
use docker_api::{
    network::{
        ConfigReference, Ipam, IpamSubnet, NetworkCreateRequest, NetworkCreateResponse, NetworkInspect,
        NetworkPruneResponse, OPTION_IPV6,
    },
    rn::NetworkUpdate,
};
use ipnet::IpNet;
use proto::{
    model::{GATEWAY_NETWORK, IpamConfig, Link},
    parse::address,
};
use serde_json::{Value, json};

use super::{
    args::{InspectArgs, TruncatedListArgs, help, names},
    confirm,
};
use crate::{
    api::Client,
    exit::Failure,
    output::{self, error_line, filter::Filters, listing::Row, omitted, short_id},
    parse::{endpoint, keyval},
    view::{self, network::LISTING},
};

/// Docker's warning before the network of the routing mesh is removed.
const WITHOUT_MESH: &str = "WARNING! Before removing the routing-mesh network, make sure all the nodes in your swarm run the same engine \
     version. Otherwise, removal may not be effective and functionality of newly created ingress networks will be impaired.";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a network
    Create(Box<CreateArgs>),
    /// List networks
    #[command(visible_alias = "list")]
    #[command(mut_args(help(
        "filter",
        "Show only some: dangling=, driver=, id=, label=, name=, scope=, type=custom|builtin"
    )))]
    Ls(TruncatedListArgs),
    /// Show details of networks
    #[command(mut_args(names("NETWORK", "Networks, by id or name")))]
    Inspect {
        #[command(flatten)]
        args: InspectArgs,
        /// Include its services, their tasks on all nodes, and the nodes with which traffic is encrypted
        #[arg(short, long)]
        verbose: bool,
    },
    /// Add subnets to a network of the swarm
    Update(UpdateArgs),
    /// Remove networks
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Remove unused networks
    Prune(PruneArgs),
    /// Connect a container of this machine to a network
    Connect(ConnectArgs),
    /// Disconnect a container of this machine from a network
    Disconnect(DisconnectArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl network create -d overlay app
  rnctl network create -d overlay --subnet 10.10.0.0/16 --subnet fd10::/64 app
  rnctl network create -d macvlan -o parent=eth0 --subnet 192.168.1.0/24 --gateway 192.168.1.1 lan

An encrypted network, by ESP or by WireGuard:
  rnctl network create -d overlay --opt encrypted app
  rnctl network create -d overlay --opt encryption=wireguard app

Another network for the routing mesh, instead of ingress:
  rnctl network rm ingress
  rnctl network create -d overlay --ingress --subnet 10.11.0.0/16 --gateway 10.11.0.2 my-ingress

Another gateway bridge, created before this machine is in a swarm:
  rnctl network create --subnet 10.12.0.0/16 -o com.docker.network.bridge.enable_icc=false rn_gwbridge

A macvlan or ipvlan network for services, with options for each node:
  rnctl network create --config-only -o parent=eth0 --subnet 192.168.1.0/24 --ip-range 192.168.1.64/27 lan-config
  rnctl network create -d macvlan --scope swarm --config-from lan-config lan")]
pub struct CreateArgs {
    /// The network's name
    #[arg(value_name = "NETWORK")]
    name: String,
    /// Driver: overlay spans the swarm, bridge is local to this machine, macvlan and ipvlan attach containers to the network
    /// of one of its devices; any other name is a plugin
    #[arg(short, long, default_value = "bridge")]
    driver: String,
    /// Allow standalone containers to connect (overlay only)
    #[arg(long)]
    attachable: bool,
    /// No access to other networks
    #[arg(long)]
    internal: bool,
    /// Make it the network of the routing mesh
    #[arg(long)]
    ingress: bool,
    /// Enable IPv4 [default: true]
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_missing_value = "true", hide_possible_values = true)]
    ipv4: Option<bool>,
    /// Enable IPv6 [default: true for an overlay with an MTU of at least 1280, otherwise false]
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_missing_value = "true", hide_possible_values = true)]
    ipv6: Option<bool>,
    /// Subnet; may be repeated. 0.0.0.0/24 or ::/64 is any free one of that size [default: from the address pools]
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = address::subnet)]
    subnet: Vec<IpNet>,
    /// Gateway of a subnet; may be repeated [default: its first address]
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    gateway: Vec<IpAddr>,
    /// Assign only addresses from this part of a subnet; may be repeated
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = address::subnet)]
    ip_range: Vec<IpNet>,
    /// Reserve an address, NAME=ADDRESS, that is never assigned; may be repeated
    #[arg(long, value_name = "NAME=IP", value_parser = keyval::strict_pair)]
    aux_address: Vec<(String, String)>,
    /// IPAM driver
    #[arg(long, default_value = "default")]
    ipam_driver: String,
    /// Option for the IPAM driver; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::pair)]
    ipam_opt: Vec<(String, String)>,
    /// Option for the driver, for instance com.docker.network.driver.mtu=1400 or parent=eth0; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = keyval::pair)]
    opt: Vec<(String, String)>,
    /// Set a label; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::label)]
    label: Vec<(String, String)>,
    /// Scope: swarm or local [default: depends on the driver]. Of a bridge, macvlan or ipvlan network with scope swarm, each
    /// node has its own
    #[arg(long)]
    scope: Option<String>,
    /// Create no network, only settings for other networks of this machine
    #[arg(long)]
    config_only: bool,
    /// Take the settings from this configuration-only network
    #[arg(long, value_name = "NETWORK")]
    config_from: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl network update --subnet-add 10.0.9.0/24 app
  rnctl network update --subnet-add 0.0.0.0/24 app")]
pub struct UpdateArgs {
    /// Subnet to add; may be repeated. 0.0.0.0/24 or ::/64 is any free one of that size
    #[arg(long, value_name = "CIDR", required = true)]
    subnet_add: Vec<String>,
    /// The network, by id or name
    network: String,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Networks, by id or name
    #[arg(value_name = "NETWORK", required = true)]
    networks: Vec<String>,
    /// Ignore networks that do not exist
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Remove only some: label=, label!=, until=
    #[arg(long, value_name = "KEY=VALUE")]
    filter: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl network connect app shell
  rnctl network connect --alias db --ip 10.0.1.9 app postgres")]
pub struct ConnectArgs {
    /// The network, by id or name
    network: String,
    /// The container, by id or name
    container: String,
    /// Additional DNS name of the container on this network; may be repeated
    #[arg(long, value_name = "NAME")]
    alias: Vec<String>,
    /// IPv4 address of the container
    #[arg(long, value_name = "IP")]
    ip: Option<Ipv4Addr>,
    /// IPv6 address of the container
    #[arg(long, value_name = "IP")]
    ip6: Option<Ipv6Addr>,
    /// Option for the driver; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::strict_pair)]
    driver_opt: Vec<(String, String)>,
    /// The network with the highest priority provides the default gateway
    #[arg(long, value_name = "NUMBER")]
    gw_priority: Option<i64>,
    /// Make another container reachable under this name; may be repeated
    #[arg(long, value_name = "CONTAINER[:ALIAS]", value_parser = endpoint::link)]
    link: Vec<Link>,
    /// Additional link-local address, not managed by the network; may be repeated
    #[arg(long, value_name = "IP", value_parser = endpoint::link_local)]
    link_local_ip: Vec<IpAddr>,
}

#[derive(Debug, Args)]
pub struct DisconnectArgs {
    /// The network, by id or name
    network: String,
    /// The container, by id or name
    container: String,
    /// Disconnect even if the container no longer exists
    #[arg(short, long)]
    force: bool,
}

pub async fn run(rn: &Client, command: Command) -> Result<(), Failure> {
    match command {
        Command::Create(args) => create(rn, *args).await,
        Command::Ls(args) => list(rn, args).await,
        Command::Inspect { args, verbose } => args.print(async |key| find(rn, key, verbose).await).await,
        Command::Update(args) => update(rn, args).await,
        Command::Rm(args) => remove(rn, args).await,
        Command::Prune(args) => prune(rn, args).await,
        Command::Connect(args) => connect(rn, args).await,
        Command::Disconnect(args) => disconnect(rn, args).await,
    }
}

impl ConnectArgs {
    /// The request. Pure.
    fn request(&self) -> Value {
        json!({
            "Container": self.container,
            "EndpointConfig": {
                "Aliases": self.alias,
                "Links": self.link.iter().map(ToString::to_string).collect::<Vec<_>>(),
                "IPAMConfig": {
                    "IPv4Address": self.ip.map(|ip| ip.to_string()).unwrap_or_default(),
                    "IPv6Address": self.ip6.map(|ip| ip.to_string()).unwrap_or_default(),
                    "LinkLocalIPs": self.link_local_ip,
                },
                "DriverOpts": keyval::map(&self.driver_opt),
                "GwPriority": self.gw_priority.unwrap_or_default(),
            },
        })
    }
}

impl CreateArgs {
    /// The request. Pure.
    fn request(self) -> Result<NetworkCreateRequest, Failure> {
        let overlay = self.driver == "overlay";
        match self.scope.as_deref() {
            None => {}
            Some("swarm") => {}
            Some("local") if !overlay => {}
            Some(scope) => {
                return Err(Failure::local(format!(
                    "--scope {scope} is not supported with driver {}: use swarm, or local for drivers other \
                     than overlay",
                    self.driver
                )));
            }
        }
        let subnets = subnets::ipam(&self.subnet, &self.ip_range, &self.gateway, &self.aux_address)?;
        let mut options = keyval::map(&self.opt);
        if self.ipv6 == Some(false) && (overlay || self.name == GATEWAY_NETWORK) {
            // Daemons of earlier releases take `EnableIPv6: false` for nothing said.
            options.insert(OPTION_IPV6.into(), "false".into());
        }
        Ok(NetworkCreateRequest {
            name: self.name,
            labels: keyval::map(&self.label),
            driver: self.driver,
            scope: self.scope.unwrap_or_default(),
            options,
            internal: self.internal,
            attachable: self.attachable,
            ingress: self.ingress,
            config_only: self.config_only,
            config_from: ConfigReference { network: self.config_from.unwrap_or_default() },
            enable_ipv4: self.ipv4,
            enable_ipv6: self.ipv6,
            ipam: Ipam {
                driver: self.ipam_driver,
                options: Some(keyval::map(&self.ipam_opt)).filter(|o| !o.is_empty()),
                config: subnets.iter().map(IpamSubnet::from).collect(),
            },
            ..NetworkCreateRequest::default()
        })
    }
}

async fn create(rn: &Client, args: CreateArgs) -> Result<(), Failure> {
    let request = args.request()?;
    let made: NetworkCreateResponse = rn.post(&["networks", "create"]).body(&request).json().await?;
    if !made.warning.is_empty() {
        error_line(&format!("WARNING: {}", made.warning));
    }
    output::line(&made.id);
    Ok(())
}

async fn list(rn: &Client, args: TruncatedListArgs) -> Result<(), Failure> {
    let filters =
        Filters::parse(&args.filter, &["dangling", "driver", "id", "label", "name", "scope", "type"])?
            .one_of("scope", &["swarm", "local", "global"])?
            .one_of("type", &["custom", "builtin"])?;
    let mut networks: Vec<NetworkInspect> = rn.get(&["networks"]).filters(&filters).json().await?;
    networks.sort_by(|a, b| a.name.cmp(&b.name));
    let shown = |id: &str| if args.no_trunc { id.to_owned() } else { short_id(id).to_owned() };
    let rows: Vec<Row> = networks.iter().map(|n| view::network::row(n, &shown(&n.id))).collect();
    LISTING.print(&rows, &args.list)
}

/// Finds a network of the swarm or of this machine for `inspect`; `verbose` includes services and tasks.
pub async fn find(rn: &Client, key: &str, verbose: bool) -> Result<Row, Failure> {
    let mut row = rn.get(&["networks", key]).flag("verbose", verbose).object().await?;
    omitted::complete(&mut row, &view::empty::network());
    Ok(row)
}

impl UpdateArgs {
    /// The network and the requested change. Both arguments may be in any order, since names of networks have no slash.
    /// Pure.
    fn request(self) -> Result<(String, NetworkUpdate), Failure> {
        let words = self.subnet_add.into_iter().chain([self.network]);
        let (subnets, networks): (Vec<String>, Vec<String>) = words.partition(|word| word.contains('/'));
        let [network] = networks.as_slice() else {
            return Err(Failure::local(format!(
                "specify subnets with --subnet-add, such as 10.0.9.0/24, and exactly one network: {}",
                networks.join(" ")
            )));
        };
        let subnet = |text: String| match address::subnet(&text) {
            Ok(subnet) => Ok(IpamSubnet::from(&IpamConfig { subnet: Some(subnet), ..IpamConfig::default() })),
            Err(why) => Err(Failure::local(format!("--subnet-add {text:?}: {why}"))),
        };
        let subnets_add = subnets.into_iter().map(subnet).collect::<Result<_, _>>()?;
        Ok((network.clone(), NetworkUpdate { subnets_add }))
    }
}

async fn update(rn: &Client, args: UpdateArgs) -> Result<(), Failure> {
    let (network, request) = args.request()?;
    rn.post(&["rn", "networks", &network, "update"]).body(&request).json::<NetworkInspect>().await?;
    output::line(&network);
    Ok(())
}

async fn remove(rn: &Client, args: RemoveArgs) -> Result<(), Failure> {
    let mut failures = Vec::new();
    for key in &args.networks {
        // If the network does not exist, removing it will report that.
        let network = rn.get(&["networks", key]).json::<NetworkInspect>().await;
        if network.is_ok_and(|network| network.ingress) && !confirm::asked(false, WITHOUT_MESH)? {
            continue;
        }
        match rn.delete(&["networks", key]).done().await {
            Ok(()) => output::line(key),
            Err(failure) if args.force && failure.is_not_found() => {}
            Err(failure) => failures.push(failure),
        }
    }
    Failure::all(failures)
}

async fn prune(rn: &Client, args: PruneArgs) -> Result<(), Failure> {
    let filters = Filters::parse(&args.filter, &["label", "label!", "until"])?;
    if !confirm::asked(
        args.force,
        "WARNING! This will remove all custom networks not used by at least one container.",
    )? {
        return Ok(());
    }
    let gone: NetworkPruneResponse = rn.post(&["networks", "prune"]).filters(&filters).json().await?;
    let names = gone.networks_deleted.unwrap_or_default();
    if !names.is_empty() {
        output::line(&format!("Deleted Networks:\n{}\n", names.join("\n")));
    }
    Ok(())
}

async fn connect(rn: &Client, args: ConnectArgs) -> Result<(), Failure> {
    let request = args.request();
    rn.post(&["networks", &args.network, "connect"]).body(&request).done().await
}

async fn disconnect(rn: &Client, args: DisconnectArgs) -> Result<(), Failure> {
    let request = json!({"Container": args.container, "Force": args.force});
    rn.post(&["networks", &args.network, "disconnect"]).body(&request).done().await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_network_and_its_new_subnets_are_told_apart() {
        let wanted = |subnet_add: &[&str], network: &str| {
            let subnet_add = subnet_add.iter().map(|text| (*text).to_owned()).collect();
            UpdateArgs { subnet_add, network: network.to_owned() }.request()
        };
        for (added, network) in [(["10.9.1.0/24"], "app"), (["app"], "10.9.1.0/24")] {
            let (network, update) = wanted(&added, network).unwrap();
            assert_eq!((network.as_str(), update.subnets_add[0].subnet.as_str()), ("app", "10.9.1.0/24"));
        }
        let (_, both) = wanted(&["0.0.0.0/24", "::/64"], "app").unwrap();
        assert_eq!(both.subnets_add.len(), 2);
        for (added, network) in [(["app"], "other"), (["10.9.1.0/33"], "app"), (["10.9.1.0/24"], "::/64")] {
            assert!(wanted(&added, network).is_err(), "{added:?} {network}");
        }
    }
}
