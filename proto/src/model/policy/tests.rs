#![allow(clippy::unwrap_used)]

use super::*;
use crate::model::Protocol::{Tcp, Udp};

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn addr(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[test]
fn destinations_are_read_as_they_are_written() {
    for rule in [
        "any",
        "any:443",
        "10.1.0.0/16",
        "10.1.2.3:53/udp",
        "2001:db8::1",
        "2001:db8::1:443",
        "2001:db8::/32",
        "[2001:db8::/32]:8000-8100",
        "api.example.com:443",
        "*.example.com",
        "_mongodb._tcp.example.com",
    ] {
        assert_eq!(rule.parse::<Destination>().unwrap().to_string(), rule);
    }
    for (written, meant) in [
        ("API.Example.com.:443/TCP", "api.example.com:443"),
        ("2001:db8::/32:443", "[2001:db8::/32]:443"),
        ("[2001:db8::1]", "2001:db8::1"),
        ("10.1.2.3/32", "10.1.2.3"),
    ] {
        assert_eq!(written.parse::<Destination>().unwrap().to_string(), meant);
    }
}

#[test]
fn malformed_rules_are_refused_with_their_place() {
    for (key, value, words) in [
        (ALLOW_TO_LABEL, "a.example,10.1.0.0/33", "\"10.1.0.0/33\""),
        (ALLOW_TO_LABEL, "10.1.2.3/16", "10.1.0.0/16 for the subnet"),
        (ALLOW_TO_LABEL, "2001:db8::1/64", "2001:db8::/64 for the subnet"),
        (ALLOW_TO_LABEL, "10.1.2.300", "write a subnet"),
        (ALLOW_TO_LABEL, "api.*.com", "*.name"),
        (ALLOW_TO_LABEL, "*", "or any"),
        (ALLOW_TO_LABEL, "https://api.example.com", "instead of a URL"),
        (ALLOW_TO_LABEL, "a.example:0", "no port"),
        (ALLOW_TO_LABEL, "a.example:90-80", "no port"),
        (ALLOW_TO_LABEL, "a.example:", "no port"),
        (ALLOW_TO_LABEL, "bücher.example", "xn--"),
        (ALLOW_TO_LABEL, "none,a.example", "stands alone"),
        (ALLOW_TO_LABEL, " ", "write none"),
        (ALLOW_FROM_LABEL, "api:http", "no port"),
        (EGRESS_ADDRESS_LABEL, "192.0.2.1,192.0.2.2", "one family"),
        (EGRESS_ADDRESS_LABEL, "", "floating address"),
        (POLICY_LABEL, "warn", "audit or enforce"),
        ("rn.publish.80", "from=office", "no subnet"),
        ("rn.publish.80", "from=", "write a subnet"),
        ("rn.publish.80", "form=10.0.0.0/8", "unknown port option"),
    ] {
        let error = Policy::of_container(&labels(&[(key, value)])).unwrap_err().to_string();
        assert!(error.contains(key) && error.contains(words), "{error}");
    }
}

#[test]
fn names_allow_their_addresses_on_their_ports() {
    let rules: Destinations = "*.example.com:443, example.org\n 10.1.0.0/16:53/udp".parse().unwrap();
    let allows = |to: &str, names: &[&str], port| rules.allows(addr(to), names, port);
    assert!(allows("192.0.2.1", &["other.net", "a.b.example.com"], Some((Tcp, 443))));
    assert!(!allows("192.0.2.1", &["a.example.com"], Some((Udp, 443))));
    assert!(!allows("192.0.2.1", &["example.com", "badexample.com", "a.example.org"], Some((Tcp, 443))));
    assert!(allows("192.0.2.1", &["example.org"], None));
    assert!(allows("10.1.2.3", &[], Some((Udp, 53))) && !allows("10.1.2.3", &[], None));
    assert!(!rules.allows_name("example.net"));
    assert!("any:443".parse::<Destinations>().unwrap().allows_name("example.net"));
}

#[test]
fn callers_label_with_a_colon_keeps_its_meaning() {
    let caller: Caller = "label=backend=db:5432".parse().unwrap();
    let ports = |value| caller.ports_of("api", &labels(&[("backend", value)]));
    assert_eq!(ports("db:5432"), Some(Ports::All));
    assert_eq!(ports("db"), Some(Ports::Range(PortRange::one(Tcp, 5432))));
    assert_eq!(ports("cache"), None);
}

#[test]
fn clients_of_several_labels_are_those_that_all_allow() {
    let said = labels(&[
        ("rn.publish.8080", "from=10.0.0.0/8,from=fd00::/8"),
        ("rn.publish.:80", "from=10.1.0.0/16"),
    ]);
    let policy = Policy::of_container(&said).unwrap();
    let of =
        |published, target| policy.clients_of(&PortConfig { published, target, ..PortConfig::default() });
    assert_eq!(of(8080, 80).unwrap().to_string(), "10.1.0.0/16");
    assert_eq!(of(8080, 81).unwrap().to_string(), "10.0.0.0/8,fd00::/8");
    assert_eq!(of(8081, 81), None);
}
