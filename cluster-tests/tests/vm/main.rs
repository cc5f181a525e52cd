//! Tests on virtual machines, for what namespaces cannot show. `make test-vm` creates the images and runs them; `make
//! test` does not.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod alone;
mod confinement;
mod doctor;
mod encrypted;
mod firewalls;
mod packages;
mod shutdown;
mod swarm;
mod takeover;

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    probe::{self, Answer},
    vm::Machines,
    wait,
};

/// The machines have Docker for the takeover, and rn leaves Docker's socket alone while that is installed.
const REMOVE_DOCKER: &str = "rm /usr/sbin/dockerd";

/// Runs a part of a scenario. Prints its name and duration, and adds the name to its error.
fn step<T>(name: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    let result = work();
    println!("{:6.1} s  {name}", start.elapsed().as_secs_f64());
    result.context(name.to_owned())
}

/// Waits until ports 8080 and 8081 answer from outside over IPv4 and IPv6, and checks that the tasks see the client's address.
fn answers(machines: &Machines) -> Result<()> {
    let cluster = &machines.cluster;
    for addr in [8080, 8081].into_iter().flat_map(|port| cluster.everywhere(port)) {
        let text = wait::until(&format!("{addr} answers"), wait::LONG, || {
            probe::get_from(&cluster.client.path(), addr, "/")
        })?;
        ensure!(Answer::parse(&text)?.client == cluster.client_addr(addr.ip()), "{addr}: {text}");
    }
    Ok(())
}
