//! A machine without a swarm: its containers and networks return after a reboot and a power failure.

use anyhow::{Result, ensure};
use cluster_tests::{
    Client,
    image::IMAGE,
    vm::{self, Machines},
    wait,
};

use crate::{answers, step};

#[test]
#[ignore = "boots machines: make test-vm"]
fn a_machine_comes_back_as_it_was() -> Result<()> {
    vm::scenario(1, |machines| {
        let run = |machines: &Machines, line: &str| Client::Rnctl.run(machines.cluster.manager(), line);
        step("an image", || machines.cluster.import())?;
        step("containers on the default bridge, on one of their own, and with limits", || {
            run(machines, &format!("run -d --name plain --restart always -p 8080:80 {IMAGE} rn-testd"))?;
            run(machines, "network create --ipv6 --subnet 10.44.0.0/24 --subnet fd44::/64 app")?;
            let own = "--network app --ip 10.44.0.9 --memory 64m --pids-limit 50";
            run(machines, &format!("run -d --name web --restart always {own} -p 8081:80 {IMAGE} rn-testd"))?;
            answers(machines)
        })?;
        step("the journal has a container's lines", || {
            let options = "--log-driver journald --log-opt tag=shop --log-opt labels=tier --label tier=front";
            run(machines, &format!("run --name told {options} {IMAGE} echo hello"))?;
            let query = "journalctl -o json CONTAINER_NAME=told SYSLOG_IDENTIFIER=shop TIER=front PRIORITY=6";
            wait::until("it arrives", wait::SHORT, || {
                let entry = machines.all[0].sh(query)?;
                ensure!(entry.lines().count() == 1 && entry.contains(r#""MESSAGE":"hello""#), "{entry}");
                Ok(())
            })?;
            ensure!(run(machines, "logs told")? == "hello", "it can be read here, too");
            run(machines, "rm told").map(drop)
        })?;
        let state = |machines: &Machines| -> Result<String> {
            let looks = run(machines, "inspect --format {{.Id}}/{{.Name}}/{{.State.Status}} plain web")?;
            ensure!(looks.matches("/running").count() == 2, "{looks}");
            Ok(looks + &run(machines, "exec web hostname -i")?)
        };
        let before = state(machines)?;
        let limits = machines.all[0].sh("cat $(find /sys/fs/cgroup -name memory.max) | grep -v max")?;
        ensure!(limits.lines().any(|bytes| bytes == "67108864"), "cgroup v2 alone: {limits}");

        step("another daemon listens on the same socket", || {
            let socket = "stat --format %i /run/rn/rn.sock";
            let before = machines.all[0].sh(socket)?;
            machines.all[0].sh("systemctl restart rnd")?;
            ensure!(machines.all[0].sh(socket)? == before, "a container that has it mounted is alone now");
            state(machines).map(drop)
        })?;
        step("a mounted socket leads to the daemon after a stop and a start", || {
            run(machines, &format!("run -d --name proxy -v /run/rn/rn.sock:/api.sock {IMAGE} rn-testd"))?;
            let pid = run(machines, "inspect --format {{.State.Pid}} proxy")?;
            machines.all[0].sh("systemctl stop rnd && systemctl start rnd")?;
            machines.wait_daemon(0)?;
            let ask = format!("rnctl -H unix:///proc/{pid}/root/api.sock version");
            wait::until("the container reaches it", wait::SHORT, || machines.all[0].sh(&ask))?;
            run(machines, "rm -f proxy").map(drop)
        })?;
        step("reboot", || {
            machines.all[0].reboot()?;
            answers(machines)
        })?;
        let after = state(machines)?;
        ensure!(before == after, "before: {before}\nafter: {after}");
        step("power cut", || {
            machines.all[0].cut_power()?;
            machines.all[0].switch_on()?;
            answers(machines)
        })?;
        ensure!(state(machines)? == before);
        Ok(())
    })
}
