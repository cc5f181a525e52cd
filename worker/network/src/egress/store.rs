//! What the next daemon has to know in order to write the same tables: for each container, its rules and its answers. It may not
//! know the swarm for a long time, and programs do not ask again. Containers do not survive a reboot, so nothing is synced.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, Write},
    net::IpAddr,
    path::PathBuf,
};

use proto::model::WorkloadId;

use super::{Answers, EgressRules};

const RULES: &str = "json";
/// A line for each answer, with an address and a name.
const ANSWERS: &str = "answers";

#[derive(Debug)]
pub(super) struct Store {
    pub dir: PathBuf,
}

fn line((addr, name): (IpAddr, &str)) -> String {
    format!("{addr} {name}\n")
}

impl Store {
    fn path(&self, workload: &WorkloadId, kind: &str) -> PathBuf {
        self.dir.join(workload.as_str()).with_extension(kind)
    }

    /// A damaged file counts as missing, and the swarm or the container's labels have the rules too.
    pub fn load(&self) -> BTreeMap<WorkloadId, (EgressRules, Answers)> {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let load = |path: PathBuf| {
            let workload = path.file_stem()?.to_str()?.parse().ok()?;
            let rules = durable::load_as(&path, |text| serde_json::from_slice(text)).ok()??;
            let answers = self.load_answers(&workload);
            Some((workload, (rules, answers)))
        };
        files.filter(|path| path.extension().is_some_and(|kind| kind == RULES)).filter_map(load).collect()
    }

    fn load_answers(&self, workload: &WorkloadId) -> Answers {
        let (text, mut answers) =
            (fs::read_to_string(self.path(workload, ANSWERS)).unwrap_or_default(), Answers::default());
        // A line that was cut off could end in another name.
        for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            if let Some((Ok(addr), name)) = line.split_once(' ').map(|(addr, name)| (addr.parse(), name)) {
                answers.add(name, &[addr]);
            }
        }
        answers
    }

    pub fn save(&self, workload: &WorkloadId, rules: &EgressRules, answers: &Answers) -> io::Result<()> {
        durable::create_private_dir(&self.dir)?;
        let lines: String = answers.in_order().into_iter().map(line).collect();
        durable::save_unsynced(&self.path(workload, ANSWERS), lines.as_bytes(), durable::PRIVATE)?;
        durable::save_unsynced(&self.path(workload, RULES), &serde_json::to_vec(rules)?, durable::PRIVATE)
    }

    pub fn append(&self, workload: &WorkloadId, name: &str, addrs: &[IpAddr]) -> io::Result<()> {
        let lines: String = addrs.iter().map(|addr| line((*addr, name))).collect();
        OpenOptions::new().append(true).open(self.path(workload, ANSWERS))?.write_all(lines.as_bytes())
    }

    pub fn remove(&self, workload: &WorkloadId) {
        // These only fail if there is no such file.
        let _ = [RULES, ANSWERS].map(|kind| fs::remove_file(self.path(workload, kind)));
        let _ = fs::remove_dir(&self.dir);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::egress::Holder;

    /// Running containers depend on this form, so it never changes.
    const FROZEN: &str = r#"{"attachments":[{"bridge":"rn0","port":"rnb1","addr":"172.17.0.2","neighbours":["172.17.0.0/16"]}],
        "destinations":"*.example.com:443,10.0.0.0/8","exits":{"192.0.2.80":{"Node":{"mark":7}},"2001:db8::80":"Here"}}"#;

    #[test]
    fn frozen_files_are_read_without_a_line_that_was_cut_off() {
        let dir = tempfile::tempdir().unwrap();
        let (store, id) = (Store { dir: dir.path().into() }, "web".parse().unwrap());
        durable::save(&store.path(&id, RULES), FROZEN.as_bytes(), durable::PRIVATE).unwrap();
        fs::write(store.path(&id, ANSWERS), "203.0.113.1 a.example.com\n203.0.113.2 b.exam").unwrap();
        let (rules, answers) = &store.load()[&id];
        assert_eq!(Vec::from_iter(rules.addrs()), [IpAddr::from([172, 17, 0, 2])]);
        assert!(rules.destinations.as_ref().unwrap().allows_name("a.example.com"));
        assert_eq!(
            Vec::from_iter(rules.exits.values()),
            [&Some(Holder::Node { mark: 7 }), &Some(Holder::Here)]
        );
        assert_eq!(answers.in_order(), [([203, 0, 113, 1].into(), "a.example.com")]);
    }
}
