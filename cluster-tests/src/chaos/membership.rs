//! Changes of the membership. Unlike other commands they are repeated until they succeed, so that the roster is known.

use anyhow::{Context, Result, ensure};

use super::{roster::HostId, world::World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Move {
    Drain,
    Activate,
    Promote,
    Demote,
    Leave,
    /// `node rm --force`
    Remove,
    Join,
}

impl Move {
    /// One attempt. An earlier one may have taken effect although it failed.
    pub fn attempt(self, world: &mut World, host: HostId) -> Result<()> {
        match self {
            Self::Drain => world.ledger.release_overlays(host),
            Self::Leave | Self::Remove => world.note_departure(host),
            _ => {}
        }
        let manage = |line: String| world.rnctl(world.any_manager()?, &line);
        let is = |state: &str| -> Result<bool> {
            Ok(world.get(host, "/info")?["Swarm"]["LocalNodeState"] == state)
        };
        match self {
            Self::Drain => manage(format!("node drain -d {host}")).map(drop),
            Self::Activate => manage(format!("node update --availability active {host}")).map(drop),
            Self::Promote => manage(format!("node update --role manager {host}")).map(drop),
            Self::Demote => manage(format!("node update --role worker {host}")).map(drop),
            Self::Remove => match manage(format!("node rm --force {host}")) {
                Err(error) if format!("{error:#}").contains("not found") => Ok(()),
                removed => removed.map(drop),
            },
            Self::Leave if is("inactive")? => Ok(()),
            Self::Leave => world.rnctl(host, "swarm leave").map(drop),
            Self::Join if is("active")? => Ok(()),
            Self::Join => {
                ensure!(!is("pending")?, "{host} is still joining");
                let printed = world.rnctl(world.any_manager()?, "swarm join-token worker")?;
                let (_, rest) = printed.split_once("--token").context("the join command")?;
                let own = world.host(host).advertised();
                world.rnctl(host, &format!("swarm join --advertise-addr {own} --token{rest}")).map(drop)
            }
        }
    }
}
