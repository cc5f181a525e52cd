//! Commands for floating addresses.

use std::net::IpAddr;

use proto::model::{AddressMove, FloatingAddress, Node, NodeId, Timestamp};

use super::Applying;
use crate::store::command::{Outcome, Rejected};

impl Applying<'_> {
    pub(super) fn create_address(&mut self, addr: IpAddr, constraints: &[String]) -> Outcome {
        if self.floating(addr).is_ok() {
            return Err(Rejected::Taken {
                what: format!("floating address {addr}"),
                holder: "this swarm".into(),
            });
        }
        self.put_address(FloatingAddress {
            addr,
            constraints: constraints.to_vec(),
            created_at: self.at,
            last_move: None,
        })
    }

    pub(super) fn move_address(&mut self, addr: IpAddr, to: &NodeId) -> Outcome {
        self.found::<Node>(to)?;
        let address = self.floating(addr)?;
        // The last leader's clock may have been ahead of this one's.
        let at = address.last_move.as_ref().map_or(self.at, |last| self.at.max(Timestamp(last.at.0 + 1)));
        self.put_address(FloatingAddress { last_move: Some(AddressMove { to: to.clone(), at }), ..address })
    }

    pub(super) fn remove_address(&mut self, addr: IpAddr) -> Outcome {
        self.floating(addr)?;
        self.update(self.cluster()?, |cluster| _ = cluster.floating_addresses.remove(&addr));
        Ok(())
    }

    fn floating(&self, addr: IpAddr) -> Result<FloatingAddress, Rejected> {
        let found = self.cluster()?.floating_addresses.get(&addr).cloned();
        found.ok_or_else(|| Rejected::NotFound(format!("floating address {addr}")))
    }

    fn put_address(&mut self, address: FloatingAddress) -> Outcome {
        self.update(self.cluster()?, |cluster| _ = cluster.floating_addresses.insert(address.addr, address));
        Ok(())
    }
}
