//! Forward chains of other programs: finds those that drop our traffic, and adds rules to them that let it pass.
//!
//! In nftables an accept in one base chain does not override a drop in another. So if another program's chain drops unknown
//! traffic, only a rule in that chain helps. Our rules are plain (`iifname NAME counter accept`), because `iptables` refuses
//! to work with a table that has rules it could not have written. They carry a comment by which we find them again.

use std::collections::BTreeMap;

use super::super::{
    error::Cause,
    linux::Namespace,
    netlink::{
        abi::*,
        socket::nfgen,
        wire::{Message, attrs, be32, text},
    },
    observed::{BaseChain, FORWARD, Table},
    ruleset::Family,
};

/// Prefix of our rules' comments.
const COMMENT_PREFIX: &str = "rn:";
/// Type of a comment in a rule's user data (`NFTNL_UDATA_RULE_COMMENT` of libnftnl).
const UDATA_COMMENT: u8 = 0;

/// The parts of a rule that matter here.
struct Rule {
    handle: [u8; 8],
    comment: Option<String>,
    /// It drops or rejects every packet.
    drops_all: bool,
}

/// Finds the filter chains on the forward hook, except those of our own tables.
pub(in super::super) fn look(
    ns: &Namespace,
    tables: &mut BTreeMap<(Family, String), Table>,
) -> Result<(), Cause> {
    for ((family, name), table) in tables.iter_mut().filter(|(_, table)| table.digest.is_none()) {
        let forward = |chain: &&mut BaseChain| chain.hook == FORWARD && chain.kind == "filter";
        for chain in table.base_chains.iter_mut().filter(forward) {
            let rules = rules(ns, *family, name, &chain.name)?;
            chain.drops |= rules.last().is_some_and(|rule| rule.drops_all);
            chain.is_idle = rules.is_empty() && !chain.drops;
            for mark in rules.into_iter().filter_map(|rule| rule.comment) {
                *chain.marks.entry(mark).or_default() += 1;
            }
        }
    }
    Ok(())
}

/// Inserts rules at the head of a chain that accept all traffic from and to these links.
pub(in super::super) fn open(
    ns: &Namespace,
    (family, table, chain): (Family, &str, &str),
    links: &[String],
    mark: &str,
) -> Result<(), Cause> {
    super::run(ns, &script((family, table, chain), links, mark))
}

/// The rules as an nft script.
pub(in super::super) fn script(
    (family, table, chain): (Family, &str, &str),
    links: &[String],
    mark: &str,
) -> String {
    let rule = |(link, side): (&String, &str)| {
        format!("insert rule {family} {table} {chain} {side} \"{link}\" counter accept comment \"{mark}\"\n")
    };
    links.iter().flat_map(|link| [(link, "iifname"), (link, "oifname")]).map(rule).collect()
}

/// Deletes our rules with this mark from a chain.
pub(in super::super) fn close(
    ns: &Namespace,
    (family, table, chain): (Family, &str, &str),
    mark: &str,
) -> Result<(), Cause> {
    let ours = rules(ns, family, table, chain)?.into_iter().filter(|r| r.comment.as_deref() == Some(mark));
    let delete = |rule: Rule| {
        let mut m = Message::new(NFT_MSG_DELRULE, 0, &nfgen(family.number(), 0));
        m.text(NFTA_RULE_TABLE, table).text(NFTA_RULE_CHAIN, chain).bytes(NFTA_RULE_HANDLE, &rule.handle);
        m
    };
    let messages: Vec<Message> = ours.map(delete).collect();
    if messages.is_empty() { Ok(()) } else { ns.netfilter().transaction(messages) }
}

fn rules(ns: &Namespace, family: Family, table: &str, chain: &str) -> Result<Vec<Rule>, Cause> {
    let mut ask = Message::new(NFT_MSG_GETRULE, 0, &nfgen(family.number(), 0));
    ask.text(NFTA_RULE_TABLE, table).text(NFTA_RULE_CHAIN, chain);
    match ns.netfilter().dump(ask, |m| Ok(Some(rule(m.payload)))) {
        // The chain was deleted meanwhile.
        Err(cause) if cause.errno() == Some(libc::ENOENT) => Ok(Vec::new()),
        rules => rules,
    }
}

fn rule(payload: &[u8]) -> Rule {
    let mut rule = Rule { handle: [0; 8], comment: None, drops_all: false };
    for (kind, value) in attrs(payload, 4) {
        match kind {
            NFTA_RULE_HANDLE => rule.handle = value.try_into().unwrap_or_default(),
            NFTA_RULE_USERDATA => rule.comment = comment(value).filter(|c| c.starts_with(COMMENT_PREFIX)),
            NFTA_RULE_EXPRESSIONS => rule.drops_all = drops_all(value),
            _ => {}
        }
    }
    rule
}

/// The comment in a rule's user data, which is a list of one byte of type, one byte of length, and the value.
fn comment(mut data: &[u8]) -> Option<String> {
    while let [kind, len, rest @ ..] = data {
        let value = rest.get(..usize::from(*len))?;
        if *kind == UDATA_COMMENT {
            return Some(text(value));
        }
        data = rest.get(value.len()..)?;
    }
    None
}

/// Whether a rule drops or rejects every packet, without any condition.
fn drops_all(list: &[u8]) -> bool {
    let mut drops = false;
    for (_, expression) in attrs(list, 0) {
        let part = |wanted| attrs(expression, 0).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
        match part(NFTA_EXPR_NAME).map(text).as_deref() {
            Some("counter" | "log") => {}
            Some("reject") => drops = true,
            Some("immediate") => drops = part(NFTA_EXPR_DATA).and_then(verdict) == Some(NF_DROP),
            _ => return false,
        }
    }
    drops
}

fn verdict(immediate: &[u8]) -> Option<u32> {
    let find = |data, wanted| attrs(data, 0).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
    let data = find(immediate, NFTA_IMMEDIATE_DATA)?;
    find(find(data, NFTA_DATA_VERDICT)?, NFTA_VERDICT_CODE).map(be32)
}
