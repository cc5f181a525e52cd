//! Registries on the loopback interface of a host whose daemon has its memory capped.

use std::{
    fs,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster,
    lan::run,
    registry::{digest, empty_image},
    stand_in::{answer, challenge, endless, serve},
};
use parking_lot::Mutex;
use serde_json::json;

/// A daemon that may take 512 MiB more than it has.
fn capped() -> Result<Cluster> {
    let cluster = Cluster::daemons(1)?;
    let pid = cluster.manager().pid().context("no daemon")?;
    let statm = fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let data = statm.split(' ').nth(5).context("statm")?.parse::<u64>()? * 4096;
    run(Command::new("prlimit")
        .args([format!("--pid={pid}"), format!("--data={}", data + (512 << 20))])
        .arg("--core=0"))?;
    Ok(cluster)
}

#[test]
fn endless_answers_are_refused() -> Result<()> {
    let cluster = capped()?;
    let host = cluster.manager();
    let registry = serve(host, |request, _| match request.line.split('/').collect::<Vec<_>>()[2..] {
        [""] => endless("200 OK"),
        ["manifest", ..] | ["tags", "tags", _] => endless("200 OK"),
        ["error", ..] => endless("500 Sorry"),
        ["circle", ..] => endless("307 Elsewhere\r\nLocation: /v2/circle/manifests/1"),
        ["config", "manifests", _] => answer("200 OK", empty_image()[0].clone()),
        ["config", "blobs", _] => endless("200 OK"),
        ["pages", "tags", page] => {
            let tags: Vec<String> =
                (0..60_000).map(|k| format!("{}-{k}", &digest(page.as_bytes())[7..15])).collect();
            let head = format!("200 OK\r\nLink: </v2/pages/tags/list?last={}>; rel=\"next\"", tags[0]);
            answer(&head, json!({"tags": tags}).to_string())
        }
        _ => answer("404 No", ""),
    })?;
    for (flags, repository, words) in [
        (None, "manifest", "its manifest is larger than 4 MiB"),
        (None, "error", "status 500: xxx"),
        (None, "circle", "it redirects too often"),
        (None, "config", "it is longer than"),
        (Some("--all-tags"), "tags", "its list of tags is larger than 4 MiB"),
        (Some("--all-tags"), "pages", "more than 100000 tags"),
    ] {
        let name = format!("{registry}/{repository}");
        let args: Vec<&str> = ["pull"].into_iter().chain(flags).chain([name.as_str()]).collect();
        host.says(&args, &[words, &registry.to_string()])?;
    }
    for (status, words) in [("200 OK", "its token is larger than 1 MiB"), ("403 No", "pull access denied")] {
        let registry = serve(host, move |request, own| match request.line.starts_with("GET /token") {
            true => endless(status),
            false => challenge(own),
        })?;
        host.says(&["pull", &format!("{registry}/web")], &[words])?;
    }
    Ok(())
}

#[test]
fn tokens_are_renewed_and_shown_to_the_registry_alone() -> Result<()> {
    let cluster = capped()?;
    let host = cluster.manager();
    let stored = Arc::new(Mutex::new(Vec::new()));
    let seen = stored.clone();
    let storage = serve(host, move |request, _| {
        seen.lock().push(request.authorization.clone());
        let blob = empty_image().into_iter().find(|blob| request.line.ends_with(&digest(blob)));
        blob.map_or_else(|| answer("201 Created", ""), |blob| answer("200 OK", blob))
    })?;
    let scopes = Arc::new(Mutex::new(Vec::new()));
    let (asked, serial) = (scopes.clone(), AtomicUsize::new(0));
    let registry = serve(host, move |request, own| {
        let token = format!("t{}", serial.load(Ordering::SeqCst));
        if let Some(query) = request.line.strip_prefix("GET /token?") {
            asked.lock().push(query.to_owned());
            return answer("200 OK", json!({"access_token": token}).to_string());
        }
        if request.authorization != Some(format!("Bearer {token}")) {
            return challenge(own);
        }
        // Each token is good for one request.
        serial.fetch_add(1, Ordering::SeqCst);
        match request.line.split_once(" /v2/web/") {
            Some(("GET", "manifests/1")) => answer("200 OK", empty_image()[0].clone()),
            Some(("GET", blob)) => answer(&format!("307 Elsewhere\r\nLocation: http://{storage}/{blob}"), ""),
            Some(("POST", _)) => {
                answer(&format!("202 Accepted\r\nLocation: http://{storage}/upload?a=b"), "")
            }
            Some(("PUT", "manifests/1")) => answer("201 Created", ""),
            _ => answer("404 No", ""),
        }
    })?;
    for command in ["pull", "push"] {
        host.rnctl(&[command, &format!("{registry}/web:1")])?;
    }
    let (stored, mut scopes) = (stored.lock().clone(), scopes.lock().clone());
    ensure!(stored == [None, None, None, None], "two blobs down and up again: {stored:?}");
    scopes.dedup();
    ensure!(
        scopes
            == ["pull", "pull%2Cpush"]
                .map(|actions| format!("scope=repository%3Aweb%3A{actions}&service=here")),
        "{scopes:?}"
    );
    Ok(())
}
