//! Sends lines to a log plugin.

use std::{io, sync::Arc};

use plugin::{LinePart, LogEntry, LogStream, Plugins};
use serde_json::json;

use super::split_lines::{Part, SplitLines};
use crate::{ContainerRecord, LogLine};

pub struct Client {
    plugins: Plugins,
    record: Arc<ContainerRecord>,
    stream: Option<LogStream>,
    split: SplitLines,
}

impl Client {
    pub fn new(plugins: Plugins, record: Arc<ContainerRecord>) -> Self {
        Self { plugins, record, stream: None, split: SplitLines::default() }
    }

    /// A plugin that has been restarted gets a new stream.
    pub async fn send(&mut self, line: &LogLine) -> io::Result<()> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self
                .plugins
                .log(&self.record.logging.driver, &describe(&self.record))
                .await
                .map_err(io::Error::other)?,
        };
        let source = if line.stream == shim_wire::Stream::Stderr { "stderr" } else { "stdout" };
        let nanos = i64::try_from(line.at).unwrap_or(i64::MAX);
        let part = self.split.part(line);
        let described =
            |part: &Part| LinePart { last: !line.partial, id: part.id.to_string(), ordinal: part.ordinal };
        let (source, partial) = (source.to_owned(), part.is_some());
        stream
            .send(&LogEntry {
                source,
                nanos,
                line: line.data.clone(),
                partial,
                part: part.as_ref().map(described),
            })
            .await?;
        self.split.note_sent(line, part);
        self.stream = Some(stream);
        Ok(())
    }

    pub async fn close(self) {
        if let Some(stream) = self.stream {
            stream.close().await;
        }
    }
}

fn describe(record: &ContainerRecord) -> serde_json::Value {
    let created =
        chrono::DateTime::from_timestamp_millis(i64::try_from(record.created_at).unwrap_or_default());
    json!({
        "Config": record.logging.options,
        "ContainerID": record.id,
        "ContainerName": format!("/{}", record.name),
        "ContainerEntrypoint": record.command.first(),
        "ContainerArgs": record.command.get(1..),
        "ContainerImageID": record.image_id,
        "ContainerImageName": record.image,
        "ContainerCreated": created.unwrap_or_default().to_rfc3339(),
        "ContainerEnv": record.env,
        "ContainerLabels": record.labels,
        "DaemonName": "docker",
    })
}
