//! A node's questions, and what it does with the answers.

use std::net::SocketAddr;

use certs::UnlockKey;
use concurrency::blocking;
use manager::run::Start;
use membership::{Addresses, Claim, Machine, Question, Scope};
use proto::{error::ApiError, model::VpnTable};

use crate::{
    Host,
    asker::Asker,
    follow::{self, Turn},
    founding::Admitted,
    node::Node,
};

pub enum Answer {
    Done,
    Admitted(Admitted),
    Claim(Claim),
    RaftOpen { manager: SocketAddr, lock: Option<UnlockKey> },
    Table(VpnTable),
    Turn(Turn),
    AllFollow,
}

impl<H: Host> Node<H> {
    pub fn ask(
        &self,
        question: Question,
        machine: &Machine,
    ) -> impl Future<Output = Result<Answer, ApiError>> + use<H> {
        let scope = match question {
            Question::Claim(claim) => claim.scope,
            Question::FetchTable => Scope::Outer,
            _ => Scope::Any,
        };
        let asker = Asker { identity: self.identity.clone(), managers: self.managers.addresses(scope) };
        let local = self.local_manager.clone();
        let (stored, links, hostname) = (self.stored.clone(), self.links.clone(), machine.hostname.clone());
        async move {
            Ok(match (question, links, stored.table) {
                (Question::Claim(claim), ..) => Answer::Claim(asker.claim(claim, hostname).await),
                (Question::Renew { .. }, ..) => asker.renew(&local).await.map(|()| Answer::Done)?,
                (Question::JoinRaft { renews }, ..) => {
                    if renews {
                        tracing::warn!("the other managers do not know this one; joining them again");
                        asker.renew(&local).await?;
                    }
                    asker.unlock_key().await.map(|(manager, lock)| Answer::RaftOpen { manager, lock })?
                }
                (Question::FetchTable, _, Some(known)) => Answer::Table(asker.newer_table(known).await?),
                (Question::Follow, Some(links), _) => {
                    Answer::Turn(follow::heed(links, asker.identity, stored.addresses.followed_epoch).await?)
                }
                (Question::Announce, Some(links), _) => {
                    let is_complete =
                        follow::announce(local, links.gossip, asker.identity, stored.addresses).await;
                    if is_complete { Answer::AllFollow } else { Answer::Done }
                }
                (Question::FetchTable | Question::Follow | Question::Announce, ..) => Answer::Done,
            })
        }
    }

    pub async fn hear(&mut self, answer: Answer, machine: &Machine) -> Result<(), ApiError> {
        match answer {
            Answer::Claim(claim) if !matches!(self.claim, Claim::Lost(_)) => {
                self.claim = claim;
                // A user who knows that the old machine has stopped deletes the file.
                self.stored.home = blocking(|| self.shared.files.load_home());
            }
            Answer::RaftOpen { manager, lock } if self.is_manager() => {
                // The files are encrypted before a manager's state is added to them.
                if !self.shared.files.has_raft() {
                    self.save_locked(lock)?;
                }
                self.start_manager(self.spec(machine), Start::Joining(vec![manager])).await?;
                tracing::info!("this node is a manager");
            }
            Answer::Table(table) => self.stored.table = Some(table),
            Answer::Turn(turn) => self.turn(turn).await?,
            Answer::AllFollow if self.stored.addresses.has_restored => {
                self.save_addresses(Addresses { has_restored: false, ..self.stored.addresses.clone() });
            }
            _ => {}
        }
        Ok(())
    }
}
