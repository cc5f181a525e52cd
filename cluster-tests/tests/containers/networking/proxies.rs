//! Proxy settings from the client's configuration, as environment variables of new containers.

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, docker::CLIENT, image::IMAGE};

use super::has;

const PROXIES: &str = r#"{"proxies": {"default": {
    "httpProxy": "http://proxy:3128", "httpsProxy": "http://proxy:3129", "ftpProxy": "http://proxy:3130",
    "allProxy": "socks5://proxy:1080", "noProxy": "*.corp.example,10.0.0.0/8"}}}"#;

/// The proxy variables, sorted.
fn proxies(env: &[u8]) -> Vec<String> {
    let env = String::from_utf8_lossy(env).into_owned();
    let mut found: Vec<String> =
        env.lines().filter(|l| l.to_lowercase().contains("_proxy=")).map(str::to_owned).collect();
    found.sort();
    found
}

#[test]
fn both_clients_tell_containers_of_the_same_proxies() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let (dockers, own) = (host.dir().join("docker"), host.dir().join("rn"));
    fs::create_dir_all(&dockers)?;
    fs::create_dir_all(&own)?;
    fs::write(dockers.join("config.json"), PROXIES)?;
    let args = ["run", "--rm", "--network", "none", "-e", "http_proxy=mine", IMAGE, "env"];
    let by_rnctl = |args: &[&str]| -> Result<Vec<String>> {
        let mut command = host.rnctl_command(args)?;
        let said = command.env("DOCKER_CONFIG", &dockers).env("RN_CONFIG", &own).output()?;
        ensure!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
        Ok(proxies(&said.stdout))
    };
    let found = by_rnctl(&args)?;
    ensure!(found.len() == 10, "{found:?}");
    has(
        &found.join("\n"),
        &["http_proxy=mine", "HTTP_PROXY=http://proxy:3128", "no_proxy=*.corp.example,10.0.0.0/8"],
    )?;
    if !skip::unless(&[CLIENT]) {
        let dockers = proxies(&host.try_docker(&args)?.stdout);
        ensure!(found == dockers, "{found:?} where docker says {dockers:?}");
    }
    // A configuration file of rnctl's own has priority.
    fs::write(own.join("config.json"), r#"{"proxies": {"default": {"allProxy": "socks5://other:1"}}}"#)?;
    let found = by_rnctl(&["run", "--rm", "--network", "none", IMAGE, "env"])?;
    ensure!(found == ["ALL_PROXY=socks5://other:1", "all_proxy=socks5://other:1"], "{found:?}");
    Ok(())
}
