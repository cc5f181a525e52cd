//! `doctor` with real firewalls, with encryption, and with what only a whole machine can set.

use anyhow::Result;
use cluster_tests::{
    doctor::{finds, finds_nothing, repairs, shell},
    encrypted::Method,
    vm,
};

use crate::step;

#[test]
#[ignore = "boots machines: make test-vm"]
fn faults_of_real_machines_are_named_and_repaired() -> Result<()> {
    vm::scenario(2, |machines| {
        let (cluster, worker) = (&machines.cluster, &machines.all[1]);
        let manager = cluster.manager();
        let repaired = |damage: &str, code: &str, word: &str| {
            worker.sh(damage)?;
            for (_, command) in repairs(&finds(manager, code, &[word, "on host2, "])?)? {
                worker.sh(command)?;
            }
            finds_nothing(manager)
        };
        step("a healthy swarm", || {
            machines.all.iter().try_for_each(|machine| machine.sh(": >/etc/resolv.conf").map(drop))?;
            cluster.form(1)?;
            cluster.import()?;
            finds_nothing(manager)
        })?;
        step("the table of connections is full", || {
            // The kernel refuses the last datagrams if the daemon's own connections have taken the rest of the table.
            let fill = "bash -c 'for port in {2000..2300}; do echo >/dev/udp/127.0.0.1/$port || break; done'";
            let limit =
                "sysctl -w net.netfilter.nf_conntrack_udp_timeout=600 net.netfilter.nf_conntrack_max=320";
            repaired(&format!("{limit}; {fill}"), "table-full", "tracked connections")
        })?;
        for (method, rule, name) in
            [(Method::Esp, "meta l4proto esp", "ESP"), (Method::Wireguard, "udp dport 51820", "WireGuard")]
        {
            step(&format!("{name} is dropped on the way"), || {
                manager.rnctl(&["network", "create", "-d", "overlay", "--opt", method.option(), name])?;
                cluster.service(&["--name", name, "--mode", "global", "--network", name])?;
                manager.rnctl(&["wait", "--converged", "--timeout", "5m"])?;
                let chain = format!("chain forward {{ type filter hook forward priority 10; {rule} drop; }}");
                shell(cluster.lan.ns(), &format!("nft 'table bridge fault {{ {chain}; }}'"))?;
                finds(manager, "encryption-blocked", &[&format!("host1 <-> host2: {name}")])?;
                shell(cluster.lan.ns(), "nft delete table bridge fault")?;
                finds_nothing(manager)?;
                manager.rnctl(&["service", "rm", name])
            })?;
        }
        step("firewalld", || {
            repaired(
                "systemctl start firewalld; firewall-cmd --add-port=7946/udp",
                "vxlan-blocked",
                "firewall-cmd",
            )
        })?;
        step("ufw", || {
            repaired(
                "systemctl stop firewalld; ufw allow 7946/udp; ufw --force enable",
                "vxlan-blocked",
                "iptables",
            )
        })?;
        step("the kernel has no VXLAN", || {
            let unload = "echo 'install vxlan /bin/false' >/etc/modprobe.d/no.conf; until rmmod vxlan; do sleep 1; done";
            worker.sh(&format!(
                "ufw disable; mkdir -p /etc/modprobe.d; systemctl stop rnd; {unload}; systemctl start rnd"
            ))?;
            finds(manager, "feature-missing", &["host2"]).map(drop)
        })
    })
}
