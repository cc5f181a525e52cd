//! `trace`.

use clap::{Args, ValueEnum};
use docker_api::trace::{Hop, Trace, TraceRequest, Verdict};

use crate::{api::Client, exit::Failure, output};

/// Flags of `trace`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl trace web db:5432
  rnctl trace web.2 10.0.1.7:53/udp
  rnctl trace host2:8080 web
The exit code is 0 if the connection arrives, else 1.")]
pub struct TraceArgs {
    /// A container, a service, SERVICE.SLOT, or a published port: NODE:PORT, or :PORT on this machine
    #[arg(value_name = "FROM")]
    from: String,
    /// A name or an address; without a port, the lowest on which it listens. Optional after a published port
    #[arg(value_name = "TO[:PORT]")]
    to: Option<String>,
    /// For a published port: whether a client with this address may connect
    #[arg(long, value_name = "ADDRESS")]
    client: Option<std::net::IpAddr>,
    /// How to print the hops
    #[arg(long, value_enum, default_value = "text")]
    format: Format,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Text,
    Json,
}

/// `trace`.
pub async fn run(rn: &Client, args: TraceArgs) -> Result<(), Failure> {
    rn.needs_rnd("\"trace\"")?;
    let request = TraceRequest { from: args.from, to: args.to.unwrap_or_default(), client: args.client };
    let trace: Trace = match rn.post(&["rn", "trace"]).body(&request).json().await {
        Err(failure) if failure.is_too_old() => {
            return Err(Failure::local(format!("the daemon at {} is too old for trace", rn.host()))
                .with_help("upgrade it"));
        }
        answer => answer?,
    };
    match args.format {
        Format::Text => trace.hops.iter().for_each(print),
        Format::Json => output::line(&serde_json::json!(trace).to_string()),
    }
    if trace.arrived { Ok(()) } else { Err(Failure::Code(1)) }
}

fn print(Hop { step, result, message, help }: &Hop) {
    let mark = match result {
        Verdict::Ok => '✓',
        Verdict::Warning => '!',
        Verdict::Failed => '✗',
        Verdict::Unknown => '?',
    };
    output::line(&format!("{mark} {step:<12}{message}"));
    if !help.is_empty() {
        output::line(&format!("{:14}{help}", ""));
    }
}
