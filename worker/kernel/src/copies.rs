//! Copies of nftables tables, from which they can be restored by somebody who does not know what should be in them.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    error::Cause,
    linux::Namespace,
    nft::{self, Template, seal},
    ruleset::{Element, Family, Ruleset},
    step::Ns,
};

/// Copies of tables in the daemon's own namespace.
#[derive(Debug)]
pub struct TableCopies {
    ns: Namespace,
    /// The number of other sockets' transactions when the tables were compared last.
    transactions: u32,
    copies: Vec<TableCopy>,
}

#[derive(Debug)]
struct TableCopy {
    /// Its name and elements; the text is unknown.
    ruleset: Ruleset,
    digest: String,
    template: Template,
    fingerprint: String,
}

impl TableCopies {
    /// Copies those of these tables that exist and were made by a daemon.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn take(tables: impl IntoIterator<Item = (Family, String)>) -> Result<Self, Cause> {
        let ns = Namespace::open(&Ns::Host)?;
        let (transactions, mut seen) = (nft::foreign_transactions(&ns)?, nft::tables(&ns)?);
        let mut copies = Vec::new();
        for key in tables {
            let Some(digest) = seen.remove(&key).and_then(|table| table.digest) else { continue };
            let (family, table) = key;
            let elements = nft::elements(&ns, family, &table, None)?.into_iter();
            let elements = elements.map(|(set, elements)| (set, Vec::from_iter(elements))).collect();
            copies.push(TableCopy {
                digest,
                template: Template::read(&ns, family, &table)?,
                fingerprint: seal::read(&ns, family, &table)?.fingerprint,
                ruleset: Ruleset { family, table, body: String::new(), elements },
            });
        }
        Ok(Self { ns, transactions, copies })
    }

    /// Restores the tables that are missing, altered, or lack elements. Returns how many. One that a daemon has replaced by
    /// another version stays.
    ///
    /// # Errors
    /// The kernel refuses, for instance because the device of a hook is gone. The next call tries again.
    pub fn restore(&mut self) -> Result<u64, Cause> {
        let transactions = nft::foreign_transactions(&self.ns)?;
        if transactions == self.transactions {
            return Ok(0);
        }
        let (seen, mut restored) = (nft::tables(&self.ns)?, 0);
        for copy in &mut self.copies {
            let Ruleset { family, table, .. } = &copy.ruleset;
            let is_damaged = match seen.get(&(*family, table.clone())).and_then(|t| t.digest.as_ref()) {
                Some(digest) if *digest != copy.digest => false,
                Some(_) => {
                    seal::read(&self.ns, *family, table)?.fingerprint != copy.fingerprint
                        || !has_keys(&nft::elements(&self.ns, *family, table, None)?, &copy.ruleset)
                }
                None => true,
            };
            if is_damaged {
                copy.template.apply(&self.ns, &copy.ruleset)?;
                copy.fingerprint = seal::read(&self.ns, *family, table)?.fingerprint;
                restored += 1;
            }
        }
        self.transactions = transactions;
        Ok(restored)
    }
}

/// Whether the sets have all keys that the ruleset has.
fn has_keys(sets: &BTreeMap<String, BTreeSet<Element>>, ruleset: &Ruleset) -> bool {
    ruleset.elements.iter().all(|(set, wanted)| {
        let keys: BTreeSet<_> = sets.get(set).into_iter().flatten().map(|element| &element.key).collect();
        wanted.iter().all(|element| keys.contains(&element.key))
    })
}
