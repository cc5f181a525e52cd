//! The counters of rules that drop packets.

use std::fs;

use super::*;
use crate::flows::DropReason;

fn sources(dir: &Path) -> Vec<(std::path::PathBuf, String)> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: std::path::PathBuf| match path.is_dir() {
        true => sources(&path),
        false => vec![(path.clone(), fs::read_to_string(path).unwrap())],
    };
    paths.filter(|path| !path.ends_with("tests")).flat_map(read).collect()
}

/// By the source, since some rules exist only with rare settings.
#[test]
fn every_drop_has_a_counter_with_a_reason() {
    let mut rules = 0;
    for (path, text) in sources(Path::new("src/plan")) {
        let code = text.split("mod tests {").next().unwrap().lines();
        for line in code.filter(|line| !line.trim_start().starts_with("//")) {
            let mut words = line.split([' ', ';', '"', '\\', ',', ')']);
            if words.any(|word| matches!(word, "drop" | "reject" | "Verdict::Drop")) {
                let has_reason =
                    DropReason::ALL.iter().any(|reason| line.contains(&format!(" # {{{reason:?}}}")));
                assert!(has_reason, "{}: {line}", path.display());
                rules += 1;
            }
        }
    }
    assert!(rules > 30, "only {rules} rules were found");
    let programs: String = sources(Path::new("../ebpf/bpf")).into_iter().map(|(_, text)| text).collect();
    assert_eq!(programs.matches("TC_ACT_SHOT").count(), 2, "its definition, and `drop`");
}

#[test]
fn every_reason_is_in_the_manual() {
    let manual = fs::read_to_string("../../docs/guides/flows.md").unwrap();
    for reason in DropReason::ALL {
        assert!(manual.contains(&format!("| `{reason}` |")), "{reason}");
    }
}

#[test]
fn tables_without_counters_get_them_and_keep_digest_and_elements() {
    let mut w = World::new();
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    w.task("web", 1, "a", 10, EndpointState::Ready);
    w.task("web", 2, "b", 11, EndpointState::Ready);
    let (kernel, whole, focus) = (kernel(), desired(&w), Focus::All);
    let planned = |desired: &NodeDesired| {
        let observed = kernel.observe(&scope(desired, &Known::new(), &focus)).unwrap();
        (plan(desired, &observed, &Known::new(), &focus), observed)
    };
    for mut step in planned(&whole).0.steps().cloned() {
        if let Step::ApplyRuleset { ruleset, .. } = &mut step {
            let lines = ruleset.body.lines().filter(|line| !line.ends_with(" # counts"));
            ruleset.body = lines.flat_map(|line| [line.split(" # ").next().unwrap(), "\n"]).collect();
        }
        kernel.execute(&step).unwrap();
    }

    // A daemon that has just started knows no other node's tasks.
    w.view.endpoints.retain(|record| record.node == w.member.me);
    let (upgrade, observed) = planned(&desired(&w));
    let upgrade = upgrade.without_removals(&observed, &mut Default::default());
    let mut replaced = 0;
    for step in upgrade.steps() {
        let Step::ApplyRuleset { ns, ruleset } = step else { continue };
        let old = &observed.ns(ns).unwrap().tables[&(ruleset.family, ruleset.table.clone())];
        assert_eq!(old.digest, Some(ruleset.digest()));
        let elements = ruleset.elements.iter().flat_map(|(set, all)| all.iter().map(move |e| (set, &e.key)));
        let keys: BTreeSet<_> = elements.collect();
        for (set, had) in old.elements.as_ref().unwrap() {
            assert!(had.iter().all(|element| keys.contains(&(set, &element.key))), "{} {set}", ruleset.table);
        }
        replaced += 1;
    }
    assert_eq!(replaced, 6, "transit, gateway, mesh, VXLAN, load balancer and sandbox");
}
