//! `volume export` and `volume import`.

use std::{io::IsTerminal, path::PathBuf};

use clap::Args;
use serde_json::Value;

use crate::{
    api::Client,
    cmd::{file_output::Target, image::send_file},
    exit::Failure,
    output::{self, error_line, filter::Filters},
};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl volume export -o pgdata.tar pgdata
  rnctl --node host3 volume export pgdata | zstd >pgdata.tar.zst")]
pub struct ExportArgs {
    /// Write to this file [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// The volume, by name
    volume: String,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  rnctl volume import pgdata pgdata.tar
  tar -C /srv/site -c . | rnctl --node host2 volume import site -")]
pub struct ImportArgs {
    /// The volume, which must be empty; it is created if necessary
    volume: String,
    /// The archive, a tar that may be compressed with gzip, zstd, xz or bzip2, or '-' for standard input
    #[arg(default_value = "-")]
    file: String,
}

pub async fn export(rn: &Client, ExportArgs { output, volume }: ExportArgs) -> Result<(), Failure> {
    rn.needs_rnd("volume export")?;
    let target = Target::of(output)?;
    let filters = Filters::default().with("volume", &volume);
    let running: Vec<Value> = rn.get(&["containers", "json"]).filters(&filters).json().await?;
    let archive = rn.get(&["rn", "volumes", &volume, "export"]).bytes().await?;
    if let Some(user) = running.first().and_then(|container| container["Names"][0].as_str()) {
        error_line(&format!(
            "WARNING: {} runs on volume {volume}; if it writes now, the archive has files of different moments",
            user.trim_start_matches('/')
        ));
    }
    target.write(archive).await
}

pub async fn import(rn: &Client, ImportArgs { volume, file }: ImportArgs) -> Result<(), Failure> {
    rn.needs_rnd("volume import")?;
    if file == "-" && std::io::stdin().is_terminal() {
        return Err(Failure::usage("volume import", "name the archive's file, or redirect standard input"));
    }
    send_file(rn.post(&["rn", "volumes", &volume, "import"]), &file).await?;
    output::line(&volume);
    Ok(())
}
