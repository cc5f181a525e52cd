//! Flags of `run` and `create`.

mod limits;
mod privileges;

use std::{net::IpAddr, path::PathBuf};

use clap::{Args, ValueEnum, builder::NonEmptyStringValueParser};
use docker_api::container::host_config::RestartPolicy;
use proto::model::{Caller, EndpointSettings, Link, Mac, Millis, Mount, Port, PortConfig};

pub use self::{
    limits::{LimitFlags, signed},
    privileges::PrivilegeFlags,
};
use crate::{
    cmd::{
        image::ContentTrustFlags,
        policy,
        service::{health::HealthFlags, log_driver::LogDriverFlags},
    },
    parse::{
        binding,
        container::{restart, tmpfs, volume},
        endpoint, keyval,
        mount::mount,
        shell, units,
    },
};

fn mac(text: &str) -> Result<Mac, String> {
    text.parse()
}

/// When the image is pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Pull {
    /// Each time
    Always,
    /// If it is not on this machine
    Missing,
    /// Not at all
    Never,
}

/// A stream of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Stream {
    /// Standard input
    Stdin,
    /// Standard output
    Stdout,
    /// Standard error
    Stderr,
}

/// Flags of `run`.
#[derive(Debug, Args)]
#[command(
    disable_help_flag = true,
    after_help = "Example:\n  rnctl network create app\n  rnctl run -d --name db --network app --network-alias store -p 127.0.0.1:5432:5432 IMAGE\n\n\
                  Exits with the exit code of the container; 125 if it could not be run, 126 or 127 if its command could not."
)]
pub struct RunArgs {
    /// Run in the background and print the container's id
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Key sequence to detach from the container [default: ctrl-p,ctrl-q]
    #[arg(long, value_name = "KEYS", default_value = "", hide_default_value = true)]
    pub(super) detach_keys: String,
    /// Do not forward signals to the container
    #[arg(long, num_args = 0..=1, default_value_t = true, default_missing_value = "true", require_equals = true,
          action = clap::ArgAction::Set, hide_default_value = true, hide_possible_values = true, value_name = "BOOL")]
    pub(super) sig_proxy: bool,
    #[command(flatten)]
    pub(super) create: CreateArgs,
}

/// Flags of `create`, and of `run`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub struct CreateArgs {
    /// Print help
    #[arg(long, action = clap::ArgAction::HelpLong)]
    pub(super) help: Option<bool>,
    /// Name of the container [default: a generated one]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) name: String,
    /// Remove the container when it has ended
    #[arg(long)]
    pub(super) rm: bool,
    /// Restart policy: no, on-failure[:times], always, unless-stopped
    #[arg(long, value_name = "POLICY", default_value = "no", value_parser = restart)]
    pub(super) restart: RestartPolicy,
    /// When to pull the image
    #[arg(long, value_enum, default_value = "missing")]
    pub(super) pull: Pull,
    /// Attach only to this stream [default: all]; may be repeated
    #[arg(short, long, value_name = "STREAM", value_enum, ignore_case = true)]
    pub(super) attach: Vec<Stream>,
    /// Write the container's id to this file, which must not exist
    #[arg(long, value_name = "FILE")]
    pub(super) cidfile: Option<PathBuf>,
    /// Platform of the image: os/arch[/variant] [default: this machine's]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) platform: String,
    /// Do not print the progress of the pull
    #[arg(short, long)]
    pub(super) quiet: bool,
    #[command(flatten)]
    _trust: ContentTrustFlags,
    #[command(flatten)]
    pub(super) network: NetworkFlags,
    #[command(flatten)]
    pub(super) process: ProcessFlags,
    #[command(flatten)]
    pub(super) limits: LimitFlags,
    #[command(flatten)]
    pub(super) privileges: PrivilegeFlags,
    #[command(flatten)]
    pub(super) health: HealthFlags,
    #[command(flatten)]
    pub(super) log: LogDriverFlags,
    /// The image, then the command
    #[arg(value_names = ["IMAGE", "COMMAND"], num_args = 1.., required = true, trailing_var_arg = true)]
    pub(super) image_and_command: Vec<String>,
}

/// Networks.
#[derive(Debug, Args)]
#[command(next_help_heading = "Network")]
pub struct NetworkFlags {
    /// Connect to a network: NAME, or name=app,alias=web,ip=10.0.1.9,ip6=…; 'host' for this machine's network,
    /// 'container:NAME' to share that of another container; may be repeated
    #[arg(long, visible_alias = "net", value_name = "NETWORK", value_parser = endpoint::endpoint)]
    pub(super) network: Vec<EndpointSettings>,
    /// Additional DNS name on the network; may be repeated
    #[arg(long, visible_alias = "net-alias", value_name = "NAME")]
    pub(super) network_alias: Vec<String>,
    /// IPv4 address on the network
    #[arg(long, value_name = "IP", value_parser = endpoint::v4)]
    pub(super) ip: Option<IpAddr>,
    /// IPv6 address on the network
    #[arg(long, value_name = "IP", value_parser = endpoint::v6)]
    pub(super) ip6: Option<IpAddr>,
    /// MAC address on the network [default: derived from the IP address]
    #[arg(long, value_name = "MAC", value_parser = mac)]
    pub(super) mac_address: Option<Mac>,
    /// Additional link-local address, not managed by the network; may be repeated
    #[arg(long, value_name = "IP", value_parser = endpoint::link_local)]
    pub(super) link_local_ip: Vec<IpAddr>,
    /// Make another container reachable under this name; may be repeated
    #[arg(long, value_name = "CONTAINER[:ALIAS]", value_parser = endpoint::link)]
    pub(super) link: Vec<Link>,
    /// Publish a port on this machine: [[address:][published]:]target[/protocol], also ranges, or
    /// published=5432,target=5432,from=SUBNET for these clients only; may be repeated
    #[arg(short, long, value_name = "PORT", value_parser = binding::bind)]
    pub(super) publish: Vec<Vec<PortConfig>>,
    /// Allow only these services to open connections over its overlays, as in 'service create'; may be repeated
    #[arg(long, help_heading = "Border", value_name = "CALLER")]
    pub(super) allow_from: Vec<Caller>,
    /// Do not let services open connections over its overlays, except those in --allow-from
    #[arg(long, help_heading = "Border")]
    pub(super) isolate: bool,
    #[command(flatten)]
    pub(super) allow_to: policy::flags::AllowTo,
    #[command(flatten)]
    pub(super) policy: policy::flags::PolicyFlags,
    /// Publish all exposed ports, on free ports of this machine
    #[arg(short = 'P', long)]
    pub(super) publish_all: bool,
    /// Expose a port or a range of ports, as information and for -P; may be repeated
    #[arg(long, value_name = "PORT", value_parser = binding::expose)]
    pub(super) expose: Vec<Vec<(Port, String)>>,
    /// Add a line to /etc/hosts: NAME:ADDRESS; 'host-gateway' is this machine's address; may be repeated
    #[arg(long, value_name = "HOST:IP", value_parser = units::host)]
    pub(super) add_host: Vec<String>,
    /// DNS server to use instead of the machine's; may be repeated
    #[arg(long, value_name = "IP")]
    pub(super) dns: Vec<IpAddr>,
    /// DNS search domain; may be repeated
    #[arg(long, value_name = "DOMAIN", value_parser = units::search_domain)]
    pub(super) dns_search: Vec<String>,
    /// DNS resolver option, for instance ndots:1; may be repeated
    #[arg(long, visible_alias = "dns-opt", value_name = "OPTION", value_parser = units::resolver_option)]
    pub(super) dns_option: Vec<String>,
}

/// The process.
#[derive(Debug, Args)]
#[command(next_help_heading = "Container")]
pub struct ProcessFlags {
    /// Replace the image's entrypoint and ignore its command; '' ignores both
    #[arg(long, value_name = "COMMAND", value_parser = shell::command)]
    pub(super) entrypoint: Option<String>,
    /// Host name [default: the container's id]
    #[arg(short = 'h', long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(super) hostname: String,
    /// Domain name
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(super) domainname: String,
    /// Run as this user [default: the image's]
    #[arg(short, long, value_name = "USER[:GROUP]", default_value = "", hide_default_value = true)]
    pub(super) user: String,
    /// Working directory [default: the image's]
    #[arg(short, long, value_name = "DIR", default_value = "", hide_default_value = true)]
    pub(super) workdir: String,
    /// Keep standard input open
    #[arg(short, long)]
    pub(super) interactive: bool,
    /// Allocate a terminal
    #[arg(short, long)]
    pub(super) tty: bool,
    /// Run an init process that reaps zombies
    #[arg(long)]
    pub(super) init: bool,
    /// Make the root file system read-only
    #[arg(long)]
    pub(super) read_only: bool,
    /// Signal to stop the container [default: the image's, else SIGTERM]
    #[arg(long, value_name = "SIGNAL", value_parser = units::signal, default_value = "", hide_default_value = true)]
    pub(super) stop_signal: String,
    /// Seconds between the stop signal and SIGKILL, -1 for no limit [default: 10]
    #[arg(long, value_name = "SECONDS", value_parser = units::stop_timeout)]
    pub(super) stop_timeout: Option<Millis>,
    /// Set an environment variable; NAME alone takes the value from the current environment; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub(super) env: Vec<String>,
    /// Read environment variables from a file, one per line; may be repeated
    #[arg(long, value_name = "FILE")]
    pub(super) env_file: Vec<String>,
    /// Set a label; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = keyval::label)]
    pub(super) label: Vec<(String, String)>,
    /// Read labels from a file, one per line; may be repeated
    #[arg(long, value_name = "FILE")]
    pub(super) label_file: Vec<String>,
    /// Add an annotation to the container's OCI configuration; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::pair)]
    pub(super) annotation: Vec<(String, String)>,
    /// OCI runtime that runs the container [default: the daemon's]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(super) runtime: String,
    /// Additional group of the user; may be repeated
    #[arg(long, value_name = "GROUP", value_parser = NonEmptyStringValueParser::new())]
    pub(super) group_add: Vec<String>,
    /// Bind mount or volume: source:target[:ro]; may be repeated
    #[arg(short, long, value_name = "VOLUME", value_parser = volume)]
    pub(super) volume: Vec<String>,
    /// Also use the mounts of another container; may be repeated
    #[arg(long, value_name = "CONTAINER[:ro]")]
    pub(super) volumes_from: Vec<String>,
    /// Driver for the container's volumes [default: local]
    #[arg(long, value_name = "DRIVER", default_value = "", hide_default_value = true)]
    pub(super) volume_driver: String,
    /// Option of the daemon's storage driver, of which rnd has none; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::strict_pair)]
    pub(super) storage_opt: Vec<(String, String)>,
    /// Mount: type=bind|volume|tmpfs,source=…,target=…[,readonly]; may be repeated
    #[arg(long, value_name = "MOUNT", value_parser = mount)]
    pub(super) mount: Vec<Mount>,
    /// Add a capability; may be repeated
    #[arg(long, value_name = "CAP", value_parser = units::capability)]
    pub(super) cap_add: Vec<String>,
    /// Drop a capability; may be repeated
    #[arg(long, value_name = "CAP", value_parser = units::capability)]
    pub(super) cap_drop: Vec<String>,
    /// Set a kernel parameter for the container's namespaces; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = units::sysctl)]
    pub(super) sysctl: Vec<(String, String)>,
    /// Mount a tmpfs: path[:size=…,mode=…]; may be repeated
    #[arg(long, value_name = "PATH[:OPTIONS]", value_parser = tmpfs)]
    pub(super) tmpfs: Vec<(String, String)>,
}
