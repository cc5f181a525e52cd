//! Finds plugins by their sockets and description files, in Docker's directories and the daemon's own.

use std::{
    collections::BTreeSet,
    fmt, fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use tls_client::TlsFiles;

use crate::PluginError;

/// Docker's directory for sockets.
pub const SOCKETS: &str = "/run/docker/plugins";
/// Docker's directories for description files.
const FILES: [&str; 2] = ["/etc/docker/plugins", "/usr/lib/docker/plugins"];

/// Address of a plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// A unix socket.
    Unix(PathBuf),
    Managed(ManagedAddress),
    /// A TCP address: `host:port`.
    Tcp(String),
    /// The same with TLS.
    Tls(String, TlsFiles),
}

/// A plugin in a container of the daemon's. It may still be starting, and it sees other paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ManagedAddress {
    /// In the directory that the plugin sees as [`SOCKETS`].
    pub socket: PathBuf,
    /// The directory for its mounts: as it sees it, and on the machine.
    pub propagated_mount: Option<(PathBuf, PathBuf)>,
}

impl Address {
    /// Where a path that the plugin names is on the machine. The rest of a managed plugin's files is not there.
    pub(crate) fn on_machine(&self, path: PathBuf) -> Option<PathBuf> {
        let Self::Managed(managed) = self else { return Some(path) };
        let (inside, outside) = managed.propagated_mount.as_ref()?;
        Some(outside.join(path.strip_prefix(inside).ok()?))
    }
}

/// Directories to search, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directories {
    /// For sockets: `NAME.sock` or `NAME/NAME.sock`.
    pub sockets: Vec<PathBuf>,
    /// For description files: `NAME.spec` (an address), `NAME.json` (with `Addr`), or the same in `NAME/`.
    pub files: Vec<PathBuf>,
}

impl Directories {
    /// The daemon's own directories first, then Docker's.
    pub fn of(data_root: &Path, exec_root: &Path) -> Self {
        Self {
            sockets: vec![exec_root.join("plugins"), SOCKETS.into()],
            files: [data_root.join("plugins")].into_iter().chain(FILES.map(PathBuf::from)).collect(),
        }
    }

    /// Makes a managed plugin known under a name, also for the daemon's next start, or no longer. Blocks.
    ///
    /// # Errors
    /// The disk's.
    pub fn register(&self, name: &str, address: Option<&ManagedAddress>) -> io::Result<()> {
        let dir = self.files.first().ok_or(io::ErrorKind::NotFound)?;
        let path = dir.join(format!("{name}.json"));
        let Some(address) = address else { return durable::remove(&path) };
        fs::create_dir_all(dir)?;
        let text = serde_json::json!({ "Addr": "", "Managed": address }).to_string();
        durable::replace(&path, text.as_bytes(), durable::PRIVATE)
    }

    /// The names of all plugins.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        let entries = self.sockets.iter().chain(&self.files).flat_map(fs::read_dir).flatten().flatten();
        let name = |entry: fs::DirEntry| {
            let file = entry.file_name().into_string().ok()?;
            let stem = [".sock", ".spec", ".json"].iter().find_map(|end| file.strip_suffix(end));
            Some(stem.unwrap_or(&file).to_owned())
        };
        entries.filter_map(name).filter(|name| matches!(self.find(name), Ok(Some(_)))).collect()
    }

    /// The address of a plugin, if it exists.
    pub(crate) fn find(&self, name: &str) -> Result<Option<Address>, PluginError> {
        let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || !name.chars().all(good) {
            return Ok(None);
        }
        let places = |dir: &PathBuf, end: &str| {
            [dir.join(format!("{name}.{end}")), dir.join(name).join(format!("{name}.{end}"))]
        };
        let socket = self.sockets.iter().flat_map(|dir| places(dir, "sock")).find(|path| path.exists());
        if let Some(path) = socket {
            return Ok(Some(Address::Unix(path)));
        }
        for path in
            self.files.iter().flat_map(|dir| places(dir, "spec").into_iter().chain(places(dir, "json")))
        {
            let failed = |reason| PluginError::File { plugin: name.to_owned(), path: path.clone(), reason };
            match fs::read_to_string(&path) {
                Ok(text) => return address(&path, &text).map(Some).map_err(failed),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(failed(error.to_string())),
            }
        }
        Ok(None)
    }
}

impl fmt::Display for Directories {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<String> =
            self.sockets.iter().chain(&self.files).map(|dir| dir.display().to_string()).collect();
        f.write_str(&all.join(", "))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct File {
    addr: String,
    #[serde(default, rename = "TLSConfig")]
    tls: Option<TlsConfig>,
    managed: Option<ManagedAddress>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct TlsConfig {
    insecure_skip_verify: bool,
    #[serde(rename = "CAFile")]
    ca_file: String,
    cert_file: String,
    key_file: String,
}

impl From<TlsConfig> for TlsFiles {
    /// As in Docker, any certificate will do if these settings name no CA.
    fn from(config: TlsConfig) -> Self {
        let file = |path: String| (!path.is_empty()).then(|| PathBuf::from(path));
        Self {
            skip_verify: config.insecure_skip_verify || config.ca_file.is_empty(),
            ca: file(config.ca_file),
            own: file(config.cert_file).zip(file(config.key_file)),
        }
    }
}

/// Parses a description file.
fn address(path: &Path, text: &str) -> Result<Address, String> {
    let File { addr, tls, managed } = match path.extension().is_some_and(|end| end == "json") {
        false => File { addr: text.trim().to_owned(), tls: None, managed: None },
        true => go_json::from_slice(text).map_err(|e| e.to_string())?,
    };
    if let Some(managed) = managed {
        return Ok(Address::Managed(managed));
    }
    let with_port = |host: &str, usual: u16| match host.contains(':') && !host.ends_with(']') {
        true => host.to_owned(),
        false => format!("{host}:{usual}"),
    };
    match addr.trim_end_matches('/').split_once("://") {
        Some(("unix", path)) if path.starts_with('/') => Ok(Address::Unix(path.into())),
        // Only the scheme turns TLS on, as in Docker.
        Some(("tcp", host)) if host.contains(':') => Ok(Address::Tcp(host.to_owned())),
        Some(("http", host)) if !host.is_empty() => Ok(Address::Tcp(with_port(host, 80))),
        Some(("https", host)) if !host.is_empty() => {
            Ok(Address::Tls(with_port(host, 443), tls.map(Into::into).unwrap_or_default()))
        }
        _ => Err(format!(
            "{addr:?} is not an address: write unix:///path, tcp://host:port or https://host:port"
        )),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn a_plugin_is_found_where_docker_looks_for_it() {
        let dir = tempfile::tempdir().unwrap();
        let (data, exec) = (dir.path().join("data"), dir.path().join("exec"));
        let mut all = Directories::of(&data, &exec);
        // Ignore the plugins that are installed on this machine.
        all.sockets.truncate(1);
        all.files.truncate(1);
        for path in [exec.join("plugins/two"), data.join("plugins/five")] {
            fs::create_dir_all(path).unwrap();
        }
        for (file, text) in [
            (exec.join("plugins/one.sock"), ""),
            (exec.join("plugins/two/two.sock"), ""),
            (data.join("plugins/one.spec"), "unix:///later"),
            (data.join("plugins/three.spec"), "unix:///run/three.sock\n"),
            (data.join("plugins/four.json"), r#"{"Name":"four","Addr":"tcp://127.0.0.1:9000"}"#),
            (data.join("plugins/five/five.spec"), "tcp://[::1]:9000"),
            (data.join("plugins/six.json"), r#"{"Addr":"https://a:1","TLSConfig":{"CAFile":"x"}}"#),
            (data.join("plugins/seven.spec"), "somewhere"),
        ] {
            fs::write(file, text).unwrap();
        }
        let unix = |path: PathBuf| Ok(Some(Address::Unix(path)));
        assert_eq!(all.find("one"), unix(exec.join("plugins/one.sock")), "a socket comes first");
        assert_eq!(all.find("two"), unix(exec.join("plugins/two/two.sock")));
        assert_eq!(all.find("three"), unix("/run/three.sock".into()));
        assert_eq!(all.find("four"), Ok(Some(Address::Tcp("127.0.0.1:9000".into()))));
        assert_eq!(all.find("five"), Ok(Some(Address::Tcp("[::1]:9000".into()))));
        for name in ["eight", "", "../one", "a/b", ".one"] {
            assert_eq!(all.find(name), Ok(None), "{name}");
        }
        assert_eq!(Vec::from_iter(all.names()), ["five", "four", "one", "six", "three", "two"]);
        let tls = TlsFiles { ca: Some("x".into()), ..TlsFiles::default() };
        assert_eq!(all.find("six"), Ok(Some(Address::Tls("a:1".into(), tls))));
        assert!(all.find("seven").unwrap_err().to_string().contains("seven.spec"));
    }
}
