//! What needs AppArmor, cgroup v2 alone, or the machine's own paths.

use anyhow::{Result, ensure};
use cluster_tests::{Client, image::IMAGE, vm};

use crate::{REMOVE_DOCKER, step};

/// The profile of the process that reads this.
const CURRENT: &str = "cat /proc/self/attr/current";

#[test]
#[ignore = "boots machines: make test-vm"]
fn containers_are_confined_as_dockers() -> Result<()> {
    vm::scenario(1, |machines| {
        step("an image", || machines.cluster.import())?;
        let (machine, host) = (&machines.all[0], machines.cluster.manager());
        let run = |line: &str| Client::Rnctl.run(host, line);
        step("containers and their execs have the default profile", || {
            ensure!(run("info --format {{.SecurityOptions}}")?.contains("name=apparmor"));
            run(&format!("run -d --name admin --cap-add SYS_ADMIN {IMAGE} rn-testd"))?;
            ensure!(run("exec admin cat /proc/1/attr/current")? == "rn-default (enforce)");
            ensure!(run(&format!("exec admin {CURRENT}"))? == "rn-default (enforce)");
            ensure!(run("inspect --format {{.AppArmorProfile}} admin")? == "rn-default");
            ensure!(run("exec admin mount -t tmpfs none /tmp").is_err(), "only AppArmor denies this");
            host.exec("admin", &["sh", "-c", "sleep 600 & kill $! && ls /proc/1/fd && ping -c1 127.0.0.1"])?;
            run("stop admin").map(drop)
        })?;
        step("options choose another", || {
            machine.sh("echo 'profile own flags=(attach_disconnected) { file, deny /tmp/** w, }' | apparmor_parser -r")?;
            for (flags, profile) in [
                ("--privileged", "unconfined"),
                ("--security-opt apparmor=unconfined", "unconfined"),
                ("--security-opt apparmor=docker-default", "rn-default (enforce)"),
                ("--security-opt no-new-privileges --user www", "rn-default (enforce)"),
                ("--security-opt apparmor=own", "own (enforce)"),
            ] {
                let found = run(&format!("run --rm {flags} {IMAGE} {CURRENT}"))?;
                ensure!(found == profile, "{flags}: {found}");
            }
            Client::Rnctl.fails(
                host,
                &format!("run --rm --security-opt apparmor=own {IMAGE} touch /tmp/x"),
                "denied",
            )?;
            Client::Rnctl.fails(
                host,
                &format!("run --rm --security-opt apparmor=other {IMAGE} true"),
                "not loaded",
            )
        })?;
        step("a default profile that was removed is loaded again", || {
            machine.sh("printf rn-default > /sys/kernel/security/apparmor/.remove")?;
            ensure!(run(&format!("run --rm {IMAGE} {CURRENT}"))? == "rn-default (enforce)");
            Ok(())
        })?;
        step("a privileged container divides its cgroup, as dockerd in it would", || {
            run(&format!("run -d --name nested --privileged {IMAGE} rn-testd"))?;
            let divide = "cd /sys/fs/cgroup && busybox mkdir init && echo 1 > init/cgroup.procs && \
                 echo $$ > init/cgroup.procs && echo +memory > cgroup.subtree_control";
            host.exec("nested", &["sh", "-c", divide])?;
            ensure!(run("exec nested cat /proc/self/cgroup")? == "0::/init");
            run("rm -f nested").map(drop)
        })?;
        step("Docker's socket is rnd's once Docker is gone", || {
            machine.sh(&format!("test ! -e /run/docker.sock; {REMOVE_DOCKER}; systemctl restart rnd"))?;
            machine.sh("rnctl -H unix:///var/run/docker.sock version").map(drop)
        })
    })
}
