//! A flowtable: the kernel forwards the packets of its connections from a device's ingress hook, without routing and without
//! the chains of any firewall (Documentation/networking/nf_flowtable.rst).
//!
//! It must not stay when nobody watches for new firewall rules any more. So its table is owned by a netlink socket, and the
//! kernel deletes it when the daemon ends. Conntrack then carries the connections again.

use super::{
    KernelError,
    error::Cause,
    linux::Namespace,
    netlink::{
        abi::*,
        socket::{Socket, nfgen},
        wire::Message,
    },
    netns::Scratch,
    nft::{self, Template},
    ruleset::{Family, Ruleset},
};

/// The flowtable's name in rules: `flow add @flows`.
pub const NAME: &str = "flows";
/// `NFT_NETDEVICE_MAX` less one, as older kernels count.
pub const MOST_LINKS: usize = 255;
/// After other programs' chains on the devices' ingress hooks, which thus still see every packet.
const PRIORITY: u32 = 1 << 30;

/// The table exists as long as this value.
#[derive(Debug)]
pub struct Flowtable(#[expect(dead_code, reason = "its end is what the kernel waits for")] Socket);

impl Flowtable {
    /// Creates a table in the calling thread's network namespace, with a flowtable on these links. The table's rules decide
    /// which connections enter it.
    ///
    /// # Errors
    /// The kernel has no flowtables (`nf_flow_table_inet`, `nft_flow_offload`), a link is gone, or the table exists.
    pub fn open(ruleset: &Ruleset, links: &[&str]) -> Result<Self, KernelError> {
        let open = || -> Result<Self, Cause> {
            let mut socket =
                Socket::open(libc::NETLINK_NETFILTER).map_err(Cause::system("open a netlink socket"))?;
            let mut all = vec![nft::owned_table(ruleset.family, &ruleset.table), flowtable(ruleset, links)];
            all.extend(compile(ruleset)?.contents());
            socket.transaction(all)?;
            Ok(Self(socket))
        };
        let Ruleset { family, table, .. } = ruleset;
        open().map_err(|cause| cause.of(format_args!("nft add flowtable {family} {table} {NAME}")))
    }

    /// Whether the kernel has flowtables. Takes some milliseconds.
    pub fn is_supported() -> bool {
        let body = format!("chain c {{ flow add @{NAME}; }}");
        compile(&Ruleset { family: Family::Inet, table: "t".into(), body, elements: Vec::new() }).is_ok()
    }
}

/// Only its owner can fill an owned table, so `nft` creates the rules elsewhere, to be copied.
fn compile(ruleset: &Ruleset) -> Result<Template, Cause> {
    let scratch = Scratch::new().map_err(Cause::system("make a namespace"))?;
    let ns = Namespace::open(&scratch.ns())?;
    let body = format!("flowtable {NAME} {{ hook ingress priority 0; }}\n{}", ruleset.body);
    nft::run(&ns, &Ruleset { body, ..ruleset.clone() }.script())?;
    Template::of(&ns, ruleset)?.ok_or_else(|| Cause::Nft("rules with elements cannot be copied".into()))
}

fn flowtable(ruleset: &Ruleset, links: &[&str]) -> Message {
    let mut m = Message::new(NFT_MSG_NEWFLOWTABLE, NLM_F_CREATE, &nfgen(ruleset.family.number(), 0));
    m.text(NFTA_FLOWTABLE_TABLE, &ruleset.table).text(NFTA_FLOWTABLE_NAME, NAME);
    m.nest(NFTA_FLOWTABLE_HOOK | NLA_F_NESTED, |hook| {
        hook.be32(NFTA_FLOWTABLE_HOOK_NUM, NF_NETDEV_INGRESS).be32(NFTA_FLOWTABLE_HOOK_PRIORITY, PRIORITY);
        hook.nest(NFTA_FLOWTABLE_HOOK_DEVS | NLA_F_NESTED, |list| {
            links.iter().for_each(|link| _ = list.text(NFTA_DEVICE_NAME, link));
        });
    });
    m
}
