//! Opens and closes the mesh's flowtable, as `plan/flowtable.rs` wants.

use std::fmt;

use kernel::{
    NsObserved,
    facts::{has_bridge_netfilter, has_legacy_iptables},
    flowtable::Flowtable,
};

use crate::{
    desired::NodeDesired,
    error::UnitError,
    plan::flowtable::{Unlisted, Unwanted, Wanted, wanted},
};

/// Whether the mesh has a flowtable on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum FlowtableStatus {
    /// It has.
    On,
    /// The user has not turned it on.
    #[default]
    Off,
    /// Not at the moment.
    Unwanted(Unwanted),
    /// The kernel has none.
    Unsupported,
    /// The kernel has refused this one.
    Refused(UnitError),
}

impl fmt::Display for FlowtableStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::On => f.write_str("on"),
            Self::Off => f.write_str("off"),
            Self::Unwanted(why) => write!(f, "off ({why})"),
            Self::Unsupported => f.write_str("off (the kernel has no flowtables)"),
            Self::Refused(why) => write!(f, "off ({why})"),
        }
    }
}

/// The reconciler's state of the flowtable. The mesh works without it, so nothing fails for its sake.
pub(super) struct MeshFlowtable {
    pub(super) status: FlowtableStatus,
    /// What was asked of the kernel last.
    asked: Option<Wanted>,
    open: Option<Flowtable>,
}

impl MeshFlowtable {
    pub(super) fn new(is_allowed: bool) -> Self {
        let status =
            if is_allowed { FlowtableStatus::Unwanted(Unwanted::NoPorts) } else { FlowtableStatus::Off };
        Self { status, asked: None, open: None }
    }

    /// Follows a look at all links and tables of the host. `again`: repeat what the kernel has refused.
    pub(super) fn follow(&mut self, desired: &NodeDesired, host: &NsObserved, again: bool) {
        if self.status == FlowtableStatus::Off {
            return;
        }
        let unlisted =
            Unlisted { legacy_iptables: has_legacy_iptables(), bridge_netfilter: has_bridge_netfilter() };
        let wanted = wanted(desired, host, unlisted);
        let is_unchanged = wanted.as_ref().is_ok_and(|wanted| self.asked.as_ref() == Some(wanted));
        if is_unchanged && (self.open.is_some() || !again) {
            return;
        }
        // First, because the next one has the same name.
        self.open = None;
        let status = match &wanted {
            Ok(wanted) => self.open(wanted),
            Err(why) => FlowtableStatus::Unwanted(why.clone()),
        };
        if status != self.status {
            tracing::info!(%status, "flowtable of the routing mesh");
        }
        (self.status, self.asked) = (status, wanted.ok());
    }

    /// Closes it until the next look. For times in which nobody looks at the firewall.
    pub(super) fn close(&mut self) {
        if self.open.take().is_some() {
            (self.status, self.asked) = (FlowtableStatus::Unwanted(Unwanted::NoPorts), None);
        }
    }

    fn open(&mut self, wanted: &Wanted) -> FlowtableStatus {
        let links: Vec<&str> = wanted.links.keys().map(String::as_str).collect();
        match Flowtable::open(&wanted.ruleset, &links) {
            Ok(open) => {
                self.open = Some(open);
                FlowtableStatus::On
            }
            Err(_) if !Flowtable::is_supported() => FlowtableStatus::Unsupported,
            Err(error) => FlowtableStatus::Refused(error.into()),
        }
    }
}
