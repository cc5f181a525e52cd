//! Reads other programs' forward chains in nftables, and adds our rules to them.
//!
//! Our rules are plain (`iifname NAME counter accept`), because `iptables` refuses to work with a table that has rules it could
//! not have written.

use std::collections::BTreeMap;

use super::super::{
    error::Cause,
    forward::{self, Action, DOCKER_USER, MARK_PREFIX, Opening, Rule},
    linux::Namespace,
    netlink::{
        abi::*,
        socket::nfgen,
        wire::{Message, attrs, be32, text},
    },
    observed::Table,
    ruleset::Family,
};

/// Type of a comment in a rule's user data (`NFTNL_UDATA_RULE_COMMENT` of libnftnl).
const UDATA_COMMENT: u8 = 0;

/// The number by which a rule is deleted.
type Handle = [u8; 8];

/// Reads the filter chains on the forward hook, except those of our own tables.
pub(in super::super) fn look(
    ns: &Namespace,
    tables: &mut BTreeMap<(Family, String), Table>,
) -> Result<(), Cause> {
    for ((family, name), table) in tables.iter_mut().filter(|(_, table)| table.digest.is_none()) {
        forward::read(table, &|chain| {
            Ok(rules(ns, *family, name, chain)?.into_iter().map(|(_, rule)| rule).collect())
        })?;
    }
    Ok(())
}

/// Inserts our rules at the head of a chain.
pub(in super::super) fn open(
    ns: &Namespace,
    (family, table, chain): (Family, &str, &str),
    Opening { docker_user, links, mark }: &Opening,
) -> Result<(), Cause> {
    let accept = |link| ["iifname", "oifname"].map(|side| format!("{side} \"{link}\" counter accept"));
    let rules =
        links.iter().flat_map(accept).chain(docker_user.then(|| format!("counter jump {DOCKER_USER}")));
    let insert = |rule| format!("insert rule {family} {table} {chain} {rule} comment \"{mark}\"\n");
    super::run(ns, &rules.map(insert).collect::<String>())
}

/// Deletes our rules with this mark from a chain.
pub(in super::super) fn close(
    ns: &Namespace,
    (family, table, chain): (Family, &str, &str),
    mark: &str,
) -> Result<(), Cause> {
    let ours = rules(ns, family, table, chain)?.into_iter().filter(|(_, r)| r.mark.as_deref() == Some(mark));
    let delete = |(handle, _): (Handle, Rule)| {
        let mut m = Message::new(NFT_MSG_DELRULE, 0, &nfgen(family.number(), 0));
        m.text(NFTA_RULE_TABLE, table).text(NFTA_RULE_CHAIN, chain).bytes(NFTA_RULE_HANDLE, &handle);
        m
    };
    let messages: Vec<Message> = ours.map(delete).collect();
    if messages.is_empty() { Ok(()) } else { ns.netfilter().transaction(messages) }
}

fn rules(ns: &Namespace, family: Family, table: &str, chain: &str) -> Result<Vec<(Handle, Rule)>, Cause> {
    let mut ask = Message::new(NFT_MSG_GETRULE, 0, &nfgen(family.number(), 0));
    ask.text(NFTA_RULE_TABLE, table).text(NFTA_RULE_CHAIN, chain);
    match ns.netfilter().dump(ask, |m| Ok(Some(rule(m.payload)))) {
        // The chain was deleted meanwhile.
        Err(cause) if cause.errno() == Some(libc::ENOENT) => Ok(Vec::new()),
        rules => rules,
    }
}

pub(in super::super) fn rule(payload: &[u8]) -> (Handle, Rule) {
    let part = |wanted| attrs(payload, 4).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
    let mut comment = part(NFTA_RULE_USERDATA).and_then(comment);
    let (mut action, mut has_condition) = (None, false);
    for (_, expression) in attrs(part(NFTA_RULE_EXPRESSIONS).unwrap_or_default(), 0) {
        let data = find(expression, NFTA_EXPR_DATA).unwrap_or_default();
        // `iptables` writes what nftables has no expression for as a `match` or `target` of its own kind.
        let extension = || find(data, NFTA_EXTENSION_NAME).map(text).unwrap_or_default();
        match find(expression, NFTA_EXPR_NAME).map(text).as_deref() {
            Some("counter" | "log") => {}
            Some("reject") => action = Some(Action::Drop),
            Some("immediate") => action = verdict(data),
            Some("target") if extension() == "REJECT" => action = Some(Action::Drop),
            // So are our own comments, after `iptables-save` and `iptables-restore`.
            Some("match") if extension() == "comment" => comment = find(data, NFTA_EXTENSION_INFO).map(text),
            _ => has_condition = true,
        }
    }
    let handle = part(NFTA_RULE_HANDLE).and_then(|handle| handle.try_into().ok()).unwrap_or_default();
    let mark = comment.filter(|comment| comment.starts_with(MARK_PREFIX));
    (handle, Rule { mark, always: action.filter(|_| !has_condition) })
}

fn find(nested: &[u8], wanted: u16) -> Option<&[u8]> {
    attrs(nested, 0).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// The comment in a rule's user data, which is a list of one byte of type, one byte of length, and the value.
pub(crate) fn comment(mut data: &[u8]) -> Option<String> {
    while let [kind, len, rest @ ..] = data {
        let value = rest.get(..usize::from(*len))?;
        if *kind == UDATA_COMMENT {
            return Some(text(value));
        }
        data = rest.get(value.len()..)?;
    }
    None
}

fn verdict(immediate: &[u8]) -> Option<Action> {
    let verdict = find(find(immediate, NFTA_IMMEDIATE_DATA)?, NFTA_DATA_VERDICT)?;
    match be32(find(verdict, NFTA_VERDICT_CODE)?) {
        NF_DROP => Some(Action::Drop),
        code if code.cast_signed() == libc::NFT_RETURN => Some(Action::Return),
        _ => find(verdict, NFTA_VERDICT_CHAIN).map(|chain| Action::Jump(text(chain))),
    }
}
