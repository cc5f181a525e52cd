//! Chooses how virtual IPs are translated for this daemon's containers, by the settings and the machine's features.

use std::{fmt, path::Path, sync::Arc};

use anyhow::{Result, anyhow};
use ebpf::sockets::{BpfPaths, Sockets};
use kernel::features::{self, HeaderWrites};
use network::reconciler::Translator;
use runtime::ShimConfig;

use crate::config::VirtualAddresses;

/// The way that applies to new containers.
#[derive(Debug, Clone)]
pub struct TranslatorChoice {
    /// The translator for the engine.
    pub translator: Translator,
    /// Why translation at sockets is not used, unless the user has chosen so.
    pub why: Option<String>,
}

impl TranslatorChoice {
    /// Makes the choice, and attaches the eBPF programs if necessary. Blocks for some tens of milliseconds.
    ///
    /// # Errors
    /// Translation at sockets is required by the settings, but not possible.
    pub fn choose(wanted: VirtualAddresses, daemon_id: &str, exec_root: &Path) -> Result<Self> {
        let paths =
            ShimConfig::unified_group(daemon_id).map(|group| BpfPaths { group, pins: exec_root.join("bpf") });
        let tables = |paths: Option<BpfPaths>, why| {
            // Containers from before this start may still use it.
            let left = paths.filter(BpfPaths::is_used);
            Ok(Self { translator: Translator::Tables(left), why })
        };
        if wanted == VirtualAddresses::Nftables {
            return tables(paths, None);
        }
        let opened = match &paths {
            // The programs rely on the resolver's table and the overlays' load balancers, which write headers.
            _ if features::header_writes() == HeaderWrites::Refused => {
                Err("in a user namespace, the kernel refuses eBPF and rules that write headers".to_owned())
            }
            Some(paths) => Sockets::open(paths.clone()).map_err(|error| error.to_string()),
            None => Err("no cgroup v2 hierarchy is mounted".to_owned()),
        };
        match opened {
            Ok(sockets) => Ok(Self { translator: Translator::Sockets(Arc::new(sockets)), why: None }),
            Err(why) if wanted == VirtualAddresses::Sockets => Err(anyhow!(
                "virtual-addresses: this machine does not support sockets: {why}; use auto or nftables"
            )),
            Err(why) => tables(paths, Some(why)),
        }
    }

    /// Removes programs that nobody needs, when no container runs: those of an earlier daemon if nftables are used now, or
    /// our own when this daemon ends.
    pub fn clear(&mut self, at_end: bool) {
        let done = match &mut self.translator {
            Translator::Sockets(sockets) if at_end => sockets.end(),
            Translator::Sockets(_) => Ok(()),
            Translator::Tables(left) => left.take().map_or(Ok(()), |paths| paths.clear()),
        };
        if let Err(error) = done {
            tracing::warn!(%error, "cannot remove unused eBPF programs");
        }
    }

    /// Whether containers have to be in their cgroup (v2).
    pub fn needs_group(&self) -> bool {
        matches!(self.translator, Translator::Sockets(_))
    }
}

impl fmt::Display for TranslatorChoice {
    /// The name of the setting, and the reason.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.translator, &self.why) {
            (Translator::Sockets(_), _) => f.write_str("sockets"),
            (Translator::Tables(_), None) => f.write_str("nftables"),
            (Translator::Tables(_), Some(why)) => write!(f, "nftables ({why})"),
        }
    }
}
