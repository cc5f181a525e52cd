//! The command tree. `overview` groups it for `--help`, `hints` leads from a habit to the right command, and `examples` has
//! those of the most used commands. `pasted` looks for characters that are not what they seem.

mod examples;
#[cfg(test)]
mod flag_values;
mod frequent;
mod hints;
mod overview;
pub mod pasted;
#[cfg(test)]
mod reference;

use clap::{
    Arg, ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand,
    builder::BoolishValueParser,
    error::{ContextKind, ContextValue, ErrorKind},
};

use std::{ffi::OsString, path::PathBuf};

use crate::{
    cmd::{
        address, attach, container, context, debug, doctor, events, exec, file, flows, forward, image,
        inspect, login, network, node, plugin, policy, report, service, stack, swarm, system, trace, ui,
        volume, wait,
    },
    context::endpoint::Connection,
    exit::Failure,
};

const AFTER_HELP: &str = "\
Start a swarm, run a service on it, and reach it on any node:
  rnctl swarm init
  rnctl network create -d overlay app
  rnctl service create --name web --network app --replicas 3 --publish 8080:80 IMAGE
  rnctl service ps web";

/// The whole command line.
pub type Cli = CommandLine<Command>;

/// The options of the program, and one of the commands `C`.
#[derive(Debug, Parser)]
#[command(
    name = "rnctl",
    version,
    about = "Manage rn: services and networks on many machines",
    after_help = AFTER_HELP,
    max_term_width = 110,
    subcommand_required = true,
    arg_required_else_help = true,
    disable_version_flag = true,
    args = dockers_options(),
    // As with Docker's client: who puts "$@" behind options of a script's own replaces these.
    args_override_self = true
)]
pub struct CommandLine<C: Subcommand> {
    /// Directory of the client's settings, credentials and contexts [env: RN_CONFIG] [default: ~/.rn]
    #[arg(long, value_name = "DIR")]
    pub config: Option<PathBuf>,
    /// Which daemon.
    #[command(flatten)]
    pub connection: Connection,
    /// What to do.
    #[command(subcommand)]
    pub command: C,
}

/// Options before the command that need no code. Scripts for Docker set the level of the client's log, which this client does
/// not have.
fn dockers_options() -> [Arg; 3] {
    let levels = ["debug", "info", "warn", "error", "fatal"];
    [
        Arg::new("debug")
            .short('D')
            .long("debug")
            .action(ArgAction::SetTrue)
            .help("Accepted as in Docker; rnctl has no log"),
        Arg::new("log-level")
            .short('l')
            .long("log-level")
            .value_name("LEVEL")
            .value_parser(levels)
            .help("Accepted as in Docker; rnctl has no log"),
        Arg::new("version")
            .short('v')
            .short_alias('V')
            .long("version")
            .action(ArgAction::Version)
            .help("Print version"),
    ]
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Manage services
    #[command(subcommand)]
    Service(service::Command),
    /// Manage stacks: services, networks, secrets and configs from compose files
    #[command(subcommand)]
    Stack(stack::Command),
    /// Manage networks
    #[command(subcommand)]
    Network(network::Command),
    /// Manage secrets: data that only certain tasks can read
    #[command(subcommand)]
    Secret(file::Command),
    /// Manage configs: files for tasks
    #[command(subcommand)]
    Config(file::Command),
    /// Manage nodes
    #[command(subcommand)]
    Node(node::Command),
    /// Manage the swarm
    #[command(subcommand)]
    Swarm(swarm::Command),
    /// Manage this machine's containers
    #[command(subcommand)]
    Container(container::Command),
    /// Manage this machine's images
    #[command(subcommand)]
    Image(image::Command),
    /// Manage volumes
    #[command(subcommand)]
    Volume(volume::Command),
    /// Manage floating addresses
    #[command(subcommand)]
    Address(address::Command),
    /// Manage the daemon's plugins
    #[command(subcommand)]
    Plugin(plugin::Command),
    /// Run a container on this machine
    Run(Box<container::flags::RunArgs>),
    /// Create a container on this machine without starting it
    Create(Box<container::flags::CreateArgs>),
    /// Start containers of this machine
    Start(container::lifecycle::StartArgs),
    /// Stop containers of this machine
    Stop(container::lifecycle::StopArgs),
    /// Restart containers of this machine
    Restart(container::lifecycle::StopArgs),
    /// Send a signal to containers of this machine
    Kill(container::lifecycle::KillArgs),
    /// Remove containers from this machine
    Rm(container::lifecycle::RemoveArgs),
    /// List this machine's containers
    Ps(container::ListArgs),
    /// Pause containers of this machine
    Pause(container::lifecycle::NamesArgs),
    /// Resume paused containers of this machine
    Unpause(container::lifecycle::NamesArgs),
    /// Rename a container of this machine
    Rename(container::lifecycle::RenameArgs),
    /// Change the resource limits of containers of this machine
    Update(Box<container::update::UpdateArgs>),
    /// Copy files between a container and this machine
    Cp(container::copy::CopyArgs),
    /// Write the files of a container of this machine to an archive
    Export(container::copy::ExportArgs),
    /// Create an image from a container of this machine
    Commit(container::commit::CommitArgs),
    /// List the files that a container of this machine has changed
    Diff(container::queries::DiffArgs),
    /// List the published ports of a container of this machine
    Port(container::queries::PortArgs),
    /// List the processes in a container of this machine
    Top(container::queries::TopArgs),
    /// Show the resource usage of containers of this machine, continuously
    Stats(container::stats::StatsArgs),
    /// Attach to a running container of this machine: show its output and send it your input
    Attach(attach::AttachArgs),
    /// Run a command in a running container of this machine
    Exec(exec::ExecArgs),
    /// Show the logs of a container of this machine
    Logs(container::LogsArgs),
    /// Show details of containers, images, services, networks, nodes or tasks as JSON
    Inspect(inspect::InspectArgs),
    /// Build an image from a Dockerfile
    Build(Box<image::BuildArgs>),
    /// Create an image from an archive of a root file system
    Import(image::ImportArgs),
    /// List this machine's images
    Images(image::ListArgs),
    /// Remove images from this machine
    Rmi(image::RemoveArgs),
    /// Load images from an archive written by docker save, or in OCI format
    Load(image::LoadArgs),
    /// Save images of this machine to an archive
    Save(image::SaveArgs),
    /// Show the steps by which an image was built
    History(image::HistoryArgs),
    /// Push an image to its registry
    Push(image::PushArgs),
    /// Pull an image from its registry
    Pull(image::PullArgs),
    /// Give an image another tag
    Tag(image::TagArgs),
    /// Search a registry for images
    Search(image::SearchArgs),
    /// Log in to a registry and store the credentials
    Login(login::LoginArgs),
    /// Remove the stored credentials for a registry
    Logout(login::LogoutArgs),
    /// Follow a connection hop by hop, and say where and why it fails
    Trace(trace::TraceArgs),
    /// Forward ports of this machine to a task of a service, on whichever node, without publishing them
    Forward(forward::ForwardArgs),
    /// Run a container with tools in the network and process namespaces of a task, on whichever node
    Debug(debug::DebugArgs),
    /// Show the swarm in a browser, live and read-only
    Ui(ui::UiArgs),
    /// Print events of this machine and, on a manager, of the swarm
    Events(events::EventsArgs),
    /// Show who connects to whom, names that did not resolve, and dropped packets
    Flows(flows::FlowsArgs),
    /// Suggest rules for a stack's border
    #[command(subcommand)]
    Policy(policy::Command),
    /// Wait until all changes have taken effect everywhere, or until containers have ended
    Wait(wait::WaitArgs),
    /// Find what is wrong with services, nodes and the network, why, and how to repair it
    Doctor(doctor::DoctorArgs),
    /// Show information about the daemon and its swarm
    Info(system::InfoArgs),
    /// Manage contexts: names for daemons
    #[command(subcommand)]
    Context(context::Command),
    /// Manage the machine
    #[command(subcommand)]
    System(system::Command),
    /// Show the versions of the client and the daemon
    Version(system::VersionArgs),
    /// Write an archive for a bug report, from all nodes and without secrets
    Report(report::ReportArgs),
    /// Print a completion script for a shell
    ///
    /// For instance: rnctl completion bash > /etc/bash_completion.d/rnctl
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the names that can follow these words; for the completion scripts
    #[command(hide = true)]
    Names {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
    /// Write one manual page per command to a directory; for packagers
    #[command(hide = true)]
    Man {
        /// The directory, which must exist
        dir: PathBuf,
    },
}

/// Parses the process's arguments. Help and version end the process.
pub fn parse() -> Result<Cli, Failure> {
    let args = pasted::arguments();
    parse_from(&args).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => error.exit(),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            Failure::Code(1)
        }
        _ => {
            let text = error.render().to_string();
            let text = text.replace("For more information, try '--help'.", "").trim_end().to_owned();
            let mut text = text.strip_prefix("error: ").unwrap_or(&text).to_owned();
            if error.get(ContextKind::InvalidArg) == Some(&ContextValue::String("--node".into())) {
                text = "--node goes before the command: rnctl --node NODE COMMAND".into();
            }
            let args: Vec<String> = args.iter().skip(1).map(|a| a.to_string_lossy().into_owned()).collect();
            let path = path(&args);
            let failure = Failure::usage(&path, hints::explain(&error, &path, &args).unwrap_or(text));
            if is_about_a_flag(&error) { failure.of_flag() } else { failure }
        }
    })
}

/// As in Docker, a wrong flag exits with 125; a wrong or missing command or argument, and flags that exclude each other, with 1.
fn is_about_a_flag(error: &clap::Error) -> bool {
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (
            ErrorKind::InvalidSubcommand | ErrorKind::MissingRequiredArgument | ErrorKind::ArgumentConflict,
            _,
        ) => false,
        (_, Some(ContextValue::String(word))) => word.starts_with('-'),
        _ => true,
    }
}

/// The tree with all of its help, which takes longer to put together than most requests.
pub fn documented() -> clap::Command {
    examples::add(overview::group(Cli::command()))
}

fn parse_from(args: &[OsString]) -> Result<Cli, clap::Error> {
    let is_named = |command: &clap::Command| {
        let mut names = command.get_all_aliases().chain([command.get_name()]);
        names.any(|name| args.iter().any(|arg| arg == name))
    };
    if let Ok(matches) = with_any_values(frequent::tree(&is_named), &is_named).try_get_matches_from(args)
        && let Ok(cli) = Cli::from_arg_matches(&matches)
    {
        return Ok(cli);
    }
    let wants_help = args.len() < 2 || args.iter().any(|arg| arg == "-h" || arg == "--help" || arg == "help");
    let command = || with_any_values(if wants_help { documented() } else { Cli::command() }, &is_named);
    let error = match command().try_get_matches_from(args) {
        Ok(matches) => return Cli::from_arg_matches(&matches),
        Err(error) if matches!(error.kind(), ErrorKind::TooManyValues | ErrorKind::UnknownArgument) => error,
        Err(error) => return Err(error),
    };
    // Scripts for Docker use forms such as `--detach=false`. Help should show flags without a value, so this form is tried second.
    match with_boolean_values(command()).try_get_matches_from(args) {
        Ok(matches) => Cli::from_arg_matches(&matches),
        // About the same argument, the first error is easier to read.
        Err(second) if second.get(ContextKind::InvalidArg) == error.get(ContextKind::InvalidArg) => {
            Err(error)
        }
        // What is wrong follows after such a flag; or the user asks for help.
        Err(second) => Err(second),
    }
}

/// The same command line, but the word after an option is its value, even if it begins with `-`, as in Go. Only subcommands
/// that are `wanted` are changed, since going through all of them takes longer than most requests.
fn with_any_values(command: clap::Command, wanted: &dyn Fn(&clap::Command) -> bool) -> clap::Command {
    let option = |arg: clap::Arg| {
        let has_value = !arg.is_positional() && arg.get_action().takes_values();
        if has_value { arg.allow_hyphen_values(true) } else { arg }
    };
    command
        .mut_args(option)
        .mut_subcommands(|sub| if wanted(&sub) { with_any_values(sub, wanted) } else { sub })
}

/// The same command line, but every flag also accepts `=true` and `=false`, as in Go.
fn with_boolean_values(command: clap::Command) -> clap::Command {
    let flag = |arg: clap::Arg| match arg.get_action() {
        ArgAction::SetTrue => arg
            .action(ArgAction::Set)
            .value_parser(BoolishValueParser::new())
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .default_value("false"),
        _ => arg,
    };
    command.mut_args(flag).mut_subcommands(with_boolean_values)
}

/// The name of the command to which the arguments refer, as far as it exists.
fn path(args: &[String]) -> String {
    let mut command = Cli::command();
    let mut path = Vec::new();
    for arg in args.iter().filter(|a| !a.starts_with('-')) {
        let Some(next) = command.find_subcommand(arg).cloned() else { continue };
        path.push(next.get_name().to_owned());
        command = next;
    }
    path.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn flags_take_values_as_gos_do() {
        let parse = |line: &str| {
            let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            match parse_from(&args).map_err(|e| e.to_string())?.command {
                Command::Service(service::Command::Scale(args)) => Ok(args.wait.detach),
                other => Err(format!("{other:?}")),
            }
        };
        assert_eq!(parse("rnctl service scale web=1"), Ok(false));
        assert_eq!(parse("rnctl service scale -d web=1"), Ok(true));
        assert_eq!(parse("rnctl service scale --detach=true web=1"), Ok(true));
        assert_eq!(parse("rnctl service scale --quiet --detach=false web=1"), Ok(false));
        assert_eq!(parse("rnctl service scale -qd=false web=1"), Ok(false));
        assert_eq!(parse("rnctl service scale --detach=1 web=1"), Ok(true));
        assert_eq!(parse("rnctl service scale -d=false -d web=1"), Ok(true), "the last one counts");
        assert!(parse("rnctl service scale --detach=maybe web=1").is_err());
        assert!(parse("rnctl service scale -x=false web=1").is_err_and(|e| e.contains("'-x'")));
        with_boolean_values(Cli::command()).debug_assert();
    }

    #[test]
    fn a_flag_with_a_value_is_not_blamed_for_what_follows() {
        let error = |line: &str| {
            let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            parse_from(&args)
                .map_or_else(|e| (Some(e.kind()), e.to_string()), |cli| (None, format!("{cli:?}")))
        };
        let (_, text) = error("rnctl service update --detach=false --limit-memory lots web");
        assert!(text.contains("'lots'") && text.contains("--limit-memory"), "{text}");
        let (_, text) = error("rnctl service update --detach=false --nope web");
        assert!(text.contains("'--nope'"), "{text}");
        assert_eq!(error("rnctl service update --detach=false --help").0, Some(ErrorKind::DisplayHelp));
    }

    #[test]
    fn dockers_global_options_are_known() {
        let parse = |line: &str| parse_from(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        let cli = parse("rnctl --config /x -D --log-level=warn ps").map_err(|e| e.to_string());
        assert_eq!(cli.map(|cli| cli.config), Ok(Some(PathBuf::from("/x"))));
        for version in ["-v", "-V", "--version"] {
            let error = parse(&format!("rnctl {version}")).map_err(|e| e.kind()).err();
            assert_eq!(error, Some(ErrorKind::DisplayVersion), "{version}");
        }
    }

    #[test]
    fn values_may_begin_with_a_hyphen() {
        let parse = |line: &str| parse_from(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        let cli = parse("rnctl service create --name -x -e --rm hello:1 ls -l").map_err(|e| e.to_string());
        let Ok(Cli { command: Command::Service(service::Command::Create(args)), .. }) = cli else {
            panic!("{cli:?}")
        };
        assert_eq!((args.name.as_deref(), args.image_and_command.len()), (Some("-x"), 3));
        for line in
            ["run --health-cmd -x --pids-limit -1 hello:1", "service update --detach=false --args -x web"]
        {
            assert!(parse(&format!("rnctl {line}")).is_ok(), "{line}");
        }
        with_any_values(Cli::command(), &|_| true).debug_assert();
    }

    #[test]
    fn of_one_option_the_last_value_counts() {
        let line = ["rnctl", "run", "-it", "--name", "a", "-t", "--name=b", "-p80:80", "-p81:81", "hello:1"];
        let matches = Cli::command().try_get_matches_from(line).map_err(|e| e.to_string());
        let run = matches.as_ref().ok().and_then(|m| m.subcommand_matches("run"));
        let run = run.unwrap_or_else(|| panic!("{matches:?}"));
        assert_eq!(run.get_one::<String>("name").map(String::as_str), Some("b"));
        assert_eq!(run.indices_of("publish").map(Iterator::count), Some(2));
    }

    #[test]
    fn hints_name_the_command() {
        let args = ["-H", "/x", "service", "create", "--nope"].map(str::to_owned);
        assert_eq!(path(&args), "service create");
        assert_eq!(path(&["frob".to_owned()]), "");
    }

    #[test]
    fn options_end_at_the_image() {
        let line =
            ["rnctl", "service", "create", "--name", "web", "hello:1", "/bin/httpd", "-f", "-p", "[::]:80"];
        let cli = Cli::try_parse_from(line).map_err(|e| e.to_string());
        let Ok(Cli { command: Command::Service(service::Command::Create(args)), .. }) = cli else {
            panic!("{cli:?}")
        };
        assert_eq!(args.image_and_command, ["hello:1", "/bin/httpd", "-f", "-p", "[::]:80"]);
        assert!(Cli::try_parse_from(["rnctl", "exec", "c", "ls", "-l"]).is_ok());
    }
}
