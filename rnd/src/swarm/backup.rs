//! `swarm backup` and `swarm restore`.

use std::{net::SocketAddr, time::Duration};

use certs::{Connector, SharedIdentity, Target, transport::DialOptions};
use futures::{StreamExt, stream};
use manager::{
    backup::{Backup, Heir},
    run::Start,
    store::OpenDatabase,
};
use proto::{
    error::ApiError,
    model::{Availability, NodeId},
};

use super::{
    Change, Member, NodeContext, Swarm, SwarmState,
    addresses::{CONTROL_PORT, Membership},
    member_of, not_a_manager, vacant,
};

/// How long an old manager may take to show that it still runs.
const ANSWER: Duration = Duration::from_secs(3);
/// How many nodes are asked that at the same time.
const ASKED_AT_ONCE: usize = 256;

/// Options of `swarm restore`, which mean what they do for `swarm init`.
pub struct RestoreOptions {
    pub advertise_addr: String,
    pub listen_addr: String,
    pub data_path_addr: String,
    pub availability: Availability,
}

/// What a restore has led to.
pub struct RestoreOutcome {
    /// This node.
    pub node: NodeId,
    /// Where its manager listens.
    pub addr: SocketAddr,
    /// The workers that it waits for.
    pub workers: Vec<NodeId>,
    pub old_managers: Vec<NodeId>,
}

impl Swarm {
    /// Takes a backup.
    ///
    /// # Errors
    /// No manager runs on this node.
    pub async fn backup(&self) -> Result<Backup, ApiError> {
        let (store, api, identity) = {
            let state = self.state.read().await;
            let member = member_of(&state)?;
            let manager = &member.local_manager;
            let running = manager.store().zip(manager.api());
            let (store, api) = running.ok_or_else(|| manager.error().unwrap_or_else(not_a_manager))?;
            (store, api, member.identity.current())
        };
        Backup::take(&store, api, &identity).await
    }

    /// Makes this machine the only manager of the swarm in `backup`.
    ///
    /// # Errors
    /// It is in a swarm, an old manager still runs, or the new one cannot start. The machine is as before then.
    pub async fn restore(&self, backup: Backup, options: RestoreOptions) -> Result<RestoreOutcome, ApiError> {
        let context = self.context.clone();
        let restore = async move |state| match context.restore(backup, options).await {
            Ok((member, outcome)) => (SwarmState::Active(Box::new(member)), Ok(outcome)),
            Err(error) => (state, Err(error)),
        };
        let outcome = self.state.change(Change::Restoring, vacant, restore).await?;
        self.settle(&outcome.node).await;
        Ok(outcome)
    }
}

impl NodeContext {
    async fn restore(
        &self,
        backup: Backup,
        options: RestoreOptions,
    ) -> Result<(Member, RestoreOutcome), ApiError> {
        let chosen = Membership::choose(
            self.config.default_advertise_addr.as_deref(),
            &options.advertise_addr,
            &options.listen_addr,
            &options.data_path_addr,
            None,
        )?;
        let membership =
            Membership { data_path_port: backup.cluster.data_path_port, has_restored: true, ..chosen };
        self.check_gossip_port(&membership)?;
        let addr = membership.advertise_addr;
        let heir =
            Heir { addr, availability: options.availability, description: Some(self.describe(&membership)) };
        let restored = backup.restore(heir).await?;
        let identity = SharedIdentity::new(restored.identity.clone());
        refuse_rivals(&backup, &identity).await?;

        self.forget()?;
        let started = async {
            let files = self.certificates().with_unlock(restored.unlock.clone());
            concurrency::blocking(|| files.save(&restored.identity))?;
            restored.install(&self.paths.raft(), OpenDatabase::default()).await?;
            // Last: until this file is there, the machine is in no swarm after a crash.
            self.save_membership(&membership)?;
            self.start(membership, identity, files, Start::Restored).await
        };
        let member = self.kept_if_started(started.await)?;
        let (workers, old_managers) = (restored.workers, restored.managers);
        let outcome = RestoreOutcome { node: member.node_id(), addr, workers, old_managers };
        Ok((member, outcome))
    }
}

/// Fails if a node of the backup answers as a manager of its swarm, since there would be two swarms with the same nodes. Workers
/// may have been promoted since.
async fn refuse_rivals(backup: &Backup, identity: &SharedIdentity) -> Result<(), ApiError> {
    let options = DialOptions { connect_timeout: ANSWER, ..DialOptions::default() };
    let connector = Connector::member(identity.clone()).with_options(options);
    let addrs = backup.state.nodes.values();
    let addrs = addrs.filter_map(|node| {
        node.vpn_report()
            .map(|report| report.outer.advertise)
            .or(node.raft_addr)
            .or(Some((node.status.addr?, CONTROL_PORT).into()))
    });
    let ask = |addr: SocketAddr| {
        let connector = connector.clone();
        async move { connector.connect(Target::manager(addr)).await.ok().map(|_| addr) }
    };
    let mut answers = stream::iter(addrs.collect::<Vec<_>>()).map(ask).buffer_unordered(ASKED_AT_ONCE);
    while let Some(answer) = answers.next().await {
        if let Some(addr) = answer {
            return Err(ApiError::precondition(format!("a manager of this swarm still runs at {addr}")).help(
                "to go on with its state, run there: rnctl swarm init --force-new-cluster. To go back to the \
                 backup, stop all managers first",
            ));
        }
    }
    Ok(())
}
