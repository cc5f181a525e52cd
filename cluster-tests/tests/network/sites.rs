//! The main job on every kind of network between the nodes.

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster, Site,
    doctor::{Healthy, finds_nothing},
    probe::{self, Answer},
    updates::{HEALTH_CHECK, Updates},
    wait,
};
use skip::Need;

/// What [`Site::Vpn`] is made of.
pub const VPN: [Need<'_>; 2] = [
    Need::Tool { program: "wireguard-go", package: "wireguard-go" },
    Need::Tool { program: "wg", package: "wireguard-tools" },
];
/// Many full-size packets.
const DOWNLOAD_BYTES: usize = 20_000;

/// Large answers of a service with a task on each host arrive, through its virtual IP.
pub fn tasks_download(cluster: &Cluster, service: &str) -> Result<()> {
    let get = format!("timeout 20 wget -q -O - http://{service}/bytes/{DOWNLOAD_BYTES}");
    let script = format!("for n in 1 2 3 4 5 6; do test $({get} | wc -c) = {DOWNLOAD_BYTES} || exit 1; done");
    cluster
        .hosts
        .iter()
        .try_for_each(|host| host.exec(&cluster.container(host, service)?, &["sh", "-c", &script]).map(drop))
}

/// The same through the routing mesh of every host, at port 8080.
pub fn client_downloads(cluster: &Cluster) -> Result<()> {
    for addr in cluster.everywhere(8080).repeat(3) {
        let body = probe::get_from(&cluster.client.path(), addr, &format!("/bytes/{DOWNLOAD_BYTES}"))?;
        ensure!(body.len() == DOWNLOAD_BYTES, "{addr}: {} bytes", body.len());
    }
    Ok(())
}

fn main_job(site: Site) -> Result<()> {
    let (cluster, _name_server) = Healthy::daemons_at(site, 3, &[])?.into_parts();
    cluster.form(3)?;
    cluster.import()?;
    let updates = Updates::on(cluster, "start-first", &HEALTH_CHECK)?;
    let (cluster, manager) = (&updates.cluster, updates.cluster.manager());
    manager.rnctl(&["wait", "--converged", "--timeout", "120s"])?;

    cluster.tasks_reach_each_other("caller")?;
    tasks_download(cluster, "caller")?;
    client_downloads(cluster)?;
    let caller = cluster.container(manager, "caller")?;
    wait::until("tasks.web has all addresses that work, and no others", wait::SHORT, || {
        let names = manager.exec(&caller, &["nslookup", "tasks.web."])?;
        let found = names.lines().filter(|line| line.starts_with("Address: ")).count();
        ensure!(found == if site.overlays_have(false) { 6 } else { 3 }, "{names}");
        Ok(())
    })?;
    for addr in cluster.everywhere(8080).into_iter().filter(|addr| site != Site::Vpc || addr.is_ipv6()) {
        let seen = Answer::parse(&probe::get_from(&cluster.client.path(), addr, "/")?)?.client;
        ensure!(seen == cluster.client_addr(addr.ip()), "through {addr} the task sees {seen}");
    }

    updates.replaced_under_load(&site.to_string())?;
    finds_nothing(manager)
}

#[test]
fn main_job_works_on_a_lan() -> Result<()> {
    main_job(Site::Lan)
}

#[test]
fn main_job_works_behind_nat() -> Result<()> {
    main_job(Site::Cloud)
}

#[test]
fn main_job_works_over_a_vpn() -> Result<()> {
    if skip::unless(&VPN) {
        return Ok(());
    }
    main_job(Site::Vpn)
}

#[test]
fn main_job_works_on_thin_lines() -> Result<()> {
    main_job(Site::Thin)
}

#[test]
fn main_job_works_in_a_vpc() -> Result<()> {
    main_job(Site::Vpc)
}

#[test]
fn main_job_works_with_two_nics() -> Result<()> {
    main_job(Site::TwoNics)
}

#[test]
fn main_job_works_without_ipv4() -> Result<()> {
    main_job(Site::Ipv6Only)
}

#[test]
fn main_job_works_between_homes() -> Result<()> {
    if skip::unless(&VPN) {
        return Ok(());
    }
    main_job(Site::Homes)
}
