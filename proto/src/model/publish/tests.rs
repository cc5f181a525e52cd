#![allow(clippy::unwrap_used)]

use super::*;
use crate::model::{Caller, Protocol};

fn port(published: u16, options: &str) -> PortConfig {
    let port = PortConfig { target: 80, published, ..PortConfig::default() };
    options.parse::<PortOptions>().unwrap().apply(&port).unwrap().remove(0)
}

#[test]
fn options_are_read_as_they_are_written() {
    for (text, canonical) in [
        ("", ""),
        (
            "affinity=Client-IP, host_ip=[fd00::5],host_ip=10.0.0.5",
            "host_ip=fd00::5,host_ip=10.0.0.5,affinity=client-ip",
        ),
        (
            "weight=3,prefer=local,constraint=node.labels.Edge==yes",
            "constraint=node.labels.Edge==yes,prefer=local,weight=3",
        ),
        ("interface=eth0.10,prefer=none,affinity=none", "interface=eth0.10"),
    ] {
        let options: PortOptions = text.parse().unwrap();
        assert_eq!(options.to_string(), canonical);
        assert_eq!(canonical.parse(), Ok(options));
    }
    for (bad, why) in [
        ("host_ip", "write key=value"),
        ("host_ip=here", "an IP address"),
        ("colour=red", "unknown port option \"colour\": use from, host_ip"),
        ("interface=a-name-that-is-too-long", "network interface"),
        ("affinity=cookie", "client-ip or none"),
        ("prefer=remote", "local or none"),
        ("weight=0", "1 to 1000"),
        ("constraint=node.role==manager", "node.labels.NAME==VALUE"),
        ("constraint=node.labels.a=b", "node.labels.NAME==VALUE"),
    ] {
        let error = bad.parse::<PortOptions>().unwrap_err();
        assert!(error.contains(why), "{bad}: {error}");
    }
}

#[test]
fn several_addresses_are_several_ports_of_one_number() {
    let options: PortOptions = "host_ip=10.0.0.5,host_ip=fd00::5,prefer=local".parse().unwrap();
    let made = options.apply(&PortConfig { target: 80, published: 80, ..PortConfig::default() }).unwrap();
    assert_eq!(
        made.iter().map(|p| p.host_ip.unwrap().to_string()).collect::<Vec<_>>(),
        ["10.0.0.5", "fd00::5"]
    );
    assert!(made.iter().all(|p| p.mesh.prefer_local));
    let any = PortConfig { target: 80, ..PortConfig::default() };
    assert!(options.apply(&any).unwrap_err().contains("specify its published port"));
}

#[test]
fn a_node_is_meant_by_its_label() {
    let labels = |value: &str| BTreeMap::from([("edge".to_owned(), value.to_owned())]);
    let holds = |text: &str, value: &str| text.parse::<NodeLabel>().unwrap().holds(&labels(value));
    assert!(holds("node.labels.edge==true", "True") && !holds("node.labels.edge==true", "no"));
    assert!(holds("node.labels.edge!=true", "no") && !holds("node.labels.edge!=true", "true"));
    assert!(holds("node.labels.other!=true", "true"), "a label that is missing is empty");
}

#[test]
fn ports_exclude_each_other_where_they_could_meet() {
    let web = port(80, "");
    for (one, other, excludes) in [
        ("", "", true),
        ("host_ip=10.0.0.5", "host_ip=10.0.0.6", false),
        ("host_ip=10.0.0.5", "host_ip=10.0.0.5", true),
        ("host_ip=10.0.0.5", "", true),
        ("host_ip=10.0.0.5", "host_ip=0.0.0.0", true),
        ("host_ip=10.0.0.5", "host_ip=::", false),
        ("interface=eth0", "interface=eth1", false),
        ("interface=eth0", "host_ip=10.0.0.5", true),
        ("constraint=node.labels.a==1", "constraint=node.labels.a==2", false),
        ("constraint=node.labels.a==1", "constraint=node.labels.a!=1", false),
        ("constraint=node.labels.a==1", "constraint=node.labels.a!=2", true),
        ("constraint=node.labels.a==1", "constraint=node.labels.b==2", true),
        ("weight=1", "weight=9", false),
        ("weight=1", "", true),
        ("weight=1,prefer=local", "weight=9", true),
    ] {
        let (one, other) = (port(80, one), port(80, other));
        assert_eq!((one.excludes(&other), other.excludes(&one)), (excludes, excludes), "{one:?} {other:?}");
    }
    assert!(!web.excludes(&port(81, "")));
    assert!(!web.excludes(&PortConfig { protocol: Protocol::Udp, ..web.clone() }));
    let host = PortConfig { mode: PublishMode::Host, ..web.clone() };
    assert!(web.excludes(&host) && !host.excludes(&host), "the scheduler keeps their tasks apart");
    assert!(!port(0, "").excludes(&port(0, "")), "numbers are yet to be chosen");
}

#[test]
fn callers_are_services_by_name_or_label() {
    let labels = BTreeMap::from([("tier".into(), "front".into())]);
    for (text, is) in [
        ("api", true),
        ("web", false),
        ("label=tier", true),
        ("label=tier=front", true),
        ("label=tier=back", false),
        ("label=other", false),
    ] {
        let caller: Caller = text.parse().unwrap();
        assert_eq!((caller.to_string().as_str(), caller.is("Api", &labels)), (text, is));
    }
    for bad in ["", "a b", "label=", "label==x", "label=a=b,c", "-x"] {
        assert!(bad.parse::<Caller>().is_err(), "{bad}");
    }
}
