//! Web servers that answer as a test tells them: registries that misbehave, token services, servers of files.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use anyhow::Result;
use base64::{Engine, engine::general_purpose::STANDARD};
use percent_encoding::percent_decode_str;

use crate::Host;

/// A request.
pub struct Request {
    /// `GET /v2/`
    pub line: String,
    /// The header of that name.
    pub authorization: Option<String>,
    /// What follows the headers.
    pub body: Vec<u8>,
}

impl Request {
    /// A parameter of the query, or of a form in the body.
    pub fn parameter(&self, name: &str) -> Option<String> {
        let query = self.line.split_once('?').map_or("", |(_, query)| query);
        let form = String::from_utf8_lossy(&self.body);
        let value = query
            .split('&')
            .chain(form.split('&'))
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
        Some(percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned())
    }

    /// Whether it has this user name and password.
    pub fn is_from(&self, (user, password): (&str, &str)) -> bool {
        self.authorization == Some(format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))))
    }
}

/// An answer.
pub struct Answer {
    /// The status, and more lines of the header.
    head: String,
    /// None if it has no end.
    body: Option<Vec<u8>>,
}

/// `head` is the status, and more lines of the header.
pub fn answer(head: &str, body: impl Into<Vec<u8>>) -> Answer {
    Answer { head: head.into(), body: Some(body.into()) }
}

/// An answer whose body has no end.
pub fn endless(head: &str) -> Answer {
    Answer { head: head.into(), body: None }
}

/// A registry's request for a token from `/token` of this server.
pub fn challenge(realm: SocketAddr) -> Answer {
    answer(&format!("401 No\r\nWWW-Authenticate: Bearer realm=\"http://{realm}/token\",service=\"here\""), "")
}

/// Serves on the host's loopback interface until the test ends. `answers` is also given the server's own address.
pub fn serve(
    host: &Host,
    answers: impl Fn(&Request, SocketAddr) -> Answer + Send + Sync + 'static,
) -> Result<SocketAddr> {
    let listener = host.ns.enter(|| TcpListener::bind("127.0.0.1:0"))??;
    let (addr, answers) = (listener.local_addr()?, Arc::new(answers));
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let answers = answers.clone();
            thread::spawn(move || exchange(&stream, |request| answers(request, addr)));
        }
    });
    Ok(addr)
}

fn exchange(mut stream: &TcpStream, answers: impl Fn(&Request) -> Answer) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    // The daemon tries TLS first.
    if reader.fill_buf()?.first() == Some(&0x16) {
        return Ok(());
    }
    let head: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|l| !l.is_empty()).collect();
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    let length = header("content-length: ").and_then(|n| n.parse().ok()).unwrap_or(0);
    let mut body = Vec::new();
    reader.take(length).read_to_end(&mut body)?;
    let line = head.first().cloned().unwrap_or_default().replace(" HTTP/1.1", "");
    let Answer { head, body } = answers(&Request { line, authorization: header("authorization: "), body });
    write!(stream, "HTTP/1.1 {head}\r\nConnection: close\r\n\r\n")?;
    match body {
        Some(body) => stream.write_all(&body),
        None => loop {
            stream.write_all(&[b'x'; 1 << 16])?;
        },
    }
}
