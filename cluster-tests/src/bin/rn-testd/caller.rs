//! Calls that begin with the process, whatever becomes of them.
//!
//! `CALL_AT_START=ADDRESS:PORT[/udp]=PATH,…` requests each path again and again, at first without much of a pause. `CALL_ROUNDS` limits that,
//! and `CALL_PAUSE_MS` is the longest pause.

use std::{
    env,
    io::{self, Write},
    net::{SocketAddr, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use anyhow::{Context, Result};

const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

pub fn start() -> Result<()> {
    let Ok(calls) = env::var("CALL_AT_START") else { return Ok(()) };
    let rounds = env::var("CALL_ROUNDS").map_or(Ok(usize::MAX), |rounds| rounds.parse())?;
    let longest = env::var("CALL_PAUSE_MS")
        .map_or(Ok(LONGEST_PAUSE), |millis| millis.parse().map(Duration::from_millis))?;
    for call in calls.split(',') {
        let (target, path) = call.split_once('=').with_context(|| format!("no path in {call}"))?;
        let send = if target.ends_with("/udp") { send_datagram } else { send_on_connection };
        let to: SocketAddr = target.trim_end_matches("/udp").parse()?;
        let request = format!("GET /{path} HTTP/1.1\r\n\r\n");
        let pauses = std::iter::successors(Some(FIRST_PAUSE), move |pause| Some(longest.min(*pause * 2)));
        thread::spawn(move || {
            for pause in pauses.take(rounds) {
                let _ = send(to, request.as_bytes());
                thread::sleep(pause);
            }
        });
    }
    Ok(())
}

fn send_datagram(to: SocketAddr, request: &[u8]) -> io::Result<()> {
    UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?.send_to(request, to).map(drop)
}

fn send_on_connection(to: SocketAddr, request: &[u8]) -> io::Result<()> {
    TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?.write_all(request)
}
