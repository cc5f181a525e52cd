//! The program `rn-shim`, held in memory, and the commands that it is run with.

use std::{
    ffi::CString,
    fs::File,
    io,
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, SealFlag, fcntl},
};

use shim_wire::{EXIT_FILE, ExitStatus};
use tokio::{io::AsyncWriteExt, process::Command};

use crate::{ContainerFile, ContainerState, Result, RuntimeError};

const SEAL_TRIES: usize = 20;

/// A sealed in-memory copy of `rn-shim`, made when the daemon starts and used for all shims.
///
/// It is sealed because root in a container can reach the program that enters the container (`/proc/self/exe`). If root
/// could write to it, the next container would run the changed program with full access to the host (CVE-2019-5736). It is
/// in memory so that an upgrade can replace the file at any time.
#[derive(Debug, Clone)]
pub struct ShimBinary {
    path: PathBuf,
    _memory: Arc<OwnedFd>,
}

impl ShimBinary {
    /// Copies the program into memory.
    pub fn open(program: &Path) -> Result<Self> {
        let sealed = || -> io::Result<OwnedFd> {
            let name = CString::new("rn-shim")?;
            let flags = libc::MFD_CLOEXEC | libc::MFD_ALLOW_SEALING;
            // SAFETY: the name is NUL-terminated.
            let fd = Errno::result(unsafe { libc::memfd_create(name.as_ptr(), flags) })?;
            // SAFETY: the kernel has just made this descriptor for us.
            let mut memory = File::from(unsafe { OwnedFd::from_raw_fd(fd) });
            io::copy(&mut File::open(program)?, &mut memory)?;
            let seals = SealFlag::F_SEAL_WRITE
                | SealFlag::F_SEAL_GROW
                | SealFlag::F_SEAL_SHRINK
                | SealFlag::F_SEAL_SEAL;
            // The kernel refuses while it holds on to a page, as it does to reclaim or move it. Each try waits for that.
            let mut tries = (0..SEAL_TRIES).map(|_| fcntl(&memory, FcntlArg::F_ADD_SEALS(seals)));
            tries.find(|sealed| *sealed != Err(Errno::EBUSY)).unwrap_or(Err(Errno::EBUSY))?;
            Ok(memory.into())
        };
        let memory = sealed().map_err(RuntimeError::io("load the shim", program))?;
        // The child resolves this path between fork and exec, while the descriptor is still open.
        let path = PathBuf::from(format!("/proc/self/fd/{}", memory.as_raw_fd()));
        Ok(Self { path, _memory: Arc::new(memory) })
    }

    /// The path to execute.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Starts a shim that creates the container in a directory and then watches over it; returns once the container is
    /// created. `files` are its secrets and configs, which are never written to disk.
    pub async fn run(&self, dir: &Path, files: &[ContainerFile]) -> Result<()> {
        let failed = || RuntimeError::io("run", self.path());
        let mut command = self.command("run");
        command.arg(dir).stdout(Stdio::piped()).stderr(Stdio::piped());
        if !files.is_empty() {
            command.stdin(Stdio::piped());
        }
        let mut shim = command.spawn().map_err(failed())?;
        let mut stdin = shim.stdin.take();
        let give = async {
            if let Some(stdin) = &mut stdin {
                for file in files {
                    // If the shim has already ended, its output says why.
                    if stdin.write_all(&file.data.0).await.is_err() {
                        break;
                    }
                }
            }
            drop(stdin);
        };
        let (output, ()) = tokio::join!(shim.wait_with_output(), give);
        let output = output.map_err(failed())?;
        if output.stdout.starts_with(shim_wire::CREATED.as_bytes()) {
            return Ok(());
        }
        if let Ok(error) = serde_json::from_slice(&output.stdout) {
            return Err(RuntimeError::Program(error));
        }
        let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        Err(RuntimeError::Create(match reason.is_empty() {
            true => "the container's shim died without an error message".to_owned(),
            false => reason,
        }))
    }

    /// Kills and cleans up what is left of a container without a shim.
    pub async fn reap(&self, dir: &Path) {
        if dir.join(shim_wire::SPEC_FILE).exists() {
            let _ = self.command("reap").arg(dir).output().await;
        }
    }

    /// The final state of a container whose shim is gone.
    pub async fn ended(&self, dir: &Path) -> ContainerState {
        if exit_status(dir).is_none() {
            self.reap(dir).await;
        }
        ContainerState::Exited(exit_status(dir).unwrap_or_else(|| ExitStatus {
            code: 137,
            error: "its exit status is lost".to_owned(),
            ..ExitStatus::default()
        }))
    }

    /// The program with a subcommand.
    pub fn command(&self, verb: &str) -> Command {
        let mut command = Command::new(self.path());
        // libcontainer must not see the socket on which systemd listens to the daemon.
        command.arg0("rn-shim").arg(verb).env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
        command
    }
}

/// The exit status, from the container's directory.
fn exit_status(dir: &Path) -> Option<ExitStatus> {
    // A damaged file counts as missing; the caller reports the container as lost.
    durable::load_as(&dir.join(EXIT_FILE), |text| serde_json::from_slice(text)).ok()?
}
