use kernel::FakeKernel;

use super::*;
use crate::{
    fixture::World,
    reconciler::{Config, Translator},
};

#[test]
fn failed_steps_and_those_after_them_do_not_count() {
    let local = World::new().local;
    let config = Config {
        names: local.names,
        state_dir: "/nonexistent".into(),
        netns_dir: local.netns_dir,
        gateway: None,
        firewall_compat: false,
        bridge_settings: local.bridge_settings,
        pools: Vec::new(),
        vxlan_members_only: false,
        fast_path: None,
        flowtable: false,
        networks: BTreeMap::new(),
        translator: Translator::Tables(None),
    };
    let mut engine = Engine::new(config, Arc::new(FakeKernel::new()));
    let up = |link: &str| Step::SetUp { ns: Ns::Host, link: link.into(), up: true };
    let steps = vec![up("lo"), up("absent"), up("lo")];
    let unit = Unit { key: UnitKey::User, steps, known: Known::new(), obstacle: None, after: None };
    assert_eq!(engine.execute(Plan { units: vec![unit] }), 1);
    assert!(engine.failed.contains_key(&UnitKey::User));
}
