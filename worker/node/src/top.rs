//! The processes in a container.

use proto::{error::ApiError, model::ContainerId};
use runtime::{Runtime, ShimRuntime};
use tokio::process::Command;

/// The processes of a container, as listed by `ps`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Top {
    /// Column headings.
    pub titles: Vec<String>,
    /// One row per process.
    pub processes: Vec<Vec<String>>,
}

/// Selects by cgroup, since a container may share its PID namespace.
pub(crate) async fn top(runtime: &ShimRuntime, id: &ContainerId, arguments: &str) -> Result<Top, ApiError> {
    if !runtime.is_running(id) {
        return Err(ApiError::conflict(format!("container {id} is not running")));
    }
    runtime.container_event(id, "top", &[]);
    let arguments = if arguments.is_empty() { "-ef" } else { arguments };
    let output = Command::new("ps").args(arguments.split_whitespace()).output().await;
    let output = output.map_err(|error| {
        ApiError::internal(format!("error running ps: {error}"))
            .help("install the package procps on this machine")
    })?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(ApiError::invalid(format!("error running ps: {why}")));
    }
    processes(&String::from_utf8_lossy(&output.stdout), &runtime.processes(id).await?)
}

/// Selects the rows for these processes from the output of `ps`. The last column may contain spaces.
fn processes(ps: &str, pids: &[u32]) -> Result<Top, ApiError> {
    let mut lines = ps.lines();
    let titles: Vec<String> =
        lines.next().unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    let Some(column) = titles.iter().position(|title| title == "PID") else {
        return Err(ApiError::invalid("Couldn't find PID field in ps output")
            .help("include it in the options of ps: -o pid,…"));
    };
    let row = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (first, rest) = words.split_at_checked(titles.len().saturating_sub(1))?;
        let pid = words.get(column)?.parse().ok()?;
        let cells = first.iter().map(|w| (*w).to_owned()).chain([rest.join(" ")]);
        pids.contains(&pid).then(|| cells.collect::<Vec<_>>())
    };
    Ok(Top { processes: lines.filter_map(row).collect(), titles: titles.clone() })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn rows_are_selected_by_pid() {
        let ps = "UID   PID CMD\nroot    1 /sbin/init splash\nroot   77 sleep 600\n";
        let top = processes(ps, &[77]).unwrap();
        assert_eq!(top.titles, ["UID", "PID", "CMD"]);
        assert_eq!(top.processes, [["root", "77", "sleep 600"]]);
        assert!(processes("UID CMD\n", &[]).is_err());
    }
}
