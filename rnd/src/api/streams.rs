//! Container logs and attaching to containers.

use axum::{body::Body, extract::State};
use docker_api::{
    container::{
        detach_keys::DetachKeys,
        frames::{self, Output as To},
        log_line::{self, LogSelection, Origin},
    },
    request::version::ApiVersion,
};
use futures::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::Request;
use node::{
    engine::Engine,
    stdio::{Attached, AttachedInput, LogOptions, Output},
};
use proto::{error::ApiError, model::ContainerId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    Answer,
    request::{Key, Params, Version},
    respond,
    upgrade::{CHUNK, Connection, Gone, Reader, Writer},
};

/// Since this API version, framed output has its own media type.
const OWN_MEDIA_TYPE: ApiVersion = ApiVersion::minor(42);

/// The media type of a stream.
pub(super) fn media_type(tty: bool, version: ApiVersion) -> &'static str {
    if tty || version < OWN_MEDIA_TYPE { frames::RAW } else { frames::MULTIPLEXED }
}

/// A chunk of output in the client's format.
pub(super) fn encode(raw: bool, output: Output) -> Vec<u8> {
    match output {
        Output::Stdout(data) | Output::Stderr(data) if raw => data,
        Output::Stdout(data) => frames::frame(To::Stdout, &data),
        Output::Stderr(data) => frames::frame(To::Stderr, &data),
    }
}

/// The client's next input, and whether the detach sequence has followed it. None at its end.
pub(super) async fn read_input(
    reader: &mut Reader,
    keys: &mut Option<DetachKeys>,
) -> Option<(Vec<u8>, bool)> {
    let mut data = Vec::with_capacity(CHUNK);
    reader.read_buf(&mut data).await.ok().filter(|n| *n > 0)?;
    Some(match keys {
        Some(keys) => keys.pass(&data),
        None => (data, false),
    })
}

pub(super) fn log_selection(query: &Params) -> Result<LogSelection, ApiError> {
    let (stdout, stderr) = (query.flag("stdout"), query.flag("stderr"));
    if !stdout && !stderr {
        return Err(ApiError::invalid("Bad parameters: you must choose at least one stream"));
    }
    Ok(LogSelection { stdout, stderr, timestamps: query.flag("timestamps"), details: query.flag("details") })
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
    engine: &Engine,
    id: &ContainerId,
    options: LogOptions,
    shown: LogSelection,
    tty: bool,
) -> Result<impl Stream<Item = Result<Vec<u8>, ApiError>> + Send + 'static, ApiError> {
    let lines = engine.stdio().logs(id, options).await?;
    let origin = Origin { service: "", task: "", node: "" };
    // Whether the last chunk of each output was an incomplete line. Its continuation gets no time stamp.
    let mut open = [false; 2];
    Ok(lines.map(move |lines| {
        let mut pieces = Vec::new();
        for line in &lines? {
            let open = &mut open[usize::from(line.stderr)];
            let shown = LogSelection {
                timestamps: shown.timestamps && !*open,
                details: shown.details && !*open,
                ..shown
            };
            *open = line.partial;
            if let Some(text) = log_line::text(line, &origin, shown) {
                let output = if line.stderr { Output::Stderr(text) } else { Output::Stdout(text) };
                pieces.extend(encode(tty, output));
            }
        }
        Ok(pieces)
    }))
}

/// `GET /containers/{id}/logs`.
pub async fn logs(
    State(engine): State<Engine>,
    Key(key): Key,
    Version(version): Version,
    query: Params,
) -> Answer {
    let id = engine.containers().resolve(&key)?;
    let shown = log_selection(&query)?;
    engine.stdio().check_has_log(&id)?;
    let tty = engine.stdio().has_terminal(&id);
    let pieces = lines(&engine, &id, log_options(&query)?, shown, tty).await?;
    respond::stream(media_type(tty, version), pieces)
}

/// `POST /containers/{id}/resize`.
pub async fn resize(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let id = engine.containers().resolve(&key)?;
    engine.stdio().resize(&id, size(&query)?).await?;
    Ok(axum::response::Response::default())
}

/// The streams that a client wants.
#[derive(Debug, Clone, Copy)]
pub(super) struct AttachedStreams {
    pub(super) stdin: bool,
    pub(super) stdout: bool,
    pub(super) stderr: bool,
    /// Without the frames that tell the two outputs apart.
    pub(super) raw: bool,
}

impl AttachedStreams {
    pub(super) fn of(query: &Params, raw: bool) -> Self {
        Self { stdin: query.flag("stdin"), stdout: query.flag("stdout"), stderr: query.flag("stderr"), raw }
    }
}

/// `POST /containers/{id}/attach`.
pub async fn attach(
    State(engine): State<Engine>,
    Key(key): Key,
    Version(version): Version,
    query: Params,
    mut request: Request<Body>,
) -> Answer {
    let id = engine.containers().resolve(&key)?;
    let tty = engine.stdio().has_terminal(&id);
    let attachment = Attachment::open(&engine, &id, &query, AttachedStreams::of(&query, tty)).await?;
    Connection::of(&mut request)
        .stream(media_type(tty, version), |reader, writer, gone| attachment.serve(reader, writer, gone))
}

/// A client's attachment. It is established before the response is sent, because clients then start the container.
pub(super) struct Attachment {
    wanted: AttachedStreams,
    keys: Option<DetachKeys>,
    past: BoxStream<'static, Result<Vec<u8>, ApiError>>,
    /// Waits for the run; none if only past output is wanted.
    live: Option<BoxFuture<'static, Option<Attached>>>,
}

impl Attachment {
    pub(super) async fn open(
        engine: &Engine,
        id: &ContainerId,
        query: &Params,
        wanted: AttachedStreams,
    ) -> Result<Self, ApiError> {
        let keys = DetachKeys::parse(query.text("detachKeys"))?;
        engine.stdio().check_attachable(id)?;
        let past = if query.flag("logs") {
            let shown = LogSelection {
                stdout: wanted.stdout,
                stderr: wanted.stderr,
                timestamps: false,
                details: false,
            };
            lines(engine, id, LogOptions::default(), shown, wanted.raw).await?.boxed()
        } else {
            stream::empty().boxed()
        };
        let live = match query.flag("stream") {
            true => Some(engine.stdio().attach(id, wanted.stdin).await.boxed()),
            false => None,
        };
        let keys = (wanted.stdin && engine.stdio().has_terminal(id)).then_some(keys);
        Ok(Self { wanted, keys, past, live })
    }

    pub(super) async fn serve(mut self, reader: Reader, mut writer: Writer, mut gone: Gone) {
        while let Some(Ok(pieces)) = self.past.next().await {
            if writer.write_all(&pieces).await.is_err() {
                return;
            }
        }
        let Some(live) = self.live else { return };
        let attached = tokio::select! {
            biased;
            attached = live => attached,
            // Input that it has sent is still for the program.
            () = &mut gone, if !self.wanted.stdin => return,
        };
        if let Some(attached) = attached {
            relay(attached, self.wanted, self.keys, reader, writer, gone).await;
        }
    }
}

/// Transfers data in both directions until the program has ended, the user has detached, or the client has disconnected.
async fn relay(
    attached: Attached,
    wanted: AttachedStreams,
    keys: Option<DetachKeys>,
    reader: Reader,
    mut writer: Writer,
    gone: Gone,
) {
    let Attached { mut output, input, mut state } = attached;
    let out = async {
        while let Ok(Some(output)) = output.next().await {
            let asked = if matches!(output, Output::Stdout(_)) { wanted.stdout } else { wanted.stderr };
            if asked && writer.write_all(&encode(wanted.raw, output)).await.is_err() {
                return;
            }
        }
        // Clients ask for the exit code next.
        node::stdio::exit_noted(&mut state).await;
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
    while let Some((data, detach)) = read_input(&mut reader, &mut keys).await {
        if !wanted {
            continue;
        }
        let written = input.write(&data).await;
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
