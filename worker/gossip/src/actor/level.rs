//! Chooses the protocol. This is the only place that names [`Level6`].

use proto::model::Level;

use super::Actor;
use crate::{
    cells::Cells, change::OpenChange, control::Summary, level6::Level6, protocol::Protocol, state::State,
};

/// Starts a protocol with what the `state` has, so that the view stays as it is.
pub(super) async fn start_protocol(
    state: &mut State,
    has_cells: bool,
    open: Vec<OpenChange>,
) -> Box<dyn Protocol> {
    if has_cells { Box::new(Cells::start(state, open).await) } else { Box::new(Level6::start(state).await) }
}

impl Actor {
    /// The same level again says nothing: a peer may have told of a higher one meanwhile.
    pub(super) async fn set_level(&mut self, level: Level) {
        if std::mem::replace(&mut self.state.config.level, level) != level {
            self.follow_managers().await;
        }
    }

    /// The level falls if a swarm is restored from an older backup.
    pub(super) async fn follow_managers(&mut self) {
        self.switch(self.state.config.level >= Level::GOSSIP_CELLS).await;
    }

    /// Only nodes with cells send summaries. Within an epoch the level only rises, so a node without managers can follow its peers.
    pub(super) async fn follow_peer(&mut self, summary: Summary) {
        if summary.epoch >= self.state.fact.epoch.unwrap_or_default() {
            self.switch(true).await;
        }
    }

    async fn switch(&mut self, has_cells: bool) {
        if self.has_cells != has_cells {
            tracing::info!(has_cells, "gossip follows the cluster level");
            let open = self.protocol.take_open_changes();
            self.protocol = start_protocol(&mut self.state, has_cells, open).await;
            self.has_cells = has_cells;
        }
    }
}
