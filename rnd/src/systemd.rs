//! Sockets in the file system that outlive the daemon: the service manager keeps them while it is replaced (systemd's file descriptor
//! store). A container that has one of them mounted would else knock at a socket that nobody listens on any more.

use std::{
    env,
    fs::{self, File, Metadata},
    io::{self, IoSlice},
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
        unix::{
            fs::MetadataExt,
            net::{UnixDatagram, UnixListener},
        },
    },
    path::Path,
};

use nix::{
    errno::Errno,
    libc,
    sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg},
};

/// The first descriptor that a service manager hands over (sd_listen_fds(3)).
const FIRST: RawFd = 3;

/// What they are called there.
const NAME: &str = "api";

/// What is kept, and by whom.
#[derive(Debug)]
pub struct KeptSockets {
    /// Where the service manager listens; none = nobody keeps anything.
    manager: Option<String>,
    /// Those of the daemon before this one that nobody has taken yet.
    left: Vec<UnixListener>,
}

impl KeptSockets {
    /// What the daemon before this one has left. To be asked for once, and before any process is started, which would have them too.
    pub fn inherited() -> Self {
        let number = |name: &str| env::var(name).ok()?.parse::<u32>().ok();
        let is_ours = number("LISTEN_PID") == Some(std::process::id());
        let count = number("LISTEN_FDS").filter(|_| is_ours).and_then(|count| RawFd::try_from(count).ok());
        let all = FIRST..FIRST.saturating_add(count.unwrap_or_default());
        // SAFETY: the service manager has opened them for this process, and nobody has used them yet.
        let all = all.map(|fd| unsafe { OwnedFd::from_raw_fd(fd) });
        // A copy is closed in processes that are started.
        let left = all.filter_map(|fd| fd.try_clone().ok()).map(UnixListener::from).collect();
        Self { manager: env::var("NOTIFY_SOCKET").ok(), left }
    }

    /// Whether somebody keeps them.
    pub fn are_kept(&self) -> bool {
        self.manager.is_some()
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
    pub fn keep(&mut self, sockets: &[RawFd]) -> io::Result<()> {
        self.left.clear();
        let Some(manager) = &self.manager else { return Ok(()) };
        tell(manager, &format!("FDSTOREREMOVE=1\nFDNAME={NAME}"), &[])?;
        tell(manager, &format!("FDSTORE=1\nFDNAME={NAME}"), &[ControlMessage::ScmRights(sockets)])
    }
}

/// The file that a socket was bound to, even if its path now leads elsewhere.
fn file_of(socket: &UnixListener) -> io::Result<Metadata> {
    // SAFETY: this request (SIOCUNIXFILE, linux/un.h) has no argument.
    let file = Errno::result(unsafe { libc::ioctl(socket.as_raw_fd(), 0x89e0) })?;
    // SAFETY: the kernel has just opened this descriptor for us.
    File::from(unsafe { OwnedFd::from_raw_fd(file) }).metadata()
}

/// Tells a service manager something (sd_notify(3)).
pub fn tell(manager: &str, text: &str, control: &[ControlMessage<'_>]) -> io::Result<()> {
    let addr = match manager.strip_prefix('@') {
        Some(name) => UnixAddr::new_abstract(name.as_bytes())?,
        None => UnixAddr::new(manager)?,
    };
    let socket = UnixDatagram::unbound()?;
    let text = [IoSlice::new(text.as_bytes())];
    sendmsg(socket.as_raw_fd(), &text, control, MsgFlags::MSG_NOSIGNAL, Some(&addr))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{
        io::IoSliceMut,
        os::unix::{fs::symlink, net::UnixStream},
    };

    use nix::{
        cmsg_space,
        sys::socket::{ControlMessageOwned, recvmsg},
    };

    use super::*;

    /// The message and the sockets that the service manager has received.
    fn heard(manager: &UnixDatagram) -> (String, Vec<UnixListener>) {
        let (mut bytes, mut space) = ([0; 200], cmsg_space!([RawFd; 4]));
        let mut text = [IoSliceMut::new(&mut bytes)];
        let flags = MsgFlags::empty();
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
    fn the_next_daemon_listens_on_the_same_socket() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let (path, notify) = (dir.path().join("api.sock"), dir.path().join("notify"));
        let manager = UnixDatagram::bind(&notify).unwrap();
        let socket = UnixListener::bind(&path).unwrap();
        let mut kept = KeptSockets { manager: notify.to_str().map(str::to_owned), left: Vec::new() };
        assert!(kept.are_kept() && kept.take(&path).is_none());
        kept.keep(&[socket.as_raw_fd()]).unwrap();
        drop(socket);

        assert_eq!(heard(&manager).0, "FDSTOREREMOVE=1\nFDNAME=api");
        let (said, left) = heard(&manager);
        assert_eq!((said.as_str(), left.len()), ("FDSTORE=1\nFDNAME=api", 1));
        let client = UnixStream::connect(&path);
        assert!(client.is_ok(), "who asks meanwhile waits");
        let mut next = KeptSockets { manager: None, left };
        assert!(next.take(&dir.path().join("other.sock")).is_none());
        assert!(next.take(&path).unwrap().accept().is_ok());
    }

    #[test]
    fn a_socket_is_known_by_its_file() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let (run, alias) = (dir.path().join("run"), dir.path().join("alias"));
        fs::create_dir(&run).unwrap();
        symlink(&run, &alias).unwrap();
        let path = run.join("api.sock");
        let mut kept = KeptSockets { manager: None, left: vec![UnixListener::bind(&path).unwrap()] };
        let taken = kept.take(&alias.join("api.sock")).expect("the directory has two names");

        kept.left.push(taken);
        fs::remove_file(&path).unwrap();
        assert!(kept.take(&path).is_none(), "nobody can connect to it");
        let _other = UnixListener::bind(&path).unwrap();
        assert!(kept.take(&path).is_none(), "another daemon listens there");
    }
}
