//! Skips tests that this machine cannot run.
//!
//! A test begins with its needs, and returns if one is not met:
//!
//! ```text
//! if skip::unless(&[Need::Root, Need::Tool { program: "zsh", package: "zsh" }]) {
//!     return;
//! }
//! ```
//!
//! The reason is printed to standard error directly, because the test harness hides the output of tests that pass. It
//! is also appended to the file in `RN_SKIPS`, which `make test` prints at the end. With `RN_REQUIRE=1`, as in CI, a
//! test fails if this machine could meet the need. Needs are checked without the code under test, so its errors never
//! skip a test.

pub mod group;

use std::{
    env,
    fmt::{self, Display, Formatter},
    fs::{self, OpenOptions},
    io::Write,
    path::{Path, PathBuf},
    process::Command,
};

/// Numbers of capabilities, from linux/capability.h.
const CAP_SYS_ADMIN: u32 = 21;
const CAP_BPF: u32 = 39;

/// Something that a test requires of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need<'a> {
    /// The user is root.
    Root,
    /// A program in `PATH`, and the Debian package that contains it. `deploy/scripts/deps.sh` installs it.
    Tool {
        /// The program's name.
        program: &'a str,
        /// The package's name.
        package: &'a str,
    },
    /// A program of this workspace.
    Built(&'a Path),
    /// A file that is created by a target of the Makefile other than `test`.
    Made {
        /// The file's path.
        path: &'a Path,
        /// The Makefile's target.
        target: &'a str,
    },
    /// Network namespaces can be created. Even root may not be allowed to in a container.
    Namespaces,
    /// User namespaces can be created, and be given a group of cgroup v2.
    UserNamespaces,
    /// BPF programs can be loaded.
    Bpf,
    /// Programs that translate addresses at the sockets of a cgroup can be attached. This needs cgroup v2 and Linux 6.1.
    SocketPrograms,
    /// An IPv6 loopback address.
    Ipv6,
    /// The kernel has devices of this type, as `ip link` calls it: `macvlan`, `ipvlan`, `vlan`, `wireguard`.
    Device(&'a str),
    /// The kernel has ESP with AES-GCM.
    Esp,
    /// The kernel can delay and drop packets (`tc … netem`).
    Netem,
    /// The kernel has IPVS, which the routing mesh of Docker needs.
    Ipvs,
    /// The kernel is user-mode Linux, whose clock a test may set without harm to the machine.
    OwnClock,
}

impl Need<'_> {
    /// Whether the machine meets this need.
    pub fn met(&self) -> bool {
        match self {
            Self::Root => {
                status("Uid:").and_then(|ids| ids.split_whitespace().nth(1).map(|id| id == "0")) == Some(true)
            }
            Self::Tool { program, .. } => search_path().iter().any(|dir| dir.join(program).is_file()),
            Self::Built(path) | Self::Made { path, .. } => path.is_file(),
            Self::Namespaces => Path::new("/proc/self/ns/net").exists() && may(CAP_SYS_ADMIN),
            Self::UserNamespaces => {
                let tried = Command::new("unshare").args(["--user", "--net", "true"]).output();
                group::hierarchy().is_some() && tried.is_ok_and(|output| output.status.success())
            }
            // This setting exists if the kernel has the system call.
            Self::Bpf => {
                Path::new("/proc/sys/kernel/unprivileged_bpf_disabled").exists()
                    && (may(CAP_BPF) || may(CAP_SYS_ADMIN))
            }
            Self::SocketPrograms => {
                let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
                Self::Bpf.met() && group::hierarchy().is_some() && version(&release) >= Some((6, 1))
            }
            Self::Device(kind) => makes_device(kind),
            Self::Esp => encrypts(),
            Self::Netem => delays(),
            Self::Ipvs => Path::new("/proc/net/ip_vs").exists(),
            Self::OwnClock => {
                fs::read_to_string("/proc/cpuinfo").is_ok_and(|cpus| cpus.contains("User Mode Linux"))
            }
            Self::Ipv6 => fs::read_to_string("/proc/net/if_inet6").is_ok_and(|all| {
                all.lines().any(|line| line.starts_with("00000000000000000000000000000001 "))
            }),
        }
    }

    /// Whether the user could meet this need: by `make deps`, by building something, or by running the tests as root.
    /// The kernel, or a container around the tests, cannot be changed.
    pub fn could_be_met(&self) -> bool {
        matches!(self, Self::Root | Self::Tool { .. } | Self::Built(_) | Self::Made { .. })
    }
}

impl Display for Need<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => f.write_str("not root"),
            Self::Tool { program, package } => {
                write!(f, "no {program} (package {package}; `make deps` installs it)")
            }
            Self::Built(path) => write!(f, "{} is not built (make test builds it)", path.display()),
            Self::Made { path, target } => write!(f, "no {} (make {target} makes it)", path.display()),
            Self::Namespaces => f.write_str("no network namespaces can be made here (CAP_SYS_ADMIN)"),
            Self::UserNamespaces => f.write_str("no user namespaces with a cgroup v2 can be made here"),
            Self::Bpf => f.write_str("no BPF programs can be loaded here (CAP_BPF)"),
            Self::SocketPrograms => f.write_str(
                "no programs for sockets of a cgroup can be loaded here (Linux 6.1, a cgroup v2 hierarchy, CAP_BPF)",
            ),
            Self::OwnClock => f.write_str("the kernel's clock is the machine's (make test-kernel has its own)"),
            Self::Ipv6 => f.write_str("no IPv6 loopback address"),
            Self::Device(kind) => {
                write!(f, "this kernel makes no {kind} devices, and has no module for them")
            }
            Self::Esp => f.write_str("this kernel has no ESP, and no module for it (esp4)"),
            Self::Ipvs => f.write_str("this kernel has not loaded IPVS (ip_vs)"),
            Self::Netem => f.write_str("this kernel has no netem, and no module for it (sch_netem)"),
        }
    }
}

/// Whether the calling test must be skipped. Prints the reason in this case.
///
/// # Panics
///
/// With `RN_REQUIRE=1`, if this machine could meet the need.
pub fn unless(needs: &[Need<'_>]) -> bool {
    let required = env::var_os("RN_REQUIRE").is_some_and(|v| v == "1");
    let Some(verdict) = judge(needs, |need| need.met(), required) else { return false };
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    match verdict {
        Verdict::Skip(reason) => {
            let line = format!("SKIPPED: {test}: {reason}\n");
            // Macros would not work here, because the test harness captures their output.
            let _ = std::io::stderr().write_all(line.as_bytes());
            if let Some(path) = env::var_os("RN_SKIPS")
                && let Ok(mut file) = OpenOptions::new().create(true).append(true).open(PathBuf::from(path))
            {
                let _ = file.write_all(line.as_bytes());
            }
            true
        }
        Verdict::Fail(reason) => panic!("RN_REQUIRE=1, and this machine could run it: {reason}"),
    }
}

/// What happens to a test whose needs are not met.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Skip(String),
    Fail(String),
}

/// None if the test can run. The reason begins with the needs that could be met.
fn judge(needs: &[Need<'_>], met: impl Fn(&Need<'_>) -> bool, required: bool) -> Option<Verdict> {
    let mut lacking: Vec<_> = needs.iter().filter(|need| !met(need)).collect();
    lacking.sort_by_key(|need| !need.could_be_met());
    let first = lacking.first()?;
    let reason = lacking.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    // If the user is not root, that comes first. The other needs may be unmet only because of it.
    Some(if required && first.could_be_met() { Verdict::Fail(reason) } else { Verdict::Skip(reason) })
}

fn search_path() -> Vec<PathBuf> {
    env::var_os("PATH").map(|all| env::split_paths(&all).collect()).unwrap_or_default()
}

/// The value of a line in `/proc/self/status`.
fn status(name: &str) -> Option<String> {
    let all = fs::read_to_string("/proc/self/status").ok()?;
    all.lines().find_map(|line| line.strip_prefix(name)).map(|rest| rest.trim().to_owned())
}

/// Tries to create such a device in a temporary namespace, on top of another device because some types need one.
fn makes_device(kind: &str) -> bool {
    let options = if kind == "vlan" { " id 5" } else { "" };
    let script = format!(
        "ip link add under type veth peer name far && ip link add link under name over type {kind}{options}"
    );
    let tried = Command::new("unshare").args(["--net", "sh", "-c", &script]).output();
    tried.is_ok_and(|output| output.status.success())
}

/// The first two numbers of a kernel's release.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut parts = release.split(|c: char| !c.is_ascii_digit());
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Tries to add an ESP state in a temporary namespace.
fn encrypts() -> bool {
    let key = format!("0x{}", "00".repeat(20));
    let line = "ip xfrm state add src 127.0.0.1 dst 127.0.0.1 proto esp spi 0x100 mode transport aead";
    let tried = Command::new("unshare")
        .arg("--net")
        .args(line.split(' '))
        .args(["rfc4106(gcm(aes))", &key, "64"])
        .output();
    tried.is_ok_and(|output| output.status.success())
}

/// Tries to add a netem queueing discipline in a temporary namespace.
fn delays() -> bool {
    let line = "--net tc qdisc add dev lo root netem delay 1ms";
    let tried = Command::new("unshare").args(line.split(' ')).output();
    tried.is_ok_and(|output| output.status.success())
}

/// Whether this process has a capability.
fn may(capability: u32) -> bool {
    status("CapEff:")
        .and_then(|hex| u64::from_str_radix(&hex, 16).ok())
        .is_some_and(|bits| bits & (1 << capability) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZSH: Need<'_> = Need::Tool { program: "zsh", package: "zsh" };

    #[test]
    fn what_could_be_met_fails_where_it_is_required_and_is_skipped_elsewhere() {
        let needs = [Need::Namespaces, ZSH];
        assert_eq!(judge(&needs, |_| true, true), None);
        let reason = "no zsh (package zsh; `make deps` installs it)".to_owned();
        assert_eq!(judge(&needs, |n| *n != ZSH, false), Some(Verdict::Skip(reason.clone())));
        assert_eq!(judge(&needs, |n| *n != ZSH, true), Some(Verdict::Fail(reason)));
        assert!(matches!(judge(&needs, |_| false, true), Some(Verdict::Fail(_))));
    }

    #[test]
    fn what_the_kernel_lacks_is_skipped_even_there() {
        let reason = "no network namespaces can be made here (CAP_SYS_ADMIN)".to_owned();
        assert_eq!(
            judge(&[Need::Root, Need::Namespaces], |n| *n == Need::Root, true),
            Some(Verdict::Skip(reason))
        );
    }

    #[test]
    fn the_machine_is_asked() {
        assert!(Need::Tool { program: "sh", package: "dash" }.met());
        assert!(!Need::Tool { program: "no-such-program", package: "none" }.met());
        assert!(!Need::Built(Path::new("/nonexistent/rnd")).met());
    }
}
