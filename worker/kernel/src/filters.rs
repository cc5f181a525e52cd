//! eBPF programs on the ingress hooks of devices, as filters of traffic control (`tc filter show dev DEVICE ingress`).
//!
//! A filter keeps its program for as long as the device exists, and another program takes its place between two packets.

use std::os::fd::{AsRawFd, BorrowedFd};

use rtnetlink::packet_route::{
    RouteNetlinkMessage::{DelFilter, GetFilter, NewFilter, NewQdisc},
    tc::{
        TcAttribute, TcBpfFlags,
        TcFilterBpfOption::{Flags, ProgFd, ProgId},
        TcHandle, TcHeader, TcMessage, TcOption,
    },
};

use super::{
    KernelError,
    error::{Cause, unless},
    link,
    linux::Namespace,
    netlink::{
        abi::*,
        wire::{Message, Received, parsed, value_of},
    },
    step::Ns,
};

/// Marks our filter among a device's: "rn".
const PREFERENCE: u32 = 0x726e;
const HANDLE: u32 = 1;
/// The handle of every clsact discipline.
const QDISC: u32 = 0xffff_0000;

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
            let ask = Message::route(GetFilter(filter(seen.index)), 0);
            let program = self.0.route().dump(ask, |m| Ok(program(m)))?.first().copied();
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
        let mut qdisc = TcMessage::with_index(*index as i32);
        (qdisc.header.handle, qdisc.header.parent) = (QDISC.into(), TcHandle::CLSACT);
        qdisc.attributes.push(TcAttribute::Kind("clsact".into()));
        unless(self.0.request(NewQdisc(qdisc), NLM_F_CREATE | NLM_F_EXCL), &[libc::EEXIST])
            .map_err(|cause| cause.of(format_args!("tc qdisc add dev {name} clsact")))?;
        let options =
            [ProgFd(program.as_raw_fd() as u32), Flags(TcBpfFlags::DirectAction)].map(TcOption::Bpf);
        let mut m = filter(*index);
        m.attributes = vec![TcAttribute::Kind("bpf".into()), TcAttribute::Options(options.into())];
        let attached = self.0.request(NewFilter(m), NLM_F_CREATE);
        attached.map_err(|cause| cause.of(format_args!("tc filter replace dev {name} ingress bpf")))
    }

    /// Deletes our filter.
    ///
    /// # Errors
    /// The device or the filter is gone.
    pub fn detach(&self, hook: &Hook) -> Result<(), KernelError> {
        let deleted = self.0.request(DelFilter(filter(hook.index)), 0);
        deleted.map_err(|cause| cause.of(format_args!("tc filter del dev {} ingress", hook.name)))
    }
}

/// Our filter, which sees frames of all protocols.
fn filter(index: u32) -> TcMessage {
    let mut m = TcMessage::with_index(index as i32);
    (m.header.handle, m.header.parent) = (HANDLE.into(), (QDISC | u32::from(TcHandle::MIN_INGRESS)).into());
    m.header.info = PREFERENCE << 16 | u32::from((libc::ETH_P_ALL as u16).to_be());
    m
}

/// The id of a filter's program.
fn program(m: Received<'_>) -> Option<u32> {
    let options = value_of(m.after(&TcHeader::default()), libc::TCA_OPTIONS);
    parsed(options).find_map(|option| if let ProgId(id) = option { Some(id) } else { None })
}
