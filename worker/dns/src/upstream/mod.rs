//! Forwards questions to up to three servers in order, with a cache. Identical questions are merged, each client has a limit,
//! and servers that do not answer are asked last.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsFd,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt, future::BoxFuture, future::Shared};
use hickory_proto::{
    op::{Edns, Message, Query, ResponseCode},
    rr::{Name, RecordType},
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream, UdpSocket},
    sync::{OwnedSemaphorePermit, Semaphore},
};

use super::{
    answer::{self, key},
    cache::{Cache, Dnssec, Key},
    health::{Health, Server},
    resolv_conf::{ResolvConf, SERVERS},
};

/// Settings for forwarding.
#[derive(Debug, Clone)]
pub struct UpstreamConfig {
    /// The host's resolv.conf, which is read again when it changes.
    pub resolv_conf: PathBuf,
    /// Timeout per server, unless that file has one.
    pub timeout: Duration,
    /// How often a server that does not answer is asked, unless that file says so.
    pub attempts: u8,
    /// Concurrent questions of all sandboxes. Beyond that they are refused.
    pub concurrent: usize,
    /// Concurrent questions per sandbox. Beyond that they wait.
    pub per_client: usize,
    /// Waiting questions per sandbox. Beyond that they fail.
    pub waiting: usize,
    /// Number of cached answers.
    pub cache: usize,
}

impl Default for UpstreamConfig {
    /// Timeout and attempts of the C library, and as many concurrent questions as Docker's resolver.
    fn default() -> Self {
        Self {
            resolv_conf: "/etc/resolv.conf".into(),
            timeout: Duration::from_secs(5),
            attempts: 2,
            concurrent: 1024,
            per_client: 64,
            waiting: 1024,
            cache: 4096,
        }
    }
}

/// How long a question waits until fewer of its sandbox are being asked. Resolvers ask again after 5 s.
const WAIT: Duration = Duration::from_secs(5);
/// UDP payload size that we advertise to upstream servers (DNS flag day 2020).
const PAYLOAD: u16 = 1232;

/// Runs a function in a sandbox's network namespace, to open sockets there.
type Enter = dyn Fn(&mut (dyn FnMut() + Send)) -> io::Result<()> + Send + Sync;

/// A sandbox's network, for servers that are in it or only reachable through it.
#[derive(Clone)]
pub struct Inside {
    /// Path of the namespace.
    netns: PathBuf,
    enter: Arc<Enter>,
}

impl std::fmt::Debug for Inside {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.netns.fmt(f)
    }
}

impl Inside {
    /// The network of the namespace at `netns`, in which `enter` runs functions.
    pub fn new(
        netns: PathBuf,
        enter: impl Fn(&mut (dyn FnMut() + Send)) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self { netns, enter: Arc::new(enter) }
    }

    /// Opens a socket there. Its packets are not the program's, so no rule has to be suggested for them.
    fn open<T: AsFd + Send>(&self, open: impl Fn() -> io::Result<T> + Send + Sync) -> io::Result<T> {
        let mut opened = None;
        (self.enter)(&mut || opened = Some(open()))?;
        let socket = opened.ok_or_else(|| io::Error::other("the namespace was not entered"))??;
        network::flows::leave_uncounted(&socket);
        Ok(socket)
    }
}

/// Limits the questions of one sandbox.
#[derive(Debug)]
pub struct Client {
    /// For questions that are being asked or wait for that.
    pending: Arc<Semaphore>,
    /// For questions that are being asked.
    asking: Arc<Semaphore>,
}

impl Default for Client {
    fn default() -> Self {
        let UpstreamConfig { per_client, waiting, .. } = UpstreamConfig::default();
        Self {
            pending: Arc::new(Semaphore::new(per_client + waiting)),
            asking: Arc::new(Semaphore::new(per_client)),
        }
    }
}

/// What a question takes up of its sandbox's limits and of the common one.
type Permits = Arc<[OwnedSemaphorePermit; 3]>;
type Flight = Shared<BoxFuture<'static, Option<Arc<Message>>>>;

/// A question for upstream servers.
#[derive(Clone)]
struct Question {
    query: Query,
    dnssec: Dnssec,
    /// From where it is asked; none = from the host's network.
    inside: Option<Inside>,
    /// How long to wait for a server.
    timeout: Duration,
    attempts: u8,
}

/// Forwards questions for all sandboxes of the node.
pub struct Forwarder {
    config: UpstreamConfig,
    host: Mutex<HostConfig>,
    cache: Mutex<Cache>,
    flights: Mutex<HashMap<Key, Flight>>,
    slots: Arc<Semaphore>,
    health: Mutex<Health>,
}

/// The host's resolv.conf. Its servers are not kept, since the index of their interface may change while the file does not.
#[derive(Default)]
struct HostConfig {
    modified: Option<std::time::SystemTime>,
    text: String,
}

impl Forwarder {
    /// A forwarder with these settings.
    pub fn new(config: UpstreamConfig) -> Self {
        Self {
            host: Mutex::default(),
            cache: Mutex::new(Cache::new(config.cache)),
            flights: Mutex::default(),
            slots: Arc::new(Semaphore::new(config.concurrent)),
            health: Mutex::default(),
            config,
        }
    }

    /// Forwards a request and returns the reply. `servers` empty = the host's. They are asked from the host's network, or
    /// from `inside`.
    pub async fn ask(
        self: &Arc<Self>,
        client: &Client,
        servers: &[SocketAddr],
        inside: Option<&Inside>,
        request: &Message,
    ) -> Message {
        let refuse = |code| answer::reply(request, code);
        let Ok(query) = answer::question(request) else { return refuse(ResponseCode::FormErr) };
        let conf = self.conf(servers);
        let (servers, dnssec) = (conf.servers, Dnssec::of(request));
        if servers.is_empty() {
            return refuse(ResponseCode::ServFail);
        }
        let key = Key {
            name: key(query.name()),
            kind: query.query_type(),
            class: query.query_class(),
            dnssec,
            servers,
            inside: inside.map(|inside| inside.netns.clone()),
        };
        if let Some(found) = self.cache.lock().get(&key, Instant::now()) {
            return dressed(request, found);
        }
        // A sandbox can only use up its own limits, not those of others. Questions beyond them fail instead of being dropped:
        // programs know at once that they should try later, and TCP clients need an answer.
        let Ok(pending) = client.pending.clone().try_acquire_owned() else {
            return refuse(ResponseCode::ServFail);
        };
        let Ok(Ok(share)) = tokio::time::timeout(WAIT, client.asking.clone().acquire_owned()).await else {
            return refuse(ResponseCode::ServFail);
        };
        let Ok(slot) = self.slots.clone().try_acquire_owned() else { return refuse(ResponseCode::Refused) };
        // Kept until both this future and the request that it starts have ended, whichever takes longer.
        let permits = Arc::new([pending, share, slot]);
        let question = Question {
            query: query.clone(),
            dnssec,
            inside: inside.cloned(),
            // Containers have the host's options too, so the next server has to answer before their own timeout ends.
            timeout: conf.timeout.unwrap_or(self.config.timeout) * 4 / 5,
            attempts: conf.attempts.unwrap_or(self.config.attempts),
        };
        match self.flight(key, question, permits.clone()).await {
            Some(found) => dressed(request, (*found).clone()),
            None => refuse(ResponseCode::ServFail),
        }
    }

    /// Whether one of these servers is known to answer. The arguments are those of [`Self::ask`].
    pub fn is_reachable(&self, servers: &[SocketAddr], inside: Option<&Inside>) -> bool {
        let (servers, health) = (self.conf(servers).servers, self.health.lock());
        let netns = inside.map(|inside| &inside.netns);
        servers.into_iter().any(|addr| health.answered(&(addr, netns.cloned())) == Some(true))
    }

    /// The servers in the host's resolv.conf.
    pub fn host_servers(&self) -> Vec<SocketAddr> {
        self.conf(&[]).servers
    }

    /// The servers that have not answered a container's question lately.
    pub fn suspects(&self) -> Vec<Server> {
        self.health.lock().suspects(Instant::now())
    }

    /// Joins a pending request for the same question, or starts one. It runs in a task of its own, so it completes even if
    /// all clients have gone, and keeps its permits until then.
    fn flight(self: &Arc<Self>, key: Key, question: Question, permits: Permits) -> Flight {
        let mut flights = self.flights.lock();
        if let Some(flight) = flights.get(&key) {
            return flight.clone();
        }
        let (me, of) = (Arc::clone(self), key.clone());
        let task = tokio::spawn(async move {
            let found = me.ask_servers(&of, &question).await.map(Arc::new);
            if let Some(found) = &found {
                me.cache.lock().put(of.clone(), found, Instant::now());
            }
            me.flights.lock().remove(&of);
            drop(permits);
            found
        });
        let flight: Flight = async move { task.await.ok().flatten() }.boxed().shared();
        flights.insert(key, flight.clone());
        flight
    }

    async fn ask_servers(self: &Arc<Self>, key: &Key, question: &Question) -> Option<Message> {
        let servers = key.servers.iter().map(|server| (*server, key.inside.clone())).collect();
        let mut left = self.health.lock().order(servers);
        // No client waits to find out whether a silent server is back.
        for server in left.iter().skip(1).filter(|server| self.health.lock().is_due(server, Instant::now())) {
            let (me, server, question) = (Arc::clone(self), server.clone(), question.clone());
            tokio::spawn(async move { me.ask_server(&server, &question).await });
        }
        let mut failure = None;
        for _ in 0..question.attempts {
            for server in std::mem::take(&mut left) {
                match self.ask_server(&server, question).await {
                    Ok(reply) => match reply.metadata.response_code {
                        // Another server may succeed.
                        ResponseCode::ServFail | ResponseCode::Refused => failure = Some(reply),
                        _ => return Some(reply),
                    },
                    // A datagram may have been lost.
                    Err(error) if error.kind() == io::ErrorKind::TimedOut => left.push(server),
                    Err(_) => {}
                }
            }
            if failure.is_some() {
                break;
            }
        }
        failure
    }

    async fn ask_server(&self, server: &Server, question: &Question) -> io::Result<Message> {
        let (addr, sent) = (server.0, Instant::now());
        let result = tokio::time::timeout(question.timeout, ask_one(addr, question)).await;
        let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        self.health.lock().note(server.clone(), result.is_ok(), sent, Instant::now());
        result.inspect_err(|error| tracing::debug!(server = %addr, %error, "upstream"))
    }

    /// The host's resolv.conf, with these servers instead of its own if there are any.
    fn conf(&self, servers: &[SocketAddr]) -> ResolvConf {
        let mut host = self.host.lock();
        let modified = std::fs::metadata(&self.config.resolv_conf).and_then(|m| m.modified()).ok();
        if modified != host.modified || modified.is_none() {
            let text = std::fs::read_to_string(&self.config.resolv_conf).unwrap_or_default();
            *host = HostConfig { modified, text };
        }
        let mut conf = ResolvConf::parse(&host.text);
        if !servers.is_empty() {
            conf.servers = servers.iter().copied().take(SERVERS).collect();
        }
        conf
    }
}

/// Whether a server leaves even a question unanswered for which it needs no other. One to which there is no route costs no time,
/// and does not count. Takes 4.5 s at most.
pub async fn is_silent(server: SocketAddr, inside: Option<Inside>) -> bool {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, PermissionDenied};
    let query = Query::query(Name::from_ascii("localhost.").unwrap_or_default(), RecordType::A);
    let timeout = Duration::from_millis(1500);
    let question = Question { query, dnssec: Dnssec::of(&Message::query()), inside, timeout, attempts: 3 };
    for _ in 0..question.attempts {
        match tokio::time::timeout(timeout, exchange(server, &question, false)).await {
            Err(_) => {}
            Ok(Err(e)) if matches!(e.kind(), ConnectionRefused | HostUnreachable | PermissionDenied) => {}
            Ok(_) => return false,
        }
    }
    true
}

/// Turns an upstream server's message into the reply to this client.
pub(super) fn dressed(request: &Message, mut found: Message) -> Message {
    found.metadata.id = request.metadata.id;
    found.metadata.recursion_desired = request.metadata.recursion_desired;
    found.queries.clone_from(&request.queries);
    found.edns = None;
    found
}

/// Asks one server, and again without EDNS if it may not know that (RFC 6891 section 6.2.2).
async fn ask_one(server: SocketAddr, question: &Question) -> io::Result<Message> {
    let reply = exchange(server, question, true).await?;
    if is_rejection(&reply) { exchange(server, question, false).await } else { Ok(reply) }
}

/// Sends a question by UDP from a new socket with a random port, and by TCP if the answer was truncated.
async fn exchange(server: SocketAddr, question: &Question, with_edns: bool) -> io::Result<Message> {
    let (query, inside) = (&question.query, question.inside.as_ref());
    let mut message = Message::query();
    message.metadata.id = rand::random();
    message.metadata.recursion_desired = true;
    message.metadata.authentic_data = question.dnssec.authentic_data;
    message.metadata.checking_disabled = question.dnssec.checking_disabled;
    message.add_query(query.clone());
    if with_edns {
        let mut edns = Edns::new();
        edns.set_max_payload(PAYLOAD).set_dnssec_ok(question.dnssec.records);
        message.set_edns(edns);
    }
    let bytes = message.to_vec().map_err(io::Error::other)?;

    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = match inside.cloned() {
        None => UdpSocket::bind((any, 0)).await?,
        Some(inside) => {
            let open = move || inside.open(|| std::net::UdpSocket::bind((any, 0)));
            let socket = tokio::task::spawn_blocking(open).await??;
            socket.set_nonblocking(true)?;
            UdpSocket::from_std(socket)?
        }
    };
    // Connected, so that the kernel drops datagrams from other addresses.
    socket.connect(server).await?;
    socket.send(&bytes).await?;
    let mut buffer = vec![0; 4096];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let Ok(reply) = Message::from_vec(buffer.get(..length).unwrap_or_default()) else { continue };
        // A wrong id or question may be a forged answer; the real one may still come.
        if !answers(&reply, message.metadata.id, query) {
            continue;
        }
        if !reply.metadata.truncation {
            return Ok(reply);
        }
        return ask_tcp(server, inside, &bytes, message.metadata.id, query).await;
    }
}

async fn ask_tcp(
    server: SocketAddr,
    inside: Option<&Inside>,
    bytes: &[u8],
    id: u16,
    query: &Query,
) -> io::Result<Message> {
    let mut stream = match inside.cloned() {
        None => TcpStream::connect(server).await?,
        Some(inside) => {
            let socket = move || {
                inside.open(|| if server.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() })
            };
            tokio::task::spawn_blocking(socket).await??.connect(server).await?
        }
    };
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut framed = length.to_be_bytes().to_vec();
    framed.extend_from_slice(bytes);
    stream.write_all(&framed).await?;
    let length = stream.read_u16().await?;
    let mut buffer = vec![0; length.into()];
    stream.read_exact(&mut buffer).await?;
    let reply = Message::from_vec(&buffer).map_err(io::Error::other)?;
    if answers(&reply, id, query) { Ok(reply) } else { Err(io::Error::other("answer to another question")) }
}

/// Whether a server says that it does not understand the message.
fn is_rejection(reply: &Message) -> bool {
    matches!(reply.metadata.response_code, ResponseCode::FormErr | ResponseCode::NotImp)
}

pub(super) fn answers(reply: &Message, id: u16, query: &Query) -> bool {
    let same = |name: &Name| name.eq_ignore_root(query.name());
    reply.metadata.id == id
        && reply.metadata.message_type == hickory_proto::op::MessageType::Response
        && match reply.queries.as_slice() {
            // Some servers do not repeat a question that they do not understand.
            [] => is_rejection(reply) && reply.all_sections().next().is_none(),
            [asked] => same(asked.name()) && asked.query_type() == query.query_type(),
            _ => false,
        }
}

#[cfg(test)]
mod tests;
