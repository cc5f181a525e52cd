//! This terminal, and copying data between it and a program behind the daemon.

use std::os::fd::AsFd;

use docker_api::container::{detach_keys::DetachKeys, frames::Output};
use nix::sys::termios::{self, SetArg, Termios};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    signal::unix::{SignalKind, signal},
};

use crate::{
    api::{Client, Pieces},
    exit::Failure,
    output,
};

/// The object whose terminal is resized: `containers` or `exec`, and its id.
#[derive(Debug, Clone)]
pub struct Sized(pub &'static str, pub String);

/// How copying ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The program's output has ended.
    Output,
    /// The user detached.
    Detached,
}

/// Prints the output of a program until it ends.
///
/// # Errors
/// The connection is lost.
pub async fn show<R: AsyncRead + Unpin>(mut pieces: Pieces<R>) -> Result<(), Failure> {
    while let Some((output, data)) = pieces.next().await? {
        // Writing may block; signals must be forwarded meanwhile.
        let _ = tokio::task::spawn_blocking(move || output::bytes(output == Output::Stderr, &data)).await;
    }
    Ok(())
}

/// Sends standard input to a program until it ends, or until the user types `keys`. Returns only in the latter case.
pub async fn feed(mut input: impl AsyncWrite + Unpin, mut keys: Option<DetachKeys>) {
    let mut stdin = tokio::io::stdin();
    let mut data = vec![0; 32 * 1024];
    while let Ok(n @ 1..) = stdin.read(&mut data).await {
        let typed = data.get(..n).unwrap_or_default();
        let (passed, detach) = match &mut keys {
            Some(keys) => keys.pass(typed),
            None => (typed.to_vec(), false),
        };
        // The program may have closed its input but still produce output.
        let written = input.write_all(&passed).await;
        if detach {
            return;
        }
        if written.is_err() || input.flush().await.is_err() {
            break;
        }
    }
    let _ = input.shutdown().await;
    // Keep the connection open, because output still arrives on it.
    let _input = input;
    std::future::pending::<()>().await;
}

/// Copies in both directions. If the program has a terminal and reads input, it controls this terminal meanwhile.
///
/// # Errors
/// The connection is lost.
pub async fn carry<R, W>(
    pieces: Pieces<R>,
    input: Option<W>,
    keys: Option<DetachKeys>,
) -> Result<Ended, Failure>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let fed = async {
        match input {
            Some(input) => feed(input, keys).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        shown = show(pieces) => shown.map(|()| Ended::Output),
        () = fed => Ok(Ended::Detached),
    }
}

/// Sends the size of this terminal to the daemon, now and whenever it changes, until the future is dropped. The program must
/// have started, and the size that it was created with may be outdated by then.
pub async fn follow_size(rn: Client, of: Sized) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    loop {
        let (rows, cols) = window();
        if rows > 0 && cols > 0 {
            let resize = rn.post(&[of.0, &of.1, "resize"]).query("h", rows).query("w", cols);
            // The program may have ended meanwhile.
            let _ = resize.done().await;
        }
        if changes.recv().await.is_none() {
            return;
        }
    }
}

nix::ioctl_read_bad!(get_window_size, nix::libc::TIOCGWINSZ, nix::libc::winsize);

/// Rows and columns of the terminal; zeros without one.
pub fn window() -> (u16, u16) {
    let mut size = nix::libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: TIOCGWINSZ writes one `winsize` to the pointer, which is valid for the call.
    match unsafe { get_window_size(nix::libc::STDOUT_FILENO, &raw mut size) } {
        Ok(_) => (size.ws_row, size.ws_col),
        Err(_) => (0, 0),
    }
}

/// The same in the API's format; empty without a terminal.
pub fn console_size(tty: bool) -> Vec<u16> {
    match window() {
        (rows @ 1.., cols @ 1..) if tty => vec![rows, cols],
        _ => Vec::new(),
    }
}

/// Keeps the terminal in raw mode as long as it lives.
pub struct RawMode(Termios);

impl RawMode {
    /// Switches to raw mode; `None` if standard input is not a terminal.
    pub fn enter() -> Option<Self> {
        let stdin = std::io::stdin();
        let before = termios::tcgetattr(stdin.as_fd()).ok()?;
        let mut raw = before.clone();
        termios::cfmakeraw(&mut raw);
        termios::tcsetattr(stdin.as_fd(), SetArg::TCSANOW, &raw).ok()?;
        Some(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = termios::tcsetattr(std::io::stdin().as_fd(), SetArg::TCSANOW, &self.0);
    }
}
