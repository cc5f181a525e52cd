//! Arguments that the commands of several objects share. Each command words their help with [`help`] and
//! [`names`].

use clap::{Arg, Args};

use super::inspect;
use crate::{
    exit::Failure,
    output::{
        self,
        listing::{ListFlags, Row},
    },
};

/// For `mut_args`, which unlike `mut_arg` keeps the order: sets the help of one argument.
pub fn help(id: &'static str, text: &'static str) -> impl Fn(Arg) -> Arg {
    move |arg| if arg.get_id() == id { arg.help(text) } else { arg }
}

/// The same for the names of the objects.
pub fn names(value_name: &'static str, text: &'static str) -> impl Fn(Arg) -> Arg {
    move |arg| if arg.is_positional() { arg.value_name(value_name).help(text) } else { arg }
}

#[derive(Debug, Args)]
pub struct ListArgs {
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    #[command(flatten)]
    pub list: ListFlags,
}

#[derive(Debug, Args)]
pub struct TruncatedListArgs {
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<String>,
    /// Do not truncate ids
    #[arg(long)]
    pub no_trunc: bool,
    #[command(flatten)]
    pub list: ListFlags,
}

#[derive(Debug, Args)]
pub struct InspectArgs {
    #[arg(required = true)]
    names: Vec<String>,
    /// 'json', or a Go template
    #[arg(short, long)]
    format: Option<String>,
}

impl InspectArgs {
    /// Prints the objects that are found, then fails for the others.
    pub async fn print(&self, find: impl AsyncFn(&str) -> Result<Row, Failure>) -> Result<(), Failure> {
        let mut rows = Vec::new();
        let found = each(&self.names, async |name| find(name).await.map(|row| rows.push(row))).await;
        inspect::print(&rows, self.format.as_deref()).and(found)
    }
}

#[derive(Debug, Args)]
pub struct PrettyInspectArgs {
    #[command(flatten)]
    objects: InspectArgs,
    /// Print in a readable format
    #[arg(long, conflicts_with = "format")]
    pub pretty: bool,
}

impl PrettyInspectArgs {
    /// As [`InspectArgs::print`], but with `--pretty` it prints what `describe` returns.
    pub async fn print(
        &self,
        find: impl AsyncFn(&str) -> Result<Row, Failure>,
        describe: impl AsyncFn(&str) -> Result<String, Failure>,
    ) -> Result<(), Failure> {
        if !self.pretty {
            return self.objects.print(find).await;
        }
        let mut texts = Vec::new();
        let found = each(&self.objects.names, async |name| describe(name).await.map(|t| texts.push(t))).await;
        output::emit(&texts.join("\n"));
        found
    }
}

/// Runs `act` for every name, even after a failure.
pub async fn each(
    names: &[String],
    mut act: impl AsyncFnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut failures = Vec::new();
    for name in names {
        failures.extend(act(name).await.err());
    }
    Failure::all(failures)
}

/// The same, and prints the names for which it succeeds.
pub async fn echo_each(
    names: &[String],
    act: impl AsyncFn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    each(names, async |name| act(name).await.map(|()| output::line(name))).await
}
