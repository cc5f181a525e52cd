//! Writes archives to a file or to standard output.

use std::path::{Path, PathBuf};

use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::{
    api::ByteStream,
    exit::Failure,
    output::{self, is_terminal},
};

/// The target.
pub enum Target {
    /// Standard output.
    Stdout,
    /// A file, which appears when it is complete.
    File(PathBuf),
}

impl Target {
    /// The target according to `--output`.
    ///
    /// # Errors
    /// Standard output is a terminal, or the file's directory does not exist.
    pub fn of(file: Option<PathBuf>) -> Result<Self, Failure> {
        match file {
            None if is_terminal() => {
                Err(Failure::local("cowardly refusing to save to a terminal. Use the -o flag or redirect"))
            }
            None => Ok(Self::Stdout),
            Some(file) => {
                let dir = folder(&file);
                if !dir.is_dir() {
                    return Err(Failure::local(format!(
                        "invalid output path: directory {:?} does not exist",
                        dir.display()
                    )));
                }
                Ok(Self::File(file))
            }
        }
    }

    /// Like [`Self::write`], for an archive in memory.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write_all(self, bytes: &[u8]) -> Result<(), Failure> {
        let Self::File(file) = self else {
            output::bytes(false, bytes);
            return Ok(());
        };
        let written = match file.exists() && (file.is_symlink() || !file.is_file()) {
            true => std::fs::File::create(&file)
                .and_then(|mut device| std::io::Write::write_all(&mut device, bytes)),
            false => durable::replace(&file, bytes, durable::PRIVATE),
        };
        written.map_err(|e| Failure::local(format!("cannot write {}: {e}", file.display())))
    }

    /// Writes the archive. An existing file is replaced only when the new one is complete.
    ///
    /// # Errors
    /// The connection is lost, or the file cannot be written.
    pub async fn write(self, mut bytes: ByteStream) -> Result<(), Failure> {
        let Self::File(file) = self else {
            return pour(&mut bytes, &mut tokio::io::stdout(), stdout_failed).await;
        };
        let failed = |e: std::io::Error| Failure::local(format!("cannot write {}: {e}", file.display()));
        // Devices and pipes are written to directly.
        if file.exists() && !file.is_file() {
            let mut opened = tokio::fs::File::options().write(true).open(&file).await.map_err(failed)?;
            return pour(&mut bytes, &mut opened, failed).await;
        }
        let new = tempfile::NamedTempFile::new_in(folder(&file)).map_err(failed)?;
        let mut opened = tokio::fs::File::from_std(new.reopen().map_err(failed)?);
        pour(&mut bytes, &mut opened, failed).await?;
        opened.sync_all().await.map_err(failed)?;
        durable::rename(new.path(), &file).map_err(|e| failed(std::io::Error::other(e)))?;
        // It has been renamed, so there is nothing to delete.
        let _ = new.into_temp_path().keep();
        Ok(())
    }
}

async fn pour(
    bytes: &mut ByteStream,
    file: &mut (impl AsyncWrite + Unpin),
    failed: impl Fn(std::io::Error) -> Failure,
) -> Result<(), Failure> {
    while let Some(piece) = bytes.next().await? {
        file.write_all(&piece).await.map_err(&failed)?;
    }
    file.flush().await.map_err(failed)
}

/// A reader that is gone wants no more, as with all other output. A full disk must not pass for a complete
/// archive.
fn stdout_failed(error: std::io::Error) -> Failure {
    if error.kind() == std::io::ErrorKind::BrokenPipe {
        return Failure::Code(0);
    }
    Failure::local(format!("cannot write to standard output: {error}"))
}

fn folder(file: &Path) -> &Path {
    file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
