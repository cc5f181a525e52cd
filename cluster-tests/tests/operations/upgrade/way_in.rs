//! `forward` and `debug` for a task on a node of a released version.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, image::IMAGE, wait};
use nix::sys::signal::Signal;

use super::release::Release;

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn forward_and_debug_name_an_old_node() -> Result<()> {
    let Some(release) = Release::chosen().last() else { return Ok(()) };
    let mut cluster = Cluster::daemons_of_release(2, &release.programs()?)?;
    cluster.form(1)?;
    cluster.import()?;
    cluster.service(&["--name", "web", "--constraint", "node.hostname==host2"])?;
    cluster.wait_running("web", 1)?;
    cluster.hosts[0].stop(Signal::SIGTERM)?;
    cluster.hosts[0].release = None;
    cluster.hosts[0].start()?;
    for line in [&["forward", "web", ":80"][..], &["debug", "web", "--image", IMAGE, "true"]] {
        wait::until("the node is named", wait::LONG, || {
            let (_, error) = cluster.manager().rnctl_fails(line)?;
            println!("{error}");
            ensure!(error.contains("node host2") && error.contains("release"), "{error}");
            Ok(())
        })?;
    }
    Ok(())
}
