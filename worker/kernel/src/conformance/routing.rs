//! Routes and rules.

use super::*;

#[test]
fn routes_and_rules_are_ours_by_their_protocol() {
    both(|k| {
        k.run(&[
            bridge(&Ns::Host, "d0", 1),
            up(&Ns::Host, "d0"),
            addr(&Ns::Host, "d0", "10.1.0.1/24"),
            addr(&Ns::Host, "d0", "fd01::1/64"),
        ]);
        text("ip", &["route", "add", "10.99.0.0/16", "dev", "d0"]);
        text("ip", &["rule", "add", "pref", "77", "lookup", "77"]);
        let on_link = |dst: &str| Route::on_link(dst.parse().unwrap(), "d0");
        let add = |route| Step::AddRoute { ns: Ns::Host, route };
        let via = |dst: &str, via: &str| Route { via: Some(via.parse().unwrap()), ..on_link(dst) };
        let default = Route { table: 100, onlink: true, ..via("0.0.0.0/0", "169.254.1.1") };
        let default6 = Route { table: 100, onlink: true, ..via("::/0", "fe80::1") };
        let rule = |family, pref| Rule { fwmark: Some((0xa, 0xff)), ..Rule::lookup(family, pref, 100) };
        let to = Rule { to: Some("10.3.0.0/16".parse().unwrap()), fwmark: None, ..rule(IpFamily::V4, 92) };
        let last = Rule { fwmark: None, table: 101, ..rule(IpFamily::V6, 40000) };
        let from =
            Rule { from: Some("fd01::7/128".parse().unwrap()), fwmark: None, ..rule(IpFamily::V6, 93) };
        let protected = Rule {
            table: crate::step::HOST_TABLES[0],
            skips_default: true,
            protected: true,
            ..rule(IpFamily::V4, 90)
        };
        let rules = [rule(IpFamily::V4, 90), rule(IpFamily::V6, 90), to, from, last, protected];
        let routes = [
            Route { table: 100, ..on_link("10.0.0.0/24") },
            Route { table: 100, ..on_link("fd00:1::/64") },
            Route { metric: 50, ..via("10.2.0.0/16", "10.1.0.9") },
            Route { src: Some("10.1.0.1".parse().unwrap()), ..on_link("10.4.0.0/16") },
            via("fd02::/64", "fd01::9"),
            Route::local("169.254.64.0/18".parse().unwrap(), "d0"),
            Route::local("fd03::/114".parse().unwrap(), "d0"),
            default,
            default6,
        ];
        k.run(&routes.clone().map(add));
        k.run(&rules.map(|rule| Step::AddRule { ns: Ns::Host, rule }));
        let seen = k.seen();
        assert_eq!(seen.ns(&Ns::Host).unwrap().routes, routes.iter().cloned().collect());
        assert_eq!(seen.ns(&Ns::Host).unwrap().rules, rules.into());
        let first = seen.ns(&Ns::Host).unwrap().foreign_rules[0];
        assert_eq!((first.pref, first.fwmark, first.is_narrow), (77, None, false));
        k.run(&[add(Route { metric: 50, ..via("10.2.0.0/16", "10.1.0.8") })]);
        let error = k.refused(&add(via("10.5.0.0/16", "10.77.0.1")));
        assert!(matches!(error.cause, Cause::Refused { detail: Some(_), .. }), "{error}");
        k.run(&rules.map(|rule| Step::DelRule { ns: Ns::Host, rule }));
        let mut gone = routes;
        gone[2].via = Some("10.1.0.8".parse().unwrap());
        k.run(&gone.map(|route| Step::DelRoute { ns: Ns::Host, route }));
        assert!(text("ip", &["route"]).contains("10.99.0.0/16"), "others' routes stay");
        assert!(text("ip", &["rule"]).contains("77:"), "others' rules stay");
        k.run(&[add(on_link("10.6.0.0/16")), Step::SetUp { ns: Ns::Host, link: "d0".into(), up: false }]);
        k.refused(&add(on_link("10.6.0.0/16")));
    });
}

#[test]
fn foreign_objects_with_odd_attributes_are_observed() {
    both(|_| {
        let script = r"odd=$(printf 'x\377')
            ip link add $odd up type bridge
            ip link set $odd alias $odd
            ip address add 10.1.0.1/24 dev $odd
            ip route add 10.2.0.0/16 dev $odd congctl reno
            ip rule add iif $odd lookup 77";
        text("sh", &["-ec", script]);
        let facts = crate::facts::HostFacts::read().unwrap();
        assert_eq!(facts.device_of([10, 1, 0, 1].into()).unwrap().name, "x\u{fffd}");
        assert!(facts.routes.contains(&"10.2.0.0/16".parse().unwrap()));
    });
}
