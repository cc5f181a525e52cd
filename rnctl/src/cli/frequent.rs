//! The branches of the command tree that scripts use most. Building the whole tree takes longer than most requests, so a command
//! line is first tried on its own branch. Help and errors come from the whole tree.

use clap::{Args, Command, CommandFactory, Subcommand};

use super::CommandLine;
use crate::cmd::{container, exec, inspect, network, node, service, stack, swarm, system, wait};

const BRANCHES: [(&str, fn(Command) -> Command); 14] = [
    ("container", container::Command::augment_subcommands),
    ("network", network::Command::augment_subcommands),
    ("node", node::Command::augment_subcommands),
    ("service", service::Command::augment_subcommands),
    ("stack", stack::Command::augment_subcommands),
    ("swarm", swarm::Command::augment_subcommands),
    ("exec", exec::ExecArgs::augment_args),
    ("info", system::InfoArgs::augment_args),
    ("inspect", inspect::InspectArgs::augment_args),
    ("logs", container::LogsArgs::augment_args),
    ("ps", container::ListArgs::augment_args),
    ("rm", container::lifecycle::RemoveArgs::augment_args),
    ("run", container::flags::RunArgs::augment_args),
    ("wait", wait::WaitArgs::augment_args),
];

/// The program's options, with the branches that are `wanted`.
pub fn tree(wanted: &dyn Fn(&Command) -> bool) -> Command {
    let branches =
        BRANCHES.iter().filter_map(|(name, fill)| Some(Command::new(name)).filter(wanted).map(fill));
    CommandLine::<()>::command().subcommands(branches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn branches_are_those_of_the_whole_tree() {
        let content = |command: &Command| {
            format!(
                "{:?}",
                (Vec::from_iter(command.get_arguments()), Vec::from_iter(command.get_subcommands()))
            )
        };
        let whole = crate::cli::Cli::command();
        for branch in tree(&|_| true).get_subcommands() {
            assert!(
                whole.find_subcommand(branch.get_name()).map(content) == Some(content(branch)),
                "{branch}"
            );
        }
    }
}
