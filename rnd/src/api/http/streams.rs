//! Container logs and attaching to containers.

use std::sync::Arc;

use axum::{body::Body, extract::State};
use docker_api::{
    container::{
        detach_keys::DetachKeys,
        frames::{self, Output as To},
        log_line::{self, LogSelection, Origin},
    },
    request::version::ApiVersion,
};
use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use http::{HeaderValue, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use node::containers::ContainerStatus;
use proto::{
    error::ApiError,
    model::{ContainerId, NO_LOG},
};
use runtime::{AttachOptions, Attached, AttachedInput, LogOptions, Output, Runtime};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{oneshot, watch},
};

use super::{
    Answer, Api,
    connection::ClientSocket,
    request::{Key, Params, Version},
    respond,
};

/// Since this API version, framed output has its own media type.
const OWN_MEDIA_TYPE: ApiVersion = ApiVersion::minor(42);

/// Bytes per read.
const CHUNK: usize = 32 << 10;

impl Api {
    /// Whether a container has a terminal.
    fn has_terminal(&self, id: &ContainerId) -> bool {
        match self.daemon.containers.watch(id) {
            Some(seen) => seen.borrow().definition.spec.tty,
            None => self.daemon.runtime.list().into_iter().any(|c| c.record.id == *id && c.record.tty),
        }
    }
}

impl Api {
    fn keeps_no_log(&self, id: &ContainerId) -> bool {
        match (self.daemon.runtime.inspect(id), self.daemon.containers.watch(id)) {
            (Ok(detail), _) => detail.container.record.logging.driver == NO_LOG,
            (Err(_), Some(seen)) => {
                let driver = &seen.borrow().definition.spec.log_driver;
                driver.as_ref().is_some_and(|driver| driver.name == NO_LOG)
            }
            (Err(_), None) => false,
        }
    }
}

/// The media type of a stream.
pub(super) fn media_type(tty: bool, version: ApiVersion) -> &'static str {
    if tty || version < OWN_MEDIA_TYPE { frames::RAW } else { frames::MULTIPLEXED }
}

/// A chunk of output in the client's format.
pub(super) fn piece(tty: bool, to: To, data: Vec<u8>) -> Vec<u8> {
    if tty { data } else { frames::frame(to, &data) }
}

/// Parses rows and columns: `h` and `w`.
pub(super) fn size(query: &Params) -> Result<(u16, u16), ApiError> {
    let number = |name: &str| {
        query.number::<u16>(name)?.ok_or_else(|| {
            ApiError::invalid(format!(
                "invalid resize {name}: strconv.ParseUint: parsing \"\": invalid syntax"
            ))
        })
    };
    Ok((number("h")?, number("w")?))
}

fn log_options(query: &Params) -> Result<LogOptions, ApiError> {
    Ok(LogOptions {
        follow: query.flag("follow"),
        // Like dockerd: anything but a number means all.
        tail: query.text("tail").parse().ok(),
        since: query.time("since")?.unwrap_or_default(),
        until: query.time("until")?.unwrap_or_default(),
    })
}

/// Sends the lines of a container's log.
async fn lines(
    api: &Api,
    id: &ContainerId,
    options: LogOptions,
    shown: LogSelection,
    tty: bool,
) -> Result<impl Stream<Item = Result<Vec<u8>, ApiError>> + Send + 'static, ApiError> {
    let lines = api.local.logs(id, options).await?;
    let origin = Origin { service: "", task: "", node: "" };
    // Whether the last chunk of each output was an incomplete line. Its continuation gets no time stamp.
    let mut open = [false; 2];
    Ok(lines.map(move |lines| {
        let mut pieces = Vec::new();
        for line in &lines? {
            let (to, open) =
                if line.stderr { (To::Stderr, &mut open[1]) } else { (To::Stdout, &mut open[0]) };
            let shown = LogSelection {
                timestamps: shown.timestamps && !*open,
                details: shown.details && !*open,
                ..shown
            };
            *open = line.partial;
            if let Some(text) = log_line::text(line, &origin, shown) {
                pieces.extend(piece(tty, to, text));
            }
        }
        Ok(pieces)
    }))
}

/// `GET /containers/{id}/logs`.
pub async fn logs(State(api): State<Api>, Key(key): Key, Version(version): Version, query: Params) -> Answer {
    let id = api.daemon.containers.resolve(&key)?;
    let (stdout, stderr) = (query.flag("stdout"), query.flag("stderr"));
    if !stdout && !stderr {
        return Err(ApiError::invalid("Bad parameters: you must choose at least one stream").into());
    }
    if api.keeps_no_log(&id) {
        return Err(ApiError::unsupported("configured logging driver does not support reading")
            .help("use rnctl attach, or create the container with another --log-driver")
            .into());
    }
    let shown =
        LogSelection { stdout, stderr, timestamps: query.flag("timestamps"), details: query.flag("details") };
    let tty = api.has_terminal(&id);
    let pieces = lines(&api, &id, log_options(&query)?, shown, tty).await?;
    respond::stream(media_type(tty, version), pieces)
}

/// `POST /containers/{id}/resize`.
pub async fn resize(State(api): State<Api>, Key(key): Key, query: Params) -> Answer {
    let id = api.daemon.containers.resolve(&key)?;
    let (rows, cols) = size(&query)?;
    api.daemon.runtime.resize(&id, rows, cols).await.map_err(ApiError::from)?;
    Ok(axum::response::Response::default())
}

/// The streams that a client wants.
#[derive(Debug, Clone, Copy)]
struct AttachedStreams {
    stdin: bool,
    stdout: bool,
    stderr: bool,
    stream: bool,
    tty: bool,
}

/// `POST /containers/{id}/attach`.
pub async fn attach(
    State(api): State<Api>,
    Key(key): Key,
    Version(version): Version,
    query: Params,
    mut request: Request<Body>,
) -> Answer {
    let id = api.daemon.containers.resolve(&key)?;
    let keys = DetachKeys::parse(query.text("detachKeys"))?;
    if api.daemon.runtime.is_paused(&id) {
        let why = format!("Container {id} is paused, unpause the container before attach");
        return Err(ApiError::conflict(why).into());
    }
    let tty = api.has_terminal(&id);
    let wanted = AttachedStreams {
        stdin: query.flag("stdin"),
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        stream: query.flag("stream"),
        tty,
    };
    let past = if query.flag("logs") {
        let shown =
            LogSelection { stdout: wanted.stdout, stderr: wanted.stderr, timestamps: false, details: false };
        lines(&api, &id, LogOptions::default(), shown, tty).await?.boxed()
    } else {
        stream::empty().boxed()
    };
    // The attachment must be established before the response is sent, because clients then start the container.
    let options = AttachOptions {
        stdin: wanted.stdin && wanted.stream,
        size: api.daemon.containers.console_size(&id).filter(|_| tty),
    };
    let seen = api.daemon.containers.watch(&id);
    let attached = match wanted.stream {
        true => Some(api.daemon.runtime.attach(&id, options).await),
        false => None,
    };
    let keys = (tty && wanted.stdin).then_some(keys);
    let connection = Connection::of(&mut request);
    connection.stream(media_type(tty, version), move |reader, mut writer, mut gone| async move {
        let mut past = past;
        while let Some(Ok(pieces)) = past.next().await {
            if writer.write_all(&pieces).await.is_err() {
                return;
            }
        }
        let attached = match attached {
            Some(attached) => tokio::select! {
                biased;
                attached = attached => attached,
                () = not_started(seen) => return,
                // Input that it has sent is still for the program.
                () = &mut gone, if !wanted.stdin => return,
            },
            None => return,
        };
        if let Ok(Ok(attached)) = attached {
            carry(attached, wanted, keys, reader, writer, gone).await;
        }
    })
}

/// Returns when a start of the container has failed, or the container is gone.
async fn not_started(seen: Option<watch::Receiver<Arc<ContainerStatus>>>) {
    let Some(mut seen) = seen else { return std::future::pending().await };
    let first = seen.borrow_and_update().clone();
    while seen.changed().await.is_ok() {
        let now = seen.borrow_and_update();
        if now.idle && now.status.is_some() && now.status != first.status {
            return;
        }
    }
}

/// Transfers data in both directions until the program has ended, the user has detached, or the client has disconnected.
async fn carry(
    attached: Attached,
    wanted: AttachedStreams,
    keys: Option<DetachKeys>,
    reader: Reader,
    mut writer: Writer,
    gone: Gone,
) {
    let Attached { mut output, input, state: _state } = attached;
    let out = async {
        while let Ok(Some(output)) = output.next().await {
            let (to, data, asked) = match output {
                Output::Stdout(data) => (To::Stdout, data, wanted.stdout),
                Output::Stderr(data) => (To::Stderr, data, wanted.stderr),
            };
            if asked && writer.write_all(&piece(wanted.tty, to, data)).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = out => {}
        () = feed(reader, input, wanted.stdin, keys, gone) => {}
    }
    let _ = writer.shutdown().await;
}

/// Forwards the client's input. Returns when the user types the detach sequence.
async fn feed(
    mut reader: Reader,
    mut input: AttachedInput,
    wanted: bool,
    mut keys: Option<DetachKeys>,
    gone: Gone,
) {
    let mut buffer = vec![0; CHUNK];
    while let Ok(n @ 1..) = reader.read(&mut buffer).await {
        let data = buffer.get(..n).unwrap_or_default();
        if !wanted {
            continue;
        }
        let (passed, detach) = match &mut keys {
            Some(keys) => keys.pass(data),
            None => (data.to_vec(), false),
        };
        let written = input.write(&passed).await;
        if detach {
            return;
        }
        if written.is_err() {
            break;
        }
    }
    if wanted {
        let _ = input.close().await;
    }
    // The remaining output still has to be shown.
    gone.await;
    // The shim ends the output once it has read all of the input.
    drop(input);
    std::future::pending::<()>().await;
}

/// The client's end for reading.
pub(super) type Reader = Box<dyn AsyncRead + Send + Unpin>;
/// The client's end for writing.
pub(super) type Writer = Box<dyn AsyncWrite + Send + Unpin>;
/// Completes when the client has disconnected, even if nothing is sent to it.
pub(super) type Gone = BoxFuture<'static, ()>;

/// A request's connection, which can be upgraded to a raw stream.
pub(super) struct Connection(Option<hyper::upgrade::OnUpgrade>, Option<ClientSocket>);

impl Connection {
    /// Taken from a request before its body is read.
    pub(super) fn of(request: &mut Request<Body>) -> Self {
        let wants = request.headers().contains_key(header::UPGRADE);
        let socket = request.extensions_mut().remove();
        Self(wants.then(|| hyper::upgrade::on(request)), socket)
    }

    /// Upgrades the connection to a raw stream in both directions. A client that has not asked for an upgrade gets the
    /// output as a response body, and cannot send input.
    pub(super) fn stream<F, W>(self, media_type: &'static str, work: W) -> Answer
    where
        F: Future<Output = ()> + Send + 'static,
        W: FnOnce(Reader, Writer, Gone) -> F + Send + 'static,
    {
        let Some(upgrading) = self.0 else {
            let (ours, theirs) = tokio::io::duplex(CHUNK);
            // The body is dropped when the client disconnects.
            let (there, gone) = oneshot::channel::<()>();
            tokio::spawn(work(Box::new(tokio::io::empty()), Box::new(ours), gone.map(drop).boxed()));
            let pieces = tokio_util::io::ReaderStream::new(theirs).inspect(move |_| _ = there.is_closed());
            return respond::stream(media_type, pieces.map(|piece| piece.map(Vec::from)));
        };
        let gone = self.1.map_or_else(|| std::future::pending().boxed(), |socket| socket.hung_up().boxed());
        tokio::spawn(async move {
            // Disconnects are normal.
            let Ok(upgraded) = upgrading.await else { return };
            let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
            work(Box::new(reader), Box::new(writer), gone).await;
        });
        let mut response = axum::response::Response::default();
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("tcp"));
        Ok(response)
    }
}
