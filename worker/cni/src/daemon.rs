//! A minimal HTTP client for the daemon's socket: one request per connection.

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    time::Duration,
};

use docker_api::{error, json};
use proto::error::ApiError;
use serde::{Serialize, de::DeserializeOwned};

use crate::error::{CniError, Code};

/// A container waits up to 20 s until it gets addresses on a network of the swarm, and as long for the network to be ready.
const PATIENCE: Duration = Duration::from_secs(60);

/// The daemon at a socket.
pub struct Daemon<'a>(pub &'a str);

impl Daemon<'_> {
    fn connect(&self) -> Result<UnixStream, CniError> {
        let path = self.0.strip_prefix("unix://").ok_or_else(|| {
            CniError::new(
                Code::Config,
                format!("the network configuration: host={:?} is not a unix socket", self.0),
            )
            .help("unix:///run/rn/rn.sock")
        })?;
        let stream = UnixStream::connect(path).map_err(|e| {
            CniError::new(Code::Later, format!("cannot connect to the rn daemon at {path}: {e}")).help(
                "check that it runs (systemctl status rnd), or set its socket in the network configuration: \
                 \"host\": \"unix://…\"",
            )
        })?;
        let limited =
            stream.set_read_timeout(Some(PATIENCE)).and_then(|()| stream.set_write_timeout(Some(PATIENCE)));
        limited.map_err(broken)?;
        Ok(stream)
    }

    fn ask(&self, method: &str, path: &str, body: &[u8]) -> Result<Vec<u8>, CniError> {
        let mut stream = self.connect()?;
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: rn\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat()).map_err(broken)?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).map_err(broken)?;
        match read(&answer) {
            Some((200..=299, body)) => Ok(body.to_vec()),
            Some((status, body)) => Err(error::read(status, body).into()),
            None => Err(CniError::new(Code::Later, "the rn daemon closed the connection without an answer")),
        }
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// The daemon's error, or that it cannot be reached.
    pub fn get(&self, path: &str) -> Result<(), CniError> {
        self.ask("GET", path, &[]).map(drop)
    }

    /// Sends a POST request whose answer has no content.
    ///
    /// # Errors
    /// As above.
    pub fn tell(&self, path: &str, body: &impl Serialize) -> Result<(), CniError> {
        self.ask("POST", path, &encode(body)?).map(drop)
    }

    /// Sends a POST request and parses the answer.
    ///
    /// # Errors
    /// As above.
    pub fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, CniError> {
        let answer = self.ask("POST", path, &encode(body)?)?;
        json::answer(&answer).map_err(|e| CniError::new(Code::Refused, format!("the daemon's answer: {e}")))
    }
}

fn encode(body: &impl Serialize) -> Result<Vec<u8>, CniError> {
    serde_json::to_vec(body).map_err(|e| CniError::from(ApiError::internal(e.to_string())))
}

fn broken(error: std::io::Error) -> CniError {
    CniError::new(Code::Later, format!("the rn daemon did not answer: {error}"))
}

/// Splits an answer into status and body.
fn read(answer: &[u8]) -> Option<(u16, &[u8])> {
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n")?;
    let head = std::str::from_utf8(answer.get(..end)?).ok()?;
    Some((head.split(' ').nth(1)?.parse().ok()?, answer.get(end + 4..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_and_rubbish_is_not() {
        assert_eq!(read(b"HTTP/1.1 404 Not Found\r\na: b\r\n\r\n{}"), Some((404, &b"{}"[..])));
        for bad in [&b""[..], b"HTTP/1.1 200 OK\r\n", b"\r\n\r\n", b"HTTP/1.1 x\r\n\r\n"] {
            assert_eq!(read(bad), None);
        }
    }
}
