//! dockerd's settings that rnd does not have, as keys and as flags. They are ignored with a warning, unless containers would
//! then be less confined than their administrator believes, or would lack their devices.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

use super::{Refused, refuse};

/// One of these settings.
pub struct Foreign {
    /// Its key in the file.
    pub key: &'static str,
    /// Its flag.
    flag: &'static str,
    /// The values that describe what rnd does anyway.
    fitting: &'static [&'static str],
    /// What rnd does instead.
    instead: &'static str,
    /// Whether other values may be ignored.
    is_harmless: bool,
}

const fn ignored(key: &'static str, fitting: &'static [&'static str], instead: &'static str) -> Foreign {
    Foreign { key, flag: key, fitting, instead, is_harmless: true }
}

const fn refused(key: &'static str, fitting: &'static [&'static str], instead: &'static str) -> Foreign {
    Foreign { key, flag: key, fitting, instead, is_harmless: false }
}

const SHIM: &str = "containers are run by rn's own runtime";
const CGROUPS: &str = "containers have their cgroups below /rn, without systemd";
const OVERLAY: &str = "layers are joined by the kernel's overlay file system";
const NO_FEATURES: &str = "rn has no features that it enables";
const REAL_TIME: &str = "rn reserves no time for real-time scheduling";
const OWN_SWARM: &str = "networks across machines need a swarm: rnctl swarm init";
const TICKS: &str = "the swarm's own settings apply";

/// All of them (`docs.docker.com`, "dockerd"), including those that newer versions have dropped.
pub const FOREIGN: &[Foreign] = &[
    refused("authorization-plugins", &[], "no plugin would be asked: limit who can reach the API")
        .flag("authorization-plugin"),
    refused(
        "default-runtime",
        &["runc", "crun", "io.containerd.runc.v2", "rn-shim", "nvidia"],
        "containers are run by rn's own runtime, which does only what runc does",
    ),
    refused("rootless", &["false"], "rnd runs as root"),
    refused("userns-remap", &[], "rn does not map users: set the user of each container with --user"),
    ignored("allow-nondistributable-artifacts", &[], "rn does not push foreign layers"),
    ignored("api-cors-header", &[], "the API is not for browsers"),
    ignored("builder", &[], "BuildKit has settings of its own"),
    ignored("cgroup-parent", &[], CGROUPS),
    ignored("cluster-advertise", &[], OWN_SWARM),
    ignored("cluster-store", &[], OWN_SWARM),
    ignored("cluster-store-opts", &[], OWN_SWARM).flag("cluster-store-opt"),
    ignored("containerd", &[], SHIM),
    ignored("containerd-namespace", &[], SHIM),
    ignored("containerd-plugin-namespace", &[], SHIM),
    ignored("containerd-plugins-namespace", &[], SHIM),
    ignored("cpu-rt-period", &["0"], REAL_TIME),
    ignored("cpu-rt-runtime", &["0"], REAL_TIME),
    ignored("cri-containerd", &["false"], SHIM),
    ignored("default-ipc-mode", &["private", "shareable"], "each container has an IPC namespace of its own"),
    ignored("exec-opts", &["native.cgroupdriver=cgroupfs"], CGROUPS).flag("exec-opt"),
    ignored("experimental", &["false"], NO_FEATURES),
    ignored("features", &[], NO_FEATURES).flag("feature"),
    ignored("firewall-backend", &["nftables"], "published ports are rules of nftables"),
    ignored("init-path", &[], "the init process is docker-init or tini-static"),
    ignored("live-restore", &["true"], "containers always outlive the daemon"),
    ignored("max-concurrent-downloads", &["3"], "rn limits its concurrent downloads itself"),
    ignored("max-concurrent-uploads", &["5"], "rn limits its concurrent uploads itself"),
    ignored("max-download-attempts", &["5"], "rn repeats failed downloads itself"),
    // A setting of earlier releases of rn.
    ignored("mesh-flowtable", &["false"], "the routing mesh has no flowtable any more"),
    ignored("min-api-version", &["1.24"], "the oldest version of the API is 1.24"),
    ignored("network-control-plane-mtu", &[], "rn's gossip uses small packets"),
    ignored("network-diagnostic-port", &["0"], "rnctl info and the metrics show the state of the network"),
    ignored("nri-opts", &[], SHIM),
    ignored(
        "oom-score-adjust",
        &["0", "-500"],
        "it is set where the daemon is started: systemd's OOMScoreAdjust",
    ),
    ignored("raw-logs", &["true", "false"], "the log has no colours"),
    ignored("resolv-conf", &[], "containers get the host's name servers, or those of the key dns"),
    ignored("runtimes", &[], SHIM).flag("add-runtime"),
    ignored("selinux-enabled", &["false"], "rn sets no labels, so SELinux does not confine containers"),
    ignored("shutdown-timeout", &[], "containers go on when the daemon stops"),
    ignored("storage-driver", &["overlay2", "overlayfs"], OVERLAY),
    ignored("storage-opts", &[], OVERLAY).flag("storage-opt"),
    ignored("swarm-raft-election-tick", &["0"], TICKS),
    ignored("swarm-raft-heartbeat-tick", &["0"], TICKS),
    ignored("userland-proxy-path", &[], "published ports are rules of nftables, without a proxy"),
];

impl Foreign {
    const fn flag(self, flag: &'static str) -> Self {
        Self { flag, ..self }
    }

    /// The warning for a value, if it needs one.
    ///
    /// # Errors
    /// The value cannot be ignored.
    pub fn judge(&self, value: &str) -> Result<Option<String>, Refused> {
        let Self { key, instead, .. } = *self;
        match self.fitting.contains(&value) {
            true => Ok(None),
            false if self.is_harmless => {
                Ok(Some(format!("the setting {key} ({value}) is ignored: {instead}")))
            }
            false => Err(refuse(key, format!("{value} is not supported by rn: {instead}"))),
        }
    }

    fn arg(&self) -> Arg {
        let arg = Arg::new(self.key).long(self.flag).action(ArgAction::Append).hide(true);
        match self.key {
            "storage-driver" => arg.short('s'),
            _ if self.fitting.iter().any(|value| value.parse::<bool>().is_ok()) => {
                arg.num_args(0..=1).require_equals(true).default_missing_value("true")
            }
            _ => arg.allow_negative_numbers(true),
        }
    }
}

/// The values of these settings, by their keys.
#[derive(Debug, Clone, Default)]
pub struct ForeignValues(pub Vec<(String, String)>);

impl ForeignValues {
    pub fn has(&self, key: &str, value: &str) -> bool {
        self.0.iter().any(|pair| pair.0 == key && pair.1 == value)
    }

    /// The warnings for them.
    ///
    /// # Errors
    /// One cannot be ignored.
    pub fn warnings(&self) -> Result<Vec<String>, Refused> {
        let judge = |(key, value): &(String, String)| {
            FOREIGN.iter().find(|setting| setting.key == key)?.judge(value).transpose()
        };
        self.0.iter().filter_map(judge).collect()
    }
}

impl FromArgMatches for ForeignValues {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let values = |setting: &'static Foreign| {
            let given = matches.get_many::<String>(setting.key).into_iter().flatten();
            given.map(|value| (setting.key.to_owned(), value.clone()))
        };
        Ok(Self(FOREIGN.iter().flat_map(values).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for ForeignValues {
    fn augment_args(command: Command) -> Command {
        command.args(FOREIGN.iter().map(Foreign::arg))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}
