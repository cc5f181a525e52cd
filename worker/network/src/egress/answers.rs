//! The addresses that a container has got for outside names. Pure.
//!
//! Programs keep addresses for as long as they like, so nothing expires. Only their number is limited.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

/// For one container. An address counts once for each name that has had it.
pub const MAX_ANSWERS: usize = 4096;
/// So many go at a time, since finding out which are in use takes a look at all connections of the machine.
const DISPLACED_AT_ONCE: usize = MAX_ANSWERS / 8;

#[derive(Debug, Default)]
pub struct Answers {
    /// Each with the number of the last answer that had it.
    all: BTreeMap<(IpAddr, Arc<str>), u64>,
    answered: u64,
}

impl Answers {
    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (IpAddr, &str)> {
        self.all.keys().map(|(addr, name)| (*addr, &**name))
    }

    /// The oldest first.
    pub fn in_order(&self) -> Vec<(IpAddr, &str)> {
        let mut all = Vec::from_iter(&self.all);
        all.sort_by_key(|(_, answer)| **answer);
        all.into_iter().map(|((addr, name), _)| (*addr, &**name)).collect()
    }

    pub fn names(&self, addr: IpAddr) -> impl Iterator<Item = &str> {
        let from_there = self.all.range((addr, Arc::from(""))..).map(|(key, _)| key);
        from_there.take_while(move |(other, _)| *other == addr).map(|(_, name)| &**name)
    }

    pub fn has(&self, name: &str, addr: IpAddr) -> bool {
        self.names(addr).any(|known| known == name)
    }

    pub fn add(&mut self, name: &str, addrs: &[IpAddr]) {
        let name = Arc::<str>::from(name);
        self.answered += 1;
        self.all.extend(addrs.iter().map(|addr| ((*addr, Arc::clone(&name)), self.answered)));
    }

    pub fn is_full(&self) -> bool {
        self.len() >= MAX_ANSWERS
    }

    /// Makes room at the cost of the names with most addresses, which lose their oldest. So a name that has new ones at each
    /// question does not displace the one address of a database. Returns the name that has lost most.
    pub fn displace(&mut self, in_use: &BTreeSet<IpAddr>) -> Option<String> {
        let mut newer = BTreeMap::<&str, usize>::new();
        let mut ranked = Vec::with_capacity(self.len());
        for (addr, name) in self.in_order().into_iter().rev() {
            let rank = newer.entry(name).or_default();
            ranked.push((*rank, addr, name));
            *rank += 1;
        }
        // The sort is stable, so of equal ranks the oldest come last.
        ranked.sort_by_key(|(rank, ..)| *rank);
        let excess = self.len().saturating_sub(MAX_ANSWERS - DISPLACED_AT_ONCE);
        let idle = ranked.into_iter().rev().filter(|(_, addr, _)| !in_use.contains(addr));
        let gone = Vec::from_iter(idle.take(excess).map(|(_, addr, name)| (addr, Arc::<str>::from(name))));
        gone.iter().for_each(|key| _ = self.all.remove(key));
        gone.first().map(|(_, name)| name.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn addr(number: usize) -> IpAddr {
        Ipv4Addr::from_bits(number as u32).into()
    }

    #[test]
    fn name_with_ever_new_addresses_displaces_only_its_own_idle_ones() {
        let mut answers = Answers::default();
        answers.add("db.example.com", &[addr(0)]);
        for number in 1..3 * MAX_ANSWERS {
            if answers.is_full() {
                assert_eq!(answers.displace(&[addr(1)].into()).as_deref(), Some("s3.example.com"));
            }
            answers.add("s3.example.com", &[addr(number)]);
        }
        assert!(answers.len() <= MAX_ANSWERS);
        assert!(answers.has("db.example.com", addr(0)) && answers.has("s3.example.com", addr(1)));
        assert!(!answers.has("s3.example.com", addr(2)));
        assert!(answers.has("s3.example.com", addr(3 * MAX_ANSWERS - MAX_ANSWERS / 2)));
    }

    #[test]
    fn ever_new_names_displace_the_oldest() {
        let mut answers = Answers::default();
        (0..MAX_ANSWERS).for_each(|number| answers.add(&format!("{number}.example.com"), &[addr(number)]));
        answers.add("0.example.com", &[addr(0)]);
        answers.displace(&BTreeSet::new());
        assert!(answers.has("0.example.com", addr(0)) && !answers.has("1.example.com", addr(1)));
    }
}
