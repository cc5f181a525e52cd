//! nftables. The `nft` program creates a whole table the first time; elements, which change often, are sent over netlink.
//!
//! Starting `nft` takes 3 ms, more for a long table; changing an element over netlink takes 2 us. So a table that `nft` has
//! created once is read back from the kernel, and created from that copy the next time ([`Template`]).

mod encode;
pub(super) mod forward;
pub(super) mod legacy;
mod observe;
pub(super) mod oversized;
pub(super) mod seal;
mod template;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    process::{Command, Stdio},
};

#[cfg(any(test, fuzzing))]
pub(super) use observe::read_any;
pub(super) use observe::{elements, tables};
pub(super) use template::{Template, additions};

use super::{
    error::{Cause, unless},
    linux::Namespace,
    netlink::{
        abi::*,
        socket::nfgen,
        wire::{Message, attrs, be32},
    },
    ruleset::{Element, ElementChange, Family, Part},
};

/// Elements per message: an attribute's length has 16 bits, and the largest element takes about 120 bytes.
const PER_MESSAGE: usize = 400;

/// Runs a script, as one transaction.
pub(super) fn run(ns: &Namespace, script: &str) -> Result<(), Cause> {
    let run = || {
        let mut child = Command::new("nft")
            .args(["-f", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // If `nft` stops reading early, its standard error says why.
            let _ = stdin.write_all(script.as_bytes());
        }
        child.wait_with_output()
    };
    let output = ns.run("enter the namespace", run)?.map_err(|error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => Cause::NoNft,
        _ => Cause::system("run nft")(error),
    })?;
    if output.status.success() {
        let mut socket = ns.netfilter();
        socket.commits = socket.commits.wrapping_add(1);
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(Cause::Nft(said.trim().to_owned()))
}

/// A number that changes with each transaction of somebody else: the kernel's generation of the ruleset, less our own
/// transactions. It also changes with one of ours that had no effect, since the kernel does not count those.
pub(super) fn foreign_transactions(ns: &Namespace) -> Result<u32, Cause> {
    let (mut socket, mut generation) = (ns.netfilter(), 0);
    socket.get(Message::new(NFT_MSG_GETGEN, 0, &nfgen(AF_UNSPEC, 0)), |m| {
        generation = attrs(m.payload, 4).find(|(kind, _)| *kind == NFTA_GEN_ID).map_or(0, |(_, id)| be32(id));
        Ok(())
    })?;
    Ok(generation.wrapping_sub(socket.commits))
}

/// Creates a table that only the sending socket can change, and that the kernel deletes when that closes (Linux 5.12).
pub(super) fn owned_table(family: Family, table: &str) -> Message {
    let mut m = Message::new(NFT_MSG_NEWTABLE, NLM_F_CREATE, &nfgen(family.number(), 0));
    m.text(NFTA_TABLE_NAME, table).be32(NFTA_TABLE_FLAGS, NFT_TABLE_F_OWNER);
    m
}

/// Deletes a table.
pub(super) fn delete_table(ns: &Namespace, family: Family, table: &str) -> Result<(), Cause> {
    let mut m = Message::new(NFT_MSG_DELTABLE, 0, &nfgen(family.number(), 0));
    m.text(NFTA_TABLE_NAME, table);
    unless(ns.netfilter().transaction(vec![m]), &[libc::ENOENT])
}

/// Changes elements as asked for, in one transaction if they fit.
pub(super) fn update_elements(
    ns: &Namespace,
    family: Family,
    table: &str,
    changes: &[ElementChange],
) -> Result<(), Cause> {
    let at_once = |changes: &[ElementChange]| {
        let messages = messages(family, table, changes)?;
        if messages.is_empty() { Ok(()) } else { ns.netfilter().transaction(messages) }
    };
    let send = |changes: &[ElementChange]| oversized::in_parts(changes, at_once);
    match send(changes) {
        // The kernel refuses to delete an absent element, and to add one that exists with another value. Then the sets do
        // not hold what the caller expected: read them and send only the difference.
        Err(cause) if matches!(cause.errno(), Some(libc::ENOENT | libc::EEXIST | libc::EBUSY)) => {
            let names = changes.iter().map(|c| c.set.as_str()).collect();
            let have = elements(ns, family, table, Some(&names))?;
            if let Some(absent) = names.iter().find(|name| !have.contains_key(**name)) {
                return Err(match have.is_empty() {
                    true => cause,
                    false => Cause::Invalid(format!("no set or map {absent} in table {family} {table}")),
                });
            }
            send(&difference(changes, &have))
        }
        other => other,
    }
}

/// The changes that are still needed if the sets hold `have`.
fn difference(changes: &[ElementChange], have: &BTreeMap<String, BTreeSet<Element>>) -> Vec<ElementChange> {
    let mut wanted: BTreeMap<(&str, &[Part]), Option<&Element>> = BTreeMap::new();
    for change in changes {
        wanted.extend(change.del.iter().map(|e| ((change.set.as_str(), e.key.as_slice()), None)));
        wanted.extend(change.add.iter().map(|e| ((change.set.as_str(), e.key.as_slice()), Some(e))));
    }
    let mut left: BTreeMap<&str, ElementChange> = BTreeMap::new();
    for ((set, key), wanted) in wanted {
        let there = have.get(set).and_then(|elements| {
            // Elements are ordered by key first.
            elements.range(Element::key(key)..).next().filter(|e| e.key == key)
        });
        if there == wanted {
            continue;
        }
        let change = left
            .entry(set)
            .or_insert_with(|| ElementChange { set: set.to_owned(), ..ElementChange::default() });
        change.del.extend(there.cloned());
        change.add.extend(wanted.cloned());
    }
    left.into_values().collect()
}

fn messages(family: Family, table: &str, changes: &[ElementChange]) -> Result<Vec<Message>, Cause> {
    let mut out = Vec::new();
    let deletions = changes.iter().map(|c| (NFT_MSG_DELSETELEM, 0, &c.set, &c.del));
    let additions = changes.iter().map(|c| (NFT_MSG_NEWSETELEM, NLM_F_CREATE, &c.set, &c.add));
    for (kind, flags, set, list) in deletions.chain(additions) {
        for part in list.chunks(PER_MESSAGE) {
            let mut m = Message::new(kind, flags, &nfgen(family.number(), 0));
            m.text(NFTA_SET_ELEM_LIST_TABLE, table).text(NFTA_SET_ELEM_LIST_SET, set);
            let mut encoded = Ok(());
            m.nest(NFTA_SET_ELEM_LIST_ELEMENTS | NLA_F_NESTED, |m| {
                for element in part {
                    let value = element.value.as_ref().filter(|_| kind == NFT_MSG_NEWSETELEM);
                    m.nest(NFTA_LIST_ELEM | NLA_F_NESTED, |m| {
                        if encoded.is_ok() {
                            encoded = encode::element(m, &element.key, value);
                        }
                    });
                }
            });
            encoded?;
            out.push(m);
        }
    }
    Ok(out)
}
