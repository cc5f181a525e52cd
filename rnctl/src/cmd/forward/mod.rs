//! `forward`: leads connections to ports of this machine to a task. [`listen`] opens the ports, [`route`] chooses the task, and
//! [`relay`] carries a connection.

mod listen;
mod relay;
mod route;

use std::{net::IpAddr, sync::Arc, time::Duration};

use clap::Args;
use proto::model::Port;
use tokio::net::{TcpListener, TcpStream};

use self::route::Route;
use super::target::Target;
use crate::{
    context::endpoint::Endpoint,
    exit::Failure,
    output::{self, error_line},
    parse::forward::{Forwarded, forwarded},
};

/// The pause after a connection could not be accepted. Nothing tells when there are free descriptors again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Flags of `forward`.
#[derive(Debug, Args)]
#[command(
    after_help = "Runs until it is interrupted. Connections go to one task as long as that is ready, then to another."
)]
pub struct ForwardArgs {
    /// Listen on this address; whoever reaches it reaches the task; may be repeated [default: 127.0.0.1 and ::1]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    address: Vec<IpAddr>,
    /// A service, one of its tasks as SERVICE.SLOT, or a container
    #[arg(value_name = "SERVICE")]
    target: String,
    /// A TCP port of the task, after the local one if that differs; :PORT or 0:PORT takes a free one
    #[arg(value_name = "[LOCAL:]PORT", required = true, value_parser = forwarded)]
    ports: Vec<Forwarded>,
}

/// Runs `forward` until an interrupt.
pub async fn run(host: &Endpoint, args: ForwardArgs) -> Result<(), Failure> {
    let route = Arc::new(Route::new(Target::find(host, &args.target, "forward").await?));
    let mut lines = String::new();
    let mut servers = Vec::new();
    for ports in args.ports {
        let task = route.check(ports.target).await?;
        for (address, listener) in listen::open(&args.address, ports)? {
            lines += &format!("Forwarding from {address} to {task}:{}\n", ports.target);
            servers.push(serve(listener, ports.target, route.clone()));
        }
    }
    // All at once, so that a script which has read the first line finds every port open.
    output::emit(&lines);
    tokio::select! {
        _ = futures::future::join_all(servers) => {}
        Ok(()) = tokio::signal::ctrl_c() => {}
    }
    Ok(())
}

async fn serve(listener: TcpListener, port: Port, route: Arc<Route>) {
    loop {
        match listener.accept().await {
            Ok((local, _)) => drop(tokio::spawn(forward(local, port, route.clone()))),
            Err(error) => {
                error_line(&format!("Cannot accept a connection for port {port}: {error}"));
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn forward(mut local: TcpStream, port: Port, route: Arc<Route>) {
    let carried = match route.connect(port).await {
        Ok(remote) => relay::carry(&mut local, remote).await,
        Err(failure) => Err(failure),
    };
    if let Err(failure) = carried {
        error_line(&format!("A connection to port {port} has failed: {failure}"));
        // After an orderly close, the local program would take what it has got for all.
        let _ = local.set_zero_linger();
    }
}
