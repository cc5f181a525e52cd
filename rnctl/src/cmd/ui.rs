//! `ui`: shows the swarm in a browser.

use std::{env, net::Ipv4Addr, process::Stdio};

use clap::Args;
use tokio::{net::TcpListener, process::Command};

use crate::{
    api::Client,
    exit::Failure,
    output,
    ui::{self, Gate},
};

/// Flags of `ui`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl ui
  rnctl -H ssh://admin@manager1 ui")]
pub struct UiArgs {
    /// Listen on this port of 127.0.0.1 instead of a free one
    #[arg(short, long, default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Only print the page's address; do not start a browser
    #[arg(long)]
    no_open: bool,
}

/// Runs `ui` until an interrupt.
pub async fn run(rn: &Client, args: UiArgs) -> Result<(), Failure> {
    // Only managers know the swarm. The others say so here, and not on an empty page.
    rn.get(&["nodes"]).done().await?;
    let cannot_listen = |error| {
        Failure::local(format!("cannot listen on 127.0.0.1:{}: {error}", args.port))
            .with_help("choose another --port, or omit it to get a free one")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await.map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    let mut gate = Gate::new();
    output::line(&format!("http://{address}{}", gate.page()));
    output::error_line(
        "Whoever has this address on this machine can see the swarm and its logs. Ctrl-C stops the page.",
    );
    if !args.no_open {
        match browser() {
            Some(program) => drop(tokio::spawn(open(program, format!("http://{address}{}", gate.ticket())))),
            None => output::error_line(&format!(
                "To open it on another machine, run there: ssh -N -L {}:{address} THIS_MACHINE",
                address.port()
            )),
        }
    }
    tokio::select! {
        never = ui::serve(listener, gate, rn) => match never {},
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

/// The program that opens an address. Without a display, xdg-open would start a text browser, which cannot show the page.
fn browser() -> Option<String> {
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    let display = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY"));
    variable("BROWSER").or(display.map(|_| "xdg-open".to_owned()))
}

async fn open(program: String, url: String) {
    let mut command = Command::new(&program);
    // In a process group of its own, the browser does not get our Ctrl-C.
    command.arg(url).process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let cause = match command.status().await {
        Ok(status) if status.success() => return,
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    output::error_line(&format!(
        "Cannot start a browser with {program} ({cause}): open the address yourself."
    ));
}
