//! `systemctl reboot` stops containers in order, and `systemctl restart rnd` does not stop them.

use anyhow::{Result, ensure};
use cluster_tests::{shutdown, vm};

use crate::step;

#[test]
#[ignore = "boots machines: make test-vm"]
fn a_reboot_loses_no_request_and_nothing_that_is_being_flushed() -> Result<()> {
    vm::scenario(2, |machines| {
        let (cluster, second) = (&machines.cluster, &machines.all[1]);
        step("a swarm with an image", || cluster.form(1).and_then(|()| cluster.import()))?;
        let load = step("programs that need 3 s to flush, and traffic", || shutdown::begin(cluster))?;
        step("a restart of the daemon touches nothing", || {
            let before = shutdown::processes(&cluster.hosts[1])?;
            second.sh("systemctl restart rnd")?;
            machines.wait_daemon(1)?;
            ensure!(shutdown::processes(&cluster.hosts[1])? == before);
            cluster.manager().rnctl(&["wait", "--converged", "--timeout", "300s"]).map(drop)
        })?;
        step("reboot", || second.reboot().and_then(|()| machines.wait_daemon(1)))?;
        step("all was flushed, and no request has failed", || shutdown::end(cluster, load))
    })
}
