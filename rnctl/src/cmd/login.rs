//! `login` and `logout`.

use std::io::{IsTerminal, Read, Write};

use clap::Args;
use docker_api::image::auth::{self, AuthConfig, AuthStatus};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

use crate::{
    api::Client,
    credentials::{Credentials, key},
    exit::Failure,
    output::{self, error_line},
};

/// Flags of `login`.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// The registry, HOST[:PORT] [default: docker.io]
    server: Option<String>,
    /// User name
    #[arg(short, long)]
    username: Option<String>,
    /// Password; --password-stdin is safer
    #[arg(short, long, conflicts_with = "password_stdin")]
    password: Option<String>,
    /// Read the password from standard input
    #[arg(long)]
    password_stdin: bool,
}

/// Flags of `logout`.
#[derive(Debug, Args)]
pub struct LogoutArgs {
    /// The registry, HOST[:PORT] [default: docker.io]
    server: Option<String>,
}

/// Runs `login`: the daemon checks the credentials with the registry; they are stored here.
pub async fn login(rn: &Client, args: LoginArgs) -> Result<(), Failure> {
    if args.password.is_some() {
        error_line("WARNING! Using --password via the CLI is insecure. Use --password-stdin.");
    }
    if args.password_stdin && args.username.is_none() {
        return Err(Failure::local("Must provide --username with --password-stdin"));
    }
    let server = auth::registry(args.server.as_deref().unwrap_or_default());
    let mut credentials = Credentials::load()?;
    let known = credentials.get(server);
    if let Some(known) = known.as_ref().filter(|_| args.username.is_none() && args.password.is_none()) {
        error_line("Authenticating with existing credentials...");
        match rn.post(&["auth"]).body(known).json::<AuthStatus>().await {
            Ok(answer) => {
                output::line(&answer.status);
                return Ok(());
            }
            Err(failure) => error_line(&failure.to_string()),
        }
    }
    let username = match args.username {
        Some(name) => name,
        None => {
            let before = known.as_ref().map(|k| k.username.clone()).unwrap_or_default();
            let shown = if before.is_empty() { String::new() } else { format!(" ({before})") };
            match ask(&format!("Username{shown}: "), true)? {
                name if name.is_empty() => before,
                name => name,
            }
        }
    };
    let password = match args.password {
        Some(password) => password,
        None if args.password_stdin => {
            let mut text = String::new();
            std::io::stdin()
                .read_to_string(&mut text)
                .map_err(|e| Failure::local(format!("cannot read the password: {e}")))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        None => ask("Password: ", false)?,
    };
    if username.is_empty() || password.is_empty() {
        return Err(Failure::local("Error: Username and password are both required"));
    }
    let mut auth = AuthConfig { username, password, serveraddress: key(server), ..AuthConfig::default() };
    let AuthStatus { status, identity_token } = rn.post(&["auth"]).body(&auth).json().await?;
    if !identity_token.is_empty() {
        (auth.password, auth.identitytoken) = (String::new(), identity_token);
    }
    if let Some(path) = credentials.put(&auth)? {
        error_line(&format!("WARNING! Your credentials are stored unencrypted in {}.", path.display()));
    }
    output::line(&status);
    Ok(())
}

/// Runs `logout`.
pub fn logout(args: &LogoutArgs) -> Result<(), Failure> {
    let server = auth::registry(args.server.as_deref().unwrap_or_default());
    if Credentials::load()?.remove(server)? {
        output::line(&format!("Removing login credentials for {server}"));
    } else {
        output::line(&format!("Not logged in to {server}"));
    }
    Ok(())
}

/// Reads a line from the terminal.
fn ask(prompt: &str, echo: bool) -> Result<String, Failure> {
    let input = std::io::stdin();
    if !input.is_terminal() {
        return Err(Failure::local("Error: Cannot perform an interactive login from a non TTY device")
            .with_help("use -u NAME --password-stdin"));
    }
    let failed = |e: String| Failure::local(format!("cannot read from the terminal: {e}"));
    let _ = write!(std::io::stderr(), "{prompt}");
    let before = tcgetattr(&input).map_err(|e| failed(e.to_string()))?;
    if !echo {
        let mut quiet = before.clone();
        quiet.local_flags.remove(LocalFlags::ECHO);
        tcsetattr(&input, SetArg::TCSADRAIN, &quiet).map_err(|e| failed(e.to_string()))?;
    }
    let mut line = String::new();
    let read = input.read_line(&mut line);
    if !echo {
        let _ = tcsetattr(&input, SetArg::TCSADRAIN, &before);
        let _ = writeln!(std::io::stderr());
    }
    read.map_err(|e| failed(e.to_string()))?;
    Ok(line.trim().to_owned())
}
