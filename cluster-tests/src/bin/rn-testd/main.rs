//! The server that test tasks run: HTTP/1.1 with keep-alive on TCP, and an echo on UDP. Both listen on `[::]:80`, or on
//! the port given.
//!
//! Every answer contains the host name and the client's address. On SIGTERM it ends like a well-behaved server: it
//! serves the connections that exist, accepts no new ones, and answers the next request on each connection with
//! `Connection: close`. A connection that is silent for a second is closed. Closing it immediately might cross with a
//! request (nginx has `keepalive_min_timeout` for this reason).
//!
//! * `GET /bytes/N` answers N bytes, `GET /slow/MS` answers after a delay, `GET /since` answers when the process
//!   started, in microseconds since the epoch.
//! * `rn-testd get HOST:PORT` is a client, and `rn-testd ask SOCKET PATH` one of a daemon's API.
//! * `rn-testd app` and [`rn-testd load`](load) are [other programs](app).
//! * Environment: `FAIL=SECONDS` ends the process with code 3 after this time, `LISTEN_AFTER=SECONDS` delays listening,
//!   `LINGER=SECONDS` replaces that second of silence, and with `SICK=FILE`, `/health` answers 500 once that file exists.
//!   `CALL_AT_START` makes it a [caller] too.

mod app;
mod caller;
mod connection;
mod http;
mod load;
mod server;

use std::{
    io::{Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::unix::net::UnixStream,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result};

use crate::{http::Identity, server::Server};

fn main() -> Result<()> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    match std::env::args().nth(1).as_deref() {
        Some("get") => return get(&std::env::args().nth(2).context("rn-testd get HOST:PORT")?),
        Some("ask") => return ask(),
        Some("app") => return app::run(),
        Some("load") => return load::run(),
        Some("hold") => return load::hold(),
        _ => {}
    }
    caller::start()?;
    let port: u16 = std::env::args().nth(1).map_or(Ok(80), |p| p.parse())?;
    if let Some(time) = seconds_in("FAIL") {
        std::thread::spawn(move || {
            std::thread::sleep(time);
            std::process::exit(3);
        });
    }
    if let Some(time) = seconds_in("LISTEN_AFTER") {
        std::thread::sleep(time);
    }
    let host = nix::unistd::gethostname()?.to_string_lossy().into_owned();
    let linger = seconds_in("LINGER").unwrap_or(Duration::from_secs(1));
    let server = Server::new(Identity { host: host.clone(), since }, linger)?;
    let any: SocketAddr = ([0u16; 8], port).into();
    let udp = UdpSocket::bind(any).context("udp")?;
    let name = host.clone();
    std::thread::spawn(move || echo(&udp, &name));
    let listener = TcpListener::bind(any).context("tcp")?;
    // As common servers do. The library's 128 are too few for the clients of a node that has died.
    nix::sys::socket::listen(&listener, nix::sys::socket::Backlog::MAXCONN)?;
    println!("{host} serves port {port}");
    server.run(listener)?;
    println!("{host} ends");
    Ok(())
}

fn seconds_in(variable: &str) -> Option<Duration> {
    Duration::try_from_secs_f64(std::env::var(variable).ok()?.parse().ok()?).ok()
}

/// The client. It resolves names with the C library, as most programs do, and prints the answer.
fn get(target: &str) -> Result<()> {
    use std::net::ToSocketAddrs;
    let addr = target.to_socket_addrs().with_context(|| format!("cannot resolve {target}"))?.next();
    let mut stream = TcpStream::connect_timeout(&addr.context("no address")?, Duration::from_secs(3))?;
    stream.set_read_timeout(Some(Duration::from_secs(3)))?;
    write!(stream, "GET / HTTP/1.1\r\nHost: {target}\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    print!("{}", text.split("\r\n\r\n").nth(1).context("no body")?);
    Ok(())
}

fn ask() -> Result<()> {
    let mut args = std::env::args().skip(2);
    let (socket, path) = args.next().zip(args.next()).context("rn-testd ask SOCKET PATH")?;
    let mut stream = UnixStream::connect(socket)?;
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
    std::io::copy(&mut stream, &mut std::io::stdout())?;
    Ok(())
}

fn plain(addr: IpAddr) -> IpAddr {
    match addr {
        IpAddr::V6(a) => a.to_ipv4_mapped().map_or(addr, IpAddr::V4),
        IpAddr::V4(_) => addr,
    }
}

fn echo(socket: &UdpSocket, host: &str) {
    let mut buffer = [0; 2048];
    while let Ok((_, peer)) = socket.recv_from(&mut buffer) {
        let _ = socket.send_to(format!("{host} {}\n", plain(peer.ip())).as_bytes(), peer);
    }
}
