//! Keeps NAT for established connections working while another program flushes the firewall.
//!
//! The kernel tracks connections only as long as some rule uses connection tracking, and translates the packets of known
//! connections only as long as there is a chain of type `nat`. `nft flush ruleset` deletes the last of both, and until our
//! rules are back, packets would reach the machine itself, which answers with a reset. So the daemon holds a netlink socket
//! that owns a small table: an empty `nat` chain with one rule that does nothing. Other programs cannot flush an owned table
//! (Linux 5.12), and the kernel deletes it when the socket closes.

use super::{
    error::Cause,
    netlink::{
        abi::*,
        socket::{Socket, nfgen},
        wire::Message,
    },
    nft,
    ruleset::Family,
};

/// `NF_INET_LOCAL_OUT`. A `nat` chain on one hook enables translation on all hooks.
const OUTPUT: u32 = 3;
/// `NF_IP_PRI_NAT_DST`.
const PRIORITY: i32 = -100;
const CHAIN: &str = "connections";

/// The table exists as long as this value.
#[derive(Debug)]
pub struct TranslationGuard(#[expect(dead_code, reason = "its end is what the kernel waits for")] Socket);

impl TranslationGuard {
    /// Creates the table in the calling thread's network namespace.
    ///
    /// # Errors
    /// The kernel does not support tables with an owner, or another daemon has a table of this name.
    pub fn open(table: &str) -> Result<Self, Cause> {
        let mut socket =
            Socket::open(libc::NETLINK_NETFILTER).map_err(Cause::system("open a netlink socket"))?;
        let head = nfgen(Family::Inet.number(), 0);
        let mut chain = Message::new(NFT_MSG_NEWCHAIN, NLM_F_CREATE, &head);
        chain
            .text(NFTA_CHAIN_TABLE, table)
            .text(NFTA_CHAIN_NAME, CHAIN)
            .nest(NFTA_CHAIN_HOOK | NLA_F_NESTED, |hook| {
                hook.be32(NFTA_HOOK_HOOKNUM, OUTPUT).be32(NFTA_HOOK_PRIORITY, PRIORITY as u32);
            })
            .text(NFTA_CHAIN_TYPE, "nat");
        let mut rule = Message::new(NFT_MSG_NEWRULE, NLM_F_CREATE, &head);
        rule.text(NFTA_RULE_TABLE, table).text(NFTA_RULE_CHAIN, CHAIN).nest(
            NFTA_RULE_EXPRESSIONS | NLA_F_NESTED,
            |list| {
                list.nest(NFTA_LIST_ELEM | NLA_F_NESTED, |state| {
                    state.text(NFTA_EXPR_NAME, "ct").nest(NFTA_EXPR_DATA | NLA_F_NESTED, |ct| {
                        ct.be32(NFTA_CT_DREG, NFT_REG_1).be32(NFTA_CT_KEY, NFT_CT_STATE);
                    });
                });
            },
        );
        socket.transaction(vec![nft::owned_table(Family::Inet, table), chain, rule])?;
        Ok(Self(socket))
    }
}
