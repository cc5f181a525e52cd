//! Encryption between machines: ESP (RFC 4303) in transport mode, by the kernel's XFRM.
//!
//! A *state* (security association) holds the key for packets from one address to another; a *policy* says which packets
//! must be encrypted. Other programs (strongSwan, dockerd) use the same tables. We mark our entries with a `reqid`, and
//! never report or change others.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
};

use netlink_packet_xfrm::{
    AF_INET, Address, AlgAead, IPPROTO_ESP, Mark, Selector, UserPolicyId, UserPolicyInfo, UserSaId,
    UserSaInfo, UserTemplate, XFRM_ALG_AEAD_NAME_LEN, XFRM_MODE_TRANSPORT, XFRM_MSG_DELPOLICY,
    XFRM_MSG_DELSA, XFRM_MSG_GETPOLICY, XFRM_MSG_GETSA, XFRM_MSG_NEWPOLICY, XFRM_MSG_NEWSA,
    XFRM_MSG_UPDPOLICY, XFRM_POLICY_OUT, XFRM_USER_POLICY_INFO_LEN, XFRMA_ALG_AEAD, XFRMA_MARK, XFRMA_TMPL,
};
use netlink_packet_xfrm_core::Emitable;

use super::{
    error::{Cause, unless},
    linux::Namespace,
    netlink::{
        abi::{NLM_F_CREATE, NLM_F_EXCL},
        wire::{Message, Received, attrs},
    },
};

/// AES in Galois/Counter mode; the last four bytes of the key are the salt (RFC 4106).
const CIPHER: &str = "rfc4106(gcm(aes))";
/// Length of the integrity check value in bits. 64 as in Swarm; the MTU of encrypted overlays depends on it.
const ICV_BITS: u32 = 64;
/// Length of an AES-128 key with its salt.
pub const ESP_KEY_LEN: usize = 20;

/// Identifies a state. The kernel finds it by `dst` and `spi`, which each packet carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EspId {
    /// The sender.
    pub src: IpAddr,
    /// The receiver.
    pub dst: IpAddr,
    /// Security parameters index, above 255 (RFC 4303, 2.1).
    pub spi: u32,
}

/// An AES-128 key and four bytes of salt.
#[derive(Clone, PartialEq, Eq)]
pub struct EspKey(pub [u8; ESP_KEY_LEN]);

impl fmt::Debug for EspKey {
    // Keys must not get into logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EspKey(…)")
    }
}

/// Encrypts the packets from one machine to another; on the receiver, the same state decrypts them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EspState {
    /// Which state.
    pub id: EspId,
    /// The key.
    pub key: EspKey,
    /// Marks the state as ours.
    pub reqid: u32,
}

/// Packets from `src` to `dst` with this mark leave the machine encrypted, or are dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EspPolicy {
    /// The sender: this machine.
    pub src: IpAddr,
    /// The receiver.
    pub dst: IpAddr,
    /// The packet mark; all 32 bits must match.
    pub mark: u32,
    /// The state to encrypt with.
    pub spi: u32,
    /// Marks the policy as ours.
    pub reqid: u32,
}

impl EspPolicy {
    /// Whether the kernel would put this policy in the other's place.
    pub fn replaces(&self, other: &Self) -> bool {
        (self.src, self.dst, self.mark) == (other.src, other.dst, other.mark)
    }
}

/// Counters of a state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EspCounts {
    /// Marks the state as ours.
    pub reqid: u32,
    /// Packets that were encrypted, or that were decrypted and authentic.
    pub packets: u64,
}

/// Our states and policies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EspObserved {
    /// States by id.
    pub states: BTreeMap<EspId, EspCounts>,
    /// All our policies.
    pub policies: BTreeSet<EspPolicy>,
}

fn bytes(part: &impl Emitable) -> Vec<u8> {
    let mut out = vec![0; part.buffer_len()];
    part.emit(&mut out);
    out
}

fn addr(family: u16, addr: &Address) -> IpAddr {
    if family == AF_INET { addr.to_ipv4().into() } else { addr.to_ipv6().into() }
}

fn garbled(what: &str) -> impl FnOnce(netlink_packet_xfrm_core::DecodeError) -> Cause {
    move |error| Cause::Garbled(format!("{what}: {error}"))
}

fn sa_id(id: &EspId) -> Vec<u8> {
    let mut named = UserSaId { spi: id.spi, proto: IPPROTO_ESP, ..UserSaId::default() };
    named.destination(&id.dst);
    bytes(&named)
}

/// Reads a state. `None` if it is no ESP state in transport mode, or only a request for one (`ACQUIRE`).
fn read_state(m: &Received<'_>) -> Result<Option<(EspId, EspCounts)>, Cause> {
    if m.kind != XFRM_MSG_NEWSA {
        return Ok(None);
    }
    let info = UserSaInfo::parse(m.payload).map_err(garbled("an XFRM state"))?;
    if info.id.proto != IPPROTO_ESP || info.mode != XFRM_MODE_TRANSPORT || info.id.spi == 0 {
        return Ok(None);
    }
    let id = EspId {
        src: addr(info.family, &info.saddr),
        dst: addr(info.family, &info.id.daddr),
        spi: info.id.spi,
    };
    Ok(Some((id, EspCounts { reqid: info.reqid, packets: info.lifetime_cur.packets })))
}

/// Reads an outgoing policy. `None` for any other kind.
fn read_policy(m: &Received<'_>) -> Result<Option<EspPolicy>, Cause> {
    if m.kind != XFRM_MSG_NEWPOLICY {
        return Ok(None);
    }
    let info = UserPolicyInfo::parse(m.payload).map_err(garbled("an XFRM policy"))?;
    let (mut template, mut mark) = (None, None);
    for (kind, value) in attrs(m.payload, XFRM_USER_POLICY_INFO_LEN) {
        match kind {
            XFRMA_TMPL => template = UserTemplate::parse(value).ok(),
            XFRMA_MARK => mark = Mark::parse(value).ok(),
            _ => {}
        }
    }
    let (Some(template), Some(mark)) = (template, mark) else { return Ok(None) };
    if info.direction != XFRM_POLICY_OUT || template.id.proto != IPPROTO_ESP {
        return Ok(None);
    }
    Ok(Some(EspPolicy {
        src: addr(info.selector.family, &info.selector.saddr),
        dst: addr(info.selector.family, &info.selector.daddr),
        mark: mark.value,
        spi: template.id.spi,
        reqid: template.reqid,
    }))
}

/// For the fuzzer: parses any input as a state and as a policy.
#[cfg(any(test, fuzzing))]
pub(super) fn read_any(m: &Received<'_>) {
    for kind in [XFRM_MSG_NEWSA, XFRM_MSG_NEWPOLICY] {
        let m = Received { kind, ..*m };
        let _ = (read_state(&m), read_policy(&m));
    }
}

/// Lists the states and policies with this `reqid`, with one dump each. Empty if the kernel has no XFRM.
pub(super) fn observe(ns: &Namespace, reqid: u32) -> Result<EspObserved, Cause> {
    let dumped = ns.xfrm(|socket| {
        let states = socket.dump(Message::new(XFRM_MSG_GETSA, 0, &[]), |m| read_state(&m))?;
        let policies = socket.dump(Message::new(XFRM_MSG_GETPOLICY, 0, &[]), |m| read_policy(&m))?;
        Ok((states, policies))
    });
    match dumped {
        Ok((states, policies)) => Ok(EspObserved {
            states: states.into_iter().filter(|(_, counts)| counts.reqid == reqid).collect(),
            policies: policies.into_iter().filter(|policy| policy.reqid == reqid).collect(),
        }),
        Err(Cause::NoEsp(_)) => Ok(EspObserved::default()),
        Err(cause) => Err(cause),
    }
}

/// Adds a state. If there is one already it must be ours.
pub(super) fn add_state(ns: &Namespace, state: &EspState) -> Result<(), Cause> {
    let EspState { id, key, reqid } = state;
    // No replay window: after a reboot a sender counts from the start again, and its packets would be dropped as replays.
    let mut info = UserSaInfo { reqid: *reqid, mode: XFRM_MODE_TRANSPORT, ..UserSaInfo::default() };
    (info.id.spi, info.id.proto) = (id.spi, IPPROTO_ESP);
    info.source(&id.src);
    info.destination(&id.dst);
    let mut name = [0; XFRM_ALG_AEAD_NAME_LEN];
    name[..CIPHER.len()].copy_from_slice(CIPHER.as_bytes());
    let cipher = AlgAead {
        alg_name: name,
        alg_key_len: 8 * ESP_KEY_LEN as u32,
        alg_icv_len: ICV_BITS,
        alg_key: key.0.to_vec(),
    };
    let mut m = Message::new(XFRM_MSG_NEWSA, NLM_F_CREATE | NLM_F_EXCL, &bytes(&info));
    m.bytes(XFRMA_ALG_AEAD, &bytes(&cipher));
    match ns.xfrm(|socket| socket.request(m)) {
        Err(cause) if cause.errno() == Some(libc::EEXIST) => match find_state(ns, id)? {
            Some((there, counts)) if (there, counts.reqid) != (*id, *reqid) => Err(Cause::Differs {
                name: format!("ESP state {:#x} to {}", id.spi, id.dst),
                found: format!("one from {} with reqid {}", there.src, counts.reqid),
            }),
            _ => Ok(()),
        },
        Err(cause) => Err(explain(cause, id.dst.is_ipv4())),
        Ok(()) => Ok(()),
    }
}

fn find_state(ns: &Namespace, id: &EspId) -> Result<Option<(EspId, EspCounts)>, Cause> {
    let mut found = None;
    ns.xfrm(|socket| {
        socket.get(Message::new(XFRM_MSG_GETSA, 0, &sa_id(id)), |m| {
            found = read_state(&m)?;
            Ok(())
        })
    })?;
    Ok(found)
}

/// Finds out which module is missing from the kernel's error for a new state (`xfrm_state_construct`).
fn explain(cause: Cause, v4: bool) -> Cause {
    match cause.errno() {
        Some(libc::EPROTONOSUPPORT) => Cause::NoEsp(if v4 { "esp4" } else { "esp6" }),
        Some(libc::ENOSYS | libc::ENOENT) => Cause::NoEsp("gcm"),
        _ => cause,
    }
}

pub(super) fn del_state(ns: &Namespace, id: &EspId) -> Result<(), Cause> {
    let m = Message::new(XFRM_MSG_DELSA, 0, &sa_id(id));
    unless(ns.xfrm(|socket| socket.request(m)), &[libc::ESRCH])
}

fn selector(policy: &EspPolicy) -> Selector {
    let mut selector = Selector::default();
    let host = if policy.dst.is_ipv4() { 32 } else { 128 };
    selector.source_prefix(&policy.src, host);
    selector.destination_prefix(&policy.dst, host);
    selector
}

fn mark(policy: &EspPolicy) -> Vec<u8> {
    bytes(&Mark { value: policy.mark, mask: u32::MAX })
}

/// Sets the policy, atomically replacing the one for the same addresses and mark.
pub(super) fn set_policy(ns: &Namespace, policy: &EspPolicy) -> Result<(), Cause> {
    // Priority 0 comes first, before the policies of other programs for the same machines.
    let info = UserPolicyInfo {
        selector: selector(policy),
        direction: XFRM_POLICY_OUT,
        ..UserPolicyInfo::default()
    };
    let mut template =
        UserTemplate { reqid: policy.reqid, mode: XFRM_MODE_TRANSPORT, ..UserTemplate::default() };
    template.source(&policy.src);
    template.destination(&policy.dst);
    template.protocol(IPPROTO_ESP);
    template.spi(policy.spi);
    let mut m = Message::new(XFRM_MSG_UPDPOLICY, NLM_F_CREATE, &bytes(&info));
    m.bytes(XFRMA_TMPL, &bytes(&template)).bytes(XFRMA_MARK, &mark(policy));
    ns.xfrm(|socket| socket.request(m))
}

pub(super) fn del_policy(ns: &Namespace, policy: &EspPolicy) -> Result<(), Cause> {
    let id = UserPolicyId { selector: selector(policy), index: 0, direction: XFRM_POLICY_OUT };
    let mut m = Message::new(XFRM_MSG_DELPOLICY, 0, &bytes(&id));
    m.bytes(XFRMA_MARK, &mark(policy));
    unless(ns.xfrm(|socket| socket.request(m)), &[libc::ENOENT])
}
