//! The two command lines that users have, so that a test can run the same commands with both.

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};

use crate::{
    Host,
    docker::CLIENT,
    host::{answered, success},
    image::IMAGE,
    wait,
};

/// A command-line client of Docker's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    /// rnctl.
    Rnctl,
    /// Docker's client, from Debian's package.
    Docker,
}

impl Client {
    /// Both clients. If `docker` is not installed, the test is reported as partly skipped.
    pub fn all() -> Vec<Self> {
        if skip::unless(&[CLIENT]) { vec![Self::Rnctl] } else { vec![Self::Rnctl, Self::Docker] }
    }

    /// Runs a command, which must succeed, and returns what it printed.
    pub fn ask(self, host: &Host, args: &[&str]) -> Result<String> {
        match self {
            Self::Rnctl => host.rnctl(args),
            Self::Docker => host.docker(args),
        }
    }

    /// Like [`Self::ask`], with arguments that contain no spaces.
    pub fn run(self, host: &Host, line: &str) -> Result<String> {
        self.ask(host, &line.split_whitespace().collect::<Vec<_>>())
    }

    /// Like [`Self::run`], for a command that asks a question, which is answered with yes.
    pub fn confirm(self, host: &Host, line: &str) -> Result<String> {
        let args: Vec<&str> = line.split_whitespace().collect();
        let command = match self {
            Self::Rnctl => host.rnctl_command(&args)?,
            Self::Docker => host.docker_command(&args),
        };
        success(answered(command, "y")?).context(line.to_owned())
    }

    /// Starts the test server in a container with these flags, and waits until it listens.
    pub fn serve(self, host: &Host, name: &str, flags: &str) -> Result<()> {
        self.run(host, &format!("run -d --name {name} {flags} {IMAGE} rn-testd"))?;
        host.wait_served(name)
    }

    /// A container's address on its only network.
    pub fn address(self, host: &Host, name: &str, v4: bool) -> Result<IpAddr> {
        let field = if v4 { "IPAddress" } else { "GlobalIPv6Address" };
        let template = format!("{{{{range .NetworkSettings.Networks}}}}{{{{.{field}}}}}{{{{end}}}}");
        let found = self.ask(host, &["inspect", "--format", &template, name])?;
        found.parse().with_context(|| format!("{name}: {found:?}"))
    }

    /// Whether a container can ping another one, given by name or address.
    pub fn pings(self, host: &Host, from: &str, to: &str) -> bool {
        // `ping` must not give up earlier than tests do on a busy machine.
        let answered = self.run(host, &format!("exec {from} ping -c 1 -W {} {to}", 3 * wait::patience()));
        if let Err(error) = &answered {
            println!("{from} -> {to}: {error:#}");
        }
        answered.is_ok()
    }

    /// Runs a command, which must fail with a message that contains `words`.
    pub fn fails(self, host: &Host, line: &str, words: &str) -> Result<()> {
        match self.run(host, line) {
            Ok(said) => bail!("{line} succeeded: {said}"),
            Err(error) => {
                let text = format!("{error:#}");
                ensure!(text.contains(words), "{line} should say {words:?}: {text}");
                Ok(())
            }
        }
    }
}
