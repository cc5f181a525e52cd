//! Git repositories, as build contexts and as sources of `ADD`: `ADDRESS[#REVISION[:DIRECTORY]]`.

use std::{path::Path, process::Stdio};

use concurrency::blocking;
use image::BuildContext;
use proto::error::ApiError;
use tokio::process::Command;

use crate::internal;

#[derive(Debug, PartialEq, Eq)]
pub struct Repository<'a> {
    address: String,
    /// A branch, a tag or a commit.
    revision: &'a str,
    dir: &'a str,
}

impl<'a> Repository<'a> {
    /// A build's context, which may also be `github.com/OWNER/NAME`. `None` for other addresses, by Docker's rule.
    pub fn parse(remote: &'a str) -> Option<Self> {
        let mut repository = Self::split(remote);
        if remote.starts_with("github.com/") {
            repository.address.insert_str(0, "https://");
            return Some(repository);
        }
        Self::at(remote)
    }

    /// `None` unless the address is plainly that of a repository.
    pub fn at(remote: &'a str) -> Option<Self> {
        let repository = Self::split(remote);
        let begins = |prefixes: &[&str]| prefixes.iter().any(|prefix| remote.starts_with(prefix));
        let is_on_the_web = begins(&["http://", "https://"]) && repository.address.ends_with(".git");
        (is_on_the_web || begins(&["git://", "git@", "ssh://"])).then_some(repository)
    }

    fn split(remote: &'a str) -> Self {
        let (address, fragment) = remote.split_once('#').unwrap_or((remote, ""));
        let (revision, dir) = fragment.split_once(':').unwrap_or((fragment, ""));
        Self {
            address: address.to_owned(),
            revision: if revision.is_empty() { "HEAD" } else { revision },
            dir,
        }
    }

    /// Checks the revision out, with its submodules, into a new directory in `below`. Its id must begin with `commit`.
    pub async fn context(
        &self,
        below: &Path,
        commit: Option<&str>,
        keeps_git_dir: bool,
    ) -> Result<BuildContext, ApiError> {
        if self.revision.starts_with('-') {
            return Err(ApiError::invalid(format!("invalid refspec: {}", self.revision)));
        }
        let context = blocking(|| BuildContext::empty(below))?;
        let path = &context.path_of(Path::new("/")).map_err(internal)?;
        git(path, &["init", "-q"]).await?;
        git(path, &["remote", "add", "origin", &self.address]).await?;
        // Plain web servers cannot leave out the history, and not all others provide a commit by its id.
        let revision = match git(path, &["fetch", "-q", "--depth=1", "origin", self.revision]).await {
            Ok(_) => "FETCH_HEAD",
            Err(_) if git(path, &["fetch", "-q", "origin", self.revision]).await.is_ok() => "FETCH_HEAD",
            Err(_) => git(path, &["fetch", "-q", "origin"]).await.map(|_| self.revision)?,
        };
        git(path, &["checkout", "-q", revision, "--"]).await?;
        let found = git(path, &["rev-parse", "HEAD"]).await?;
        if let Some(commit) = commit.filter(|commit| !found.starts_with(commit)) {
            return Err(ApiError::invalid(format!("expected checksum to match {commit}, got {found}")));
        }
        git(path, &["submodule", "-q", "update", "--init", "--recursive"]).await?;
        if keeps_git_dir {
            git(path, &["remote", "set-url", "origin", &self.public_address()]).await?;
        } else {
            blocking(|| std::fs::remove_dir_all(path.join(".git"))).map_err(internal)?;
        }
        Ok(context.narrowed(self.dir)?)
    }

    /// The address without a password or a token.
    fn public_address(&self) -> String {
        let Some((scheme @ ("http" | "https"), rest)) = self.address.split_once("://") else {
            return self.address.clone();
        };
        let authority = rest.split('/').next().unwrap_or_default();
        let host_at = authority.rfind('@').map_or(0, |at| at + 1);
        format!("{scheme}://{}", rest.get(host_at..).unwrap_or_default())
    }
}

async fn git(dir: &Path, args: &[&str]) -> Result<String, ApiError> {
    let mut command = Command::new("git");
    // Submodules must not bring this machine's own repositories into an image.
    command.args(["-c", "protocol.file.allow=never"]).args(args).current_dir(dir);
    command.env("GIT_TERMINAL_PROMPT", "0").stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await.map_err(|error| {
        ApiError::unsupported(format!("cannot run git: {error}"))
            .help("install git on the daemon's machine, or build from a directory")
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(ApiError::invalid(format!("error fetching the Git repository: {}", said.trim())))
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
        assert_eq!(
            Repository::at("https://a:b@host/x@y.git").unwrap().public_address(),
            "https://host/x@y.git"
        );
    }
}
