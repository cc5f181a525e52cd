//! WireGuard devices of the model, at most one per namespace. Nothing is encrypted; counters only change if a test sets
//! them.

use proto::model::{Port, WireguardKey};

use super::{Model, errno};
use crate::{
    error::Cause,
    observed::LinkKind,
    step::Ns,
    wireguard::{KIND, WireguardPeer},
};

impl Model {
    /// Each device gets another key.
    pub(super) fn create_wireguard(
        &mut self,
        ns: &Ns,
        name: &str,
        port: Port,
        mtu: u32,
    ) -> Result<(), Cause> {
        self.ensure(ns, name, LinkKind::Other(KIND.into()), None, mtu, None)?;
        let link = self.link(ns, name)?;
        (link.mac, link.up) = (None, true);
        let mut key = [0; 32];
        key[..4].copy_from_slice(&link.index.to_be_bytes());
        let device = self.ns(ns)?.wireguard.get_or_insert_default();
        (device.key, device.port) = (device.key.or(Some(WireguardKey(key))), port);
        Ok(())
    }

    /// An address belongs to one peer only.
    pub(super) fn set_wireguard_peer(&mut self, ns: &Ns, peer: &WireguardPeer) -> Result<(), Cause> {
        let device = self.ns(ns)?.wireguard.as_mut();
        let peers = &mut device.ok_or_else(|| errno(libc::ENODEV))?.peers;
        peers.values_mut().for_each(|seen| seen.addrs.retain(|addr| !peer.addrs.contains(addr)));
        let seen = peers.entry(peer.key).or_default();
        (seen.addrs, seen.endpoint) = (peer.addrs.clone(), peer.endpoint.or(seen.endpoint));
        Ok(())
    }
}
