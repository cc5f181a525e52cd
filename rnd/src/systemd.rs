//! What the daemon and its service manager tell each other (sd_notify(3)). Without one, nothing happens.

use std::{
    env,
    fs::{self, File, Metadata},
    io::{self, IoSlice},
    os::{
        fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
        unix::{
            ffi::OsStrExt,
            fs::MetadataExt,
            net::{UnixDatagram, UnixListener},
        },
    },
    path::Path,
    process::Stdio,
    time::Duration,
};

use anyhow::{Result, bail};
use nix::{
    errno::Errno,
    libc,
    sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg},
};
use sd_notify::NotifyState;
use tokio::{process::Command, time::timeout};

const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// The name of our sockets in the file descriptor store.
const KEPT: &str = "api";

/// How long systemd may take to say its state.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// How often systemd is asked for more time, and for how much.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);
const EXTEND_MICROS: u32 = 90_000_000;

/// Sends one message. `sd_notify` takes every address for a path, so abstract ones (`@name`) are served here.
fn notify(states: &[NotifyState<'_>], fds: &[BorrowedFd<'_>]) -> io::Result<()> {
    let address = env::var_os(NOTIFY_SOCKET).unwrap_or_default();
    let Some(name) = address.as_bytes().strip_prefix(b"@") else {
        return sd_notify::notify_with_fds(states, fds);
    };
    let text: String = states.iter().map(|state| format!("{state}\n")).collect();
    let fds: Vec<_> = fds.iter().map(AsRawFd::as_raw_fd).collect();
    let (socket, to) = (UnixDatagram::unbound()?, UnixAddr::new_abstract(name)?);
    let (text, rights) = ([IoSlice::new(text.as_bytes())], [ControlMessage::ScmRights(&fds)]);
    sendmsg(socket.as_raw_fd(), &text, &rights, MsgFlags::MSG_NOSIGNAL, Some(&to))?;
    Ok(())
}

/// Lets `systemctl start` return, and the units after this one begin.
pub fn notify_ready() {
    if let Err(error) = notify(&[NotifyState::Ready], &[]) {
        tracing::warn!(%error, "cannot tell systemd that the daemon is ready");
    }
}

/// Whether the daemon's SIGTERM is part of a shutdown. systemd sends the same signal for `stop`, `restart` and `reboot`.
pub async fn is_shutting_down() -> bool {
    // systemd sets this for its services.
    if env::var_os("INVOCATION_ID").is_none() {
        return false;
    }
    let mut command = Command::new("systemctl");
    command.arg("is-system-running").env_remove(NOTIFY_SOCKET).stdin(Stdio::null()).kill_on_drop(true);
    match timeout(QUERY_TIMEOUT, command.output()).await.unwrap_or_else(|late| Err(late.into())) {
        Ok(answer) => answer.stdout.trim_ascii() == b"stopping",
        Err(error) => {
            tracing::warn!(%error, "cannot ask systemd whether the machine goes down; assuming that it does not");
            false
        }
    }
}

/// Grace periods may be longer than the time that systemd gives a service to stop.
pub async fn extend_stop_timeout() -> ! {
    loop {
        if let Err(error) = notify(&[NotifyState::ExtendTimeoutUsec(EXTEND_MICROS)], &[]) {
            tracing::warn!(%error, "cannot ask systemd for more time");
        }
        tokio::time::sleep(EXTEND_INTERVAL).await;
    }
}

/// The API's unix sockets, which systemd's file descriptor store keeps open while the daemon is replaced, for
/// clients and for containers that have one mounted.
#[derive(Debug, Default)]
pub struct KeptSockets {
    /// Those of the daemon before this one that nobody has taken yet.
    left: Vec<UnixListener>,
    /// Those of a socket unit.
    activated: Vec<OwnedFd>,
}

impl KeptSockets {
    /// To be called once, and before any process is started, which would inherit them.
    pub fn inherited() -> Self {
        let mut all = Self::default();
        for (fd, name) in sd_notify::listen_fds_with_names().into_iter().flatten() {
            // SAFETY: the service manager has opened it for this process, and nobody has used it yet.
            let socket = unsafe { OwnedFd::from_raw_fd(fd) };
            match name == KEPT {
                true => all.left.push(socket.into()),
                false => all.activated.push(socket),
            }
        }
        all
    }

    /// The sockets of a socket unit for hosts `fd://NUMBER`, where no number means all. The others are left to [`Self::take`].
    ///
    /// # Errors
    /// There is none for one of the hosts.
    pub fn activated(&mut self, numbers: &[Option<RawFd>]) -> Result<Vec<OwnedFd>> {
        let is = |number: &Option<RawFd>, socket: &OwnedFd| number.is_none_or(|fd| fd == socket.as_raw_fd());
        if let Some(number) = numbers.iter().find(|number| !self.activated.iter().any(|s| is(number, s))) {
            bail!(
                "host fd://{}: no sockets found via socket activation: start rnd by a socket unit of systemd, or \
                 use unix://PATH",
                number.map(|fd| fd.to_string()).unwrap_or_default()
            );
        }
        let (wanted, others): (Vec<_>, Vec<_>) =
            self.activated.drain(..).partition(|socket| numbers.iter().any(|number| is(number, socket)));
        self.left.extend(others.into_iter().map(UnixListener::from));
        Ok(wanted)
    }

    /// Whether there is a service manager to keep them.
    pub fn are_kept() -> bool {
        env::var_os(NOTIFY_SOCKET).is_some()
    }

    /// The socket at this path, if the daemon before this one has listened on it. Files are compared, not paths: `/var/run` is `/run`,
    /// and somebody else may have put a socket of their own there.
    pub fn take(&mut self, path: &Path) -> Option<UnixListener> {
        let there = fs::symlink_metadata(path).ok()?;
        let is_it = |socket: &UnixListener| {
            file_of(socket).is_ok_and(|file| (file.dev(), file.ino()) == (there.dev(), there.ino()))
        };
        let at = self.left.iter().position(is_it)?;
        Some(self.left.swap_remove(at))
    }

    /// Has these kept for the next daemon, and no others any more.
    ///
    /// # Errors
    /// The service manager cannot be told.
    pub fn keep(&mut self, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        self.left.clear();
        let name = NotifyState::FdName(KEPT);
        notify(&[NotifyState::FdStoreRemove, name.clone()], &[])?;
        notify(&[NotifyState::FdStore, name], sockets)
    }
}

/// The file that a socket was bound to, even if its path now leads elsewhere.
fn file_of(socket: &UnixListener) -> io::Result<Metadata> {
    // SAFETY: this request (SIOCUNIXFILE, linux/un.h) has no argument.
    let file = Errno::result(unsafe { libc::ioctl(socket.as_raw_fd(), 0x89e0) })?;
    // SAFETY: the kernel has just opened this descriptor for us.
    File::from(unsafe { OwnedFd::from_raw_fd(file) }).metadata()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{
        io::IoSliceMut,
        os::{
            fd::AsFd,
            linux::net::SocketAddrExt,
            unix::{
                fs::symlink,
                net::{SocketAddr, UnixStream},
            },
        },
    };

    use nix::{
        cmsg_space,
        sys::socket::{ControlMessageOwned, recvmsg},
    };

    use super::*;

    /// The message and the sockets that the service manager has received.
    fn receive(manager: &UnixDatagram) -> (String, Vec<UnixListener>) {
        let (mut bytes, mut space) = ([0; 200], cmsg_space!([RawFd; 4]));
        let mut text = [IoSliceMut::new(&mut bytes)];
        let flags = MsgFlags::MSG_DONTWAIT;
        let message = recvmsg::<()>(manager.as_raw_fd(), &mut text, Some(&mut space), flags).unwrap();
        let mut given = Vec::new();
        for control in message.cmsgs().unwrap() {
            if let ControlMessageOwned::ScmRights(fds) = control {
                // SAFETY: the kernel has just created these descriptors for us.
                given.extend(
                    fds.into_iter().map(|fd| UnixListener::from(unsafe { OwnedFd::from_raw_fd(fd) })),
                );
            }
        }
        let count = message.bytes;
        (String::from_utf8_lossy(&bytes[..count]).into_owned(), given)
    }

    #[test]
    fn kept_socket_serves_the_next_daemon() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        // The first daemon is this test in another process, which can have an environment of its own.
        if let Some(path) = env::var_os("RN_TEST_SOCKET") {
            let mut kept = KeptSockets::inherited();
            let socket = UnixListener::bind(&path).unwrap();
            assert!(KeptSockets::are_kept() && kept.take(path.as_ref()).is_none());
            return kept.keep(&[socket.as_fd()]).unwrap();
        }
        let dir = tempfile::tempdir().unwrap();
        // The cluster test of readiness has a path.
        let (path, name) = (dir.path().join("api.sock"), dir.path().display().to_string());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        let mut first = std::process::Command::new(env::current_exe().unwrap());
        first.arg("kept_socket_serves_the_next_daemon").env(NOTIFY_SOCKET, format!("@{name}"));
        assert!(first.env("RN_TEST_SOCKET", &path).output().unwrap().status.success());

        assert_eq!(receive(&manager).0, "FDSTOREREMOVE=1\nFDNAME=api\n");
        let (message, left) = receive(&manager);
        assert_eq!((message.as_str(), left.len()), ("FDSTORE=1\nFDNAME=api\n", 1));
        let client = UnixStream::connect(&path);
        assert!(client.is_ok(), "who asks meanwhile waits");
        let mut next = KeptSockets { left, ..KeptSockets::default() };
        assert!(next.take(&dir.path().join("other.sock")).is_none());
        assert!(next.take(&path).unwrap().accept().is_ok());
    }

    #[test]
    fn kept_socket_is_known_by_its_file() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let (run, alias) = (dir.path().join("run"), dir.path().join("alias"));
        fs::create_dir(&run).unwrap();
        symlink(&run, &alias).unwrap();
        let path = run.join("api.sock");
        let mut kept =
            KeptSockets { left: vec![UnixListener::bind(&path).unwrap()], ..KeptSockets::default() };
        let taken = kept.take(&alias.join("api.sock")).expect("the directory has two names");

        kept.left.push(taken);
        fs::remove_file(&path).unwrap();
        assert!(kept.take(&path).is_none(), "nobody can connect to it");
        let _other = UnixListener::bind(&path).unwrap();
        assert!(kept.take(&path).is_none(), "another daemon listens there");
    }
}
