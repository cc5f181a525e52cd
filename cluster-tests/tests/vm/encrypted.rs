//! An encrypted overlay between virtual machines, observed on the wire between them.

use anyhow::Result;
use cluster_tests::{
    encrypted::{Encrypted, Method, wait_rotations},
    vm,
};

use crate::step;

#[test]
#[ignore = "boots machines: make test-vm"]
fn machines_exchange_nothing_that_others_can_read() -> Result<()> {
    is_sealed(Method::Esp)
}

#[test]
#[ignore = "boots machines: make test-vm"]
fn nor_do_they_by_wireguard() -> Result<()> {
    is_sealed(Method::Wireguard)
}

fn is_sealed(method: Method) -> Result<()> {
    vm::scenario(3, |machines| {
        step("keys that live for half a minute", || {
            let settings = r#"{"network-key-rotation": "30s"}"#;
            machines.all[0].sh(&format!(
                "mkdir -p /etc/rn; echo '{settings}' >/etc/rn/daemon.json; systemctl restart rnd"
            ))?;
            machines.wait_daemon(0)
        })?;
        step("a swarm", || machines.cluster.form(1))?;
        step("an image on each machine", || machines.cluster.import())?;
        let mut encrypted = step("an overlay is heard, an encrypted one is not", || {
            Encrypted::on(&machines.cluster, method)
        })?;
        step("large packets", || encrypted.is_used(&machines.cluster))?;
        step("each pings the next one", || encrypted.ping(&machines.cluster))?;
        step("keys change", || {
            match method {
                Method::Esp => wait_rotations(3, || machines.all[2].sh("ip xfrm policy"))?,
                Method::Wireguard => encrypted.wait_handshakes(&machines.cluster)?,
            }
            encrypted.lost_none(&machines.cluster)
        })?;
        step("the daemons restart, one after the other", || {
            // An emulated machine may take so long that it would count as down, and lose the task that answers the pings.
            let manager = machines.cluster.manager();
            manager.rnctl(&["swarm", "update", "--dispatcher-heartbeat", "20s"])?;
            for (k, machine) in machines.all.iter().enumerate() {
                machine.sh("systemctl restart rnd")?;
                machines.wait_daemon(k)?;
            }
            machines.cluster.wait_ready(3)?;
            manager.rnctl(&["swarm", "update", "--dispatcher-heartbeat", "5s"])?;
            encrypted.lost_none(&machines.cluster)
        })?;
        step("a machine loses its power, and comes back", || {
            machines.all[2].cut_power()?;
            machines.all[2].switch_on()?;
            machines.all[2].wait_up()?;
            machines.cluster.wait_ready(3)?;
            machines.cluster.wait_running("web", 3)?;
            machines.cluster.tasks_reach_each_other("web")?;
            encrypted.is_verified(&machines.cluster)
        })?;
        step("nothing was heard in the clear", || encrypted.wire.is_sealed(2000))
    })
}
