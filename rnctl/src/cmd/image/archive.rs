//! `import`, `load` and `save`: sends archives to the daemon and receives them.

use std::{io, path::PathBuf, sync::Arc};

use bytes::Bytes;
use clap::Args;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::AsyncRead;

use super::progress;
use crate::{
    api::{Client, Request, Response, bytes_of},
    cmd::file_output,
    exit::Failure,
    output,
};

/// Flags of `import`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl import rootfs.tar hello:1
  tar -C rootfs -c . | rnctl import -c 'CMD [\"/bin/httpd\", \"-f\"]' - hello:1")]
pub struct ImportArgs {
    /// The archive, a tar that may be compressed with gzip, zstd, xz or bzip2: a file, a URL, or '-' for standard input
    file: String,
    /// Name for the image; without one it only has an id
    #[arg(value_name = "NAME[:TAG]", default_value = "", hide_default_value = true)]
    reference: String,
    /// Dockerfile instruction: CMD, ENTRYPOINT, ENV, EXPOSE, LABEL, STOPSIGNAL, USER, WORKDIR; may be repeated
    #[arg(short, long, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// Commit message
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    /// Platform of the image: os/arch[/variant] [default: this machine's]
    #[arg(long, default_value = "", hide_default_value = true)]
    platform: String,
}

/// Flags of `load`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  docker save web:1 db:2 | rnctl load
  rnctl load -i images.tar.gz")]
pub struct LoadArgs {
    /// The archive, a tar that may be compressed with gzip, zstd, xz or bzip2 [default: standard input]
    #[arg(short, long, value_name = "FILE")]
    input: Option<String>,
    /// Print only the names
    #[arg(short, long)]
    quiet: bool,
    /// Platform of the image: os/arch[/variant] [default: this machine's]
    #[arg(long, default_value = "", hide_default_value = true)]
    platform: String,
}

/// Flags of `save`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl save -o images.tar web:1 db:2
  rnctl save web:1 | ssh other rnctl load")]
pub struct SaveArgs {
    /// Write to this file [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Images, by name or id
    #[arg(value_name = "IMAGE", required = true)]
    images: Vec<String>,
}

/// Media type of an archive.
const TAR: &str = "application/x-tar";

async fn open(file: &str) -> Result<Box<dyn AsyncRead + Send + Unpin>, Failure> {
    if file == "-" {
        return Ok(Box::new(tokio::io::stdin()));
    }
    let opened = tokio::fs::File::open(file).await;
    Ok(Box::new(opened.map_err(|e| Failure::local(format!("cannot read {file}: {e}")))?))
}

/// Sends a file, or standard input for `-`, as the body of a request.
pub async fn send_file(request: Request<'_>, file: &str) -> Result<Response, Failure> {
    send(request, bytes_of(open(file).await?), file).await
}

/// Sends an archive as the body of a request. If reading it fails, that is the reported error, and the daemon does not take
/// the archive for complete.
pub(super) async fn send(
    request: Request<'_>,
    bytes: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    file: &str,
) -> Result<Response, Failure> {
    let broken = Arc::new(Mutex::new(None));
    let bytes = noting(bytes, broken.clone());
    let answer = request.stream(TAR, bytes).send().await;
    let why: Option<String> = broken.lock().take();
    match why {
        Some(why) => Err(Failure::local(format!("cannot read {file}: {why}"))),
        None => answer,
    }
}

fn noting<T>(
    stream: impl Stream<Item = io::Result<T>> + Send,
    broken: Arc<Mutex<Option<String>>>,
) -> impl Stream<Item = io::Result<T>> + Send {
    stream.inspect(move |piece| {
        if let Err(error) = piece {
            *broken.lock() = Some(error.to_string());
        }
    })
}

/// `import`.
pub async fn import(rn: &Client, args: ImportArgs) -> Result<(), Failure> {
    let is_remote = args.file.starts_with("http://") || args.file.starts_with("https://");
    let mut request =
        rn.post(&["images", "create"]).query("fromSrc", if is_remote { &args.file } else { "-" });
    request = request.text("platform", &args.platform);
    request = request.text("repo", &args.reference).text("message", &args.message);
    for change in &args.change {
        request = request.query("changes", change);
    }
    let answer = if is_remote { request.send().await } else { send_file(request, &args.file).await };
    let mut lines = answer?.lines::<Value>();
    while let Some(line) = lines.next().await? {
        progress::check(&line)?;
        output::line(line["status"].as_str().unwrap_or_default());
    }
    Ok(())
}

/// `load`: prints the loaded images, as Docker does.
pub async fn load(rn: &Client, args: LoadArgs) -> Result<(), Failure> {
    let file = args.input.as_deref().unwrap_or("-");
    if file == "-" && std::io::IsTerminal::is_terminal(&std::io::stdin()) {
        return Err(Failure::local("requested load from stdin, but stdin is empty"));
    }
    let request = rn.post(&["images", "load"]).query("quiet", 1).text("platform", &args.platform);
    let mut lines = send_file(request, file).await?.lines::<Value>();
    while let Some(line) = lines.next().await? {
        progress::check(&line)?;
        let text = line["stream"].as_str().unwrap_or_default();
        if !args.quiet || text.starts_with("Loaded image") {
            output::emit(text);
        }
    }
    Ok(())
}

/// `save`.
pub async fn save(rn: &Client, args: SaveArgs) -> Result<(), Failure> {
    let target = file_output::Target::of(args.output)?;
    let mut request = rn.get(&["images", "get"]);
    for image in &args.images {
        request = request.query("names", image);
    }
    target.write(request.bytes().await?).await
}
