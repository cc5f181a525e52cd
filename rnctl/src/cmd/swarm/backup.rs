//! `swarm backup`.

use std::{
    io::Write,
    path::{Path, PathBuf},
};

use backup_file::BackupFile;
use docker_api::swarm::backup::{BackupSummary, SUMMARY_HEADER, from_header};

use super::passphrase::{self, is_stdio};
use crate::{api::Client, cmd::file_output::Target, exit::Failure, output};

/// Flags of `swarm backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  rnctl swarm backup --passphrase-file /root/passphrase swarm.backup")]
pub struct Args {
    /// File to write; - for standard output
    file: PathBuf,
    /// Ask for a passphrase, and encrypt the backup with it
    #[arg(long, conflicts_with = "passphrase_file")]
    encrypt: bool,
    /// Encrypt the backup with the passphrase in this file; - for standard input
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// Takes a backup. All that it says goes to standard error, since the file may go to standard output.
pub async fn run(rn: &Client, args: Args) -> Result<(), Failure> {
    rn.needs_rnd("swarm backup")?;
    let target = target(&args.file)?;
    let passphrase = match &args.passphrase_file {
        Some(file) => Some(passphrase::read(file)?),
        None => args.encrypt.then(passphrase::ask_for_new).transpose()?,
    };
    let answer = passphrase::send(passphrase.as_ref(), rn.post(&["rn", "swarm", "backup"])).send().await?;
    let summary = answer.headers().get(SUMMARY_HEADER).and_then(|value| from_header(value.as_bytes()));
    let summary: BackupSummary = summary
        .and_then(|json| serde_json::from_str(&json).ok())
        .ok_or_else(|| Failure::local("invalid answer from the daemon: it does not describe the backup"))?;
    // Checked before it replaces an earlier one.
    let file = BackupFile::read(&*answer.whole().await?).map_err(|why| Failure::local(why.to_string()))?;
    let is_encrypted = file.is_encrypted();
    match target {
        Target::File(_) => target.write_all(&file.into_bytes())?,
        // A backup that did not get through the pipe is a failure.
        Target::Stdout => {
            let mut out = std::io::stdout().lock();
            let written = out.write_all(&file.into_bytes()).and_then(|()| out.flush());
            written.map_err(|e| Failure::local(format!("cannot write to standard output: {e}")))?;
        }
    }
    output::error_line(&format!("Backed up {}.", contents(&summary)));
    output::error_line(match is_encrypted {
        true => "The backup holds the swarm's keys and all secrets. It is of no use without its passphrase.",
        false => "The backup holds the swarm's keys and all secrets, and is not encrypted: keep it secret.",
    });
    warn_if_outdated(&summary);
    Ok(())
}

fn target(file: &Path) -> Result<Target, Failure> {
    match is_stdio(file) {
        true if output::is_terminal() => {
            Err(Failure::local("refusing to write a backup to a terminal")
                .with_help("name a file, or redirect"))
        }
        true => Ok(Target::Stdout),
        // Behind a link, too, a file is replaced at once and by a private one.
        false => Target::of(Some(file.canonicalize().unwrap_or_else(|_| file.into()))),
    }
}

/// `swarm ID (3 nodes, 1 service, …)`.
pub fn contents(summary: &BackupSummary) -> String {
    let BackupSummary { swarm_id, nodes, services, networks, secrets, configs, .. } = summary;
    let counts = [
        (nodes, "node"),
        (services, "service"),
        (networks, "network"),
        (secrets, "secret"),
        (configs, "config"),
    ];
    let counts = counts.map(|(n, kind)| format!("{n} {kind}{}", if *n == 1 { "" } else { "s" }));
    format!("swarm {swarm_id} ({})", counts.join(", "))
}

/// Says so if no leader has confirmed the backup.
pub fn warn_if_outdated(summary: &BackupSummary) {
    if !summary.current {
        output::error_line(&format!(
            "Warning: {} reached no leader when it took the backup, which may lack the latest changes.",
            summary.taken_on
        ));
    }
}
