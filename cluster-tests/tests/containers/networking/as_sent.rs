//! Networks and endpoints as tools use them: what Docker takes is taken, and is read back as it was sent.

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, wait};
use serde_json::{Value, json};

const IFNAME: &str = "com.docker.network.endpoint.ifname";

fn get(host: &Host, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&host.http("GET", path)?.body)?)
}

fn post(host: &Host, path: &str, body: &Value) -> Result<Value> {
    let answer = host.http_json("POST", path, &body.to_string())?;
    ensure!(answer.status / 100 == 2, "{path}: {}", answer.body);
    Ok(serde_json::from_str(&answer.body).unwrap_or_default())
}

#[test]
fn overlay_options_are_read_back_and_its_families_obeyed() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    let options = json!({"encrypted": "true", "colour": "red"});
    let body =
        json!({"Name": "odd", "Driver": "overlay", "Options": options, "IPAM": {"Options": {"a": "b"}}});
    let made = post(host, "/networks/create", &body)?;
    ensure!(made["Warning"].as_str().is_some_and(|said| said.contains("colour")), "{made}");
    let shown = get(host, "/networks/odd")?;
    ensure!(shown["Options"]["encrypted"] == "true" && shown["Options"]["colour"] == "red", "{shown:#}");
    ensure!(shown["IPAM"]["Options"] == json!({"a": "b"}), "{shown:#}");

    for (version, name) in [("v1.45", "old"), ("v1.47", "four")] {
        let body = json!({"Name": name, "Driver": "overlay", "EnableIPv6": false});
        post(host, &format!("/{version}/networks/create"), &body)?;
        ensure!(get(host, &format!("/{version}/networks/{name}"))?["EnableIPv6"] == false);
    }
    let four = format!("name=four,driver-opt=a=b,driver-opt={IFNAME}=lan0");
    cluster.service(&["--name", "web", "--network", &four, "--network", "old"])?;
    cluster.wait_running("web", 1)?;
    let web = cluster.container(host, "web")?;
    let addrs = host.exec(&web, &["ip", "-o", "addr"])?;
    let has = |device: &str, words: &str| addrs.lines().any(|l| l.contains(device) && l.contains(words));
    ensure!(has("lan0", "inet 10.") && !has("lan0", "inet6 fd") && has("eth1", "inet6 fd"), "{addrs}");
    let own = &get(host, &format!("/containers/{web}/json"))?;
    let members = get(host, "/networks/four")?;
    let listed = &members["Containers"][own["Id"].as_str().unwrap()]["EndpointID"];
    ensure!(*listed == own["NetworkSettings"]["Networks"]["four"]["EndpointID"], "{members:#}");
    Ok(())
}

#[test]
fn endpoints_are_those_that_the_client_lists() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let planned = get(host, "/networks/bridge")?["IPAM"]["Config"].clone();
    ensure!(planned[0]["Subnet"].is_string() && planned[0]["Gateway"].is_string(), "{planned}");
    ensure!(host.http("DELETE", "/networks/nosuch")?.status == 404);
    ensure!(
        host.http_json("POST", "/networks/create", r#"{"Name":"far","Driver":"overlay"}"#)?.status == 403
    );

    let id = host.rnctl(&["network", "create", "--subnet", "10.70.0.0/24", "app"])?;
    Client::Rnctl.serve(host, "web", "--network app")?;
    for (name, mode, endpoints) in [
        ("watched", id.as_str(), json!({"app": {"Aliases": ["watched-too"]}})),
        ("listed", "", json!({"app": {"DriverOpts": {"a": "b"}}})),
        ("twice", "app", json!({"app": {}, &id: {}})),
    ] {
        let body = json!({"Image": IMAGE, "Cmd": ["sleep", "1000"], "HostConfig": {"NetworkMode": mode},
            "NetworkingConfig": {"EndpointsConfig": endpoints}});
        let made = post(host, &format!("/containers/create?name={name}"), &body)?;
        host.rnctl(&["start", name])?;
        ensure!(Client::Rnctl.pings(host, name, "web"), "{name}");
        let shown = get(host, &format!("/containers/{name}/json"))?;
        let networks = shown["NetworkSettings"]["Networks"].as_object().unwrap();
        ensure!(networks.keys().eq(["app"]), "{name}: {networks:?}");
        ensure!(mode.is_empty() || shown["HostConfig"]["NetworkMode"] == mode, "{shown:#}");
        let members = get(host, "/networks/app")?;
        let listed = &members["Containers"][made["Id"].as_str().unwrap()]["EndpointID"];
        ensure!(*listed == networks["app"]["EndpointID"], "{members:#}");
    }
    ensure!(Client::Rnctl.pings(host, "web", "watched-too"));

    host.rnctl(&["create", "--name", "later", "--network", &id, IMAGE, "sleep", "1000"])?;
    host.rnctl(&["create", "--name", "side", "--network", "container:main", IMAGE, "sleep", "1000"])?;
    host.rnctl(&["network", "connect", "--ip", "10.70.0.77", "app", "later"])?;
    host.rnctl(&["rename", "later", "main"])?;
    host.rnctl(&["start", "main", "side"])?;
    wait::until("it has its address", wait::SHORT, || {
        host.exec("web", &["ping", "-c1", "-W3", "10.70.0.77"])
    })?;
    ensure!(Client::Rnctl.pings(host, "side", "web"));

    let connect = |name: &str| format!("network connect --driver-opt {IFNAME}={name} bridge main");
    Client::Rnctl.fails(host, &connect("eth0"), "interface name eth0 is taken")?;
    Client::Rnctl.run(host, &connect("eth1"))?;
    ensure!(get(host, "/networks/bridge")?["IPAM"]["Config"] == planned, "it gets what was shown");
    ensure!(Client::Rnctl.pings(host, "main", planned[0]["Gateway"].as_str().unwrap()));

    // The name of a network that is gone.
    host.rnctl(&["create", "--name", "lost", "--network", "gone", IMAGE, "true"])?;
    host.rnctl(&["network", "disconnect", "gone", "lost"])?;
    host.rnctl(&["run", "--rm", "--network", "none", "-p", "80", IMAGE, "true"]).map(drop)
}
