//! Netlink sockets. The kernel answers within the system call, so a request never waits for anything but the kernel's own
//! work.

use std::{
    cell::Cell,
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    time::Duration,
};

use netlink_sys::{Socket as Raw, SocketAddr};
use nix::sys::socket::{setsockopt, sockopt};
use rustix::{buffer::spare_capacity, net::RecvFlags};

use super::{
    abi::*,
    wire::{Message, Received, attrs, messages, text, u32_at},
};
use crate::error::Cause;

/// Receive buffer: the kernel sends at most 32 KiB of a dump at a time (`netlink_recvmsg`).
const ROOM: usize = 64 * 1024;
/// Size of the send buffer; a batch of thousands of elements is larger than the default of 208 KiB.
const SEND_BUFFER: usize = 8 << 20;
/// How often to repeat a dump during which the kernel's tables changed.
const DUMP_TRIES: u32 = 20;
/// The pause between the tries grows by this, so that they outlast a burst of changes.
const DUMP_PAUSE: Duration = Duration::from_millis(1);

thread_local! {
    /// A node has two sockets for each namespace, and nearly all of them are idle.
    static RECEIVE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Repeats a dump until it is not torn. A torn one may lack any object, which a planner would then create again or give away.
fn until_whole<T>(mut dump: impl FnMut() -> Result<Option<T>, Cause>) -> Result<T, Cause> {
    for tried in 0..DUMP_TRIES {
        std::thread::sleep(DUMP_PAUSE * tried.saturating_sub(1));
        if let Some(whole) = dump()? {
            return Ok(whole);
        }
    }
    let detail = Some("the kernel's list has changed each time that it was read".to_owned());
    Err(Cause::Refused { error: io::Error::from_raw_os_error(nix::libc::EAGAIN), detail })
}

/// A netlink socket; it stays in the namespace in which it was opened.
#[derive(Debug)]
pub(crate) struct Socket {
    raw: Raw,
    seq: u32,
    /// Its address, by which notifications name it.
    pub(crate) port: u32,
    /// How many nftables transactions were committed by this socket, or on its behalf. Wraps around.
    pub(crate) commits: u32,
}

impl Socket {
    /// Opens a socket in the calling thread's namespace. `protocol` is `NETLINK_ROUTE`, `NETLINK_NETFILTER` or the like.
    pub(crate) fn open(protocol: i32) -> io::Result<Self> {
        let raw = Raw::new(protocol)?;
        let port = raw.bind_auto()?.port_number();
        raw.connect(&SocketAddr::new(0, 0))?;
        raw.set_ext_ack(true)?;
        raw.set_cap_ack(true)?;
        if protocol == libc::NETLINK_ROUTE {
            raw.set_netlink_strict_chk(true)?;
        }
        // In a user namespace, the machine's `wmem_max` is the limit.
        let _ = setsockopt(&raw, sockopt::SndBufForce, &SEND_BUFFER)
            .or_else(|_| setsockopt(&raw, sockopt::SndBuf, &SEND_BUFFER));
        Ok(Self { raw, seq: 0, port, commits: 0 })
    }

    /// Goes on with a socket that another process has opened by [`Self::open`], and that may have died before it read an answer.
    pub(crate) fn inherit(fd: OwnedFd) -> io::Result<Self> {
        let (raw, mut unread) = (Raw::from(fd), Vec::with_capacity(ROOM));
        while read_queued(&raw, &mut unread).is_ok() {}
        Ok(Self { port: raw.local_addr()?.port_number(), raw, seq: 0, commits: 0 })
    }

    pub(crate) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.raw.as_fd().try_clone_to_owned()
    }

    /// Sends a request and waits for the acknowledgement.
    pub(crate) fn request(&mut self, mut message: Message) -> Result<(), Cause> {
        message.check()?;
        message.flag(NLM_F_REQUEST | NLM_F_ACK);
        let seq = self.next();
        self.send(message.finish(seq))?;
        self.answers(seq, |_| Ok(()))
    }

    /// Requests one object.
    pub(crate) fn get(
        &mut self,
        mut message: Message,
        each: impl FnMut(Received<'_>) -> Result<(), Cause>,
    ) -> Result<(), Cause> {
        message.check()?;
        message.flag(NLM_F_REQUEST | NLM_F_ACK);
        let seq = self.next();
        self.send(message.finish(seq))?;
        self.answers(seq, each)
    }

    /// Lists all objects of a kind; repeats the request if they changed meanwhile.
    pub(crate) fn dump<T>(
        &mut self,
        mut message: Message,
        mut each: impl FnMut(Received<'_>) -> Result<Option<T>, Cause>,
    ) -> Result<Vec<T>, Cause> {
        message.check()?;
        message.flag(NLM_F_REQUEST | NLM_F_DUMP);
        until_whole(|| {
            let (mut found, mut torn) = (Vec::new(), false);
            let seq = self.next();
            self.send(message.finish(seq))?;
            self.answers(seq, |m| {
                torn |= m.flags & NLM_F_DUMP_INTR != 0;
                if m.kind != NLMSG_DONE {
                    found.extend(each(m)?);
                }
                Ok(())
            })?;
            Ok((!torn).then_some(found))
        })
    }

    /// Sends nftables changes as one transaction: all are applied, or none.
    pub(crate) fn transaction(&mut self, changes: Vec<Message>) -> Result<(), Cause> {
        let edge = |kind| Message::new(kind, NLM_F_REQUEST, &nfgen(AF_UNSPEC, NFTABLES_RES_ID));
        let first = self.next();
        let mut out = Vec::with_capacity(changes.iter().map(Message::len).sum::<usize>() + 64);
        out.extend_from_slice(edge(NFNL_MSG_BATCH_BEGIN).finish(first));
        let count = changes.len();
        let mut last = first;
        for (i, mut change) in changes.into_iter().enumerate() {
            last = self.next();
            change.flag(NLM_F_REQUEST | if i + 1 == count { NLM_F_ACK } else { 0 });
            out.extend_from_slice(change.finish(last));
        }
        let end = self.next();
        out.extend_from_slice(edge(NFNL_MSG_BATCH_END).finish(end));
        self.send(&out)?;
        // The kernel answers each refused change in order, then acknowledges the last one even if nothing was committed. If
        // it refuses the whole batch, the only answer has the number of the first message.
        let mut refused = None;
        self.receive(|m| {
            if m.kind != NLMSG_ERROR || m.seq.wrapping_sub(first) > end - first {
                return false;
            }
            if let Err(cause) = acknowledgement(m) {
                refused.get_or_insert(cause);
            }
            m.seq == last || m.seq == first
        })?;
        self.commits = self.commits.wrapping_add(refused.is_none().into());
        refused.map_or(Ok(()), Err)
    }

    fn next(&mut self) -> u32 {
        self.seq = self.seq.wrapping_add(1);
        self.seq
    }

    fn send(&self, bytes: &[u8]) -> Result<(), Cause> {
        self.raw.send(bytes, 0).map_err(Cause::system("netlink send")).map(drop)
    }

    /// Passes messages to `is_last` until it returns true.
    fn receive(&self, mut is_last: impl FnMut(Received<'_>) -> bool) -> Result<(), Cause> {
        let mut buffer = RECEIVE_BUFFER.take();
        buffer.reserve_exact(ROOM.saturating_sub(buffer.len()));
        let outcome = loop {
            match read_datagram(&self.raw, &mut buffer, RecvFlags::empty()) {
                Ok(()) if messages(&buffer).any(&mut is_last) => break Ok(()),
                Ok(()) => {}
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => break Err(Cause::system("netlink receive")(e)),
            }
        };
        RECEIVE_BUFFER.set(buffer);
        outcome
    }

    /// Passes each answer to `seq` to `each`, up to the last. Late answers to an earlier, abandoned request are skipped.
    fn answers(
        &mut self,
        seq: u32,
        mut each: impl FnMut(Received<'_>) -> Result<(), Cause>,
    ) -> Result<(), Cause> {
        let mut outcome = Ok(());
        self.receive(|m| {
            if m.seq != seq {
                return false;
            }
            // After an error, read the remaining answers too, or they would be taken for answers to the next request.
            if outcome.is_ok() {
                outcome = match m.kind {
                    NLMSG_ERROR => acknowledgement(m),
                    // If a dump fails midway, the error is here.
                    NLMSG_DONE if (u32_at(m.payload, 0) as i32) < 0 => {
                        Err(refusal(u32_at(m.payload, 0) as i32, None))
                    }
                    _ => each(m),
                };
            }
            matches!(m.kind, NLMSG_ERROR | NLMSG_DONE)
        })?;
        outcome
    }
}

impl AsRawFd for Socket {
    fn as_raw_fd(&self) -> std::os::fd::RawFd {
        self.raw.as_raw_fd()
    }
}

/// Replaces the content of `room` by the next datagram, up to its capacity. The socket's own method needs memory that was written
/// before, which would then count as used.
fn read_datagram(socket: &Raw, room: &mut Vec<u8>, flags: RecvFlags) -> io::Result<()> {
    room.clear();
    rustix::net::recv(socket, spare_capacity(room), flags)?;
    Ok(())
}

/// Reads a datagram of notifications into `room`, without waiting for one.
pub(crate) fn read_queued(socket: &Raw, room: &mut Vec<u8>) -> io::Result<()> {
    read_datagram(socket, room, RecvFlags::DONTWAIT)
}

/// `struct nfgenmsg`.
pub(crate) fn nfgen(family: u8, res_id: u16) -> [u8; 4] {
    let id = res_id.to_be_bytes();
    [family, 0, id[0], id[1]]
}

fn refusal(code: i32, detail: Option<String>) -> Cause {
    Cause::Refused { error: io::Error::from_raw_os_error(-code), detail }
}

fn acknowledgement(m: Received<'_>) -> Result<(), Cause> {
    let code = u32_at(m.payload, 0) as i32;
    if code == 0 {
        return Ok(());
    }
    // The error number, the header of the refused message (without its body), then attributes.
    let detail = (m.flags & NLM_F_ACK_TLVS != 0)
        .then(|| attrs(m.payload, 20).find(|(kind, _)| *kind == NLMSGERR_ATTR_MSG).map(|(_, v)| text(v)))
        .flatten();
    Err(refusal(code, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torn_dump_is_repeated_and_never_returned() {
        let mut dumps = [None, None, Some("whole")].into_iter();
        assert_eq!(until_whole(|| Ok(dumps.next().flatten())).ok(), Some("whole"));
        assert!(until_whole(|| Ok(None::<()>)).is_err());
    }
}
