//! Log plugins: they read a container's lines from a FIFO, as protobuf messages with their lengths.

use std::{
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use nix::sys::stat::Mode;
use prost::Message;
use serde_json::{Value, json};
use tokio::{
    io::AsyncWriteExt,
    net::unix::pipe::{OpenOptions, Sender},
    time::{sleep, timeout},
};

use crate::{Address, CallError, Plugin, PluginError, SOCKETS};

const START: &str = "LogDriver.StartLogging";
/// How long a plugin may take to open the FIFO, and to read the last lines.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

nix::ioctl_read_bad!(unread_bytes, nix::libc::FIONREAD, nix::libc::c_int);

#[derive(Message)]
pub struct LogEntry {
    /// `stdout` or `stderr`.
    #[prost(string, tag = "1")]
    pub source: String,
    #[prost(int64, tag = "2")]
    pub nanos: i64,
    #[prost(bytes, tag = "3")]
    pub line: Vec<u8>,
    /// It is a part of a long line, which may be the last.
    #[prost(bool, tag = "4")]
    pub partial: bool,
    #[prost(message, optional, tag = "5")]
    pub part: Option<LinePart>,
}

#[derive(Message)]
pub struct LinePart {
    #[prost(bool, tag = "1")]
    pub last: bool,
    /// The same for all parts of a line.
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(uint64, tag = "3")]
    pub ordinal: u64,
}

struct Fifo(PathBuf);

impl Drop for Fifo {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

pub struct LogStream {
    plugin: Plugin,
    /// As the plugin sees it.
    name: PathBuf,
    sender: Sender,
    _fifo: Fifo,
}

impl LogStream {
    pub(crate) async fn open(plugin: Plugin, container: &Value) -> Result<Self, PluginError> {
        let failed = |why: String| plugin.failed(START, CallError::Unreachable(why));
        // Plugins refuse a name that they have had before.
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let file = format!("log-{:.12}-{now}", container["ContainerID"].as_str().unwrap_or_default());
        let (path, name) = match &plugin.address {
            Address::Managed(managed) => {
                (managed.socket.with_file_name(&file), Path::new(SOCKETS).join(&file))
            }
            Address::Unix(socket) => (socket.with_file_name(&file), socket.with_file_name(&file)),
            Address::Tcp(_) | Address::Tls(..) => {
                return Err(failed("a log plugin needs a unix socket".into()));
            }
        };
        nix::unistd::mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)
            .map_err(|error| failed(error.to_string()))?;
        let fifo = Fifo(path);
        // The plugin may answer only once it has opened the FIFO, which waits for this end.
        let opened = async {
            loop {
                match OpenOptions::new().open_sender(&fifo.0) {
                    Ok(sender) => return sender,
                    Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
        };
        let opened = async {
            timeout(READ_TIMEOUT, opened).await.map_err(|_| failed("it does not open the FIFO".into()))
        };
        let request = json!({"File": name, "Info": container});
        let ((), sender) = tokio::try_join!(plugin.notify(START, &request), opened)?;
        Ok(Self { plugin, name, sender, _fifo: fifo })
    }

    /// Waits while the plugin does not read.
    ///
    /// # Errors
    /// It has ended.
    pub async fn send(&mut self, entry: &LogEntry) -> io::Result<()> {
        let message = entry.encode_to_vec();
        let length = u32::try_from(message.len()).map_err(io::Error::other)?;
        self.sender.write_all(&[&length.to_be_bytes()[..], &message].concat()).await
    }

    /// A plugin drops what it has not read when it is told to stop.
    pub async fn close(self) {
        let has_unread = || {
            let mut bytes = 0;
            // SAFETY: the descriptor is open, and the kernel writes one integer.
            unsafe { unread_bytes(self.sender.as_raw_fd(), &raw mut bytes) }.is_ok() && bytes > 0
        };
        let read = async {
            while has_unread() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout(READ_TIMEOUT, read).await;
        drop(self.sender);
        let _ = self.plugin.notify("LogDriver.StopLogging", &json!({"File": self.name})).await;
    }
}
