//! Writes `/etc/hosts` in Docker's format. Pure.

use std::{fmt::Write, net::IpAddr};

/// A change to the `/etc/hosts` of a running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostsEdit {
    /// The container got another address.
    Add(IpAddr),
    /// The container lost an address.
    Remove(IpAddr),
    /// The container linked under this name has a new address; it replaces the one of the same family.
    Point(String, IpAddr),
    /// The link with this name was removed.
    Unlink(String),
}

const V4: &str = "127.0.0.1\tlocalhost\n";
const V6: &str = "::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::\tip6-localnet\n\
    ff00::\tip6-mcastprefix\n\
    ff02::1\tip6-allnodes\n\
    ff02::2\tip6-allrouters\n";

/// The names of a container in its own file: with the domain, and without.
pub fn own_names(hostname: &str, domainname: &str) -> String {
    let full = if domainname.is_empty() { hostname.to_owned() } else { format!("{hostname}.{domainname}") };
    match full.split_once('.') {
        Some((short, _)) => format!("{full} {short}"),
        None => full,
    }
}

/// The file of a container: the usual entries, the user's `extra` lines, then the container itself. Without IPv6, no IPv6
/// entries.
pub fn of_container(own_names: &str, addrs: &[IpAddr], extra: &[String], ipv6: bool) -> String {
    let mut text = V4.to_owned();
    if ipv6 {
        text.push_str(V6);
    }
    let is_usable = |addr: &str| ipv6 || !addr.contains(':');
    for line in extra {
        let mut words = line.split_whitespace();
        if let Some(addr) = words.next().filter(|addr| is_usable(addr)) {
            let _ = writeln!(text, "{addr}\t{}", words.collect::<Vec<_>>().join(" "));
        }
    }
    for addr in addrs.iter().filter(|addr| ipv6 || addr.is_ipv4()) {
        let _ = writeln!(text, "{addr}\t{own_names}");
    }
    text
}

/// The file of a container in the host's network: a copy of the host's file. If the user gives lines of his own, these may
/// contradict the host's file, so it is left out.
pub fn on_machine(machine: &str, extra: &[String]) -> String {
    if extra.is_empty() { machine.to_owned() } else { of_container("", &[], extra, true) }
}

/// Applies changes. Lines that we did not write stay unchanged.
pub fn edited(text: &str, own_names: &str, edits: &[HostsEdit]) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for edit in edits {
        match edit {
            HostsEdit::Add(addr) => lines.push(format!("{addr}\t{own_names}")),
            HostsEdit::Remove(addr) => {
                lines.retain(|line| !parts(line).is_some_and(|(a, names)| a == *addr && names == own_names));
            }
            HostsEdit::Point(alias, addr) => {
                for line in &mut lines {
                    if let Some((before, names)) = parts(line)
                        && before.is_ipv4() == addr.is_ipv4()
                        && is_link(names, alias)
                    {
                        *line = format!("{addr}\t{names}");
                    }
                }
            }
            HostsEdit::Unlink(alias) => {
                lines.retain(|line| !parts(line).is_some_and(|(_, names)| is_link(names, alias)));
            }
        }
    }
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// The address and names of a line, if it has the form in which we write lines.
fn parts(line: &str) -> Option<(IpAddr, &str)> {
    let (addr, names) = line.split_once('\t')?;
    Some((addr.parse().ok()?, names))
}

/// The names of a link's line start with the link's name.
fn is_link(names: &str, alias: &str) -> bool {
    names.split(' ').next() == Some(alias)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addrs() -> [IpAddr; 2] {
        [IpAddr::from([10, 0, 1, 5]), IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 5])]
    }

    #[test]
    fn the_container_knows_itself_by_all_its_addresses() {
        let extra = ["192.0.2.1 db db.example".to_owned(), "fd00::1 six".to_owned()];
        let text = of_container("web", &addrs(), &extra, true);
        let begin = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\nfe00::\tip6-localnet\n";
        let end = "192.0.2.1\tdb db.example\nfd00::1\tsix\n10.0.1.5\tweb\nfd00::5\tweb\n";
        assert!(text.starts_with(begin) && text.ends_with(end), "{text}");
        let four = "127.0.0.1\tlocalhost\n192.0.2.1\tdb db.example\n10.0.1.5\tweb\n";
        assert_eq!(of_container("web", &addrs(), &extra, false), four);
    }

    #[test]
    fn domains_are_said_with_and_without() {
        assert_eq!(own_names("web", ""), "web");
        assert_eq!(own_names("web", "corp.example"), "web.corp.example web");
        assert_eq!(own_names("web.corp.example", ""), "web.corp.example web");
    }

    #[test]
    fn on_the_machines_network_its_file_holds_unless_something_is_given() {
        assert_eq!(
            on_machine("127.0.0.1\tlocalhost\n10.0.0.1 node1", &[]),
            "127.0.0.1\tlocalhost\n10.0.0.1 node1"
        );
        let given = on_machine("10.0.0.1\tdb\n", &["192.0.2.1 db".to_owned()]);
        assert!(given.starts_with(V4) && given.ends_with("192.0.2.1\tdb\n") && !given.contains("10.0.0.1"));
    }

    #[test]
    fn user_lines_are_kept() {
        let [four, six] = addrs();
        let text =
            "# mine\n10.0.1.5\tweb\n10.0.1.5  web\n172.17.0.2\tdb store\nfd00::2\tdb store\n10.9.9.9\tdba";
        let point = |addr: &str| addr.parse().map(|addr| HostsEdit::Point("db".into(), addr)).ok();
        let edits: Vec<_> =
            [Some(HostsEdit::Remove(four)), Some(HostsEdit::Add(six)), point("172.17.0.9"), point("fd00::9")]
                .into_iter()
                .flatten()
                .collect();
        let want =
            "# mine\n10.0.1.5  web\n172.17.0.9\tdb store\nfd00::9\tdb store\n10.9.9.9\tdba\nfd00::5\tweb\n";
        assert_eq!(edited(text, "web", &edits), want);
        assert_eq!(
            edited(want, "web", &[HostsEdit::Unlink("db".into())]),
            "# mine\n10.0.1.5  web\n10.9.9.9\tdba\nfd00::5\tweb\n"
        );
    }
}
