//! Build contexts from Git repositories: `ADDRESS[#REVISION[:DIRECTORY]]`.

use std::{path::Path, process::Stdio};

use concurrency::blocking;
use image::BuildContext;
use proto::error::ApiError;
use tokio::process::Command;

#[derive(Debug, PartialEq, Eq)]
pub struct Repository<'a> {
    address: String,
    /// A branch, a tag or a commit.
    revision: &'a str,
    dir: &'a str,
}

impl<'a> Repository<'a> {
    /// `None` for other addresses, by Docker's rule.
    pub fn parse(remote: &'a str) -> Option<Self> {
        let (address, fragment) = remote.split_once('#').unwrap_or((remote, ""));
        let (revision, dir) = fragment.split_once(':').unwrap_or((fragment, ""));
        let begins = |prefixes: &[&str]| prefixes.iter().any(|prefix| address.starts_with(prefix));
        let address = match address {
            _ if begins(&["github.com/"]) => format!("https://{address}"),
            _ if begins(&["git://", "git@", "ssh://"]) => address.to_owned(),
            _ if begins(&["http://", "https://"]) && address.ends_with(".git") => address.to_owned(),
            _ => return None,
        };
        Some(Self { address, revision: if revision.is_empty() { "HEAD" } else { revision }, dir })
    }

    /// Checks the revision out, with its submodules, into a new directory in `below`.
    pub async fn context(&self, below: &Path) -> Result<BuildContext, ApiError> {
        if self.revision.starts_with('-') {
            return Err(ApiError::invalid(format!("invalid refspec: {}", self.revision)));
        }
        let dir = BuildContext::new_dir(below)?;
        let path = dir.path();
        git(path, &["init", "-q"]).await?;
        git(path, &["remote", "add", "origin", &self.address]).await?;
        // Plain web servers cannot leave out the history, and not all others provide a commit by its id.
        let revision = match git(path, &["fetch", "-q", "--depth=1", "origin", self.revision]).await {
            Ok(()) => "FETCH_HEAD",
            Err(_) if git(path, &["fetch", "-q", "origin", self.revision]).await.is_ok() => "FETCH_HEAD",
            Err(_) => git(path, &["fetch", "-q", "origin"]).await.map(|()| self.revision)?,
        };
        git(path, &["checkout", "-q", revision, "--"]).await?;
        git(path, &["submodule", "-q", "update", "--init", "--recursive"]).await?;
        // It has the address, which may have a password.
        blocking(|| std::fs::remove_dir_all(path.join(".git"))).map_err(crate::internal)?;
        Ok(BuildContext::of_dir(dir, self.dir)?)
    }
}

async fn git(dir: &Path, args: &[&str]) -> Result<(), ApiError> {
    let mut command = Command::new("git");
    // Submodules must not bring this machine's own repositories into an image.
    command.args(["-c", "protocol.file.allow=never"]).args(args).current_dir(dir);
    command.env("GIT_TERMINAL_PROMPT", "0").stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await.map_err(|error| {
        ApiError::unsupported(format!("cannot run git for the build context: {error}"))
            .help("install git on the daemon's machine, or build from a directory")
    })?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(ApiError::invalid(format!("error fetching the build context: {}", said.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repositories_are_told_from_other_addresses() {
        let parts =
            |remote| Repository::parse(remote).map(|r| format!("{} {} {}", r.address, r.revision, r.dir));
        assert_eq!(parts("https://host/a.git#v1:web").as_deref(), Some("https://host/a.git v1 web"));
        assert_eq!(parts("github.com/a/b#:web").as_deref(), Some("https://github.com/a/b HEAD web"));
        assert_eq!(parts("git@host:a/b").as_deref(), Some("git@host:a/b HEAD "));
        assert_eq!((parts("https://host/a.tar"), parts("/srv/a.git")), (None, None));
    }
}
