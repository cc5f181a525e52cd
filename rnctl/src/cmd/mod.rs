//! The commands. Each file has the flags of its commands and their code.

pub mod address;
pub mod all_nodes;
mod args;
pub mod attach;
mod completion;
pub mod confirm;
pub mod container;
pub mod context;
pub mod debug;
pub mod doctor;
mod dry_run;
pub mod events;
pub mod exec;
pub mod file;
pub mod file_output;
pub mod flows;
pub mod forward;
pub mod image;
pub mod inspect;
pub mod login;
pub mod network;
pub mod node;
pub mod plugin;
pub mod policy;
pub mod report;
pub mod service;
pub mod stack;
pub mod stdio;
pub mod swarm;
pub mod system;
mod target;
pub mod trace;
pub mod ui;
pub mod volume;
pub mod wait;

use crate::{
    api::Client,
    cli::{Cli, Command},
    exit::Failure,
};

/// Runs a command. Commands for containers and images also have a short form.
///
/// # Errors
/// The message for the user, and the exit code.
pub async fn run(cli: Cli) -> Result<(), Failure> {
    use container::Command as Container;
    use image::Command as Image;
    let connection = &cli.connection;
    let connect = async || Client::connect(&connection.endpoint()?).await;
    let container = async |command| container::run(&connect().await?, command).await;
    let image = async |command| image::run(&connect().await?, command).await;
    match cli.command {
        // These do not need a daemon.
        Command::Context(command) => context::run(connection, command),
        Command::Logout(args) => login::logout(&args),
        Command::Completion { shell } => {
            completion::script(shell);
            Ok(())
        }
        Command::Man { dir } => clap_mangen::generate_to(crate::cli::documented(), &dir)
            .map_err(|e| Failure::local(format!("cannot write manual pages to {}: {e}", dir.display()))),
        // These connect later: they first check their arguments, or can do something without a daemon.
        Command::Names { words } => completion::names(&words).await,
        Command::Service(command) => service::run(&connection.endpoint()?, command).await,
        Command::Stack(command) => stack::run(&connection.endpoint()?, command).await,
        Command::Node(command) => node::run(&connection.endpoint()?, command).await,
        Command::Forward(args) => forward::run(&connection.endpoint()?, args).await,
        Command::Debug(args) => debug::run(&connection.endpoint()?, args).await,
        Command::Report(args) => report::run(&connection.endpoint()?, args).await,
        Command::System(command) => system::run(&connection.endpoint()?, command).await,
        Command::Version(args) => system::version(&connection.endpoint()?, args).await,

        Command::Network(command) => network::run(&connect().await?, command).await,
        Command::Secret(command) => file::run(&connect().await?, file::Kind::Secret, command).await,
        Command::Config(command) => file::run(&connect().await?, file::Kind::Config, command).await,
        Command::Swarm(command) => swarm::run(&connect().await?, command).await,
        Command::Volume(command) => volume::run(&connect().await?, command).await,
        Command::Address(command) => address::run(&connect().await?, command).await,
        Command::Plugin(command) => plugin::run(&connect().await?, command).await,
        Command::Trace(args) => trace::run(&connect().await?, args).await,
        Command::Inspect(args) => inspect::run(&connect().await?, args).await,
        Command::Doctor(args) => doctor::run(&connect().await?, args).await,
        Command::Wait(args) => wait::run(&connect().await?, args).await,
        Command::Events(args) => events::run(&connect().await?, args).await,
        Command::Policy(command) => policy::run(&connect().await?, command).await,
        Command::Flows(args) => flows::run(&connect().await?, args).await,
        Command::Info(args) => system::info(&connect().await?, args).await,
        Command::Search(args) => image::search(&connect().await?, args).await,
        Command::Ui(args) => ui::run(&connect().await?, args).await,
        Command::Login(args) => login::login(&connect().await?, args).await,

        Command::Container(command) => container(command).await,
        Command::Run(args) => container(Container::Run(args)).await,
        Command::Create(args) => container(Container::Create(args)).await,
        Command::Start(args) => container(Container::Start(args)).await,
        Command::Stop(args) => container(Container::Stop(args)).await,
        Command::Restart(args) => container(Container::Restart(args)).await,
        Command::Kill(args) => container(Container::Kill(args)).await,
        Command::Rm(args) => container(Container::Rm(args)).await,
        Command::Ps(args) => container(Container::Ls(args)).await,
        Command::Attach(args) => container(Container::Attach(args)).await,
        Command::Exec(args) => container(Container::Exec(args)).await,
        Command::Logs(args) => container(Container::Logs(args)).await,
        Command::Pause(args) => container(Container::Pause(args)).await,
        Command::Unpause(args) => container(Container::Unpause(args)).await,
        Command::Rename(args) => container(Container::Rename(args)).await,
        Command::Update(args) => container(Container::Update(args)).await,
        Command::Cp(args) => container(Container::Cp(args)).await,
        Command::Export(args) => container(Container::Export(args)).await,
        Command::Commit(args) => container(Container::Commit(args)).await,
        Command::Diff(args) => container(Container::Diff(args)).await,
        Command::Port(args) => container(Container::Port(args)).await,
        Command::Top(args) => container(Container::Top(args)).await,
        Command::Stats(args) => container(Container::Stats(args)).await,

        Command::Image(command) => image(command).await,
        Command::Images(args) => image(Image::Ls(args)).await,
        Command::Build(args) => image(Image::Build(args)).await,
        Command::Import(args) => image(Image::Import(args)).await,
        Command::Rmi(args) => image(Image::Rm(args)).await,
        Command::Load(args) => image(Image::Load(args)).await,
        Command::Save(args) => image(Image::Save(args)).await,
        Command::Pull(args) => image(Image::Pull(args)).await,
        Command::Push(args) => image(Image::Push(args)).await,
        Command::Tag(args) => image(Image::Tag(args)).await,
        Command::History(args) => image(Image::History(args)).await,
    }
}
