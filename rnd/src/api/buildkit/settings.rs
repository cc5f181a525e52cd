//! The files with which a `buildkitd` in a container builds as dockerd's would. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    path::Path,
};

use serde_json::json;

/// Where `buildkitd` has its socket, on a machine as in its image. The files are there too.
pub const RUN_DIR: &str = "/run/buildkit";
pub const CONFIG: &str = "buildkitd.toml";
pub const AUTHORITIES: &str = "authorities.pem";
const CNI_CONFIG: &str = "cni.json";
const CNI_PLUGIN: &str = "rn-cni";

/// By their paths in [`RUN_DIR`].
pub type Files = BTreeMap<String, Vec<u8>>;

#[derive(Default)]
pub struct Settings {
    pub mirrors: Vec<String>,
    pub insecure: Vec<String>,
    /// The machine's, in PEM.
    pub authorities: String,
    /// What `certs.d` has for each registry, by the files' names.
    pub certificates: BTreeMap<String, Files>,
    /// The API's socket, if steps are to run on the default bridge.
    pub cni_host: Option<String>,
}

impl Settings {
    pub fn files(&self) -> Files {
        let mut files = Files::from([
            (CONFIG.to_owned(), self.config().into_bytes()),
            (AUTHORITIES.to_owned(), self.authorities.clone().into_bytes()),
        ]);
        for (registry, of_registry) in &self.certificates {
            files.extend(
                of_registry.iter().map(|(name, pem)| (certificate_path(registry, name), pem.clone())),
            );
        }
        if let Some(host) = &self.cni_host {
            let config = json!({"cniVersion": "1.0.0", "name": "buildkit", "type": CNI_PLUGIN, "network": "bridge", "host": host});
            files.insert(CNI_CONFIG.to_owned(), config.to_string().into_bytes());
        }
        files
    }

    /// Strings and lists of JSON are those of TOML too.
    fn config(&self) -> String {
        let mut text = String::new();
        if self.cni_host.is_some() {
            let _ = write!(
                text,
                "[worker.oci]\nnetworkMode = \"cni\"\ncniConfigPath = \"{RUN_DIR}/{CNI_CONFIG}\"\ncniBinaryPath = \"{RUN_DIR}\"\n"
            );
        }
        let plain = self.mirrors.iter().filter(|url| url.starts_with("http:"));
        // BuildKit knows no ranges of addresses.
        let insecure = self.insecure.iter().chain(plain).map(|url| without_scheme(url));
        let insecure: BTreeSet<&str> =
            insecure.filter(|host| !host.contains('/') && *host != "docker.io").collect();
        let with_files = self.certificates.keys().map(String::as_str);
        for registry in BTreeSet::from_iter(with_files.chain(insecure.clone()).chain(["docker.io"])) {
            let _ = writeln!(text, "[registry.{}]", json!(registry));
            if registry == "docker.io" {
                let _ = writeln!(
                    text,
                    "mirrors = {}",
                    json!(Vec::from_iter(self.mirrors.iter().map(|url| without_scheme(url))))
                );
            }
            if insecure.contains(registry) {
                text.push_str("http = true\ninsecure = true\n");
            } else if let Some(files) = self.certificates.get(registry) {
                text.push_str(&certificate_lines(registry, files));
            }
        }
        text
    }
}

fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/')
}

fn certificate_path(registry: &str, name: &str) -> String {
    format!("certs.d/{registry}/{name}")
}

fn certificate_lines(registry: &str, files: &Files) -> String {
    let path = |name: &str| json!(format!("{RUN_DIR}/{}", certificate_path(registry, name)));
    let authorities = files.keys().filter(|name| name.ends_with(".crt")).map(|name| path(name));
    let pairs = files.keys().filter_map(|name| {
        let key = format!("{}.key", name.strip_suffix(".cert")?);
        files.contains_key(&key).then(|| format!("{{cert = {}, key = {}}}", path(name), path(&key)))
    });
    format!("ca = {}\nkeypair = [{}]\n", json!(Vec::from_iter(authorities)), Vec::from_iter(pairs).join(", "))
}

/// The CNI plugins. Ours needs the machine's libraries, so it runs in the root of the daemon, which reaches a step's namespace through
/// that of `buildkitd`. It also brings the loopback device up.
pub fn plugins(daemon_pid: u32, rn_cni: &Path) -> Files {
    let program = rn_cni.display().to_string().replace('\'', r"'\''");
    let ours = format!(
        "#!/bin/sh\nCNI_NETNS=/proc/$PPID/root$CNI_NETNS exec chroot /proc/{daemon_pid}/root '{program}'\n"
    );
    let loopback = "#!/bin/sh\necho '{\"cniVersion\": \"0.3.1\"}'\n";
    Files::from([(CNI_PLUGIN.to_owned(), ours.into_bytes()), ("loopback".to_owned(), loopback.into())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_has_one_table_for_each_registry() {
        let files =
            |names: &[&str]| Files::from_iter(names.iter().map(|name| ((*name).to_owned(), Vec::new())));
        let settings = Settings {
            mirrors: vec!["http://near:5000/".into()],
            insecure: vec!["10.0.0.0/8".into()],
            certificates: [
                ("docker.io".into(), files(&["ca.crt"])),
                ("own".into(), files(&["a.cert", "a.key", "b.cert"])),
            ]
            .into(),
            ..Settings::default()
        };
        let expected = r#"[registry."docker.io"]
mirrors = ["near:5000"]
ca = ["/run/buildkit/certs.d/docker.io/ca.crt"]
keypair = []
[registry."near:5000"]
http = true
insecure = true
[registry."own"]
ca = []
keypair = [{cert = "/run/buildkit/certs.d/own/a.cert", key = "/run/buildkit/certs.d/own/a.key"}]
"#;
        assert_eq!(settings.config(), expected);
    }
}
