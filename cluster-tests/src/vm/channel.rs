//! The connection to a virtual machine's agent: TCP over a second cable, which ends in a separate network namespace of
//! the machine. So it survives whatever a test does to the machine's network, and is invisible there.
//!
//! Each connection begins with a line. After `run N`, N bytes follow with the words of a command, each terminated by a
//! NUL. The answer is a line with the wait status and the sizes of both outputs, followed by the outputs. After
//! `connect PATH`, everything is forwarded to and from the Unix socket at that path.

use std::{
    io::{self, BufRead, BufReader, Read, Seek, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::{
        net::{UnixListener, UnixStream},
        process::ExitStatusExt,
    },
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Output, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use socket2::{Socket, TcpKeepalive};

use crate::lan::enter;

/// The agent's TCP port.
pub const PORT: u16 = 77;

/// After this time without an answer, a machine is considered to be switched off.
const SILENCE: Duration = Duration::from_secs(15);

/// How to reach a machine's agent.
#[derive(Debug, Clone)]
pub struct Channel {
    /// The local network namespace in which the cable ends.
    pub ns: PathBuf,
    /// The agent's address.
    pub agent: SocketAddr,
}

impl Channel {
    fn connect(&self, request: &str) -> Result<TcpStream> {
        let connected = enter(&self.ns, || TcpStream::connect_timeout(&self.agent, Duration::from_secs(3)))?;
        let mut stream = connected.context("the machine's agent does not answer")?;
        stream.set_nodelay(true)?;
        let socket = socket2::SockRef::from(&stream);
        let probes = TcpKeepalive::new().with_time(SILENCE / 3).with_interval(SILENCE / 15).with_retries(10);
        socket.set_tcp_keepalive(&probes)?;
        stream.write_all(request.as_bytes())?;
        Ok(stream)
    }

    /// Runs a command on the machine, without waiting for processes that it leaves in the background.
    ///
    /// # Errors
    /// The machine does not answer.
    pub fn run(&self, words: &[&str]) -> Result<Output> {
        let command: String = words.iter().map(|word| format!("{word}\0")).collect();
        let mut stream = self.connect(&format!("run {}\n", command.len()))?;
        // Not for forwarded connections: it would also end one whose server reads nothing for that long.
        socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(SILENCE))?;
        stream.write_all(command.as_bytes())?;
        let mut answer = BufReader::new(stream);
        let mut line = String::new();
        answer.read_line(&mut line)?;
        let numbers: Vec<usize> = line.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
        let [status, out, err] = numbers[..] else {
            anyhow::bail!("the machine's agent broke off: {line:?}");
        };
        let mut take = |length| {
            let mut bytes = vec![0; length];
            answer.read_exact(&mut bytes).map(|()| bytes)
        };
        let (stdout, stderr) = (take(out)?, take(err)?);
        Ok(Output { status: ExitStatus::from_raw(i32::try_from(status)?), stdout, stderr })
    }

    /// Creates a Unix socket at `here` that leads to the one at `there` on the machine, until the returned value is dropped.
    pub fn forward(&self, here: &Path, there: &str) -> Result<Forwarded> {
        let listener = UnixListener::bind(here).with_context(|| here.display().to_string())?;
        let end = Forwarded(listener.try_clone()?.into());
        let (channel, request) = (self.clone(), format!("connect {there}\n"));
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept() {
                let (channel, request) = (channel.clone(), request.clone());
                // If the machine does not answer, the client's connection is closed.
                thread::spawn(move || {
                    channel.connect(&request).map(|server| join(client.into(), server.into()))
                });
            }
        });
        Ok(end)
    }
}

/// A local socket that leads to one on a machine.
#[must_use = "it is closed when this is dropped"]
pub struct Forwarded(Socket);

impl Drop for Forwarded {
    fn drop(&mut self) {
        // Wakes up the accepting thread.
        let _ = self.0.shutdown(std::net::Shutdown::Both);
    }
}

/// Forwards everything between two connections until both directions are closed.
fn join(a: Socket, b: Socket) {
    fn pass(mut from: &Socket, mut to: &Socket) {
        let end = match io::copy(&mut from, &mut to) {
            Ok(_) => to.shutdown(std::net::Shutdown::Write),
            Err(_) => to.shutdown(std::net::Shutdown::Both).and(from.shutdown(std::net::Shutdown::Both)),
        };
        // This fails if the peer is already gone.
        drop(end);
    }
    thread::scope(|scope| {
        scope.spawn(|| pass(&a, &b));
        pass(&b, &a);
    });
}

/// The agent: answers requests as long as the machine runs.
pub fn serve(listener: &TcpListener) -> Result<()> {
    loop {
        let (stream, _) = listener.accept()?;
        thread::spawn(move || {
            if let Err(error) = answer(stream) {
                eprintln!("{error:#}");
            }
        });
    }
}

fn answer(mut stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    // Read single bytes, because what follows the line may be for somebody else.
    let mut line = Vec::new();
    let mut byte = [0];
    while stream.read_exact(&mut byte).is_ok() && byte != *b"\n" {
        line.push(byte[0]);
        ensure!(line.len() < 4096, "no request");
    }
    let line = String::from_utf8(line)?;
    if let Some(path) = line.strip_prefix("connect ") {
        let server = UnixStream::connect(path).with_context(|| path.to_owned())?;
        join(stream.into(), server.into());
        return Ok(());
    }
    let length = line.strip_prefix("run ").with_context(|| format!("no request: {line:?}"))?;
    let mut command = vec![0; length.parse()?];
    stream.read_exact(&mut command)?;
    let command = String::from_utf8(command)?;
    let (status, out, err) = run(command.split_terminator('\0'))?;
    writeln!(stream, "{status} {} {}", out.len(), err.len())?;
    stream.write_all(&out)?;
    stream.write_all(&err)?;
    Ok(())
}

/// Runs a command. Its output goes to files, because reading pipes would have to wait for processes in the background, too.
fn run<'a>(mut words: impl Iterator<Item = &'a str>) -> Result<(i32, Vec<u8>, Vec<u8>)> {
    let (mut out, mut err) = (tempfile::tempfile()?, tempfile::tempfile()?);
    let status = Command::new(words.next().context("no command")?)
        .args(words)
        .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
        .env("HOME", "/root")
        .current_dir("/root")
        .stdin(Stdio::null())
        .stdout(out.try_clone()?)
        .stderr(err.try_clone()?)
        .status();
    let status = match status {
        Ok(status) => status.into_raw(),
        Err(error) => {
            writeln!(err, "{error}")?;
            127 << 8
        }
    };
    let mut texts = [Vec::new(), Vec::new()];
    for (file, text) in [&mut out, &mut err].into_iter().zip(&mut texts) {
        file.rewind()?;
        file.read_to_end(text)?;
    }
    let [out, err] = texts;
    Ok((status, out, err))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_connections_go_through() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let channel = Channel { ns: "/proc/self/ns/net".into(), agent: listener.local_addr().unwrap() };
        thread::spawn(move || serve(&listener));

        let ran =
            channel.run(&["sh", "-c", "echo \"$1\"; echo no >&2; sleep 3 & exit 7", "sh", "a b\n"]).unwrap();
        assert_eq!((ran.status.code(), &*ran.stdout, &*ran.stderr), (Some(7), &b"a b\n\n"[..], &b"no\n"[..]));
        assert_eq!(channel.run(&["no-such-program"]).unwrap().status.code(), Some(127));

        let dir = tempfile::tempdir().unwrap();
        let (here, there) = (dir.path().join("here"), dir.path().join("there"));
        let server = UnixListener::bind(&there).unwrap();
        let forwarded = channel.forward(&here, there.to_str().unwrap()).unwrap();
        let mut client = UnixStream::connect(&here).unwrap();
        client.write_all(b"question").unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        let (mut served, _) = server.accept().unwrap();
        let mut text = String::new();
        served.read_to_string(&mut text).unwrap();
        assert_eq!(text, "question");
        served.write_all(b"answer").unwrap();
        drop(served);
        text.clear();
        client.read_to_string(&mut text).unwrap();
        assert_eq!(text, "answer");
        drop(forwarded);
        assert!(UnixStream::connect(&here).is_err());
    }
}
