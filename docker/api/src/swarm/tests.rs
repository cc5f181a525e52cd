#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use proto::model::Millis;

use super::*;
use crate::json::read;

#[test]
fn a_rotation_is_asked_for_by_a_number_or_a_root() {
    let old = ClusterSpec { force_rotate: 2, ..ClusterSpec::default() };
    let asked = |ca_config| SwarmSpec { ca_config, ..SwarmSpec::default() }.rotate_root(&old);
    assert_eq!(asked(CaConfig::default()), None);
    assert_eq!(SwarmSpec::from(&old).rotate_root(&old), None, "as it was read");
    assert!(asked(CaConfig { force_rotate: 3, ..CaConfig::default() }).is_some());
    let root = asked(CaConfig { signing_ca_cert: "pem".into(), ..CaConfig::default() }).unwrap();
    assert_eq!(root.cert_pem, "pem");
}

proptest! {
    /// A client that reads the settings and sends them back changes nothing.
    #[test]
    fn settings_survive_a_client(
        history in -1i64..100, interval in 1u64..1_000_000, old in 0u64..9, slow in 1u64..9999,
        heartbeat in 1u64..10_000, period in 1u64..100_000, autolock: bool, logs: bool, cacert in "[a-z]{0,3}",
    ) {
        let spec = ClusterSpec {
            task_history_limit: history,
            snapshot_interval: interval,
            keep_old_snapshots: old,
            log_entries_for_slow_followers: slow,
            heartbeat_tick: heartbeat,
            election_tick: heartbeat * 6,
            dispatcher_heartbeat: Millis(period),
            autolock,
            log_driver: logs.then(|| LogDriver {
                name: "syslog".into(),
                options: BTreeMap::from([("tag".to_owned(), "x".to_owned())]),
            }),
            external_cas: vec![model::ExternalCa {
                url: "https://ca/sign".into(),
                options: BTreeMap::from([("profile".to_owned(), "node".to_owned())]),
                ca_cert: cacert,
            }],
            labels: BTreeMap::from([("a".to_owned(), "b".to_owned())]),
            ..ClusterSpec::default()
        };
        let sent = serde_json::to_vec(&SwarmSpec::from(&spec)).unwrap();
        let back = read::<SwarmSpec>(&sent).unwrap().onto(&ClusterSpec::default()).unwrap();
        prop_assert_eq!(back, spec);
    }
}
