//! Where the passphrase of a backup comes from. Never from the command line, which other users can see.

use std::{
    io::{IsTerminal, stdin},
    path::Path,
};

use backup_file::Passphrase;
use docker_api::swarm::backup::{PASSPHRASE_HEADER, to_header};

use super::typed::hidden_line;
use crate::{api::Request, exit::Failure, text_file};

/// Whether a path stands for standard input or output.
pub fn is_stdio(path: &Path) -> bool {
    path == Path::new("-")
}

/// The passphrase in a file, or in standard input.
pub fn read(file: &Path) -> Result<Passphrase, Failure> {
    let text =
        if is_stdio(file) { text_file::read_from("standard input", stdin()) } else { text_file::read(file) };
    let parsed = text.map_err(Failure::local)?.parse();
    parsed.map_err(|why| Failure::local(format!("--passphrase-file {}: {why}", file.display())))
}

/// Asks for it at the terminal.
pub fn ask(prompt: &str) -> Result<Passphrase, Failure> {
    if !stdin().is_terminal() {
        return Err(Failure::local("the backup needs a passphrase, and there is no terminal to ask for it")
            .with_help("give it in a file: --passphrase-file FILE"));
    }
    let line = hidden_line(prompt).map_err(|e| Failure::local(format!("cannot read the passphrase: {e}")))?;
    line.parse::<Passphrase>().map_err(|why| Failure::local(why.to_string()))
}

/// Asks twice, since a typing error would only be noticed when the backup is needed.
pub fn ask_for_new() -> Result<Passphrase, Failure> {
    let first = ask("Enter passphrase: ")?;
    if ask("Enter it again: ")? != first {
        return Err(Failure::local("the passphrases differ; no backup was taken"));
    }
    Ok(first)
}

/// Adds it to a request.
pub fn send<'a>(passphrase: Option<&Passphrase>, request: Request<'a>) -> Request<'a> {
    match passphrase {
        Some(passphrase) => request.header(PASSPHRASE_HEADER, &to_header(passphrase.reveal())),
        None => request,
    }
}
