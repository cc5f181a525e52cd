//! What may become of each message that is sent. Whenever one arrives, however late, it is held against that.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use parking_lot::Mutex;

use super::{
    calls::{self, Call, Outcome},
    model::{Verdict, Verdicts},
    probes::Probe,
    receiver::{Arrival, Arrivals},
    scene::Scene,
};

/// So many differences are shown.
const SHOWN: usize = 12;

#[derive(Clone)]
pub struct Message {
    pub number: usize,
    pub probe: Probe,
    pub verdicts: Verdicts,
    occasion: &'static str,
}

impl Message {
    pub fn must_pass(&self) -> bool {
        !self.verdicts.contains(&Verdict::Refused) && !self.probe.is_forged()
    }

    pub fn open(&self) -> Result<Call> {
        Call::open(self.probe.protocol, self.probe.source, self.probe.to, self.number)
    }

    pub fn describe(&self, scene: &Scene) -> String {
        format!("{}, {}, should be {:?}", self.probe.describe(scene), self.occasion, self.verdicts)
    }

    fn permits(&self, arrival: &Arrival, scene: &Scene) -> bool {
        let is_of_node = |source| scene.nodes.iter().any(|node| node.seen_as.0.contains(&source));
        self.verdicts.iter().any(|verdict| match verdict {
            Verdict::Refused => false,
            Verdict::Passes => true,
            Verdict::PassesFrom(addr) => arrival.source.is_none_or(|source| source == *addr),
            Verdict::Untranslated => !arrival.source.is_some_and(is_of_node),
        })
    }
}

#[derive(Default)]
pub struct Ledger {
    messages: Mutex<Vec<Message>>,
    pub arrivals: Arrivals,
}

impl Ledger {
    pub fn enter(&self, probe: Probe, verdicts: Verdicts, occasion: &'static str) -> Message {
        let mut messages = self.messages.lock();
        let message = Message { number: messages.len(), probe, verdicts, occasion };
        messages.push(message.clone());
        message
    }

    pub fn count(&self) -> usize {
        self.messages.lock().len()
    }

    /// Like [`calls::exchange`]. An answer counts as an arrival, since `rn-testd` records none.
    pub fn exchange(&self, messages: &[Message], calls: &mut [Call], patience: Duration) -> Result<()> {
        calls::exchange(calls, patience)?;
        let answered = messages.iter().zip(calls).filter(|(_, call)| call.outcome == Outcome::Answered);
        self.arrivals.lock().extend(answered.map(|(message, _)| Arrival::now(message.number, None)));
        Ok(())
    }

    /// Judges what has arrived since the last call.
    pub fn check(&self, scene: &Scene) -> Result<()> {
        let arrivals = std::mem::take(&mut *self.arrivals.lock());
        let (messages, mut seen) = (self.messages.lock(), BTreeSet::new());
        let mut violations = Vec::new();
        for arrival in arrivals {
            let message = &messages[arrival.number];
            if !message.permits(&arrival, scene) && seen.insert(arrival.number) {
                let source = arrival.source.map(|source| format!(" from {source}")).unwrap_or_default();
                violations.push(format!("{}, but has arrived{source}", message.describe(scene)));
            }
        }
        none_of(&violations)
    }
}

/// Fails with the first of the differences.
pub fn none_of(differences: &[String]) -> Result<()> {
    let shown = &differences[..differences.len().min(SHOWN)];
    ensure!(
        differences.is_empty(),
        "{} differences from the model:\n  {}",
        differences.len(),
        shown.join("\n  ")
    );
    Ok(())
}
