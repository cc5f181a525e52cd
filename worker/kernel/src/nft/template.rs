//! A copy of a table as the kernel reports it, from which the same table can be created again without `nft`.
//!
//! A dumped chain, set or rule has the same attributes as the message that creates one. Only what the kernel assigns itself
//! (handles, positions, counters) must be left out.

use std::collections::BTreeSet;

use super::{
    super::{
        error::Cause,
        linux::Namespace,
        netlink::{
            abi::*,
            socket::{Socket, nfgen},
            wire::{Message, attrs, be32, text},
        },
        netns::Scratch,
        ruleset::{ElementChange, Family, OWNED, Ruleset},
    },
    legacy, messages, owned_table, run,
};

/// The fixed part of a table: all but the changing elements.
#[derive(Debug)]
pub(in super::super) struct Template {
    chains: Vec<Message>,
    sets: Vec<Message>,
    /// Elements of the anonymous sets in rules.
    elements: Vec<Message>,
    rules: Vec<Message>,
}

fn find(payload: &[u8], wanted: u16) -> Option<&[u8]> {
    attrs(payload, 4).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// Turns a dumped object into the message that creates it.
fn copy(kind: u16, flags: u16, payload: &[u8], keep: impl Fn(u16) -> bool) -> Message {
    let mut m = Message::new(kind, flags, &nfgen(payload.first().copied().unwrap_or(AF_UNSPEC), 0));
    for (kind, value) in attrs(payload, 4).filter(|(kind, _)| keep(*kind)) {
        m.bytes(kind, value);
    }
    m
}

/// A rule's expressions, with counters at zero. For an expression that writes a header option, the kernel reports a flags
/// attribute that it refuses when the rule is created (`nft_exthdr_dump_set` and `nft_exthdr_tcp_set_init`).
fn expressions(rule: &mut Message, list: &[u8], interval_sets: &BTreeSet<String>) {
    rule.nest(NFTA_RULE_EXPRESSIONS | NLA_F_NESTED, |rule| {
        let mut previous: &[u8] = &[];
        for (_, expression) in attrs(list, 0) {
            if let Some(register) = legacy::unconverted_slot(previous, expression, interval_sets) {
                legacy::convert(rule, register);
            }
            previous = expression;
            let part = |wanted| attrs(expression, 0).find(|(kind, _)| *kind == wanted).map(|(_, v)| v);
            let data = part(NFTA_EXPR_DATA).unwrap_or_default();
            if part(NFTA_EXPR_NAME).is_some_and(|name| text(name) == "counter") {
                rule.nest(NFTA_LIST_ELEM | NLA_F_NESTED, |rule| _ = rule.text(NFTA_EXPR_NAME, "counter"));
                continue;
            }
            let writes = part(NFTA_EXPR_NAME).is_some_and(|name| text(name) == "exthdr")
                && attrs(data, 0).any(|(kind, _)| kind == NFTA_EXTHDR_SREG);
            if !writes {
                rule.bytes(NFTA_LIST_ELEM | NLA_F_NESTED, expression);
                continue;
            }
            rule.nest(NFTA_LIST_ELEM | NLA_F_NESTED, |rule| {
                rule.text(NFTA_EXPR_NAME, "exthdr").nest(NFTA_EXPR_DATA | NLA_F_NESTED, |rule| {
                    for (kind, value) in attrs(data, 0).filter(|(kind, _)| *kind != NFTA_EXTHDR_FLAGS) {
                        rule.bytes(kind, value);
                    }
                });
            });
        }
    });
}

impl Template {
    /// Reads a table that was just created. `None` if its text already has elements for named sets: they could not be told
    /// from elements that were added since.
    pub(in super::super) fn of(ns: &Namespace, ruleset: &Ruleset) -> Result<Option<Self>, Cause> {
        if ruleset.body.contains("elements") {
            return Ok(None);
        }
        Self::read(ns, ruleset.family, &ruleset.table).map(Some)
    }

    /// Lets `nft` create the table in a namespace of its own, for a table that it must not create in the real one: it would own
    /// it, or the rules are not right yet.
    pub(in super::super) fn compile(ruleset: &Ruleset) -> Result<Self, Cause> {
        let scratch = Scratch::new().map_err(Cause::system("make a namespace"))?;
        let ns = Namespace::open(&scratch.ns())?;
        let body = ruleset.body.trim_start_matches(OWNED).to_owned();
        let plain =
            Ruleset { family: ruleset.family, table: ruleset.table.clone(), body, elements: Vec::new() };
        let script = plain.script();
        run(&ns, &if legacy::is_needed(&ns, ruleset) { legacy::rewritten(&script) } else { script })?;
        Self::read(&ns, plain.family, &plain.table)
    }

    /// Reads a table, without the elements of its named sets.
    pub(in super::super) fn read(ns: &Namespace, family: Family, table: &str) -> Result<Self, Cause> {
        let mut socket = ns.netfilter();
        let family = family.number();
        let ask = |kind, attr| {
            let mut m = Message::new(kind, 0, &nfgen(family, 0));
            m.text(attr, table);
            m
        };
        let ours = |payload: &[u8], attr| find(payload, attr).is_some_and(|name| text(name) == table);

        let chains = socket.dump(Message::new(NFT_MSG_GETCHAIN, 0, &nfgen(family, 0)), |m| {
            let keep = [
                NFTA_CHAIN_TABLE,
                NFTA_CHAIN_NAME,
                NFTA_CHAIN_HOOK,
                NFTA_CHAIN_POLICY,
                NFTA_CHAIN_TYPE,
                NFTA_CHAIN_USERDATA,
            ];
            let ours = ours(m.payload, NFTA_CHAIN_TABLE);
            Ok(ours.then(|| copy(NFT_MSG_NEWCHAIN, NLM_F_CREATE, m.payload, |kind| keep.contains(&kind))))
        })?;

        let mut anonymous = BTreeSet::new();
        let mut interval_sets = BTreeSet::new();
        let mut id = 0;
        let sets = socket.dump(ask(NFT_MSG_GETSET, NFTA_SET_TABLE), |m| {
            if !ours(m.payload, NFTA_SET_TABLE) {
                return Ok(None);
            }
            let flags = find(m.payload, NFTA_SET_FLAGS).map_or(0, be32);
            if flags & NFT_SET_ANONYMOUS != 0 {
                anonymous.extend(find(m.payload, NFTA_SET_NAME).map(text));
            }
            if flags & NFT_SET_INTERVAL != 0 {
                interval_sets.extend(find(m.payload, NFTA_SET_NAME).map(text));
            }
            let keep = |kind| kind <= NFTA_SET_EXPRESSIONS && kind != NFTA_SET_HANDLE && kind != NFTA_SET_ID;
            let mut set = copy(NFT_MSG_NEWSET, NLM_F_CREATE, m.payload, keep);
            id += 1;
            set.be32(NFTA_SET_ID, id);
            Ok(Some(set))
        })?;

        let mut elements = Vec::new();
        for set in anonymous {
            elements.extend(elements_of(&mut socket, family, table, &set)?);
        }

        let rules = socket.dump(ask(NFT_MSG_GETRULE, NFTA_RULE_TABLE), |m| {
            let keep = [NFTA_RULE_TABLE, NFTA_RULE_CHAIN, NFTA_RULE_USERDATA];
            let ours = ours(m.payload, NFTA_RULE_TABLE);
            let flags = NLM_F_CREATE | NLM_F_APPEND;
            Ok(ours.then(|| {
                let mut rule = copy(NFT_MSG_NEWRULE, flags, m.payload, |kind| keep.contains(&kind));
                if let Some(list) = find(m.payload, NFTA_RULE_EXPRESSIONS) {
                    expressions(&mut rule, list, &interval_sets);
                }
                rule
            }))
        })?;
        Ok(Self { chains, sets, elements, rules })
    }

    /// The messages that fill an empty table.
    fn contents(&self) -> impl Iterator<Item = Message> {
        // Order matters: a set that a rule already uses takes no more elements, and a rule may jump to any chain.
        [&self.chains, &self.sets, &self.elements, &self.rules].into_iter().flatten().cloned()
    }

    /// Replaces the table, with its initial elements, in one transaction.
    pub(in super::super) fn apply(&self, ns: &Namespace, ruleset: &Ruleset) -> Result<(), Cause> {
        let table = |kind, flags| {
            let mut m = Message::new(kind, flags, &nfgen(ruleset.family.number(), 0));
            m.text(NFTA_TABLE_NAME, &ruleset.table);
            m
        };
        let new = if ruleset.is_owned() {
            owned_table(ruleset.family, &ruleset.table)
        } else {
            table(NFT_MSG_NEWTABLE, NLM_F_CREATE)
        };
        let mut all = vec![table(NFT_MSG_NEWTABLE, NLM_F_CREATE), table(NFT_MSG_DELTABLE, 0), new];
        all.extend(self.contents());
        all.extend(messages(ruleset.family, &ruleset.table, &additions(ruleset))?);
        ns.netfilter().transaction(all)
    }
}

/// A table's initial elements, as changes.
pub(in super::super) fn additions(ruleset: &Ruleset) -> Vec<ElementChange> {
    let sets = ruleset.elements.iter();
    sets.map(|(set, add)| ElementChange { set: set.clone(), del: Vec::new(), add: add.clone() }).collect()
}

fn elements_of(socket: &mut Socket, family: u8, table: &str, set: &str) -> Result<Vec<Message>, Cause> {
    let mut ask = Message::new(NFT_MSG_GETSETELEM, 0, &nfgen(family, 0));
    ask.text(NFTA_SET_ELEM_LIST_TABLE, table).text(NFTA_SET_ELEM_LIST_SET, set);
    let keep = [NFTA_SET_ELEM_LIST_TABLE, NFTA_SET_ELEM_LIST_SET, NFTA_SET_ELEM_LIST_ELEMENTS];
    socket.dump(ask, |m| {
        let some = find(m.payload, NFTA_SET_ELEM_LIST_ELEMENTS).is_some();
        Ok(some.then(|| copy(NFT_MSG_NEWSETELEM, NLM_F_CREATE, m.payload, |kind| keep.contains(&kind))))
    })
}
