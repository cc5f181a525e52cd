//! `plugin`: plugins that the daemon installs from a registry, and runs.

use clap::{Args, Subcommand};
use serde_json::Value;

use super::{
    args::{InspectArgs, TruncatedListArgs, help, names},
    confirm,
    image::progress::{self, Display},
    service::image,
};
use crate::{
    api::{Client, Request},
    exit::Failure,
    output::{
        self, ellipsis,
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
    /// Install a plugin from a registry, and enable it
    Install(InstallArgs),
    /// Replace a disabled plugin by another version, and keep its settings
    Upgrade(UpgradeArgs),
    /// Change settings of a disabled plugin
    Set {
        /// The plugin, by name or id
        plugin: String,
        /// The settings that 'rnctl plugin inspect' shows as settable
        #[arg(value_name = "KEY=VALUE", required = true)]
        settings: Vec<String>,
    },
    /// Start a plugin, now and with the daemon
    Enable {
        /// The plugin, by name or id
        plugin: String,
        /// Seconds that it may take to start
        #[arg(long, value_name = "SECONDS", default_value_t = 30)]
        timeout: u64,
    },
    /// Stop a plugin
    Disable {
        /// The plugin, by name or id
        plugin: String,
        /// Even if a container or a network uses it
        #[arg(short, long)]
        force: bool,
    },
    /// Remove plugins
    #[command(visible_alias = "remove")]
    Rm {
        /// Plugins, by name or id
        #[arg(value_name = "PLUGIN", required = true)]
        plugins: Vec<String>,
        /// Even if they are enabled
        #[arg(short, long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  rnctl plugin install --alias rclone rclone/docker-volume-rclone:amd64 args=-v"
)]
pub struct InstallArgs {
    /// The plugin's name in its registry
    plugin: String,
    /// Settings, as for 'rnctl plugin set'
    #[arg(value_name = "KEY=VALUE")]
    settings: Vec<String>,
    /// The name that it has here
    #[arg(long, value_name = "NAME")]
    alias: Option<String>,
    /// Do not enable it
    #[arg(long)]
    disable: bool,
    /// Do not ask whether it may have what it needs
    #[arg(long)]
    grant_all_permissions: bool,
}

#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// The plugin, by name or id
    plugin: String,
    /// The new version's name in its registry [default: that from which it was installed]
    remote: Option<String>,
    /// Do not ask whether it may have what it needs
    #[arg(long)]
    grant_all_permissions: bool,
    #[arg(long = "skip-remote-check", hide = true)]
    _skip_remote_check: bool,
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
        Command::Install(args) => install(rn, args).await,
        Command::Upgrade(UpgradeArgs { plugin, remote, grant_all_permissions, .. }) => {
            let installed: Value = rn.get(&["plugins", &plugin, "json"]).json().await?;
            let remote = remote.as_deref().or(installed["PluginReference"].as_str()).unwrap_or_default();
            pull(rn, rn.post(&["plugins", &plugin, "upgrade"]), remote, grant_all_permissions).await?;
            output::line(&format!("Upgraded plugin {plugin} to {remote}"));
            Ok(())
        }
        Command::Set { plugin, settings } => {
            rn.post(&["plugins", &plugin, "set"]).body(&settings).done().await
        }
        Command::Enable { plugin, timeout } => rn
            .post(&["plugins", &plugin, "enable"])
            .query("timeout", timeout)
            .done()
            .await
            .map(|()| output::line(&plugin)),
        Command::Disable { plugin, force } => rn
            .post(&["plugins", &plugin, "disable"])
            .flag("force", force)
            .done()
            .await
            .map(|()| output::line(&plugin)),
        Command::Rm { plugins, force } => {
            let mut failures = Vec::new();
            for plugin in plugins {
                let removed = rn.delete(&["plugins", &plugin]).flag("force", force).done().await;
                failures.extend(removed.map(|()| output::line(&plugin)).err());
            }
            if failures.is_empty() { Ok(()) } else { Err(Failure::Several(failures)) }
        }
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

async fn install(rn: &Client, args: InstallArgs) -> Result<(), Failure> {
    let name = args.alias.as_ref().unwrap_or(&args.plugin);
    pull(rn, rn.post(&["plugins", "pull"]).query("name", name), &args.plugin, args.grant_all_permissions)
        .await?;
    if !args.settings.is_empty()
        && let Err(failure) = rn.post(&["plugins", name, "set"]).body(&args.settings).done().await
    {
        return rn.delete(&["plugins", name]).done().await.and(Err(failure));
    }
    if !args.disable {
        rn.post(&["plugins", name, "enable"]).query("timeout", 0).done().await?;
    }
    output::line(&format!("Installed plugin {}", args.plugin));
    Ok(())
}

/// Sends a request to pull a plugin, once the user has agreed to what it needs.
async fn pull(rn: &Client, request: Request<'_>, remote: &str, is_granted: bool) -> Result<(), Failure> {
    let auth = image::credentials(remote)?.unwrap_or_default();
    let asked = rn.get(&["plugins", "privileges"]).query("remote", remote).header(image::AUTH, &auth);
    let privileges: Vec<Value> = asked.json::<Option<_>>().await?.unwrap_or_default();
    let line = |privilege: &Value| {
        format!("\n - {}: {}", privilege["Name"].as_str().unwrap_or_default(), privilege["Value"])
    };
    let question = format!(
        "Plugin {remote} runs as root, and needs:{}",
        privileges.iter().map(line).collect::<String>()
    );
    if !confirm::asked(is_granted, &question)? {
        return Err(Failure::local(format!("permission denied while installing plugin {remote}")));
    }
    let mut lines =
        request.query("remote", remote).header(image::AUTH, &auth).body(&privileges).lines::<Value>().await?;
    let mut display = Display::default();
    while let Some(line) = lines.next().await? {
        progress::check(&line)?;
        display.line(&line);
    }
    Ok(())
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
