//! Changes that do not fit into one transaction. Its size is limited by the socket's send buffer, which in a user namespace cannot
//! exceed the machine's `net.core.wmem_max`: often 208 KiB, or some thousand elements.

use std::collections::BTreeMap;

use crate::{
    error::Cause,
    ruleset::{ElementChange, Part, Value},
};

/// Whether that is why a transaction of ours, or of `nft`, has failed.
pub(crate) fn is_oversized(cause: &Cause) -> bool {
    match cause {
        Cause::Nft(said) => said.contains("Message too long"),
        Cause::System { error, .. } => error.raw_os_error() == Some(libc::EMSGSIZE),
        _ => false,
    }
}

/// Sends the changes in as many transactions as it takes.
pub(super) fn in_parts(
    changes: &[ElementChange],
    send: impl Fn(&[ElementChange]) -> Result<(), Cause>,
) -> Result<(), Cause> {
    match send(changes) {
        Err(cause) if is_oversized(&cause) => halves(&by_key(changes), &send),
        sent => sent,
    }
}

fn halves(
    changes: &[ElementChange],
    send: &impl Fn(&[ElementChange]) -> Result<(), Cause>,
) -> Result<(), Cause> {
    let (first, second) = changes.split_at(changes.len() / 2);
    [first, second].into_iter().try_for_each(|half| match send(half) {
        Err(cause) if is_oversized(&cause) && half.len() > 1 => halves(half, send),
        sent => sent,
    })
}

/// One change for each key, so that an element and its replacement stay together. Deletions come first, since ranges must not
/// overlap, and verdicts last, since they lead to look-ups of the other elements.
fn by_key(changes: &[ElementChange]) -> Vec<ElementChange> {
    let mut keys: BTreeMap<(&str, &[Part]), ElementChange> = BTreeMap::new();
    for ElementChange { set, del, add } in changes {
        let empty = || ElementChange { set: set.clone(), ..ElementChange::default() };
        for element in del {
            keys.entry((set, &element.key)).or_insert_with(empty).del.push(element.clone());
        }
        for element in add {
            keys.entry((set, &element.key)).or_insert_with(empty).add.push(element.clone());
        }
    }
    let mut all: Vec<ElementChange> = keys.into_values().collect();
    all.sort_by_key(|change| change.add.first().map(|added| matches!(added.value, Some(Value::Verdict(_)))));
    all
}

#[cfg(test)]
mod tests {
    use std::{
        cell::RefCell,
        io,
        os::fd::{AsRawFd, BorrowedFd},
    };

    use nix::sys::socket::{setsockopt, sockopt};

    use super::*;
    use crate::{
        Element, Family, Kernel, LinuxKernel, Ns, Ruleset, Step, Verdict, netns::Scratch, nft::elements,
    };

    #[test]
    fn a_small_send_buffer_takes_all_elements() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        let fill = || {
            let kernel = LinuxKernel::new();
            let host = kernel.namespace(&Ns::Host).unwrap();
            // SAFETY: `host` keeps the socket open.
            let socket = unsafe { BorrowedFd::borrow_raw(host.netfilter().as_raw_fd()) };
            setsockopt(&socket, sockopt::SndBuf, &16_384).unwrap();
            let marks =
                |to| -> Vec<_> { (0..9000).map(|n| Element::map([Part::U32(n)], [Part::U32(to)])).collect() };
            let (family, table) = (Family::Inet, "t".to_owned());
            let body = " map m { typeof meta mark : meta mark; }\n".to_owned();
            let ruleset =
                Ruleset { family, table: table.clone(), body, elements: vec![("m".into(), marks(1))] };
            let changes = vec![ElementChange { set: "m".into(), del: marks(1), add: marks(2) }];
            let apply = Step::ApplyRuleset { ns: Ns::Host, ruleset };
            for (step, to) in [(apply, 1), (Step::UpdateElements { ns: Ns::Host, family, table, changes }, 2)]
            {
                kernel.execute(&step).unwrap();
                let have = elements(&host, family, "t", None).unwrap();
                assert!(have["m"].iter().eq(&marks(to)));
            }
        };
        Scratch::new().unwrap().run(fill).unwrap();
    }

    #[test]
    fn parts_fit_and_keep_replacements_whole_and_verdicts_last() {
        let slots = |to| (0..100).map(|n| Element::map([Part::U32(n)], [Part::U32(to)])).collect();
        let verdict = vec![Element::verdict([Part::U32(0)], Verdict::Accept)];
        let changes = [
            ElementChange { set: "a".into(), del: Vec::new(), add: verdict.clone() },
            ElementChange { set: "b".into(), del: slots(1), add: slots(2) },
        ];
        let sent = RefCell::new(Vec::new());
        let send = |part: &[ElementChange]| {
            if part.iter().map(|change| change.del.len() + change.add.len()).sum::<usize>() > 15 {
                return Err(Cause::system("netlink send")(io::Error::from_raw_os_error(libc::EMSGSIZE)));
            }
            sent.borrow_mut().extend_from_slice(part);
            Ok(())
        };
        in_parts(&changes, send).unwrap();
        let mut sent = sent.into_inner();
        assert_eq!(sent.pop().unwrap().add, verdict);
        assert_eq!(sent.len(), 100);
        assert!(sent.iter().all(|change| change.del[0].key == change.add[0].key));
    }
}
