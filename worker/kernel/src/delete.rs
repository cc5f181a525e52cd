//! Deletes links.

use std::{thread, time::Duration};

use rtnetlink::{LinkMessageBuilder, LinkUnspec, packet_route::RouteNetlinkMessage::DelLink};

use super::{
    error::{Cause, unless},
    link::{GROUP, all, find, place},
    linux::Namespace,
    netlink::{socket::Socket, wire::Message},
    netns,
};

/// How often to check whether a link is gone.
const CHECK_INTERVAL: Duration = Duration::from_micros(100);

/// Deletes a link. Several bridges are not combined in one request: many kernels wait 20 ms for each anyway
/// (`br_multicast_dev_del`), and until the last one is gone, nobody on the machine can change a link, an address or a route.
pub(super) fn link(ns: &Namespace, name: &str) -> Result<(), Cause> {
    let Some(seen) = find(ns, name)? else { return Ok(()) };
    let request = LinkUnspec::new_with_ifindex(seen.index);
    delete_by(ns, request, || Ok(find(ns, name)?.is_some_and(|found| found.index == seen.index)))
}

/// Deletes all links of a namespace that we created, with a single request.
pub(super) fn ours(ns: &Namespace) -> Result<(), Cause> {
    let is_there = || all(ns).map(|links| links.iter().any(|link| link.group == GROUP));
    if !is_there()? {
        return Ok(());
    }
    delete_by(ns, LinkMessageBuilder::default().link_group(GROUP), is_there)
}

/// Sends a request to delete links, and returns once they are no longer visible: veth pairs within a few milliseconds. The
/// kernel answers only after an RCU grace period, some 20 ms later; another thread waits for that.
fn delete_by(
    ns: &Namespace,
    request: LinkMessageBuilder<LinkUnspec>,
    is_there: impl Fn() -> Result<bool, Cause>,
) -> Result<(), Cause> {
    let place = place(ns)?;
    let ask = move || {
        netns::enter(&place).map_err(Cause::system("enter the namespace"))?;
        let mut socket = Socket::open(libc::NETLINK_ROUTE).map_err(Cause::system("open a netlink socket"))?;
        unless(socket.request(Message::route(DelLink(request.build()), 0)), &[libc::ENODEV])
    };
    let asked = thread::Builder::new().name("rn-netns".into()).spawn(ask);
    let asked = asked.map_err(Cause::system("start a thread"))?;
    while !asked.is_finished() {
        if !is_there()? {
            return Ok(());
        }
        thread::sleep(CHECK_INTERVAL);
    }
    asked.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
