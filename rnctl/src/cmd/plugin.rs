//! `plugin`: plugins that are installed through the daemon. rnd does not support this and says what to do instead; Docker's
//! daemon may have some.

use clap::{Args, Subcommand};
use serde_json::Value;

use super::args::{InspectArgs, TruncatedListArgs, help, names};
use crate::{
    api::Client,
    exit::Failure,
    output::{
        ellipsis,
        filter::Filters,
        listing::{Listing, Row},
        short_id,
    },
    view::{Object, natural},
};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List plugins installed through the daemon; 'rnctl info' lists those that are running
    #[command(visible_alias = "list")]
    #[command(mut_args(help("filter", "Show only some: capability=, enabled=true|false")))]
    #[command(mut_args(help("no_trunc", "Do not truncate output")))]
    Ls(TruncatedListArgs),
    /// Show details of plugins
    #[command(mut_args(names("PLUGIN", "Plugins, by name or id")))]
    Inspect(InspectArgs),
    /// Not supported; says what to do instead
    #[command(hide = true, aliases = ["create", "disable", "enable", "push", "remove", "rm", "set", "upgrade"])]
    Install(ChangeArgs),
}

/// What Docker's client takes for a change: flags too, since none of it is done.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// The plugin and its settings
    #[arg(value_name = "PLUGIN", num_args = 1.., required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

const LISTING: Listing = Listing {
    table: "{{.ID}}\\t{{.Name}}\\t{{.Description}}\\t{{.Enabled}}",
    quiet: "{{.ID}}",
    configured: |c| c.plugins_format,
    headings: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Description", "DESCRIPTION"),
        ("Enabled", "ENABLED"),
        ("PluginReference", "IMAGE"),
    ],
};

/// Docker truncates descriptions at this length.
const LENGTH: usize = 45;

pub async fn run(rn: &Client, command: Command) -> Result<(), Failure> {
    match command {
        Command::Ls(args) => list(rn, args).await,
        Command::Inspect(args) => {
            args.print(async |name| rn.get(&["plugins", name, "json"]).object().await).await
        }
        Command::Install(args) => refused(rn, &args).await,
    }
}

fn row(plugin: &Value, no_trunc: bool) -> Row {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (id, description) =
        (text(&plugin["Id"]), text(&plugin["Config"]["Description"]).replace(['\n', '\r'], ""));
    Object::default()
        .with("Description", if no_trunc { description } else { ellipsis(&description, LENGTH) })
        .with("Enabled", plugin["Enabled"].as_bool().unwrap_or_default())
        .with("ID", if no_trunc { id.as_str() } else { short_id(&id) })
        .with("Name", text(&plugin["Name"]))
        .with("PluginReference", text(&plugin["PluginReference"]))
        .build()
}

async fn list(rn: &Client, args: TruncatedListArgs) -> Result<(), Failure> {
    let filters = Filters::parse(&args.filter, &["capability", "enabled"])?
        .one_of("enabled", &["true", "false", "1", "0"])?;
    let mut found: Vec<Value> = rn.get(&["plugins"]).filters(&filters).json().await?;
    found.sort_by_key(|plugin| natural(plugin["Name"].as_str().unwrap_or_default()));
    let rows: Vec<Row> = found.iter().map(|plugin| row(plugin, args.no_trunc)).collect();
    LISTING.print(&rows, &args.list)
}

/// Gets the reason from the daemon by asking for the plugin, not for the change: Docker's daemon would carry that out, and
/// only part of the arguments is understood here.
async fn refused(rn: &Client, args: &ChangeArgs) -> Result<(), Failure> {
    let name = args.words.first().map_or("", String::as_str);
    match rn.get(&["plugins", name, "json"]).done().await {
        Err(refusal) if rn.is_rnd() || !refusal.is_not_found() => Err(refusal),
        _ => Err(Failure::local("rnctl cannot change the plugins of dockerd").with_help("use docker plugin")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn plugins_as_docker_prints_them() {
        let plugin = json!({
            "Id": "0123456789abcdef", "Name": "vieux/sshfs:latest", "Enabled": false,
            "Config": {"Description": format!("sshFS\n{}", "x".repeat(60))},
        });
        let text = LISTING.render(&[row(&plugin, false)], &Default::default()).unwrap_or_default();
        let cut = format!("sshFS{}…", "x".repeat(39));
        assert_eq!(
            text,
            format!(
                "ID             NAME                 DESCRIPTION                                     ENABLED\n\
                 0123456789ab   vieux/sshfs:latest   {cut}   false\n"
            )
        );
    }
}
