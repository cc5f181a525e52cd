//! Malformed and excessive requests to the API. Each gets an error with a reason and without delay, and none leaves
//! anything behind.

use std::{
    collections::BTreeMap,
    fs,
    io::{ErrorKind, Read, Write},
    os::unix::net::UnixStream,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::Deserialize;
use serde_json::{Value, json};

/// A request without an answer after this time hangs.
const HANGS: Duration = Duration::from_secs(60);

/// An operation from Docker's API specification, with the types of its parameters (`data/README.md`).
#[derive(Deserialize)]
struct Operation {
    method: String,
    path: String,
    query: BTreeMap<String, String>,
    body: BTreeMap<String, String>,
}

fn operations() -> Result<Vec<Operation>> {
    Ok(serde_json::from_str(include_str!("../../data/engine-api-inputs.json"))?)
}

/// A valid body for this path. Tests change one field of it to an invalid value.
fn taken(path: &str) -> Value {
    match path {
        "/services/create" => {
            json!({"Name": "victim", "TaskTemplate": {"ContainerSpec": {"Image": "testweb:1"}}})
        }
        "/containers/create" => json!({"Image": "testweb:1", "HostConfig": {"NetworkMode": "host"}}),
        "/networks/create" => json!({"Name": "victim", "Driver": "overlay"}),
        "/secrets/create" | "/configs/create" => json!({"Name": "victim", "Data": "YQ=="}),
        "/volumes/create" => json!({"Name": "victim"}),
        _ => json!({}),
    }
}

/// Values of every other type. For an object, lists are omitted.
fn wrong(kind: &str) -> Vec<Value> {
    match kind {
        "string" => vec![json!(7), json!({"a": 1}), json!([1]), json!(true)],
        "integer" | "number" => vec![json!("x"), json!({"a": 1}), json!([1]), json!(1e300)],
        "boolean" => vec![json!("x"), json!(7), json!([1])],
        "array" => vec![json!(7), json!({"a": 1}), json!(true)],
        _ => vec![json!(7), json!("x"), json!(true)],
    }
}

/// Sets the value at a JSON pointer, and creates the objects and lists on the way.
fn set(body: &mut Value, pointer: &str, value: Value) {
    let mut at = body;
    for part in pointer.split('/').skip(1) {
        if part == "0" {
            if !at.is_array() {
                *at = json!([null]);
            }
            at = &mut at[0];
        } else {
            if !at.is_object() {
                *at = json!({});
            }
            at = &mut at[part];
        }
    }
    *at = value;
}

/// Sends a request and returns the status and body of the response. Of an endless stream, only the head is read.
fn ask(host: &Host, method: &str, path: &str, body: Option<&str>) -> Result<(u16, String)> {
    let mut stream = host.connect()?;
    stream.set_read_timeout(Some(HANGS))?;
    let fields = body.map_or_else(String::new, |body| {
        format!("Content-Type: application/json\r\nContent-Length: {}\r\n", body.len())
    });
    let head = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{fields}\r\n");
    stream.write_all(head.as_bytes())?;
    let _ = stream.write_all(body.unwrap_or_default().as_bytes());
    let mut answer = Vec::new();
    let mut piece = [0; 4096];
    loop {
        let n = match stream.read(&mut piece) {
            // The daemon may answer and close the connection before it has read the body.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => 0,
            read => read.with_context(|| format!("{method} {path} hangs: {body:?}"))?,
        };
        answer.extend_from_slice(&piece[..n]);
        let text = String::from_utf8_lossy(&answer);
        let Some((head, rest)) = text.split_once("\r\n\r\n") else {
            ensure!(n != 0, "{method} {path}: no answer to {body:?}");
            continue;
        };
        let status: u16 = head.split(' ').nth(1).context("no status")?.parse()?;
        if n == 0 || status < 300 {
            return Ok((status, rest.to_owned()));
        }
    }
}

/// If the answer is not a proper client error with a message, returns a description of it.
fn amiss(method: &str, path: &str, (status, body): &(u16, String)) -> Option<String> {
    // Docker answers 503 if a node is already part of a swarm.
    let member = *status == 503 && body.contains("part of a swarm");
    let said = method == "HEAD"
        || serde_json::from_str::<Value>(body)
            .is_ok_and(|b| b["message"].as_str().is_some_and(|m| !m.is_empty()));
    // An unreachable registry is not the client's error.
    let away = *status == 500 && body.contains("cannot be reached");
    // Like dockerd, a push reports a missing image in its stream.
    if *status == 200 && path == "/images/nosuch/push" {
        return None;
    }
    let good = (400..500).contains(status) || member || away;
    (!good || !said).then(|| format!("{method} {path}: {status} {}", body.trim()))
}

/// The names of all objects, according to the API's lists.
fn inventory(host: &Host) -> Result<Vec<Vec<String>>> {
    ["/containers/json?all=1", "/networks", "/services", "/secrets", "/configs", "/volumes", "/nodes"]
        .iter()
        .map(|path| {
            let answer: Value = serde_json::from_str(&host.http("GET", path)?.body)?;
            let list = answer.as_array().or(answer["Volumes"].as_array()).cloned().unwrap_or_default();
            let name = |o: &Value| ["Id", "ID", "Name"].iter().find_map(|k| o[k].as_str().map(str::to_owned));
            let mut names: Vec<String> = list.iter().filter_map(name).collect();
            names.sort();
            Ok(names)
        })
        .collect()
}

fn concrete(path: &str) -> String {
    path.replace("{id}", "nosuch").replace("{name}", "nosuch")
}

#[test]
fn wrong_types_in_each_field_are_refused_and_nothing_is_half_done() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let before = inventory(host)?;
    let (mut asked, mut found) = (0, Vec::new());
    for Operation { method, path, body, .. } in operations()? {
        let at = concrete(&path);
        // Only the client uses this field, to write a file. The daemon ignores it.
        for (pointer, kind) in body.iter().filter(|(p, _)| !p.ends_with("/ContainerIDFile")) {
            for value in wrong(kind) {
                let mut sent = taken(&path);
                set(&mut sent, pointer, value);
                asked += 1;
                let answer = ask(host, &method, &at, Some(&sent.to_string()))?;
                if let Some(why) = amiss(&method, &at, &answer) {
                    found.push(format!("{why}\n    {sent}"));
                }
            }
        }
    }
    println!("{asked} bodies");
    ensure!(found.is_empty(), "{} answers are amiss:\n{}", found.len(), found.join("\n"));
    ensure!(inventory(host)? == before, "something is half done: {:?}", inventory(host)?);
    Ok(())
}

#[test]
fn wrong_queries_paths_and_bodies_are_refused() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let before = inventory(host)?;
    let mut found = Vec::new();
    for Operation { method, path, query, body } in operations()? {
        let at = concrete(&path);
        let mut check = |path: &str, body: Option<&str>| -> Result<()> {
            let answer = ask(host, &method, path, body)?;
            // This also finds lists that are answered although a parameter is invalid.
            found.extend(amiss(&method, path, &answer).map(|why| format!("{why}\n    {body:?}")));
            Ok(())
        };
        let valid = (!body.is_empty()).then(|| "{}".to_owned());
        for (name, kind) in &query {
            let bad: &[&str] = match (name.as_str(), kind.as_str()) {
                ("filters", _) => {
                    &["%7B", "%5B%5D", "7", "%7B%22nosuch%22%3A%5B%22a%22%5D%7D", "%7B%22a%22%3A7%7D"]
                }
                (_, "integer") => &["x", "99999999999999999999999", "1.5.2"],
                _ => &[],
            };
            for value in bad {
                check(&format!("{at}?{name}={value}"), valid.as_deref())?;
            }
        }
        if !body.is_empty() {
            let deep = format!("{}{}", "{\"A\":".repeat(100_000), "1");
            for bad in ["", "{", "[]", "7", "\"x\"", "{\"Name\":\"\u{0}\"", "{} {}", "nul", deep.as_str()] {
                check(&at, Some(bad))?;
            }
        }
        if path != at {
            let long = "a".repeat(5000);
            for key in ["nosuch", "%00", "..%2F..%2Fetc", "%FF%FE", "%20", long.as_str()] {
                check(&path.replace("{id}", key).replace("{name}", key), valid.as_deref())?;
            }
        }
    }
    ensure!(found.is_empty(), "{} answers are amiss:\n{}", found.len(), found.join("\n"));
    ensure!(inventory(host)? == before, "something is half done: {:?}", inventory(host)?);
    Ok(())
}

/// The most memory that a flood of requests may cost the daemon, in bytes. A single request needs a few MiB at most.
const FLOOD: u64 = 96 << 20;

/// A value in bytes from the daemon's `/proc/PID/status`.
fn memory(host: &Host, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", host.pid().context("the daemon is gone")?))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    Ok(line.context("no such field")?.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
}

/// By how many bytes the daemon's memory grows at most while `work` runs.
fn growth(host: &Host, work: impl FnOnce() -> Result<()>) -> Result<u64> {
    let pid = host.pid().context("the daemon is gone")?;
    // This resets the peak value, see proc(5).
    fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
    let before = memory(host, "VmRSS")?;
    work()?;
    Ok(memory(host, "VmHWM")?.saturating_sub(before))
}

/// The status of the response. None if the daemon closed the connection without one.
fn status(stream: &mut UnixStream) -> Result<Option<u16>> {
    stream.set_read_timeout(Some(HANGS))?;
    let mut answer = [0; 64];
    match stream.read(&mut answer) {
        Ok(n) => {
            Ok(String::from_utf8_lossy(&answer[..n]).split(' ').nth(1).and_then(|status| status.parse().ok()))
        }
        Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(None),
        Err(error) => Err(error).context("it hangs"),
    }
}

/// A thousand clients that never complete a request neither block others nor keep their connections.
#[test]
fn a_thousand_connections_keep_nobody_out_and_are_hung_up_on() -> Result<()> {
    // Raise the limit for this process, which needs many descriptors.
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let begun = Instant::now();
    let mut held = Vec::new();
    let grown = growth(host, || {
        for n in 0..1000 {
            let mut stream = host.connect()?;
            // Send nothing, half a header, or a header without its body.
            let part: &[u8] = match n % 3 {
                0 => b"",
                1 => b"GET /containers/json HTTP/1.1\r\nHos",
                _ => b"POST /containers/create HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{",
            };
            stream.write_all(part)?;
            held.push(stream);
        }
        let all: Vec<_> = (0..20).map(|_| host.connect()).collect::<Result<_>>()?;
        for mut stream in all {
            stream.write_all(b"GET /containers/json HTTP/1.1\r\nHost: x\r\n\r\n")?;
            ensure!(status(&mut stream)? == Some(200), "others are not answered");
        }
        // Connections over the limit are refused immediately.
        let more: Vec<_> = (0..100).map(|_| host.connect()).collect::<Result<_>>()?;
        let turned_away = more.into_iter().filter_map(|mut s| status(&mut s).ok().flatten());
        ensure!(turned_away.filter(|status| *status == 503).count() > 0, "there is no end to them");
        Ok(())
    })?;
    ensure!(grown < FLOOD, "they cost {grown} bytes");
    for mut stream in held {
        let answer = status(&mut stream)?;
        ensure!(answer.is_none_or(|status| (400..500).contains(&status)), "{answer:?}");
    }
    println!("{grown} bytes; all were hung up on after {:?}", begun.elapsed());
    ensure!(host.http("GET", "/containers/json")?.status == 200);
    Ok(())
}

/// Requests that never end (headers, JSON, archives) are refused after a while, and are not buffered in memory.
#[test]
fn refusal_reaches_a_client_that_sends_its_whole_body_first() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    // More than a socket's buffer holds.
    let body = vec![b' '; 2 << 20];
    for (request, expected) in [
        ("POST /commit?container=nosuch", 404),
        ("PUT /containers/nosuch/archive?path=/", 404),
        ("POST /nosuch", 404),
        ("POST /v9.99/containers/create", 400),
    ] {
        let mut stream = cluster.manager().connect()?;
        write!(stream, "{request} HTTP/1.1\r\nHost: rn\r\nContent-Length: {}\r\n\r\n", body.len())?;
        stream.write_all(&body).context(request)?;
        ensure!(status(&mut stream)? == Some(expected), "{request}");
    }
    Ok(())
}

#[test]
fn endless_requests_are_not_buffered() -> Result<()> {
    const LENGTH: usize = 100 << 20;
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let post = |path: &str, kind: &str| {
        format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Type: {kind}\r\nContent-Length: {LENGTH}\r\n\r\n")
    };
    let json = "application/json";
    for (begin, piece) in [
        ("GET /version HTTP/1.1\r\nHost: x\r\nA: ".to_owned(), "a"),
        ("GET /version HTTP/1.1\r\nHost: x\r\n".to_owned(), "A: a\r\n"),
        ("GET /".to_owned(), "a"),
        (post("/containers/create", json), "{\"A\":"),
        (post("/containers/create", json), " "),
        (post("/networks/create", json), "[[[["),
        (post("/containers/nosuch/start", json), "a"),
        (post("/images/load", "application/x-tar"), "a"),
        (post("/images/create?fromSrc=-", "application/x-tar"), "\0"),
        ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_owned(), "\0\0\0\u{4}"),
    ] {
        let piece = piece.repeat((64 << 10) / piece.len());
        let mut sent = 0;
        let grown = growth(host, || {
            let mut stream = host.connect()?;
            stream.set_write_timeout(Some(HANGS))?;
            stream.write_all(begin.as_bytes())?;
            while sent < LENGTH {
                match stream.write(piece.as_bytes()) {
                    Ok(n) => sent += n,
                    Err(error)
                        if [ErrorKind::BrokenPipe, ErrorKind::ConnectionReset].contains(&error.kind()) =>
                    {
                        break;
                    }
                    Err(error) => return Err(error).context("it hangs"),
                }
            }
            let answer = status(&mut stream)?;
            // Like dockerd, `load` reports errors in the body of a successful response.
            let said =
                |status: u16| (400..500).contains(&status) || status == 200 && begin.contains("/images/load");
            ensure!(answer.is_none_or(said), "{begin:?}: {answer:?}");
            Ok(())
        })?;
        println!("{sent} bytes taken, {grown} bytes of memory: {begin:?}");
        ensure!(grown < FLOOD, "{begin:?}: {grown} bytes");
    }
    ensure!(host.http("GET", "/version")?.status == 200);
    Ok(())
}
