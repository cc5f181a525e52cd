//! The commands of the CNI specification.

use docker_api::network::cni::{CniAdd, CniCollect, CniInterfaceKey, CniResult};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::{
    config::Config,
    daemon::Daemon,
    environment::Environment,
    error::{CniError, Code},
    version::{self, Version},
};

/// Executes the command that the runtime asks for. `input` is the network configuration, `variable` returns environment
/// variables.
///
/// # Errors
/// Why it failed.
pub fn run(
    command: &str,
    input: &[u8],
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<Value>, (Version, CniError)> {
    if command == "VERSION" {
        // `VERSION` has no configuration, and needs no environment.
        return Ok(Some(
            json!({"cniVersion": Version::NEWEST.name(), "supportedVersions": version::names()}),
        ));
    }
    let config = Config::read(input).map_err(|error| (Version::NEWEST, error))?;
    let version = config.version;
    answer(command, config, variable).map_err(|error| (version, error))
}

fn answer(
    command: &str,
    config: Config,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<Value>, CniError> {
    let since = match command {
        "ADD" | "DEL" => Version::parse("").unwrap_or(Version::NEWEST),
        "CHECK" => Version::CHECK,
        "GC" | "STATUS" => Version::NEWEST,
        _ => {
            return Err(CniError::new(Code::Environment, format!("CNI_COMMAND={command:?} is not known"))
                .help("use ADD, DEL, CHECK, GC, STATUS or VERSION"));
        }
    };
    if config.version < since {
        let (is, name) = (config.version.name(), since.name());
        return Err(CniError::new(Code::Version, format!("CNI version {is} has no {command}"))
            .help(format!("use CNI version {name} or later")));
    }
    let daemon = Daemon(&config.host);
    let key =
        |e: &Environment| CniInterfaceKey { container_id: e.container.clone(), if_name: e.ifname.clone() };
    match command {
        "ADD" => {
            let environment = Environment::read(variable, true)?;
            add(&config, environment).map(Some)
        }
        "DEL" => {
            let environment = Environment::read(variable, false)?;
            daemon.tell("/rn/cni/del", &key(&environment)).map(|()| None)
        }
        "CHECK" => {
            let environment = Environment::read(variable, true)?;
            let now = daemon.post("/rn/cni/check", &key(&environment));
            let now: CniResult = now.map_err(|error| match error.code {
                // The daemon does not know the container.
                Code::Config => CniError { code: Code::UnknownContainer, ..error },
                _ => error,
            })?;
            same(&config, &environment, &now).map(|()| None)
        }
        "GC" => {
            let valid = config.valid.ok_or_else(|| {
                CniError::new(Code::Config, "the network configuration has no cni.dev/valid-attachments")
            })?;
            daemon.tell("/rn/cni/gc", &CniCollect { config: config.name, valid }).map(|()| None)
        }
        _ => {
            let network = utf8_percent_encode(&config.network, NON_ALPHANUMERIC);
            let path = format!("/rn/cni/status?network={network}");
            daemon.get(&path).map(|()| None).map_err(|error| CniError { code: Code::Unavailable, ..error })
        }
    }
}

fn add(config: &Config, environment: Environment) -> Result<Value, CniError> {
    if config.previous.is_some() {
        return Err(CniError::new(
            Code::Config,
            "rn-cni creates the interface, so it must be the first plugin in the list",
        ));
    }
    let Environment { container, netns, ifname, args } = environment;
    let runtime = config.runtime.clone();
    let addrs = if runtime.addrs.is_empty() { args.addr.into_iter().collect() } else { runtime.addrs };
    let add = CniAdd {
        container_id: container,
        if_name: ifname,
        netns,
        config: config.name.clone(),
        network: config.network.clone(),
        name: args.name,
        addrs,
        mac: runtime.mac.or(args.mac),
        aliases: runtime.aliases,
        ports: runtime.ports,
    };
    let result: CniResult = Daemon(&config.host).post("/rn/cni/add", &add)?;
    Ok(config.version.result(&result))
}

/// Checks that the interface still has the MAC and the addresses that the runtime was told.
fn same(config: &Config, environment: &Environment, now: &CniResult) -> Result<(), CniError> {
    let Some(told) = &config.previous else {
        return Err(CniError::new(
            Code::Config,
            "the network configuration has no prevResult, which CHECK needs",
        ));
    };
    let all = |list: &str| told[list].as_array().cloned().unwrap_or_default();
    let other = |what: String| {
        let name = &environment.ifname;
        Err(CniError::new(
            Code::Refused,
            format!("interface {name} has {what}, which its runtime was not told"),
        ))
    };
    let mac = now.interfaces.iter().find(|i| i.name == environment.ifname).map(|i| i.mac.as_str());
    let is_it = |i: &Value| i["name"] == environment.ifname.as_str() && i["mac"].as_str() == mac;
    if !all("interfaces").iter().any(is_it) {
        return other(format!("the MAC {}", mac.unwrap_or_default()));
    }
    let ips = all("ips");
    // The first interface is the one in question.
    let mut own = now.ips.iter().filter(|ip| ip.interface == 0);
    let lost = own.find(|ip| !ips.iter().any(|told| told["address"] == ip.address.to_string()));
    lost.map_or(Ok(()), |ip| other(format!("the address {}", ip.address)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn ask(command: &str, input: &str) -> Result<Option<Value>, CniError> {
        let variable = |name: &str| match name {
            "CNI_CONTAINERID" => Some("c".to_owned()),
            "CNI_NETNS" => Some("/run/netns/x".to_owned()),
            "CNI_IFNAME" => Some("eth0".to_owned()),
            _ => None,
        };
        run(command, input.as_bytes(), variable).map_err(|(_, error)| error)
    }

    #[test]
    fn versions_are_told_whatever_else_is_said() {
        let told = ask("VERSION", "{\"cniVersion\":\"9\"}").unwrap().unwrap();
        assert_eq!(told["supportedVersions"].as_array().unwrap().len(), 7);
    }

    #[test]
    fn what_cannot_be_asked_is_refused_before_there_is_a_daemon() {
        let none = "\"host\":\"unix:///nonexistent/rn.sock\"";
        for (command, input, code) in [
            ("FLY", r#"{"name":"x"}"#, Code::Environment),
            ("CHECK", r#"{"name":"x","cniVersion":"0.3.1"}"#, Code::Version),
            ("GC", r#"{"name":"x","cniVersion":"1.0.0"}"#, Code::Version),
            ("GC", r#"{"name":"x","cniVersion":"1.1.0"}"#, Code::Config),
            ("ADD", r#"{"name":"x","prevResult":{"ips":[]}}"#, Code::Config),
            ("ADD", r#"{"name":"x","host":"tcp://10.0.0.1:2375"}"#, Code::Config),
            ("ADD", &format!("{{\"name\":\"x\",{none}}}"), Code::Later),
            ("DEL", &format!("{{\"name\":\"x\",{none}}}"), Code::Later),
            ("STATUS", &format!("{{\"name\":\"x\",\"cniVersion\":\"1.1.0\",{none}}}"), Code::Unavailable),
        ] {
            let error = ask(command, input).unwrap_err();
            assert_eq!(error.code, code, "{command} {input}: {error:?}");
        }
    }
}
