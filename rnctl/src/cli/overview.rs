//! The commands by task, for `rnctl --help` and the command reference.

use clap::Command;

pub const GROUPS: &[(&str, &[&str])] = &[
    (
        "Find out what is wrong",
        &[
            "doctor", "trace", "flows", "forward", "debug", "ui", "events", "inspect", "info", "wait",
            "report",
        ],
    ),
    ("Run services on a swarm", &["service", "stack", "network", "address", "policy", "secret", "config"]),
    ("Run the swarm", &["swarm", "node"]),
    (
        "Run containers on this machine",
        &[
            "run",
            "ps",
            "logs",
            "exec",
            "stop",
            "start",
            "restart",
            "rm",
            "create",
            "kill",
            "pause",
            "unpause",
            "attach",
            "cp",
            "stats",
            "top",
            "port",
            "diff",
            "rename",
            "update",
            "export",
            "container",
            "volume",
        ],
    ),
    (
        "Work with images",
        &[
            "images", "pull", "build", "tag", "push", "rmi", "save", "load", "import", "commit", "history",
            "search", "login", "logout", "image",
        ],
    ),
    ("Set up the client and the machine", &["context", "completion", "system", "plugin", "version"]),
];

/// Replaces clap's single list of commands.
pub fn group(root: Command) -> Command {
    let mut list = String::new();
    for (heading, names) in GROUPS {
        list += &format!("{heading}:\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            list += &format!("  {:<12}{}\n", command.get_name(), command.get_about().unwrap_or_default());
        }
        list.push('\n');
    }
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}Options:\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn groups_have_each_command_once() {
        let root = crate::cli::Cli::command();
        let mut all: Vec<_> =
            root.get_subcommands().filter(|c| !c.is_hide_set()).map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }
}
