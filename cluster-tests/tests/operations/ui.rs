//! `rnctl ui`. The steps are in `rnctl/page/tests`, since the browser's driver is a library for Node.js.

use std::{env, fs, os::unix::fs::PermissionsExt, process::Command};

use anyhow::{Result, ensure};
use cluster_tests::{Site, doctor::Healthy, front, host::binary, image::IMAGE, repository};
use skip::Need;

/// The command that runs a file of tests; `None` if this machine cannot.
fn script(name: &str) -> Result<Option<Command>> {
    let page = repository::path("rnctl/page");
    if skip::unless(&[
        Need::Tool { program: "node", package: "nodejs" },
        Need::Tool { program: "chromium", package: "chromium" },
        Need::Made { path: &page.join("node_modules/playwright-core/package.json"), target: "check" },
    ]) {
        return Ok(None);
    }
    let mut node = Command::new("node");
    node.arg(page.join("tests").join(name)).env("RNCTL", binary("rnctl")?);
    Ok(Some(node))
}

fn passes(mut script: Command) -> Result<()> {
    ensure!(script.status()?.success(), "{script:?} failed");
    Ok(())
}

#[test]
fn server_only_reads_and_only_for_the_token() -> Result<()> {
    script("server.test.js")?.map_or(Ok(()), passes)
}

#[test]
fn page_shows_what_the_daemon_says() -> Result<()> {
    script("browser.test.js")?.map_or(Ok(()), passes)
}

#[test]
fn page_follows_a_swarm_over_ssh() -> Result<()> {
    let Some(mut script) = script("cluster.test.js")? else { return Ok(()) };
    let cluster = Healthy::daemons_at(Site::Lan, 2, &[])?;
    cluster.form(1)?;
    cluster.import()?;
    let (manager, worker) = (cluster.manager(), cluster.host("host2")?);
    worker.says(&["ui", "--no-open"], &["manager"])?;

    // Stands in for ssh: it runs here what would run on the other machine.
    let programs = tempfile::tempdir()?;
    let ssh = programs.path().join("ssh");
    fs::write(&ssh, format!("#!/bin/sh\nexec \"$RNCTL\" -H '{}' system dial-stdio\n", manager.socket()))?;
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o700))?;
    script
        .env("PATH", format!("{}:{}", programs.path().display(), env::var("PATH")?))
        .env("RN_HOST", "ssh://localhost")
        .env("RN_CONFIG", programs.path())
        .env("IMAGE", IMAGE)
        .env("FREE_ADDRESS", front::V4.to_string())
        .env("RECEIVER_NETNS", worker.ns.path());
    passes(script)
}
