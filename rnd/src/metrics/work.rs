//! How much work the daemon has done since its start. Unlike times, these counts do not depend on how busy the machine is.

use std::sync::atomic::Ordering;

use gossip::DatagramKind;
use nix::sys::resource::{UsageWho, getrusage};
use node::engine::Engine;
use worker::worker::Worker;

use super::Numbers;

pub(super) fn of_process(numbers: &mut Numbers<'_>) {
    numbers.one(
        "fsyncs",
        "Times that the daemon has waited for the disk, raft's log aside",
        durable::fsyncs(),
    );
    if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
        numbers.one(
            "wakeups",
            "Times that a thread of the daemon has been woken",
            usage.voluntary_context_switches(),
        );
    }
}

pub(super) fn of_worker(numbers: &mut Numbers<'_>, worker: &Worker, engine: &Engine) {
    let gossip = worker.gossip().counts();
    let sent = DatagramKind::ALL.map(|kind| (vec![("kind", kind.as_str().to_owned())], gossip.sent(kind)));
    numbers.many("gossip_sent_datagrams", "Datagrams that gossip has sent", sent);
    numbers.one("gossip_views", "Views that gossip has published", gossip.views());
    let network = engine.network_status();
    numbers.one(
        "reconciler_full_passes",
        "Passes that have read everything from the kernel",
        network.full_passes,
    );
    numbers.one(
        "reconciler_elements_written",
        "Elements added to or deleted from sets and maps",
        network.elements_written,
    );
    let agent = &worker.links().counts;
    numbers.one(
        "agent_messages",
        "Messages with assignments from the managers",
        agent.messages.load(Ordering::Relaxed),
    );
    numbers.one(
        "agent_heartbeats",
        "Heartbeats sent to the managers",
        agent.heartbeats.load(Ordering::Relaxed),
    );
}
