//! Plugins with correct answers, with wrong answers, and without any.
#![allow(clippy::unwrap_used)]

use std::{net::IpAddr, path::PathBuf};

use proto::model::{NetworkScope, SubnetAddr};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixListener,
};

use super::*;

/// A plugin `x`. For each method, `answer` returns the status and the body.
struct Fake {
    _dir: tempfile::TempDir,
    plugins: Plugins,
}

impl Fake {
    fn new(answer: fn(&str) -> (u16, &'static str)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(dir.path().join("x.sock")).unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = vec![0; 65536];
                let length = stream.read(&mut request).await.unwrap();
                let head = String::from_utf8_lossy(&request[..length]).into_owned();
                let method = head.split([' ', '/']).nth(2).unwrap_or_default().to_owned();
                let (status, body) = if method == "Plugin.Activate" {
                    (200, r#"{"Implements":["NetworkDriver","IpamDriver"]}"#)
                } else {
                    answer(&method)
                };
                let text = format!("HTTP/1.1 {status} x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                _ = stream.write_all(text.as_bytes()).await;
            }
        });
        let directories =
            Directories { sockets: vec![dir.path().into()], files: vec![PathBuf::from("/nonexistent")] };
        Self { _dir: dir, plugins: Plugins::new(directories) }
    }
}

fn endpoint() -> EndpointRequest {
    let addrs: Vec<SubnetAddr> = vec!["10.0.0.2/24".parse().unwrap()];
    EndpointRequest { network: "n".into(), endpoint: "e".into(), addrs, ..EndpointRequest::default() }
}

#[tokio::test]
async fn what_a_driver_says_is_understood() {
    let fake = Fake::new(|method| match method {
        "NetworkDriver.GetCapabilities" => (200, r#"{"Scope":"global","ConnectivityScope":"global"}"#),
        "NetworkDriver.CreateNetwork" => (200, "null"),
        "NetworkDriver.Leave" => (200, ""),
        "NetworkDriver.CreateEndpoint" => {
            (200, r#"{"Interface":{"Address":"","MacAddress":"02:00:00:00:00:01"}}"#)
        }
        "NetworkDriver.Join" => (
            200,
            r#"{"InterfaceName":{"SrcName":"v1","DstPrefix":"eth"},"Gateway":"10.0.0.1","GatewayIPv6":"",
                "StaticRoutes":[{"Destination":"10.9.0.0/16","RouteType":1,"NextHop":""}],"DisableGatewayService":true}"#,
        ),
        "NetworkDriver.EndpointOperInfo" => (
            200,
            r#"{"Value":{"com.docker.network.portmap":[{"Proto":6,"Port":80,"HostIP":"","HostPort":8080},{"Proto":6,"Port":80,"HostPort":40001}]}}"#,
        ),
        _ => (404, "not here"),
    });
    let driver = fake.plugins.network("x").await.unwrap();
    assert_eq!(driver.scope().await, Ok(NetworkScope::Swarm));
    driver.create_network(&NetworkRequest::default()).await.unwrap();
    assert_eq!(
        driver.create_endpoint(&endpoint()).await.unwrap().0.unwrap().to_string(),
        "02:00:00:00:00:01"
    );
    let joined = driver.join("n", "e", "/run/x").await.unwrap();
    assert_eq!((joined.device.as_str(), joined.gateways.len(), joined.no_gateway_bridge), ("v1", 1, true));
    assert_eq!(joined.routes, [PluginRoute { destination: "10.9.0.0/16".parse().unwrap(), next_hop: None }]);
    driver.leave("n", "e").await.unwrap();
    // Methods that a driver does not have to implement.
    driver.unpublish("n", "e").await.unwrap();
    driver.discover("10.0.0.1".parse::<IpAddr>().unwrap(), true, true).await.unwrap();
    assert!(driver.allocate_network(&NetworkRequest::default()).await.unwrap().is_empty());
    let port = |published| PortBinding { protocol: Default::default(), target: 80, published, host_ip: None };
    let two = EndpointRequest { ports: vec![port(0), port(8080)], ..endpoint() };
    assert_eq!(driver.published(&two).await.unwrap(), [port(40001), port(8080)]);
    let cannot = driver.publish(&endpoint()).await.unwrap_err().to_string();
    assert!(
        cannot.contains("plugin x: NetworkDriver.ProgramExternalConnectivity: it does not support this"),
        "{cannot}"
    );
}

#[tokio::test]
async fn one_that_lies_is_named() {
    let fake = Fake::new(|method| match method {
        "NetworkDriver.GetCapabilities" => (200, r#"{"Scope":"galaxy"}"#),
        "NetworkDriver.CreateNetwork" => (200, r#"{"Err":"no room"}"#),
        "NetworkDriver.DeleteNetwork" => (500, "out of order"),
        "NetworkDriver.CreateEndpoint" => (200, r#"{"Interface":{"Address":"10.0.0.77/24"}}"#),
        "NetworkDriver.Join" => (200, "{}"),
        "IpamDriver.RequestPool" => (
            200,
            r#"{"PoolID":"p","Pool":"10.1.0.0/24","Data":{"com.docker.network.gateway":"10.2.0.1/24"}}"#,
        ),
        "IpamDriver.RequestAddress" => (200, r#"{"Address":"10.5.0.1/24"}"#),
        "IpamDriver.GetDefaultAddressSpaces" => (200, "{}"),
        _ => (200, "<html>"),
    });
    let driver = fake.plugins.network("x").await.unwrap();
    let ipam = fake.plugins.ipam("x").await.unwrap();
    let pool = PluginPool {
        id: "p".into(),
        subnet: "10.1.0.0/24".parse().unwrap(),
        gateway: "10.1.0.1".parse().unwrap(),
        auxiliary: Vec::new(),
    };
    let (any, none) = Default::default();
    let errors = [
        (driver.scope().await.map(drop), "galaxy"),
        (driver.create_network(&NetworkRequest::default()).await, "no room"),
        (driver.delete_network("n").await, "out of order"),
        (
            driver.create_endpoint(&endpoint()).await.map(drop),
            "it has changed the address \"10.0.0.2/24\" to 10.0.0.77/24",
        ),
        (driver.join("n", "e", "").await.map(drop), "returned no interface"),
        (driver.leave("n", "e").await, "cannot be used"),
        (ipam.request_pool(false, &any, &none).await.map(drop), "10.2.0.1 is not in 10.1.0.0/24"),
        (ipam.request_pool(true, &any, &none).await.map(drop), "other address family"),
    ];
    for (error, words) in errors {
        let error = error.unwrap_err().of("network app").to_string();
        assert!(error.contains("network app: plugin x: ") && error.contains(words), "{words}: {error}");
    }
    let mac = "02:42:0a:00:00:02".parse().unwrap();
    assert!(
        ipam.request_address(&pool, None, mac)
            .await
            .unwrap_err()
            .to_string()
            .contains("IpamDriver.GetCapabilities")
    );
}

#[tokio::test]
async fn one_that_is_not_there_is_named_with_where_it_was_looked_for() {
    let fake = Fake::new(|_| (200, "{}"));
    let error = fake.plugins.network("weave").await.map(drop).unwrap_err().of("network app");
    assert!(error.message.contains("could not find plugin weave"), "{error}");
    assert!(error.help.is_some_and(|help| help.contains("/nonexistent")));
    assert!(fake.plugins.exists("x") && !fake.plugins.exists("weave"));
    // The socket exists, but nobody listens.
    let dead = fake._dir.path().join("dead.sock");
    drop(UnixListener::bind(&dead).unwrap());
    let error = fake.plugins.ipam("dead").await.map(drop).unwrap_err().of("network app");
    assert!(error.message.contains("plugin dead: Plugin.Activate: it does not answer"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn one_that_hangs_is_not_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    let _listener = UnixListener::bind(dir.path().join("slow.sock")).unwrap();
    let plugins = Plugins::new(Directories { sockets: vec![dir.path().into()], files: vec![] });
    let error = plugins.network("slow").await.map(drop).unwrap_err();
    assert!(
        error.to_string().contains("plugin slow: Plugin.Activate: it did not answer within 10 s"),
        "{error}"
    );
}
