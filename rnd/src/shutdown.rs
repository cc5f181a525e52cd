//! The machine goes down: unlike a daemon that only stops, this one stops all containers first.

use std::{convert::Infallible, env, process::Stdio, time::Duration};

use tokio::{process::Command, time::timeout};

use crate::{daemon::Daemon, kept_sockets, swarm_state::SwarmState};

/// How long systemd may take to say its state.
const ANSWER: Duration = Duration::from_secs(10);

/// How often systemd is asked for more time.
const EXTEND: Duration = Duration::from_secs(10);

/// Whether the daemon's SIGTERM is part of a shutdown. systemd sends the same signal for `stop`, `restart` and `reboot`.
pub async fn is_under_way() -> bool {
    // systemd sets this for its services.
    if env::var_os("INVOCATION_ID").is_none() {
        return false;
    }
    let mut command = Command::new("systemctl");
    command.arg("is-system-running").env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    match timeout(ANSWER, command.output()).await.unwrap_or_else(|late| Err(late.into())) {
        Ok(answer) => answer.stdout.trim_ascii() == b"stopping",
        Err(error) => {
            tracing::warn!(%error, "cannot ask systemd whether the machine goes down; assuming that it does not");
            false
        }
    }
}

/// Stops all containers, then lets the managers replace the tasks.
pub async fn stop_containers(daemon: &Daemon, swarm_state: &mut SwarmState) {
    tracing::info!("the machine goes down; stopping all containers");
    tokio::select! {
        () = daemon.engine.stop_all() => {}
        never = ask_for_time() => match never {},
    }
    // Not earlier: other nodes stop talking to a node that is down, and its tasks may need them to finish.
    if let SwarmState::Active(member) = swarm_state {
        let alive = member.worker.gossip().view().borrow().nodes.values().filter(|node| node.alive).count();
        // Alone, it simply runs the same tasks again.
        if alive > 1 {
            member.worker.sign_off().await;
        }
    }
    tracing::info!("all containers have stopped");
}

/// Grace periods may be longer than the time that systemd gives a service to stop.
async fn ask_for_time() -> Infallible {
    loop {
        if let Ok(manager) = env::var("NOTIFY_SOCKET") {
            let more = format!("EXTEND_TIMEOUT_USEC={}", (9 * EXTEND).as_micros());
            if let Err(error) = kept_sockets::tell(&manager, &more, &[]) {
                tracing::warn!(%error, "cannot ask systemd for more time");
            }
        }
        tokio::time::sleep(EXTEND).await;
    }
}
