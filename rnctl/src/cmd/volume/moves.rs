//! `volume move` and `volume moves`, and the moves of a drain. The swarm does the work; these only ask for it
//! and watch.

use std::time::Duration;

use clap::Args;
use docker_api::{
    task::Task,
    volume_move::{Move, MoveProgress, MoveReply, MoveRequest, MoveSlot},
};
use proto::{
    error::Kind,
    model::{FOLLOW_VOLUMES, INCOMPLETE_COPY_LABEL, MovePhase, OUTDATED_COPY_LABEL, TaskState},
};

use crate::{
    api::Client,
    cmd::{
        node,
        service::{self, WaitFlags, moves::interruptible},
    },
    exit::Failure,
    output::{
        self,
        display::Display,
        error_line,
        filter::Filters,
        listing::{ListFlags, Listing, Row},
        units::decimal,
    },
    view::Object,
};

const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl volume move pgdata --to host2
  rnctl volume move --cancel pgdata")]
pub struct MoveArgs {
    /// The volume, by name; the tasks that use it and their other volumes move with it
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    volume: String,
    /// The node that gets it, by id or host name
    #[arg(long, value_name = "NODE", required_unless_present = "cancel")]
    to: Option<String>,
    /// The node that has it, if several have a volume of that name
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Call off the volume's move; it stays where it was
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
    #[command(flatten)]
    wait: WaitFlags,
}

const LISTING: Listing = Listing {
    table: "{{.Volumes}}\\t{{.From}}\\t{{.To}}\\t{{.Phase}}\\t{{.Message}}",
    quiet: "{{.ID}}",
    configured: |_| None,
    headings: &[
        ("ID", "ID"),
        ("Volumes", "VOLUMES"),
        ("From", "FROM"),
        ("To", "TO"),
        ("Phase", "PHASE"),
        ("Message", "MESSAGE"),
    ],
};

pub async fn list(rn: &Client, flags: ListFlags) -> Result<(), Failure> {
    rn.needs_rnd("volume moves")?;
    let row = |moving: &Move| -> Row {
        let message = if moving.error.is_empty() { &moving.waits_for } else { &moving.error };
        Object::default()
            .with("ID", moving.id.as_str())
            .with("Volumes", moving.volumes.join(","))
            .with("From", moving.from.hostname.as_str())
            .with("To", moving.to.hostname.as_str())
            .with("Phase", serde_json::json!(moving.phase))
            .with("Message", message.as_str())
            .build()
    };
    let moves: Vec<Move> = rn.get(&["rn", "volume-moves"]).json().await?;
    LISTING.print(&moves.iter().map(row).collect::<Vec<_>>(), &flags)
}

pub async fn run(rn: &Client, args: MoveArgs) -> Result<(), Failure> {
    rn.needs_rnd("volume move")?;
    let id_of = async |key: &Option<String>| match key {
        Some(key) => node::fetch(rn, key).await.map(|node| node.id),
        None => Ok(String::new()),
    };
    let request = MoveRequest {
        volume: args.volume.clone(),
        from: id_of(&args.from).await?,
        to: id_of(&args.to).await?,
    };
    let path: &[&str] = if args.cancel { &["rn", "volume-moves", "cancel"] } else { &["rn", "volume-moves"] };
    let MoveReply { id } = rn.post(path).body(&request).json().await?;
    if id.is_empty() {
        output::line(&format!("{} is on {} already", args.volume, args.to.unwrap_or_default()));
        return Ok(());
    }
    if args.wait.detach {
        output::line(&args.volume);
        return Ok(());
    }
    interruptible(async {
        let ended = follow(rn, &id, args.wait.quiet).await?;
        if args.cancel {
            output::line(&format!("the move is cancelled: {}", whereabouts(&ended)));
            return Ok(());
        }
        conclude(rn, &ended).await
    })
    .await
}

/// Moves all volumes that a drain of a node would leave behind, one group after the other.
///
/// # Errors
/// One of them has no other node to go to, or its move fails.
pub async fn clear(rn: &Client, node_id: &str, quiet: bool) -> Result<(), Failure> {
    rn.needs_rnd("--move-volumes")?;
    let request = MoveRequest { from: node_id.to_owned(), ..MoveRequest::default() };
    loop {
        match rn.post(&["rn", "volume-moves"]).body(&request).json().await {
            Ok(MoveReply { id }) if id.is_empty() => return Ok(()),
            Ok(MoveReply { id }) => conclude(rn, &follow(rn, &id, quiet).await?).await?,
            Err(failure) if is_passing(&failure) => tokio::time::sleep(POLL).await,
            Err(failure) => return Err(failure),
        }
    }
}

/// Shows a move until it has ended, and its nodes and tasks have done what they can.
async fn follow(rn: &Client, id: &str, quiet: bool) -> Result<Move, Failure> {
    let mut display = Display::new(quiet);
    let mut title = "move".to_owned();
    loop {
        let look = async {
            let moving: Move = rn.get(&["rn", "volume-moves", id]).json().await?;
            let is_at_rest = moving.phase.has_ended() && is_at_rest(rn, &moving).await?;
            Ok::<_, Failure>((moving, is_at_rest))
        };
        match look.await {
            Ok((moving, true)) => return Ok(moving),
            Ok((moving, false)) => {
                title = format!("{} to {}", moving.volumes.join(", "), moving.to.hostname);
                let lines = vec![format!("{title}: {}", activity(&moving))];
                let bar = moving.progress.and_then(|progress| bar(progress, display.bar_width()));
                display.show(lines.into_iter().chain(bar).collect());
            }
            Err(failure) if is_passing(&failure) => {
                display.show(vec![format!("{title}: waiting for the managers")])
            }
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(POLL).await;
    }
}

/// The move goes on while a leader is elected, or while the daemon that this command asks is restarted.
fn is_passing(failure: &Failure) -> bool {
    match failure {
        Failure::Daemon(error) => matches!(error.kind, Kind::Unavailable | Kind::Timeout),
        _ => matches!(failure, Failure::Local { .. }),
    }
}

async fn is_at_rest(rn: &Client, moving: &Move) -> Result<bool, Failure> {
    for side in [&moving.from, &moving.to].into_iter().filter(|side| side.awaited) {
        match node::fetch(rn, &side.id).await {
            Ok(node) if !["down", "disconnected"].contains(&node.status.state.as_str()) => return Ok(false),
            Err(failure) if !failure.is_not_found() => return Err(failure),
            _ => {}
        }
    }
    Ok(!moving.holds_slots || trouble(rn, moving).await?.is_some())
}

/// Why one of the slots does not run, although the move has ended.
async fn trouble(rn: &Client, moving: &Move) -> Result<Option<String>, Failure> {
    for MoveSlot { service, slot } in &moving.slots {
        let mut tasks = match service::tasks(rn, &Filters::default().with("service", service)).await {
            Err(failure) if failure.is_not_found() => continue,
            tasks => tasks?,
        };
        tasks.retain(|task| task.slot == *slot);
        tasks.sort_by_key(|task| task.age());
        if tasks.last().is_some_and(|task| task.state() == TaskState::Running) {
            continue;
        }
        let home = if moving.phase == MovePhase::Moved { &moving.to } else { &moving.from };
        let is_stuck = |task: &&Task| match task.state() {
            TaskState::Pending => !task.status.err.is_empty(),
            TaskState::Complete | TaskState::Failed | TaskState::Rejected => task.node_id == home.id,
            _ => false,
        };
        // A task that fails is replaced at once, by one that waits for the restart delay.
        if let Some(task) = tasks.iter().rev().take(2).find(is_stuck) {
            let why = if task.status.err.is_empty() { "it has ended" } else { &task.status.err };
            return Ok(Some(format!("{service}.{slot} does not run: {why}")));
        }
    }
    Ok(None)
}

fn activity(moving: &Move) -> String {
    let text = match moving.phase {
        _ if !moving.waits_for.is_empty() && !moving.phase.has_ended() => {
            return format!("waiting: {}", moving.waits_for);
        }
        MovePhase::Copying => "copying",
        MovePhase::Preparing => "preparing the tasks",
        MovePhase::CatchingUp => "copying what has changed",
        MovePhase::Finishing | MovePhase::Switching if moving.slots.is_empty() => "verifying",
        MovePhase::Finishing | MovePhase::Switching => "stopping the tasks, copying the rest, verifying",
        MovePhase::Moved if moving.slots.is_empty() => "cleaning up",
        MovePhase::Moved => "starting the tasks",
        MovePhase::Aborted => "going back",
    };
    text.to_owned()
}

/// None without a terminal, where each step of it would be a line.
fn bar(MoveProgress { done_bytes, total_bytes }: MoveProgress, width: usize) -> Option<String> {
    let done_bytes = done_bytes.min(total_bytes);
    let filled = (u128::from(done_bytes) * width as u128).checked_div(total_bytes.into())? as usize;
    let arrow = format!("{}>", "=".repeat(filled.min(width.checked_sub(1)?)));
    Some(format!("[{arrow:width$}] {}/{}", decimal(done_bytes), decimal(total_bytes)))
}

/// Where the data of an aborted move is.
fn whereabouts(moving: &Move) -> String {
    let stays = format!("the data stays on {}", moving.from.hostname);
    if !moving.keeps_copy {
        return stays;
    }
    let to = &moving.to.hostname;
    format!(
        "{stays}, which is lost; {to} keeps what it has got: rnctl --node {to} volume ls --filter label={INCOMPLETE_COPY_LABEL}"
    )
}

/// Says how a move has ended.
async fn conclude(rn: &Client, moving: &Move) -> Result<(), Failure> {
    let volumes = moving.volumes.join(", ");
    let from = &moving.from.hostname;
    let to = &moving.to.hostname;
    if moving.phase == MovePhase::Aborted {
        let error = Failure::local(format!("cannot move {volumes} to {to}: {}", moving.error));
        return Err(error.with_help(whereabouts(moving)));
    }
    output::line(&format!("{volumes}: moved to {to}. The old copy stays on {from} until you remove it:"));
    output::line(&format!("  rnctl --node {from} volume prune --all --filter label={OUTDATED_COPY_LABEL}"));
    if moving.holds_slots
        && let Some(why) = trouble(rn, moving).await?
    {
        let volume = moving.volumes.first().map_or("", String::as_str);
        return Err(Failure::local(why)
            .with_help(format!("correct that, or go back: rnctl volume move {volume} --to {from}")));
    }
    let mut services: Vec<&String> = moving.slots.iter().map(|slot| &slot.service).collect();
    services.dedup();
    for name in services {
        if service::fetch(rn, name)
            .await
            .is_ok_and(|service| !service.spec.labels.contains_key(FOLLOW_VOLUMES))
        {
            error_line(&format!(
                "WARNING: the next task of {name} may start on another node, without its data. To prevent that: rnctl \
                 service update --follow-volumes {name}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_stays_within_its_width_and_needs_a_terminal_and_a_size() {
        let shown = |done_bytes, total_bytes, width| bar(MoveProgress { done_bytes, total_bytes }, width);
        assert_eq!(shown(500, 1000, 10).as_deref(), Some("[=====>    ] 500B/1kB"));
        assert_eq!(shown(2000, 1000, 10).as_deref(), Some("[=========>] 1kB/1kB"));
        assert_eq!([shown(500, 1000, 0), shown(500, 0, 10)], [None, None]);
    }
}
