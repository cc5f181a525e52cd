//! `build`: sends a context to the daemon's builder, and shows its progress.

mod context;
mod secret;

use std::{
    collections::BTreeMap,
    io::{self, BufWriter, Cursor, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use clap::Args;
use docker_api::image::auth;
use futures::Stream;
use proto::model::Ulimit;
use serde_json::{Value, json};
use tokio::{io::AsyncReadExt, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;

use self::context::Context;
use super::{
    ContentTrustFlags, archive,
    progress::{self, Display},
};
use crate::{
    api::{Client, JsonLines, Request, Response, bytes_of},
    config::Config,
    credentials::Credentials,
    exit::Failure,
    output,
    parse::{container::memory_swap, keyval, units},
    proxies,
};

/// Flags of `build`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl build -t web:1 .
  rnctl build -f deploy/Dockerfile --target test --build-arg VERSION=2 .
  rnctl build -t web:1 https://git.example.com/web.git#main:server")]
pub struct BuildArgs {
    /// A directory; the address of a Git repository, an archive or a Dockerfile; '-' for one of the latter two on standard input
    #[arg(value_name = "PATH|URL|-")]
    context: String,
    /// Name for the image; may be repeated
    #[arg(short, long, value_name = "NAME[:TAG]")]
    tag: Vec<String>,
    /// The Dockerfile, or '-' for standard input [default: PATH/Dockerfile]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Value for an ARG; without one, that of your environment; may be repeated
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,
    /// Secret for RUN --mount=type=secret: id=ID[,src=FILE|,env=VARIABLE]; may be repeated
    #[arg(long, value_name = "SPEC")]
    secret: Vec<String>,
    /// The stage to build, with those that it uses
    #[arg(long, value_name = "STAGE")]
    target: Option<String>,
    /// Label for the image; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::label)]
    label: Vec<(String, String)>,
    /// Run all steps, even those that an earlier build has run
    #[arg(long)]
    no_cache: bool,
    /// Reuse only the steps of this image; may be repeated
    #[arg(long, value_name = "IMAGE", value_delimiter = ',')]
    cache_from: Vec<String>,
    /// Pull base images even if they are here
    #[arg(long)]
    pull: bool,
    /// Platform of the image: os/arch[/variant] [default: this machine's]
    #[arg(long)]
    platform: Option<String>,
    /// Print only the image's id
    #[arg(short, long)]
    quiet: bool,
    /// Write the image's id to this file
    #[arg(long, value_name = "FILE")]
    iidfile: Option<PathBuf>,
    #[command(flatten)]
    steps: StepFlags,
    #[command(flatten)]
    _usual: UsualFlags,
    #[command(flatten)]
    _trust: ContentTrustFlags,
}

/// The containers that run the steps.
#[derive(Debug, Args)]
#[command(next_help_heading = "Containers of RUN")]
struct StepFlags {
    /// Their network [default: bridge]
    #[arg(long)]
    network: Option<String>,
    /// Add a line to /etc/hosts; may be repeated
    #[arg(long, value_name = "HOST:IP", value_parser = units::host)]
    add_host: Vec<String>,
    /// Memory limit
    #[arg(short, long, value_name = "BYTES", value_parser = units::memory)]
    memory: Option<u64>,
    /// Limit on memory and swap together; -1 for unlimited swap
    #[arg(long, value_name = "BYTES", value_parser = memory_swap)]
    memory_swap: Option<i64>,
    /// Share of the CPUs, relative to other containers
    #[arg(short, long, value_name = "NUMBER")]
    cpu_shares: Option<u64>,
    /// The period of --cpu-quota, in microseconds
    #[arg(long, value_name = "NUMBER")]
    cpu_period: Option<u64>,
    /// CPU time in each period, in microseconds
    #[arg(long, value_name = "NUMBER")]
    cpu_quota: Option<i64>,
    /// The CPUs to use: 0-3,6
    #[arg(long, value_name = "LIST")]
    cpuset_cpus: Option<String>,
    /// The memory nodes to use: 0-1
    #[arg(long, value_name = "LIST")]
    cpuset_mems: Option<String>,
    /// Size of /dev/shm
    #[arg(long, value_name = "BYTES", value_parser = units::memory)]
    shm_size: Option<u64>,
    /// Resource limit; may be repeated
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = units::ulimit)]
    ulimit: Vec<Ulimit>,
}

/// Flags of `docker build` that ask for what always happens here, or only concern looks and speed.
#[derive(Debug, Args)]
struct UsualFlags {
    #[arg(long = "rm", hide = true)]
    _rm: bool,
    #[arg(long = "force-rm", hide = true)]
    _force_rm: bool,
    #[arg(long = "load", hide = true)]
    _load: bool,
    #[arg(long = "compress", hide = true)]
    _compress: bool,
    #[arg(long = "progress", hide = true)]
    _progress: Option<String>,
}

impl StepFlags {
    fn add_to<'a>(&self, mut request: Request<'a>) -> Request<'a> {
        for (address, name) in self.add_host.iter().filter_map(|line| line.split_once(' ')) {
            request = request.query("extrahosts", format!("{name}:{address}"));
        }
        let ulimits = self.ulimit.iter().map(|u| json!({"Name": u.name, "Soft": u.soft, "Hard": u.hard}));
        request
            .query_opt("networkmode", self.network.as_ref())
            .query_opt("memory", self.memory)
            .query_opt("memswap", self.memory_swap)
            .query_opt("cpushares", self.cpu_shares)
            .query_opt("cpuperiod", self.cpu_period)
            .query_opt("cpuquota", self.cpu_quota)
            .query_opt("cpusetcpus", self.cpuset_cpus.as_ref())
            .query_opt("cpusetmems", self.cpuset_mems.as_ref())
            .query_opt("shmsize", self.shm_size)
            .query("ulimits", Value::from_iter(ulimits))
    }
}

impl BuildArgs {
    /// The request without its context.
    fn request<'a>(&self, rn: &'a Client) -> Result<Request<'a>, Failure> {
        let given = keyval::environment(&self.build_arg, |name| std::env::var(name).ok());
        let mut given = given.map_err(|why| Failure::usage("build", why))?;
        proxies::of_daemon(Config::load().proxies.as_ref(), rn.host()).add_to(&mut given);
        let arguments: BTreeMap<&str, &str> = given.iter().filter_map(|text| text.split_once('=')).collect();
        let mut request = self.tag.iter().fold(rn.post(&["build"]), |request, name| request.query("t", name));
        if !self.secret.is_empty() {
            rn.needs_rnd("build --secret")?;
            request = request.header(docker_api::build::SECRETS, &secret::header(&self.secret)?);
        }
        Ok(self
            .steps
            .add_to(request)
            .header("x-registry-config", &auth::encode(&Credentials::load()?.all()))
            .query("buildargs", json!(arguments))
            .query("labels", json!(keyval::map(&self.label)))
            .query("cachefrom", json!(self.cache_from))
            .query_opt("target", self.target.as_ref())
            .query_opt("platform", self.platform.as_ref())
            .flag("nocache", self.no_cache)
            .flag("pull", self.pull)
            .flag("forcerm", true))
    }

    async fn send(&self, request: Request<'_>) -> Result<Response, Failure> {
        let file = self.file.as_deref();
        let named = file.map(Path::display);
        let is_remote =
            |text: &str| text.contains("://") || text.starts_with("git@") || text.starts_with("github.com/");
        let context = match self.context.as_str() {
            dir if dir != "-" && (Path::new(dir).is_dir() || !is_remote(dir)) => {
                Context::of_dir(Path::new(dir), file)?
            }
            _ if file == Some(Path::new("-")) => {
                return Err(Failure::usage("build", "--file - requires a directory as the context"));
            }
            "-" => {
                let unread = |error| Failure::local(format!("cannot read standard input: {error}"));
                let (mut input, mut head) = (tokio::io::stdin(), Vec::new());
                (&mut input).take(512).read_to_end(&mut head).await.map_err(unread)?;
                if context::is_archive(&head) {
                    let bytes = bytes_of(Cursor::new(head).chain(input));
                    return archive::send(request.query_opt("dockerfile", named), bytes, "standard input")
                        .await;
                }
                if file.is_some() {
                    return Err(Failure::usage(
                        "build",
                        "ambiguous Dockerfile source: both standard input and --file",
                    ));
                }
                input.read_to_end(&mut head).await.map_err(unread)?;
                Context::of_dockerfile(head)
            }
            remote => return request.query("remote", remote).query_opt("dockerfile", named).send().await,
        };
        archive::send(request.query("dockerfile", &context.dockerfile), tar_of(context), "the build context")
            .await
    }
}

/// Runs `build`.
pub async fn build(rn: &Client, args: BuildArgs) -> Result<(), Failure> {
    let lines = args.send(args.request(rn)?).await?.lines();
    let id = follow(lines, args.quiet).await?;
    if args.quiet {
        output::line(&id);
    }
    let Some(path) = &args.iidfile else { return Ok(()) };
    let written = std::fs::File::create(path).and_then(|mut file| file.write_all(id.as_bytes()));
    written.map_err(|error| Failure::local(format!("cannot write {}: {error}", path.display())))
}

/// Shows the progress and returns the image's id. If `quiet`, the steps' output is only shown after a failure.
async fn follow(mut lines: JsonLines<Value>, quiet: bool) -> Result<String, Failure> {
    let (mut display, mut held, mut id) = (Display::default(), String::new(), None);
    while let Some(line) = lines.next().await? {
        if let Err(failure) = progress::check(&line) {
            output::bytes(true, output::printable(&held).as_bytes());
            let Some(code) = line["errorDetail"]["code"].as_i64().and_then(|code| i32::try_from(code).ok())
            else {
                return Err(failure);
            };
            output::error_line(line["error"].as_str().unwrap_or_default());
            return Err(Failure::Code(code));
        }
        id = line["aux"]["ID"].as_str().map(str::to_owned).or(id);
        // The daemon colours what a step writes to standard error.
        match line["stream"].as_str().map(|text| text.replace("\u{1b}[91m", "").replace("\u{1b}[0m", "")) {
            Some(text) if quiet => held += &text,
            Some(text) => output::emit(&text),
            None if quiet => {}
            None => display.line(&line),
        }
    }
    id.ok_or_else(|| Failure::local("the build has ended without an image"))
}

/// Writes the tar on another thread while it is sent.
fn tar_of(context: Context) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    struct Pieces(mpsc::Sender<io::Result<Bytes>>);
    impl Write for Pieces {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            self.0.blocking_send(Ok(Bytes::copy_from_slice(data))).map_err(io::Error::other)?;
            Ok(data.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let (sender, receiver) = mpsc::channel(8);
    std::thread::spawn(move || {
        if let Err(error) = context.write(BufWriter::with_capacity(64 << 10, Pieces(sender.clone()))) {
            let _ = sender.blocking_send(Err(error));
        }
    });
    ReceiverStream::new(receiver)
}
