//! Logs of containers.

use std::sync::Arc;

use futures::{StreamExt, stream::BoxStream};
use node::containers::ContainerStatus;
use proto::{error::ApiError, model::ContainerId, pb};
use runtime::{LogLine, LogOptions, Runtime, Stream};

use super::Local;

/// Maximum number of lines sent together; each has at most 16 KiB.
const LINES_AT_ONCE: usize = 128;

impl Local {
    /// Streams a container's log, several lines at a time.
    pub(crate) async fn logs(
        &self,
        id: &ContainerId,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<Vec<pb::LogLine>, ApiError>>, ApiError> {
        let runtime = self.daemon.runtime.clone();
        let lines = match self.daemon.containers.watch(id) {
            // With `follow`, may begin before the container starts. One with `--rm` stays until it was read.
            Some(mut seen) if options.follow => {
                let id = id.clone();
                futures::stream::once(async move {
                    let made = |_: &Arc<ContainerStatus>| runtime.watch(&id).is_ok();
                    let _ = seen.wait_for(|s| made(s) || (s.idle && s.status.is_some())).await;
                    match runtime.logs(&id, options).await {
                        Ok(lines) => lines.inspect(move |_| _ = &seen).boxed(),
                        // The error is reported by the start itself.
                        Err(_) => futures::stream::empty().boxed(),
                    }
                })
                .flatten()
                .boxed()
            }
            Some(_) if runtime.watch(id).is_err() => futures::stream::empty().boxed(),
            _ => runtime.logs(id, options).await?,
        };
        let line = |line: runtime::Result<LogLine>| {
            let LogLine { at: at_nanos, stream, data, partial, unended, details } = line?;
            let (stderr, details) = (stream == Stream::Stderr, (*details).to_owned());
            Ok(pb::LogLine { at_nanos, stderr, data, partial, unended, details })
        };
        Ok(lines.ready_chunks(LINES_AT_ONCE).map(move |lines| lines.into_iter().map(line).collect()).boxed())
    }
}
