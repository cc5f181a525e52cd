//! A client for Docker's Engine API. Usage:
//!
//! ```text
//! let networks: Vec<NetworkInspect> = rn.get(&["networks"]).filters(&filters).json().await?;   // types of docker-api
//! let object: Row = rn.get(&["networks", key]).object().await?;          // with unknown fields, for `inspect`
//! let made: NetworkCreateResponse = rn.post(&["networks", "create"]).body(&request).json().await?;
//! rn.delete(&["networks", key]).flag("force", true).done().await?;       // 304 is success too
//! let mut events = rn.get(&["events"]).maybe("since", since).lines::<EventMessage>().await?;   // events.next().await?
//! let mut output = rn.get(&["containers", id, "logs"]).flag("follow", true).output(tty).await?;  // output.next().await?
//! let (output, input) = rn.post(&["containers", id, "attach"]).upgrade().await?.split(tty);
//! let tar = rn.get(&["containers", id, "export"]).bytes().await?;        // a stream of bytes; `reader()` makes it an AsyncRead
//! rn.put(&["containers", id, "archive"]).query("path", p).stream("application/x-tar", bytes_of(file)).done().await?;
//! ```
//!
//! * Parts of a path are escaped, except for `/`, which image names contain.
//! * A status of 400 and above becomes [`Failure::Daemon`] with Docker's message and a `Kind`: `failure.is_not_found()`.
//! * [`Client::connect`] sends `/_ping` first. [`Client::version`] is the latest version that both sides support.
//!   [`Client::needs`] refuses a command that an older daemon does not support, [`Client::needs_rnd`] one that dockerd does
//!   not.
//! * `next` of lines and of output is cancel safe, so it can be used in `select!`.

mod answer;
mod connection;
pub mod dial_stdio;
mod output;
mod request;
mod ssh;
mod tls;
mod transport;

use std::{pin::pin, time::Duration};

use docker_api::{request::version::ApiVersion, rn::FORWARDS_HEADER};
use http::{Method, header};
use tokio::time::timeout;

pub use self::{
    answer::{ByteStream, JsonLines, Response},
    output::{Input, Pieces, Upgraded, UpgradedReader},
    request::{Request, bytes_of},
};
use self::{connection::Connections, transport::Transport};
use crate::{context::endpoint::Endpoint, exit::Failure, output::error_line};

/// How long a daemon may be silent before the user is told where to look.
const SILENCE: Duration = Duration::from_secs(3);

/// Checks the form of a host.
///
/// # Errors
/// It is not supported.
pub fn check_host(host: &str) -> Result<(), Failure> {
    Transport::of(&Endpoint::new(host, None)).map(drop)
}

/// A client of one daemon.
#[derive(Clone)]
pub struct Client {
    connections: Connections,
    version: ApiVersion,
    is_rnd: bool,
    /// Whether the daemon can pass requests to other nodes.
    forwards: bool,
    /// The node that is to answer.
    node: Option<String>,
    /// The path at which the daemon passes requests to another, which answers them in its own newest version.
    proxy: Option<String>,
}

impl Client {
    /// Connects to the daemon and agrees on an API version.
    ///
    /// # Errors
    /// The host is not valid or cannot be reached, or there is no common version.
    pub async fn connect(endpoint: &Endpoint) -> Result<Self, Failure> {
        let transport = Transport::of(endpoint)?;
        let is_local = matches!(transport, Transport::Unix(_));
        let connections = Connections::new(&endpoint.host, transport);
        let mut client = Self {
            connections,
            version: ApiVersion::OLDEST,
            is_rnd: false,
            forwards: false,
            node: None,
            proxy: None,
        };
        client.negotiate(is_local).await?;
        if let Some(node) = &endpoint.node {
            client = client.on_node(node);
            client.negotiate(false).await?;
        }
        Ok(client)
    }

    /// A client whose requests the daemon passes to this node, by name or id. They fail if the daemon cannot do that.
    pub fn on_node(&self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self.clone() }
    }

    /// A client of the daemon that is behind this path.
    pub fn through(&self, path: &str) -> Self {
        Self { proxy: Some(format!("{}{path}", self.proxy.as_deref().unwrap_or_default())), ..self.clone() }
    }

    /// How many requests to send at the same time. Each has a connection, and sshd refuses more than ten logins at once.
    pub fn parallel_requests(&self) -> usize {
        if self.host().starts_with("ssh://") { 8 } else { 128 }
    }

    /// Checks that the daemon would not carry out a request for another node itself.
    ///
    /// # Errors
    /// It is dockerd, or an earlier release.
    pub fn needs_forwarding(&self) -> Result<(), Failure> {
        if self.forwards {
            return Ok(());
        }
        let what = if self.is_rnd { "an earlier release of rnd" } else { "not rnd" };
        Err(Failure::local(format!(
            "the daemon at {} cannot pass requests to other nodes: it is {what}",
            self.host()
        ))
        .with_help("ask a manager with a current rnd, or the node itself: rnctl -H ssh://NODE"))
    }

    /// Learns what the daemon is and what it supports.
    async fn negotiate(&mut self, is_local: bool) -> Result<(), Failure> {
        let ping = self.ping(is_local).await?;
        let header = |name: &str| ping.headers().get(name).and_then(|value| value.to_str().ok());
        let theirs = header("api-version").and_then(|text| text.parse().ok());
        self.version = theirs.unwrap_or(ApiVersion::OLDEST).min(ApiVersion::NEWEST);
        self.forwards = header(FORWARDS_HEADER).is_some();
        self.is_rnd = header(header::SERVER.as_str()).is_some_and(|server| server.starts_with("rn/"));
        // Read to the end, so that the next request can reuse the connection.
        ping.text().await.map(drop)
    }

    /// systemd keeps the socket open while the daemon starts, so this waits for it, even if it cannot start. Then the user is told where
    /// the reason is.
    async fn ping(&self, is_local: bool) -> Result<Response, Failure> {
        let mut answer = pin!(Request::unversioned(self, Method::GET, "/_ping").send());
        if is_local {
            if let Ok(answer) = timeout(SILENCE, &mut answer).await {
                return answer;
            }
            error_line(&format!(
                "Waiting for the rn daemon at {}. If it does not start, its log says why: journalctl -u rnd",
                self.host()
            ));
        }
        answer.await
    }

    /// The host as given by the user.
    pub fn host(&self) -> &str {
        self.connections.host()
    }

    /// The API version in use.
    pub fn version(&self) -> ApiVersion {
        self.version
    }

    /// Whether the daemon is `rnd` and not `dockerd`.
    pub fn is_rnd(&self) -> bool {
        self.is_rnd
    }

    /// Checks that the daemon is `rnd`.
    ///
    /// # Errors
    /// It is another daemon.
    pub fn needs_rnd(&self, what: &str) -> Result<(), Failure> {
        if self.is_rnd {
            return Ok(());
        }
        Err(Failure::local(format!(
            "{what} needs rnd, but the daemon at {} is not rnd",
            self.connections.host()
        ))
        .with_help("specify rnd's socket with -H or RN_HOST"))
    }

    /// Checks that the daemon is new enough.
    ///
    /// # Errors
    /// It does not support version `1.minor` of the API.
    pub fn needs(&self, minor: u32, what: &str) -> Result<(), Failure> {
        let needed = ApiVersion::minor(minor);
        if self.version >= needed {
            return Ok(());
        }
        // Docker's message.
        Err(Failure::local(format!(
            "{what} requires API version {needed}, but the Docker daemon API version is {}",
            self.version
        )))
    }

    /// A client of the same daemon that keeps an idle connection of its own. Clones share one, so requests that overlap open new
    /// ones all the time, and over ssh each of them is a login.
    pub fn with_own_connection(&self) -> Self {
        Self { connections: self.connections.separate(), ..self.clone() }
    }

    /// Starts a GET request.
    pub fn get(&self, path: &[&str]) -> Request<'_> {
        Request::new(self, Method::GET, path)
    }

    /// Starts a HEAD request.
    pub fn head(&self, path: &[&str]) -> Request<'_> {
        Request::new(self, Method::HEAD, path)
    }

    /// Starts a POST request.
    pub fn post(&self, path: &[&str]) -> Request<'_> {
        Request::new(self, Method::POST, path)
    }

    /// Starts a PUT request.
    pub fn put(&self, path: &[&str]) -> Request<'_> {
        Request::new(self, Method::PUT, path)
    }

    /// Starts a DELETE request.
    pub fn delete(&self, path: &[&str]) -> Request<'_> {
        Request::new(self, Method::DELETE, path)
    }
}
