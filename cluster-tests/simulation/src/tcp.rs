//! TCP connections: bytes arrive in order, with delay, until one side closes.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use certs::transport::stack::{Accept, ByteStream, Connecting, NetworkStack, SendQueue};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{mpsc, oneshot},
};

use crate::{
    link::SEGMENT,
    net::{Event, Net, RETRANSMISSION},
    site::Flow,
};

/// Bytes in flight in one direction before a writer must wait.
const WINDOW: usize = 256 << 10;

/// Tells the caller that its connection is established or refused.
pub type Dialled = oneshot::Sender<io::Result<End>>;

/// All connections.
#[derive(Default)]
pub struct Connections {
    all: BTreeMap<u64, [Side; 2]>,
    flows: BTreeMap<u64, Flow>,
    made: u64,
}

/// The state of one side of a connection.
#[derive(Default)]
struct Side {
    host: usize,
    /// The process has closed it.
    gone: bool,
    /// Received data that was not read yet.
    ready: VecDeque<u8>,
    /// Data in flight to this side, each piece with its time of arrival; an empty piece is the end of the stream.
    coming: VecDeque<(u64, Vec<u8>)>,
    ended: bool,
    broken: bool,
    reader: Option<Waker>,
    /// The writer on the other side, if it must wait.
    writer: Option<Waker>,
}

impl Side {
    fn under_way(&self) -> usize {
        self.coming.iter().map(|(_, part)| part.len()).sum()
    }

    fn wake(&mut self) {
        for waker in [self.reader.take(), self.writer.take()].into_iter().flatten() {
            waker.wake();
        }
    }
}

/// One end of a connection.
pub struct End {
    net: Net,
    conn: u64,
    side: usize,
}

impl Net {
    /// Requests a connection.
    pub(crate) fn syn(&self, from: usize, at: SocketAddr, dialled: Dialled) {
        let mut inner = self.inner();
        let now = inner.now;
        let Some(flow) = inner.open(from, at) else {
            if !dialled.is_closed() {
                inner.schedule(now + 5 * RETRANSMISSION, Event::Syn { from, addr: at, dialled });
            }
            return;
        };
        let to = flow.arrival.host;
        let due = now + inner.delay(from, to) + inner.delay(to, from);
        let Some(listener) = inner.listener(to, at.port()).cloned() else {
            let end = Err(io::Error::from(io::ErrorKind::ConnectionRefused));
            inner.schedule(due, Event::Connected { flow, end, dialled });
            return;
        };
        inner.connections.made += 1;
        let conn = inner.connections.made;
        let sides = [from, to].map(|host| Side { host, ..Side::default() });
        inner.connections.all.insert(conn, sides);
        inner.connections.flows.insert(conn, flow);
        inner.trace.numbers(&[3, from as u64, to as u64, conn]);
        inner.trace.count("connections", 1);
        let [near, far] = [0, 1].map(|side| End { net: self.clone(), conn, side });
        inner.schedule(due, Event::Connected { flow, end: Ok(near), dialled });
        drop(inner);
        let refused = listener.send((far, flow.arrival.source));
        drop(refused);
    }

    /// Delivers the data that has arrived at one side.
    pub(crate) fn pump(&self, conn: u64, at: usize) {
        let mut inner = self.inner();
        let now = inner.now;
        let Some(sides) = inner.connections.all.get(&conn) else { return };
        let is_over = sides.iter().all(|side| side.gone);
        let flow = inner.connections.flows[&conn];
        if !is_over && !inner.passes(flow, at == 0) {
            // Retransmit until it arrives. If the caller has given up meanwhile, it will say so then.
            inner.schedule(now + RETRANSMISSION, Event::Pump { conn, side: at });
            return;
        }
        let Some(sides) = inner.connections.all.get_mut(&conn) else { return };
        let [first, second] = sides;
        let (here, there) = if at == 0 { (first, second) } else { (second, first) };
        let mut bytes = 0;
        while here.coming.front().is_some_and(|(due, _)| *due <= now) {
            let Some((_, part)) = here.coming.pop_front() else { break };
            bytes += part.len();
            if part.is_empty() {
                here.ended = true;
            } else if here.gone {
                // The process on this side is gone: reset the connection.
                there.broken = true;
            } else {
                here.ready.extend(part);
            }
        }
        here.wake();
        there.wake();
        let over = here.gone && there.gone;
        inner.trace.numbers(&[4, conn, at as u64, bytes as u64]);
        if over {
            inner.connections.all.remove(&conn);
            inner.connections.flows.remove(&conn);
        }
    }

    fn write(&self, conn: u64, side: usize, data: &[u8], waker: Option<&Waker>) -> Poll<io::Result<usize>> {
        let mut inner = self.inner();
        // On a thin link, the beginning of a large write arrives long before its end.
        let data = if inner.bandwidth.is_some() { &data[..data.len().min(2 * SEGMENT)] } else { data };
        let Some(sides) = inner.connections.all.get_mut(&conn) else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        if sides[side].broken {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let (from, to) = (sides[side].host, sides[1 - side].host);
        let far = &mut sides[1 - side];
        if far.under_way() > WINDOW && !data.is_empty() {
            far.writer = waker.cloned();
            return Poll::Pending;
        }
        let last = far.coming.back().map_or(0, |(due, _)| *due);
        let mut due = inner.transmit(from, to, data.len()) + inner.delay(from, to);
        if inner.lost() {
            due += RETRANSMISSION;
            inner.trace.count("segments sent again", 1);
        }
        let due = due.max(last);
        if let Some(sides) = inner.connections.all.get_mut(&conn) {
            sides[1 - side].coming.push_back((due, data.to_vec()));
        }
        inner.schedule(due, Event::Pump { conn, side: 1 - side });
        Poll::Ready(Ok(data.len()))
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let (on, open) = {
            let mut inner = self.net.inner();
            let Some(sides) = inner.connections.all.get_mut(&self.conn) else { return };
            sides[self.side].gone = true;
            let (host, open) = (sides[self.side].host, !sides[1 - self.side].gone);
            (inner.hosts.get(host).is_some_and(|p| p.on), open)
        };
        // A machine without power sends nothing.
        if on && open {
            let _ = self.net.write(self.conn, self.side, &[], None);
        }
    }
}

impl ByteStream for End {
    fn send_queue(&self) -> Option<SendQueue> {
        let inner = self.net.inner();
        let sides = inner.connections.all.get(&self.conn).filter(|sides| !sides[self.side].broken)?;
        let unacknowledged = sides[1 - self.side].under_way();
        Some(SendQueue { unacknowledged, segment: SEGMENT, round_trip: Duration::from_millis(1) })
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inner = self.net.inner();
        let Some(sides) = inner.connections.all.get_mut(&self.conn) else { return Poll::Ready(Ok(())) };
        let side = &mut sides[self.side];
        if !side.ready.is_empty() {
            let count = buffer.remaining().min(side.ready.len());
            let (bytes, _) = side.ready.as_slices();
            let count = count.min(bytes.len());
            buffer.put_slice(&bytes[..count]);
            side.ready.drain(..count);
            return Poll::Ready(Ok(()));
        }
        if side.broken {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if side.ended {
            return Poll::Ready(Ok(()));
        }
        side.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for End {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        if data.is_empty() {
            return Poll::Ready(Ok(0));
        }
        self.net.write(self.conn, self.side, data, Some(cx.waker()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.net.write(self.conn, self.side, &[], None).map_ok(drop)
    }
}

/// The network stack of the current host.
pub struct Hosts(pub Net);

struct Listening(mpsc::UnboundedReceiver<(End, SocketAddr)>);

impl Accept for Listening {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(Box<dyn ByteStream>, SocketAddr)>> {
        match self.0.poll_recv(cx) {
            Poll::Ready(Some((end, from))) => Poll::Ready(Ok((Box::new(end), from))),
            // The host's process has ended, and with it this task.
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

impl NetworkStack for Hosts {
    fn listen(&self, at: SocketAddr) -> io::Result<(Box<dyn Accept>, SocketAddr)> {
        let (tx, rx) = mpsc::unbounded_channel();
        let mut inner = self.0.inner();
        let current = inner.current;
        if let Some(place) = inner.hosts.get_mut(current) {
            place.listener = Some((at, tx));
        }
        Ok((Box::new(Listening(rx)), at))
    }

    fn dial(&self, at: SocketAddr) -> Connecting {
        let (dialled, connected) = oneshot::channel();
        {
            let mut inner = self.0.inner();
            let (from, now) = (inner.current, inner.now);
            inner.schedule(now, Event::Syn { from, addr: at, dialled });
        }
        Box::pin(async move {
            let end = connected.await.map_err(|_| io::Error::from(io::ErrorKind::ConnectionAborted))??;
            Ok(Box::new(end) as Box<dyn ByteStream>)
        })
    }
}
