//! Requests and their answers.

use std::{net::IpAddr, path::Path, time::Duration};

use anyhow::{Result, ensure};

use crate::plain;

const END_OF_HEAD: &[u8] = b"\r\n\r\n";
const MAX_HEAD_BYTES: usize = 65_536;

/// What the server tells about itself.
pub struct Identity {
    pub host: String,
    /// The start of the process, from the epoch.
    pub since: Duration,
}

pub struct Request {
    path: String,
    /// The client has asked for `Connection: close`.
    pub closes: bool,
}

impl Request {
    /// Removes the first request from `received`, if all of it is there. Its body is of no interest.
    pub fn take(received: &mut Vec<u8>) -> Result<Option<Self>> {
        let Some(end) = received.windows(END_OF_HEAD.len()).position(|bytes| bytes == END_OF_HEAD) else {
            ensure!(received.len() < MAX_HEAD_BYTES, "request head too long");
            return Ok(None);
        };
        let head = String::from_utf8_lossy(&received[..end]);
        let lower = head.to_ascii_lowercase();
        let body =
            lower.split("content-length:").nth(1).and_then(|r| r.split_whitespace().next()?.parse().ok());
        let length = (end + END_OF_HEAD.len()).saturating_add(body.unwrap_or(0));
        if received.len() < length {
            return Ok(None);
        }
        let path = head.split(' ').nth(1).unwrap_or("/").to_owned();
        received.drain(..length);
        Ok(Some(Self { path, closes: lower.contains("connection: close") }))
    }

    pub fn delay(&self) -> Duration {
        Duration::from_millis(self.path.strip_prefix("/slow/").and_then(|ms| ms.parse().ok()).unwrap_or(0))
    }

    pub fn answer(&self, identity: &Identity, client: IpAddr, is_last: bool) -> Vec<u8> {
        let body = match self.path.strip_prefix("/bytes/").and_then(|n| n.parse().ok()) {
            Some(size) => vec![b'x'; size],
            None if self.path == "/since" => format!("{}\n", identity.since.as_micros()).into_bytes(),
            None => format!("{} {}\n", identity.host, plain(client)).into_bytes(),
        };
        let is_sick =
            self.path == "/health" && std::env::var("SICK").is_ok_and(|file| Path::new(&file).exists());
        let status = if is_sick { "500 Internal Server Error" } else { "200 OK" };
        let connection = if is_last { "close" } else { "keep-alive" };
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Length: {}\r\nContent-Type: text/plain\r\nConnection: {connection}\r\n\r\n",
            body.len()
        );
        [head.as_bytes(), &body].concat()
    }
}
