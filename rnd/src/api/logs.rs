//! Logs of services and tasks.

use axum::extract::State;
use docker_api::{
    container::{
        frames::{self, Output},
        log_line::{self, Lines, LogSelection, Origin},
    },
    request::version::ApiVersion,
};
use futures::{StreamExt, stream};
use proto::{
    error::ApiError,
    pb::{self, LogChunk, LogLine, LogOptions},
};

use super::{
    Answer,
    request::{Key, Params, Version},
    respond,
    streams::{log_selection, media_type},
};
use crate::managers::Managers;

/// `GET /services/{id}/logs`.
pub async fn of_service(
    State(managers): State<Managers>,
    Key(key): Key,
    Version(version): Version,
    query: Params,
) -> Answer {
    let shown = log_selection(&query)?;
    let service = managers.service(key).await?;
    let request = pb::LogsRequest {
        service: service.id.to_string(),
        task: String::new(),
        options: Some(options(&query)?),
    };
    answer(&managers, request, &query, shown, service.spec.task.container.tty, version).await
}

/// `GET /tasks/{id}/logs`.
pub async fn of_task(
    State(managers): State<Managers>,
    Key(key): Key,
    Version(version): Version,
    query: Params,
) -> Answer {
    let shown = log_selection(&query)?;
    let task = managers.task(key).await?;
    let request = pb::LogsRequest {
        service: String::new(),
        task: task.id.to_string(),
        options: Some(options(&query)?),
    };
    answer(&managers, request, &query, shown, task.spec.container.tty, version).await
}

/// Time range and number of lines.
pub(super) fn options(query: &Params) -> Result<LogOptions, ApiError> {
    let tail = match query.text("tail") {
        "" | "all" => -1,
        // A negative number also means all.
        text => text
            .parse::<i64>()
            .map_err(|_| {
                ApiError::invalid(format!("tail value must be a positive integer or \"all\", not {text:?}"))
            })?
            .max(-1),
    };
    Ok(LogOptions {
        follow: query.flag("follow"),
        tail,
        since: 0,
        since_nanos: query.time("since")?.unwrap_or_default(),
        until_nanos: query.time("until")?.unwrap_or_default(),
    })
}

/// A log stream to a client.
struct Log {
    shown: LogSelection,
    /// Lines are sent unmodified, because the task has a terminal. Otherwise in frames that tell stdout and stderr apart.
    raw: bool,
    /// Whether the client continues to read after an error.
    attentive: bool,
    lines: Lines<Source>,
    /// Errors so far.
    errors: Vec<String>,
}

/// Origin of a line: service, task and node.
type Source = (String, String, String);

async fn answer(
    managers: &Managers,
    request: pb::LogsRequest,
    query: &Params,
    shown: LogSelection,
    tty: bool,
    version: ApiVersion,
) -> Answer {
    let attentive = query.flag("pieces");
    let raw = tty && !attentive;
    let log = Log { shown, raw, attentive, lines: Lines::default(), errors: Vec::new() };
    let chunks = managers.logs().subscribe(request).await?.into_inner().boxed();
    let pieces = stream::unfold(Some((chunks, log)), |state| async move {
        let (mut chunks, mut log) = state?;
        Some(match chunks.next().await {
            Some(Ok(chunk)) => (log.take(chunk), Some((chunks, log))),
            Some(Err(status)) => {
                let failure = log.send_error(ApiError::from(status).message);
                (failure, Some((stream::empty().boxed(), log)))
            }
            None => (log.end(), None),
        })
    });
    let pieces = pieces.flat_map(|pieces| stream::iter(pieces.into_iter().map(Ok::<_, !>)));
    respond::stream(media_type(raw, version), pieces)
}

impl Log {
    fn take(&mut self, chunk: LogChunk) -> Vec<Vec<u8>> {
        let source = (chunk.service_id, chunk.task_id, chunk.node_id);
        let mut pieces = Vec::new();
        for piece in chunk.lines {
            let line = self.lines.join(&source, piece);
            pieces.extend(line.and_then(|line| self.piece(&source, &line)));
        }
        if !chunk.error.is_empty() {
            pieces.extend(self.send_error(chunk.error));
        }
        pieces
    }

    /// A line in the client's format; none if the client does not want that output.
    fn piece(&self, (service, task, node): &Source, line: &LogLine) -> Option<Vec<u8>> {
        let text = log_line::text(line, &Origin { service, task, node }, self.shown)?;
        let output = if line.stderr { Output::Stderr } else { Output::Stdout };
        Some(if self.raw { text } else { frames::frame(output, &text) })
    }

    /// Handles an error, for instance a node that does not answer. Docker's clients stop reading at an error, so they get it
    /// last.
    fn send_error(&mut self, error: String) -> Vec<Vec<u8>> {
        if self.attentive {
            return vec![frames::frame(Output::Failure, error.as_bytes())];
        }
        self.errors.push(error);
        Vec::new()
    }

    fn end(mut self) -> Vec<Vec<u8>> {
        let open = std::mem::take(&mut self.lines).rest();
        let mut pieces: Vec<_> = open.filter_map(|(source, line)| self.piece(&source, &line)).collect();
        if !self.errors.is_empty() && !self.raw {
            let failure = format!("Error grabbing logs: {}\n", self.errors.join("; "));
            pieces.push(frames::frame(Output::Failure, failure.as_bytes()));
        }
        pieces
    }
}
