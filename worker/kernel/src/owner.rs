//! Tables that `nft flush ruleset` leaves alone, and that outlive the daemon.
//!
//! A table with the flag `owner` belongs to the netlink socket that has created it (Linux 5.12). Nobody else can change it, and it
//! ends when the last descriptor of that socket is closed. So processes that outlive the daemon keep copies of its socket, and
//! the next daemon goes on with one of those.

use std::{io, os::fd::OwnedFd};

use crate::{
    LinuxKernel, Ns,
    netlink::{
        abi::*,
        socket::{Socket, nfgen},
        wire::{Message, attrs, be32},
    },
    ruleset::Family,
};

impl LinuxKernel {
    /// A copy of the socket that owns such tables in the host's namespace.
    ///
    /// # Errors
    /// There is no descriptor left.
    pub fn table_owner(&self) -> io::Result<OwnedFd> {
        self.namespace(&Ns::Host).map_err(io::Error::other)?.netfilter().duplicate()
    }

    /// Whether an `inet` table of the host belongs to another socket.
    pub fn is_owned_by_other(&self, table: &str) -> bool {
        let Ok(host) = self.namespace(&Ns::Host) else { return false };
        let mut socket = host.netfilter();
        owner(&mut socket, table).is_some_and(|port| port != socket.port)
    }

    /// Goes on with an earlier daemon's socket if that owns the table, and says whether it does.
    pub fn reclaim(&self, table: &str, earlier: OwnedFd) -> bool {
        let (Ok(host), Ok(earlier)) = (self.namespace(&Ns::Host), Socket::inherit(earlier)) else {
            return false;
        };
        let mut socket = host.netfilter();
        let is_owner = owner(&mut socket, table) == Some(earlier.port);
        if is_owner {
            *socket = earlier;
        }
        is_owner
    }
}

fn owner(socket: &mut Socket, table: &str) -> Option<u32> {
    let (mut ask, mut port) = (Message::new(NFT_MSG_GETTABLE, 0, &nfgen(Family::Inet.number(), 0)), None);
    ask.text(NFTA_TABLE_NAME, table);
    let found = socket.get(ask, |m| {
        port = attrs(m.payload, 4).find(|(kind, _)| *kind == NFTA_TABLE_OWNER).map(|(_, port)| be32(port));
        Ok(())
    });
    found.ok().and(port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Element, ElementChange, Kernel, Part, Ruleset, Step, netns::Scratch, ruleset::OWNED};

    #[test]
    fn owned_table_outlives_flush_and_daemon_while_its_socket_is_kept() {
        if skip::unless(&[skip::Need::Root]) {
            return;
        }
        let scratch = Scratch::new().unwrap();
        let test = || {
            let body = format!("{OWNED} set ports {{ typeof tcp dport; }}\n");
            let ruleset = Ruleset { family: Family::Inet, table: "kept".into(), body, elements: Vec::new() };
            let first = LinuxKernel::new();
            first.execute(&Step::ApplyRuleset { ns: Ns::Host, ruleset }).unwrap();
            let kept = first.table_owner().unwrap();
            drop(first);

            let second = LinuxKernel::new();
            second.execute(&Step::RunNft { ns: Ns::Host, script: "flush ruleset".into() }).unwrap();
            assert!(second.is_owned_by_other("kept"));
            assert!(!second.reclaim("kept", LinuxKernel::new().table_owner().unwrap()));
            assert!(second.reclaim("kept", kept));
            let add = vec![Element::key([Part::Port(80)])];
            let changes = vec![ElementChange { set: "ports".into(), del: Vec::new(), add }];
            let step =
                Step::UpdateElements { ns: Ns::Host, family: Family::Inet, table: "kept".into(), changes };
            second.execute(&step).unwrap();
            drop(second);
            assert!(!LinuxKernel::new().is_owned_by_other("kept"));
        };
        scratch.run(test).unwrap();
    }
}
