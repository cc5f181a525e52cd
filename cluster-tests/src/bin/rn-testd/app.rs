//! `rn-testd app`: a program of a lived-in swarm, which tells a witness where it runs, with what, and what it has written.
//!
//! | variable | meaning |
//! |---|---|
//! | `WITNESS`, `NAME`, `SLOT` | where it reports, and as what |
//! | `RELEASE`, `IMAGE` | reported, like its secret, its config and its search domain |
//! | `DATA` | the directory of its ledger, which begins with an id and grows by a byte for each record |
//! | `NEEDS` | it fails unless this host answers |
//! | `CALLS` | `GET /call` fails unless this host answers |
//! | `ONCE`, `CRASH` | it ends with 0 after its report; it ends with 1 before |
//! | `LISTEN_AFTER` | seconds until it listens |

use std::{
    env,
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream, ToSocketAddrs},
    path::Path,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{SigSet, Signal};
use serde_json::json;

const PORTS: [u16; 4] = [80, 81, 82, 83];
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

struct Ledger {
    file: File,
    id: String,
    records: usize,
}

impl Ledger {
    fn open(path: &Path, new_id: &str) -> Result<Self> {
        let mut file = File::options().create(true).append(true).open(path)?;
        if file.metadata()?.len() == 0 {
            file.write_all(format!("{new_id}\n").as_bytes())?;
        }
        let text = fs::read_to_string(path)?;
        let (id, records) = text.split_once('\n').context("the ledger has no id")?;
        Ok(Self { file, id: id.to_owned(), records: records.len() })
    }
}

pub fn run() -> Result<()> {
    end_on_sigterm()?;
    ensure!(variable("CRASH").is_empty(), "this release is broken");
    if let Ok(host) = env::var("NEEDS") {
        call(&host)?;
    }
    let name = variable("NAME");
    let instance = nix::unistd::gethostname()?.to_string_lossy().into_owned();
    let path = env::var("DATA").map(|dir| Path::new(&dir).join(&name));
    let mut ledger = path.ok().map(|path| Ledger::open(&path, &instance)).transpose()?;
    let resolver = fs::read_to_string("/etc/resolv.conf")?;
    let hello = json!({
        "name": name,
        "id": instance,
        "slot": variable("SLOT"),
        "mounts": fs::read_to_string("/proc/self/mountinfo")?,
        "ledger": ledger.as_ref().map(|ledger| (&ledger.id, ledger.records)),
        "facts": {
            "release": variable("RELEASE"),
            "image": variable("IMAGE"),
            "secret": fs::read("/run/secrets/key").unwrap_or_default().escape_ascii().to_string(),
            "config": fs::read("/config").unwrap_or_default().escape_ascii().to_string(),
            "searches_office": resolver.contains("office.test").to_string(),
        },
    });
    let mut witness = TcpStream::connect(variable("WITNESS"))?;
    witness.write_all(format!("{hello}\n").as_bytes())?;
    let mut verdict = String::new();
    BufReader::new(&witness).read_line(&mut verdict)?;
    ensure!(verdict == "go\n", "it cannot run here");
    if !variable("ONCE").is_empty() {
        return Ok(());
    }

    thread::sleep(crate::seconds_in("LISTEN_AFTER").unwrap_or_default());
    for port in PORTS {
        let (listener, instance) = (TcpListener::bind(("0.0.0.0", port))?, instance.clone());
        thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| answer_aside(stream, instance.clone()))
        });
    }
    witness.write_all(b"listening\n")?;
    loop {
        let Some(ledger) = &mut ledger else {
            thread::park();
            continue;
        };
        ledger.file.write_all(b".")?;
        ledger.records += 1;
        witness.write_all(format!("{}\n", ledger.records).as_bytes())?;
        thread::sleep(WRITE_INTERVAL);
    }
}

/// The first process of a container gets no signal that it does not ask for.
fn end_on_sigterm() -> Result<()> {
    let signals = SigSet::from(Signal::SIGTERM);
    signals.thread_block()?;
    thread::spawn(move || std::process::exit(i32::from(signals.wait().is_err())));
    Ok(())
}

fn call(host: &str) -> Result<()> {
    let addr = (host, 80).to_socket_addrs()?.next().context("no address")?;
    Ok(TcpStream::connect_timeout(&addr, CALL_TIMEOUT).map(drop)?)
}

fn answer_aside(stream: TcpStream, instance: String) {
    thread::spawn(move || answer(stream, &instance));
}

fn answer(mut stream: TcpStream, instance: &str) -> Result<()> {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let is_call = head.first().context("no request")?.contains(" /call ");
    let status = if is_call && call(&variable("CALLS")).is_err() { 502 } else { 200 };
    let answer = format!(
        "HTTP/1.1 {status} \r\nContent-Length: {}\r\nConnection: close\r\n\r\n{instance}",
        instance.len()
    );
    Ok(stream.write_all(answer.as_bytes())?)
}
