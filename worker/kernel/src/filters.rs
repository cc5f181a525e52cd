//! eBPF programs on the ingress hooks of devices, as filters of traffic control (`tc filter show dev DEVICE ingress`).
//!
//! A filter keeps its program for as long as the device exists, and another program takes its place between two packets.

use std::os::fd::{AsRawFd, BorrowedFd};

use super::{
    KernelError,
    error::{Cause, unless},
    link,
    linux::Namespace,
    netlink::{
        abi::*,
        wire::{Message, Received, attrs, u32_at},
    },
    step::Ns,
};

/// Marks our filter among a device's: "rn".
const PREFERENCE: u32 = 0x726e;
const HANDLE: u32 = 1;
const QDISC: u32 = TC_H_CLSACT & TC_H_MAJ_MASK;

/// A device, with the numbers by which programs know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    name: String,
    /// Its interface index.
    pub index: u32,
    /// For a veth device, the id of its peer's namespace, if that is another one.
    pub peer_netns: Option<u32>,
    /// The id of the program in our filter, if there is one.
    pub program: Option<u32>,
}

/// The filters of one namespace.
#[derive(Debug)]
pub struct Filters(Namespace);

impl Filters {
    /// Opens the namespace.
    ///
    /// # Errors
    /// It does not exist, or no socket is available.
    pub fn open(ns: &Ns) -> Result<Self, KernelError> {
        Namespace::open(ns).map(Self).map_err(|cause| cause.of(format_args!("open namespace {ns}")))
    }

    /// Observes a device.
    ///
    /// # Errors
    /// It does not exist ([`KernelError::is_missing`]).
    pub fn observe(&self, name: &str) -> Result<Hook, KernelError> {
        let observe = || -> Result<Hook, Cause> {
            let seen = link::find(&self.0, name)?.ok_or_else(|| Cause::NoLink(name.into()))?;
            let programs = self.0.route().dump(filter(RTM_GETTFILTER, 0, seen.index), |m| Ok(program(m)))?;
            let program = programs.first().copied();
            Ok(Hook { name: seen.name, index: seen.index, peer_netns: seen.other_netns, program })
        };
        observe().map_err(|cause| cause.of(format_args!("tc filter show dev {name} ingress")))
    }

    /// Creates our filter, or replaces its program.
    ///
    /// # Errors
    /// The device is gone, or the kernel lacks the module `sch_ingress` or `cls_bpf`.
    pub fn attach(&self, hook: &Hook, program: BorrowedFd<'_>) -> Result<(), KernelError> {
        let Hook { name, index, .. } = hook;
        let mut qdisc =
            Message::new(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, &tcmsg(*index, QDISC, TC_H_CLSACT, 0));
        qdisc.text(TCA_KIND, "clsact");
        unless(self.0.request(qdisc), &[libc::EEXIST])
            .map_err(|cause| cause.of(format_args!("tc qdisc add dev {name} clsact")))?;
        let mut m = filter(RTM_NEWTFILTER, NLM_F_CREATE, *index);
        m.text(TCA_KIND, "bpf").nest(TCA_OPTIONS, |m| {
            m.u32(TCA_BPF_FD, program.as_raw_fd() as u32).u32(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT);
        });
        self.0.request(m).map_err(|cause| cause.of(format_args!("tc filter replace dev {name} ingress bpf")))
    }

    /// Deletes our filter.
    ///
    /// # Errors
    /// The device or the filter is gone.
    pub fn detach(&self, hook: &Hook) -> Result<(), KernelError> {
        let deleted = self.0.request(filter(RTM_DELTFILTER, 0, hook.index));
        deleted.map_err(|cause| cause.of(format_args!("tc filter del dev {} ingress", hook.name)))
    }
}

/// `struct tcmsg`.
fn tcmsg(index: u32, handle: u32, parent: u32, info: u32) -> Vec<u8> {
    [0, index, handle, parent, info].map(u32::to_ne_bytes).concat()
}

/// A request about our filter, which sees frames of all protocols.
fn filter(kind: u16, flags: u16, index: u32) -> Message {
    let info = PREFERENCE << 16 | u32::from((libc::ETH_P_ALL as u16).to_be());
    Message::new(kind, flags, &tcmsg(index, HANDLE, QDISC | TC_H_MIN_INGRESS, info))
}

/// The id of a filter's program.
fn program(m: Received<'_>) -> Option<u32> {
    let (_, options) = attrs(m.payload, 20).find(|(kind, _)| *kind == TCA_OPTIONS)?;
    attrs(options, 0).find(|(kind, _)| *kind == TCA_BPF_ID).map(|(_, id)| u32_at(id, 0))
}
