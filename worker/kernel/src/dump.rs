//! The kernel's network objects for bug reports, as the usual tools print them. Unlike an observation, this includes others' objects, and
//! does not depend on the code whose bug is being reported.

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use tokio::{io::AsyncReadExt, process::Command, time::timeout};

use crate::{Ns, netns};

const IN_EACH_NAMESPACE: &[&str] = &[
    "ip -details -statistics address",
    "ip route show table all",
    "ip -4 rule",
    "ip -6 rule",
    "ip neighbour",
    "bridge fdb",
    "nft list ruleset",
];
/// States of XFRM are only counted, since they contain keys.
const ON_THE_HOST: &[&str] =
    &["ip netconf", "ip xfrm policy", "ip xfrm state count", "tc -statistics qdisc", "ss -lntu", "nstat -as"];

/// Bytes and time for one command.
const COMMAND_LIMIT: (u64, Duration) = (4 << 20, Duration::from_secs(5));
/// Bytes and time after which no further command is started.
const TOTAL_LIMIT: (usize, Duration) = (16 << 20, Duration::from_secs(20));

/// What the tools have printed.
#[derive(Debug, Default)]
pub struct Dump {
    /// A transcript for `host`, and for each other namespace by the name of its file.
    pub namespaces: BTreeMap<String, String>,
    /// What is not in there, and why.
    pub missing: Vec<String>,
}

/// Describes the daemon's own namespace, and those in `netns_dir`.
pub async fn dump(netns_dir: &Path) -> Dump {
    let files = std::fs::read_dir(netns_dir).into_iter().flatten().flatten();
    let others = files.map(|file| (file.file_name().to_string_lossy().into_owned(), Ns::Path(file.path())));
    let all: Vec<_> = std::iter::once(("host".to_owned(), Ns::Host)).chain(others).collect();
    let (mut dump, mut bytes, begun) = (Dump::default(), 0, Instant::now());
    for (name, ns) in all {
        for line in IN_EACH_NAMESPACE.iter().chain(if ns == Ns::Host { ON_THE_HOST } else { &[] }) {
            if bytes > TOTAL_LIMIT.0 || begun.elapsed() > TOTAL_LIMIT.1 {
                dump.missing.push(format!("{name}: the other namespaces have used up the time or the space"));
                break;
            }
            let mut output = format!("$ {line}\n").into_bytes();
            let ran = timeout(COMMAND_LIMIT.1, run(&ns, line, &mut output)).await;
            if let Err(error) = ran.unwrap_or_else(|late| Err(late.into())) {
                dump.missing.push(format!("{name}: {line}: {error}"));
            }
            bytes += output.len();
            dump.namespaces
                .entry(name.clone())
                .or_default()
                .extend([&*String::from_utf8_lossy(&output), "\n"]);
        }
    }
    dump
}

/// Appends what a command prints to `output`, even if it fails later.
async fn run(ns: &Ns, line: &str, output: &mut Vec<u8>) -> io::Result<()> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = netns::in_ns(ns, || command.spawn())??;
    let mut stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?.take(COMMAND_LIMIT.0);
    stdout.read_to_end(output).await?;
    if stdout.limit() == 0 {
        return Err(io::Error::other(format!("cut off after {} bytes", COMMAND_LIMIT.0)));
    }
    match child.wait_with_output().await? {
        ended if ended.status.success() => Ok(()),
        ended => Err(io::Error::other(String::from_utf8_lossy(&ended.stderr).trim())),
    }
}
