//! Rules for the border in a swarm whose leader is of a released version.

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, image::IMAGE, wait};
use nix::sys::signal::Signal;

use super::release::Release;

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn rules_that_an_old_leader_would_ignore_are_refused() -> Result<()> {
    let Some(release) = Release::chosen().last() else { return Ok(()) };
    let mut cluster = Cluster::daemons_of_release(3, &release.programs()?)?;
    cluster.form(3)?;
    cluster.wait_managers(3)?;
    let follower = (cluster.leader()? + 1) % 3;
    let host = &mut cluster.hosts[follower];
    host.stop(Signal::SIGTERM)?;
    host.release = None;
    host.start()?;
    for line in [
        format!("service create -d --name db --publish published=5432,target=80,from=none {IMAGE}"),
        format!("service create -d --name web --allow-to none {IMAGE}"),
        "swarm update --publish-from none".into(),
    ] {
        wait::until("the level is named", wait::LONG, || {
            let (_, error) = host.rnctl_fails(&line.split(' ').collect::<Vec<_>>())?;
            ensure!(error.contains("cluster level 7"), "{error}");
            Ok(())
        })?;
    }
    ensure!(host.rnctl(&["service", "ls", "-q"])?.is_empty());
    Ok(())
}
