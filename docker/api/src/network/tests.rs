#![allow(clippy::unwrap_used)]

use proto::model::{NetworkScope, NetworkSpec, OverlayOptions};

use super::*;
use crate::{json::read, request::version::ApiVersion};

fn spec(body: &str) -> Result<NetworkSpec, ApiError> {
    spec_in(45, body)
}

fn spec_in(minor: u32, body: &str) -> Result<NetworkSpec, ApiError> {
    read::<NetworkCreateRequest>(body.as_bytes())?.as_meant_in(ApiVersion::minor(minor)).try_into()
}

fn shown(spec: &NetworkSpec) -> NetworkInspect {
    let id = model::NetworkId::of_machine();
    let (meta, conditions) = Default::default();
    network(&model::Network { id, meta, spec: spec.clone(), allocation: None, conditions })
}

#[test]
fn ipv6_follows_the_rules_of_each_version() {
    for (minor, said, has, is_shown) in [
        (45, "false", true, false),
        (45, "true", true, true),
        (46, "false", false, false),
        (46, "null", true, true),
    ] {
        let made = spec_in(minor, &format!(r#"{{"Driver":"overlay","EnableIPv6":{said}}}"#)).unwrap();
        let shown = shown(&made).as_shown_in(ApiVersion::minor(minor));
        assert_eq!((made.ipv6, shown.enable_ipv6), (has, is_shown), "1.{minor}: {said}");
    }
}

#[test]
fn options_are_shown_as_sent_and_unknown_ones_named() {
    let options = json!({"encrypted": "true", "colour": "red", OPTION_IPV6: "0"});
    let body = json!({"Name": "n", "Driver": "overlay", "Options": options, "IPAM": {"Options": {"a": "b"}}});
    let made = spec(&body.to_string()).unwrap();
    assert_eq!((json!(shown(&made).options), made.ipv6), (options, false));
    let said = warnings(&made, &[]);
    assert!(
        said.len() == 2 && said[0].contains("\"colour\"") && said[1].contains("IPAM option \"a\""),
        "{said:?}"
    );

    let of_nodes = spec(r#"{"Driver":"macvlan","Scope":"swarm","Options":{"parent":"eth0"}}"#).unwrap();
    assert_eq!((of_nodes.driver.parent(), shown(&of_nodes).options.len()), (None, 1));
    assert!(warnings(&of_nodes, &[])[0].contains("--config-from"));
}

#[test]
fn what_clients_send_finds_its_place() {
    // Sent by `docker network create -d overlay --attachable --subnet 10.9.0.0/24 --label a=b mynet`.
    let body = r#"{"CheckDuplicate":true,"Driver":"overlay","Scope":"","EnableIPv6":false,"IPAM":{"Driver":"default","Options":{},
        "Config":[{"Subnet":"10.9.0.0/24","AuxiliaryAddresses":{"x":"10.9.0.7"}}]},"Internal":false,"Attachable":true,"Ingress":false,
        "ConfigOnly":false,"ConfigFrom":{"Network":""},"Options":{},"Labels":{"a":"b"},"Name":"mynet"}"#;
    let made = spec(body).unwrap();
    assert!(made.attachable && made.ipv4 && made.ipv6, "{made:?}");
    assert_eq!(made.ipam[0].subnet.unwrap().to_string(), "10.9.0.0/24");
    assert_eq!(made.ipam[0].aux_addresses["x"].to_string(), "10.9.0.7");
    let without =
        spec(r#"{"Name":"n","Driver":"overlay","Options":{"com.docker.network.enable_ipv6":"false"}}"#)
            .unwrap();
    assert!(!without.ipv6 && without.driver == NetworkDriver::default());
    let sized = spec(r#"{"Driver":"overlay","Options":{"com.docker.network.driver.mtu":"1400"}}"#).unwrap();
    let options = OverlayOptions { mtu: Some(1400), ..OverlayOptions::default() };
    assert_eq!(sized.driver, NetworkDriver::Overlay(options));
}

#[test]
fn a_small_mtu_leaves_ipv6_out_and_says_so() {
    // Sent by `docker network create --driver overlay --ingress --subnet … --gateway … --opt …mtu=1200 my-ingress`.
    let body = |more: &str| {
        format!(
            r#"{{"Name":"my-ingress","Driver":"overlay","Ingress":true,"Options":{{"com.docker.network.driver.mtu":"1200"}}{more}}}"#
        )
    };
    let plain = r#","EnableIPv6":false,"IPAM":{"Config":[{"Subnet":"10.11.0.0/16","Gateway":"10.11.0.2"}]}"#;
    let made = spec(&body(plain)).unwrap();
    assert!(made.ipv4 && !made.ipv6 && made.ingress, "{made:?}");
    assert!(warnings(&made, &[])[0].contains("only IPv4: its MTU is 1200"), "{:?}", warnings(&made, &[]));
    for asked in [r#","EnableIPv6":true"#, r#","IPAM":{"Config":[{"Subnet":"fd11::/64"}]}"#] {
        assert!(spec(&body(asked)).unwrap().ipv6, "{asked}: the managers refuse it, and say why");
    }
    let usual = spec(r#"{"Name":"n","Driver":"overlay"}"#).unwrap();
    assert_eq!((usual.ipv6, warnings(&usual, &[])), (true, vec![]));
}

#[test]
fn a_chosen_subnet_that_hides_what_a_node_has_is_named() {
    let description = proto::pb::NodeDescription {
        hostname: "edge".into(),
        own_subnets: vec!["192.168.0.0/16".into(), "fd77::/64".into()],
        ..Default::default()
    };
    let node = proto::pb::Node {
        id: "n".repeat(25),
        spec: Some(model::NodeSpec::default().into()),
        role: model::Role::Worker.into(),
        description: Some(description),
        ..Default::default()
    };
    let nodes = [model::Node::try_from(node).unwrap()];
    let odd = |subnet: &str| {
        let body =
            format!(r#"{{"Name":"n","Driver":"overlay","IPAM":{{"Config":[{{"Subnet":"{subnet}"}}]}}}}"#);
        warnings(&spec(&body).unwrap(), &nodes)
    };
    let said = odd("192.168.7.0/24");
    assert!(said.len() == 1 && said[0].contains("subnet 192.168.0.0/16 of node edge"), "{said:?}");
    for harmless in ["10.9.0.0/24", "0.0.0.0/16", "fd78::/64"] {
        assert_eq!(odd(harmless), Vec::<String>::new(), "{harmless}");
    }
}

#[test]
fn a_network_of_one_machine_has_ipv6_where_that_is_asked_for() {
    // Sent by `docker network create app`.
    let plain = r#"{"Name":"app","Driver":"bridge","EnableIPv6":false,"IPAM":{"Driver":"default"}}"#;
    for (body, ipv6) in [
        (plain, false),
        (r#"{"Name":"app","EnableIPv6":true}"#, true),
        (r#"{"Name":"app","IPAM":{"Config":[{"Subnet":"fd12::/64"}]}}"#, true),
        (r#"{"Name":"rn_gwbridge","EnableIPv6":false}"#, true),
        (r#"{"Name":"rn_gwbridge","Options":{"com.docker.network.enable_ipv6":"false"}}"#, false),
    ] {
        let made = spec(body).unwrap();
        assert_eq!((made.driver.name(), made.ipv4, made.ipv6), ("bridge", true, ipv6), "{body}");
    }
}

#[test]
fn the_daemons_options_count_where_a_request_says_nothing() {
    let mtu = "com.docker.network.driver.mtu";
    let options =
        |ipv6: &str| [(mtu.to_owned(), "1400".to_owned()), (OPTION_IPV6.to_owned(), ipv6.to_owned())];
    let made = |body: &str, ipv6: &str| {
        let by_driver = BTreeMap::from([("bridge".to_owned(), options(ipv6).into())]);
        let request = read::<NetworkCreateRequest>(body.as_bytes()).unwrap().with_options(&by_driver);
        let spec = NetworkSpec::try_from(request.as_meant_in(ApiVersion::minor(45))).unwrap();
        (spec.ipv6, spec.driver.options().get(mtu).cloned().unwrap_or_default())
    };
    assert_eq!(made(r#"{"Name":"a","EnableIPv6":false}"#, "true"), (true, "1400".into()));
    assert_eq!(made(r#"{"Name":"a","EnableIPv6":true}"#, "false"), (true, "1400".into()));
    let said = r#"{"Name":"a","Options":{"com.docker.network.driver.mtu":"1300"}}"#;
    assert_eq!(made(said, "false"), (false, "1300".into()));
    assert_eq!(made(r#"{"Name":"a","Driver":"overlay"}"#, "false"), (true, String::new()), "another driver");
}

#[test]
fn what_is_not_there_is_refused_by_name() {
    for (body, words) in [
        (r#"{"Driver":"overlay","Scope":"local"}"#, "scope \"local\""),
        (r#"{"Scope":"galaxy"}"#, "are of scope \"local\""),
        (
            r#"{"Name":"n","IPAM":{"Config":[{"Subnet":"10.0.0.0/99"}]}}"#,
            "network n: invalid subnet \"10.0.0.0/99\": its prefix length must be a number from 0 to 32",
        ),
        (r#"{"IPAM":{"Config":[{"IPRange":"10.0.0.0"}]}}"#, "invalid ip-range \"10.0.0.0\""),
        (r#"{"IPAM":{"Config":[{"Gateway":"x"}]}}"#, "gateway"),
        (r#"{"Options":{"com.docker.network.enable_ipv6":"maybe"}}"#, "enable_ipv6"),
    ] {
        assert!(spec(body).unwrap_err().message.contains(words), "{body}");
    }
    let refused = |body: &str| {
        let error = spec(body).unwrap_err();
        (crate::error::status(&error), error.message)
    };
    for (body, status, words) in [
        (r#"{"Name":"n","Driver":"weave"}"#, 404, "plugin weave"),
        (r#"{"Name":"n","Driver":"macvlan","Options":{"parent":"lo"}}"#, 400, "parent=lo"),
        (r#"{"Name":"n","Driver":"host"}"#, 403, "\"host\" network"),
        (
            r#"{"Name":"n","Driver":"overlay","Options":{"com.docker.network.driver.mtu":"9"}}"#,
            400,
            "MTU \"9\"",
        ),
    ] {
        let (code, message) = refused(body);
        assert!(code == status && message.contains(words), "{body}: {code} {message}");
    }
}

#[test]
fn settings_may_be_those_of_a_configuration_network() {
    // Sent by `docker network create --config-only --subnet 10.9.0.0/24 -o parent=eth0 mine`, and by a command with
    // `--config-from mine`.
    let mine = spec(
        r#"{"Name":"mine","Driver":"bridge","ConfigOnly":true,"Options":{"parent":"eth0"},"IPAM":{"Driver":"default","Options":{},
            "Config":[{"Subnet":"10.9.0.0/24"}]},"EnableIPv6":false,"Labels":{}}"#,
    )
    .unwrap();
    assert_eq!((mine.is_configuration(), mine.driver.name(), mine.ipv6), (true, "null", false));
    let plain = r#""Name":"lan","Driver":"macvlan","ConfigFrom":{"Network":"mine"},"IPAM":{"Driver":"default","Options":{}},"EnableIPv6":false"#;
    let of_machine = spec(&format!("{{{plain}}}")).unwrap();
    assert_eq!((of_machine.scope(), of_machine.config_from.as_deref()), (NetworkScope::Local, Some("mine")));
    let of_swarm = spec(&format!(r#"{{{plain},"Scope":"swarm","Attachable":true}}"#)).unwrap();
    assert_eq!((of_swarm.scope(), of_swarm.driver.scope()), (NetworkScope::Swarm, NetworkScope::Local));

    let (config, referring) = (shown(&mine), shown(&of_swarm));
    assert_eq!(
        (config.config_only, config.scope.as_str(), config.options["parent"].as_str()),
        (true, "local", "eth0")
    );
    assert_eq!(config.ipam.config[0].subnet, "10.9.0.0/24");
    assert_eq!((referring.config_from.network.as_str(), referring.scope.as_str()), ("mine", "swarm"));

    for (more, words) in [
        (r#""ConfigOnly":true"#, "cannot depend on another"),
        (r#""Options":{"parent":"eth0"}"#, "network driver options are not supported"),
        (r#""EnableIPv4":false"#, "user specified configurations are not supported"),
        (
            r#""IPAM":{"Config":[{"Subnet":"10.9.0.0/24"}]}"#,
            "user specified configurations are not supported",
        ),
        (r#""Driver":"overlay""#, "cannot use a configuration network"),
    ] {
        let error =
            spec(&format!(r#"{{"Name":"lan","ConfigFrom":{{"Network":"mine"}},{more}}}"#)).unwrap_err();
        assert!(error.message.contains(words), "{more}: {error}");
    }
    for more in [r#""Internal":true"#, r#""Attachable":true"#, r#""Scope":"swarm""#] {
        let error = spec(&format!(r#"{{"Name":"mine","ConfigOnly":true,{more}}}"#)).unwrap_err();
        assert!(error.message.contains("can only contain network specific fields"), "{more}: {error}");
    }
}

#[test]
fn a_plugins_networks_are_where_it_says_and_its_options_are_its_own() {
    let asked = |body: &str| read::<NetworkCreateRequest>(body.as_bytes()).unwrap();
    let weave = r#"{"Name":"n","Driver":"weave","Options":{"colour":"red"}}"#;
    assert_eq!(asked(weave).plugin(), Some("weave"));
    for own in
        [r#"{"Name":"n"}"#, r#"{"Driver":"overlay"}"#, r#"{"Driver":"host"}"#, r#"{"ConfigOnly":true}"#]
    {
        assert_eq!(asked(own).plugin(), None, "{own}");
    }
    let made = asked(weave).spec(Some(NetworkScope::Swarm)).unwrap();
    assert_eq!((made.driver.name(), made.scope(), made.ipv6), ("weave", NetworkScope::Swarm, false));
    assert_eq!(made.driver.options()["colour"], "red");
    for (more, words) in [
        (r#""Scope":"swarm""#, "are of scope \"local\""),
        (r#""ConfigFrom":{"Network":"mine"}"#, "a plugin's network cannot use a configuration network"),
    ] {
        let request = asked(&format!(r#"{{"Name":"n","Driver":"weave",{more}}}"#));
        let error = request.spec(Some(NetworkScope::Local)).unwrap_err();
        assert!(error.message.contains(words), "{more}: {error}");
    }
}

#[test]
fn filters_choose() {
    let net = of_machine("host", "abc", "host", "local", model::Timestamp(1));
    for (filters, expected) in [
        ("", true),
        (r#"{"name":["os"]}"#, true),
        (r#"{"name":["x"]}"#, false),
        (r#"{"name":["^host$"]}"#, true),
        (r#"{"name":["^ho$"]}"#, false),
        (r#"{"type":["builtin"]}"#, true),
        (r#"{"type":["custom"]}"#, false),
        (r#"{"dangling":["true"]}"#, false),
        (r#"{"scope":["swarm"]}"#, false),
        (r#"{"id":["ab"]}"#, true),
    ] {
        assert_eq!(matches(&net, &Filters::parse(filters).unwrap(), true), expected, "{filters}");
    }
    let until = |text: &str| {
        let filters = Filters::parse(&format!(r#"{{"until":["{text}"]}}"#)).unwrap();
        pruned_until(&filters, model::Timestamp(3_600_000))
    };
    assert_eq!(until("1h").unwrap(), Some(0));
    assert_eq!(until("5").unwrap(), Some(5_000_000_000));
    assert!(until("soon").is_err());
}

#[test]
fn old_clients_say_a_subnet_by_any_address_in_it() {
    let subnet = |minor, text: &str| {
        let config = vec![IpamSubnet { subnet: text.into(), ..IpamSubnet::default() }];
        let ipam = Ipam { config, ..Ipam::default() };
        let request = NetworkCreateRequest { ipam, ..NetworkCreateRequest::default() };
        request.as_meant_in(ApiVersion::minor(minor)).ipam.config[0].subnet.clone()
    };
    assert_eq!(subnet(43, "2001:389::1/64"), "2001:389::/64");
    assert_eq!(subnet(44, "2001:389::1/64"), "2001:389::1/64");
    assert_eq!(subnet(41, "x"), "x");
}
