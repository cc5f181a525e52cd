//! `report`: one archive for a bug report. [`collect`] asks the daemons, and nothing is written that has not passed [`redact`].

mod collect;
mod redact;

use std::{io, path::PathBuf};

use clap::Args;
use flate2::{Compression, write::GzEncoder};
use proto::model::Timestamp;

use self::{
    collect::{Content, Report},
    redact::Redactor,
};
use super::file_output::Target;
use crate::{
    api::Client,
    context::endpoint::Endpoint,
    exit::Failure,
    output::{self, error_line},
};

/// The file that lists what could not be collected.
const MISSING: &str = "missing.txt";
/// Lines of it that are also printed.
const MISSING_SHOWN: usize = 10;

/// Flags of `report`.
#[derive(Debug, Args)]
#[command(after_help = "\
On a manager it covers all nodes, or one with rnctl --node NODE report; elsewhere this machine.
Secrets, keys, tokens, passwords, commands, and the values of variables, labels and options are left out.
Names and addresses are not.")]
pub struct ReportArgs {
    /// Write to this file, or with - to standard output [default: rn-report-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Runs `report`. Parts that are missing are no failure: reports are made when things are broken.
pub async fn run(host: &Endpoint, args: ReportArgs) -> Result<(), Failure> {
    let name = chrono::Utc::now().format("rn-report-%Y%m%dT%H%M%SZ").to_string();
    let path = args.output.unwrap_or_else(|| format!("{name}.tar.gz").into());
    let path = (path.as_os_str() != "-").then_some(path);
    let target = Target::of(path.clone())?;
    let rn = Client::connect(&Endpoint { node: None, ..host.clone() }).await?;
    rn.needs_rnd("report")?;

    let Report { mut files, missing } = collect::report(&rn, host.node.as_deref()).await?;
    files.insert(MISSING.into(), Content::Text(missing.join("\n")));
    let documents = files.values_mut().filter_map(|content| match content {
        Content::Json(document) => Some(document),
        Content::Text(_) => None,
    });
    let redactor = Redactor::redact(documents.collect())?;
    let texts = files.into_iter().map(|(file, content)| {
        let text = match content {
            Content::Json(document) => format!("{document:#}\n"),
            Content::Text(text) => text.lines().map(|line| redactor.text(line) + "\n").collect(),
        };
        (format!("{name}/{file}"), text)
    });
    let archive = archive(texts).map_err(|e| Failure::local(format!("cannot create the archive: {e}")))?;
    target.write_all(&archive)?;

    for line in missing.iter().take(MISSING_SHOWN) {
        error_line(&format!("Not collected: {line}"));
    }
    if missing.len() > MISSING_SHOWN {
        error_line(&format!("{MISSING} in the archive lists {} more.", missing.len() - MISSING_SHOWN));
    }
    error_line("The report contains names and addresses: look through it before you publish it.");
    if let Some(path) = path {
        output::line(&path.display().to_string());
    }
    Ok(())
}

fn archive(files: impl Iterator<Item = (String, String)>) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (path, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(Timestamp::now().0 / 1000);
        archive.append_data(&mut header, path, text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}
