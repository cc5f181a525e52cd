//! Names from `--link`, which only one container resolves. Pure.

use hickory_proto::op::Query;
use network::services::ServiceTable;
use proto::model::{Link, NetworkId};

use super::answer::{Answer, addresses, key};

/// A linked name on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkedName {
    /// The network.
    pub network: NetworkId,
    /// The alias, and the container it stands for.
    pub link: Link,
}

/// Answers a question for a linked name; none if it is not one. A linked name hides others with the same name, even while
/// its container is stopped.
pub fn answer(table: &ServiceTable, links: &[LinkedName], query: &Query, turn: usize) -> Option<Answer> {
    if links.is_empty() {
        return None;
    }
    let asked = key(query.name());
    let is_meant = |linked: &&LinkedName| {
        let network = table.networks.get(&linked.network).map(|network| network.name.as_str());
        let rest = asked.strip_prefix(linked.link.alias.to_ascii_lowercase().as_str());
        // The name alone, or followed by the network's name.
        rest.is_some_and(|rest| {
            rest.is_empty()
                || rest
                    .strip_prefix('.')
                    .is_some_and(|rest| network.is_some_and(|n| n.eq_ignore_ascii_case(rest)))
        })
    };
    let mut meant = links.iter().filter(is_meant).peekable();
    meant.peek()?;
    let found = meant.find_map(|linked| {
        table.resolve(std::slice::from_ref(&linked.network), &linked.link.container.to_ascii_lowercase())
    });
    Some(found.map_or(Answer::Forward, |addrs| addresses(&addrs, query.query_type(), turn)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use hickory_proto::rr::{Name, RecordType};
    use network::services::{Addresses, NameIndex, NetworkTable};

    use super::*;

    #[test]
    fn a_link_hides_whoever_is_called_so() {
        let network: NetworkId = "app".parse().unwrap();
        let addrs = |last| Addresses { v4: vec![[10, 0, 0, last].into()], v6: vec![] };
        let exact = [("db".into(), addrs(1)), ("store".into(), addrs(2))].into();
        let names = NameIndex { exact, ..NameIndex::default() };
        let there = NetworkTable { name: "App".into(), names, ..NetworkTable::default() };
        let table =
            ServiceTable { networks: [(network.clone(), Arc::new(there))].into(), ..ServiceTable::default() };
        let link = |text: &str| LinkedName { network: network.clone(), link: text.parse().unwrap() };
        let ask = |name: &str, links: &[LinkedName]| {
            let query = Query::query(Name::from_ascii(name).unwrap(), RecordType::A);
            answer(&table, links, &query, 0).map(|answer| match answer {
                Answer::Records(records) => {
                    records.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
                }
                Answer::Forward => "forward".into(),
            })
        };
        let links = [link("db:Store"), link("gone:away")];
        assert_eq!(ask("store.", &links).as_deref(), Some("10.0.0.1"));
        assert_eq!(ask("STORE.app.", &links).as_deref(), Some("10.0.0.1"));
        assert_eq!(ask("away.", &links).as_deref(), Some("forward"), "nobody else is meant");
        assert_eq!(ask("db.", &links), None);
        assert_eq!(ask("stores.", &links), None);
        assert_eq!(ask("store.", &[]), None);
    }
}
