//! Keys and passphrases that users type.

use std::io::{self, IsTerminal, stdin};

use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

use crate::output;

/// Reads a line from the terminal without showing it, or from standard input.
pub fn hidden_line(prompt: &str) -> io::Result<String> {
    let mut line = String::new();
    if !stdin().is_terminal() {
        stdin().read_line(&mut line)?;
        return Ok(line);
    }
    let before = tcgetattr(stdin())?;
    let mut quiet = before.clone();
    quiet.local_flags.remove(LocalFlags::ECHO);
    tcsetattr(stdin(), SetArg::TCSANOW, &quiet)?;
    output::bytes(true, prompt.as_bytes());
    let read = stdin().read_line(&mut line);
    tcsetattr(stdin(), SetArg::TCSANOW, &before)?;
    output::bytes(true, b"\n");
    read.map(|_| line)
}
