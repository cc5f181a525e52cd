//! The flags of `service update` that change lists: pairs of `…-add` and `…-rm`.

use std::{collections::BTreeMap, net::IpAddr};

use clap::{Args, builder::NonEmptyStringValueParser};
use docker_api::service::reach;
use proto::{
    model::{
        Caller, ConfigId, EndpointSpec, FileReference, Mount, NetworkAttachmentConfig, PortConfig, SecretId,
        ServiceSpec, Ulimit, policy::Destinations,
    },
    parse::generic,
};

use super::flags;
use crate::{
    cmd::policy,
    parse::{file, keyval, mount::mount, network::attachment, port, units},
};

/// Changes to lists.
#[derive(Debug, Args)]
#[command(next_help_heading = "ListChanges (each may be repeated)")]
pub(super) struct ListChanges {
    /// Publish a port, in the format of --publish in 'service create'
    #[arg(long, value_name = "PORT", value_parser = port::publish)]
    pub(super) publish_add: Vec<Vec<PortConfig>>,
    /// Stop publishing ports: 80, 8080:80, 53/udp, 7000-7009, or in the format of --publish; omitted parts match anything
    #[arg(long, value_name = "PORT", value_parser = port::unpublish)]
    publish_rm: Vec<Vec<port::Unpublish>>,
    /// Allow a service, or services with a label, to open connections to the tasks, in the format of --allow-from in
    /// 'service create'; others are then refused
    #[arg(long, alias = "allow-from", value_name = "CALLER")]
    pub(super) allow_from_add: Vec<Caller>,
    /// Remove an allowed service or label; if none is left, the service stays isolated
    #[arg(long, value_name = "CALLER")]
    allow_from_rm: Vec<Caller>,
    /// Allow a destination, in the format of --allow-to in 'service create'; all others are then refused
    #[arg(long, alias = "allow-to", value_name = "DESTINATION", value_parser = policy::flags::destinations)]
    pub(super) allow_to_add: Vec<Destinations>,
    /// Remove an allowed destination; if none is left, nothing is allowed, until --label-rm rn.allow-to
    #[arg(long, value_name = "DESTINATION", value_parser = policy::flags::destinations)]
    allow_to_rm: Vec<Destinations>,
    /// Connect to a network, in the format of --network in 'service create', or change its aliases or virtual IP there
    #[arg(long, value_name = "NETWORK", value_parser = attachment)]
    pub(super) network_add: Vec<NetworkAttachmentConfig>,
    /// Disconnect from a network
    #[arg(long, value_name = "NETWORK")]
    pub(super) network_rm: Vec<String>,
    /// Set an environment variable
    #[arg(long, value_name = "NAME=VALUE")]
    env_add: Vec<String>,
    /// Remove an environment variable
    #[arg(long, value_name = "NAME")]
    env_rm: Vec<String>,
    /// Set a label of the service
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::label)]
    label_add: Vec<(String, String)>,
    /// Remove a label of the service
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Set a label of the containers
    #[arg(long, value_name = "KEY=VALUE", value_parser = keyval::label)]
    container_label_add: Vec<(String, String)>,
    /// Remove a label of the containers
    #[arg(long, value_name = "KEY")]
    container_label_rm: Vec<String>,
    /// Add a constraint
    #[arg(long, value_name = "EXPRESSION")]
    constraint_add: Vec<String>,
    /// Remove a constraint
    #[arg(long, value_name = "EXPRESSION")]
    constraint_rm: Vec<String>,
    /// Add a placement preference
    #[arg(long, value_name = "PREFERENCE", value_parser = flags::preference)]
    placement_pref_add: Vec<String>,
    /// Remove a placement preference
    #[arg(long, value_name = "PREFERENCE")]
    placement_pref_rm: Vec<String>,
    /// Reserve a generic resource for each task, or change the amount
    #[arg(long, value_name = "KIND=N")]
    generic_resource_add: Vec<String>,
    /// Stop reserving a generic resource
    #[arg(long, value_name = "KIND")]
    generic_resource_rm: Vec<String>,
    /// Add a mount, or replace the one at the same target
    #[arg(long, value_name = "MOUNT", value_parser = mount)]
    mount_add: Vec<Mount>,
    /// Remove the mount at a target
    #[arg(long, value_name = "TARGET")]
    mount_rm: Vec<String>,
    /// Add a line to /etc/hosts
    #[arg(long, value_name = "HOST:IP", value_parser = units::host)]
    host_add: Vec<String>,
    /// Remove a host from /etc/hosts, with all its addresses or one
    #[arg(long, value_name = "HOST[:IP]", value_parser = units::host_removal)]
    host_rm: Vec<units::HostRemoval>,
    /// Add a name server
    #[arg(long, value_name = "IP")]
    dns_add: Vec<IpAddr>,
    /// Remove a DNS server
    #[arg(long, value_name = "IP")]
    dns_rm: Vec<IpAddr>,
    /// Add a DNS search domain
    #[arg(long, value_name = "DOMAIN", value_parser = units::search_domain)]
    dns_search_add: Vec<String>,
    /// Remove a DNS search domain
    #[arg(long, value_name = "DOMAIN")]
    dns_search_rm: Vec<String>,
    /// Add a DNS resolver option
    #[arg(long, value_name = "OPTION", value_parser = units::resolver_option)]
    dns_option_add: Vec<String>,
    /// Remove a DNS resolver option
    #[arg(long, value_name = "OPTION")]
    dns_option_rm: Vec<String>,
    /// Add a group of the user
    #[arg(long, value_name = "GROUP", value_parser = NonEmptyStringValueParser::new())]
    group_add: Vec<String>,
    /// Remove a group of the user
    #[arg(long, value_name = "GROUP")]
    group_rm: Vec<String>,
    /// Add a capability
    #[arg(long, value_name = "CAP", value_parser = units::capability)]
    cap_add: Vec<String>,
    /// Drop a capability
    #[arg(long, value_name = "CAP", value_parser = units::capability)]
    cap_drop: Vec<String>,
    /// Set a kernel parameter
    #[arg(long, value_name = "KEY=VALUE", value_parser = units::sysctl)]
    sysctl_add: Vec<(String, String)>,
    /// Remove a kernel parameter
    #[arg(long, value_name = "KEY")]
    sysctl_rm: Vec<String>,
    /// Set a resource limit
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = units::ulimit)]
    ulimit_add: Vec<Ulimit>,
    /// Add a secret, in the format of --secret in 'service create'
    #[arg(long, value_name = "SECRET", value_parser = file::secret)]
    secret_add: Vec<FileReference<SecretId>>,
    /// Remove a secret
    #[arg(long, value_name = "SECRET")]
    secret_rm: Vec<String>,
    /// Add a config, in the format of --config in 'service create'
    #[arg(long, value_name = "CONFIG", value_parser = file::config)]
    config_add: Vec<FileReference<ConfigId>>,
    /// Remove a config
    #[arg(long, value_name = "CONFIG")]
    config_rm: Vec<String>,
    /// Remove a resource limit
    #[arg(long, value_name = "NAME")]
    ulimit_rm: Vec<String>,
}

/// Removes entries by key, then adds new ones; a new entry takes the place of the first one with the same key and replaces
/// all of them.
fn merge<T, K: PartialEq>(
    list: &mut Vec<T>,
    add: Vec<T>,
    remove: impl Fn(&T) -> bool,
    key: impl Fn(&T) -> K,
) {
    list.retain(|item| !remove(item));
    for item in add {
        let is_it = |old: &T| key(old) == key(&item);
        let at = list.iter().position(is_it).unwrap_or(list.len());
        list.retain(|old| !is_it(old));
        list.insert(at, item);
    }
}

fn merge_plain<T: PartialEq + Clone>(list: &mut Vec<T>, add: &[T], remove: &[T]) {
    merge(list, add.to_vec(), |item| remove.contains(item), T::clone);
}

/// The same for secrets or configs: removes them by name or id; a new one replaces the one with the same target.
fn files<Id: Clone + PartialEq + ToString>(
    list: &mut Vec<FileReference<Id>>,
    add: &[FileReference<Id>],
    remove: &[String],
) {
    let named = |r: &FileReference<Id>| {
        remove.contains(&r.name) || r.id.as_ref().is_some_and(|id| remove.contains(&id.to_string()))
    };
    merge(list, add.to_vec(), named, |r| (r.name.clone(), r.target.clone()));
}

impl ListChanges {
    /// Applies the changes to a spec. `network` converts a network's name to its id.
    pub(super) fn apply(
        &self,
        spec: &mut ServiceSpec,
        environment: &dyn Fn(&str) -> Option<String>,
        removed_networks: &[String],
    ) -> Result<(), String> {
        self.ports(&mut spec.endpoint);
        if !self.allow_from_add.is_empty() {
            spec.endpoint.callers.get_or_insert_default();
        }
        if let Some(callers) = &mut spec.endpoint.callers {
            merge_plain(callers, &self.allow_from_add, &self.allow_from_rm);
        }
        policy::flags::change_destinations(&mut spec.labels, &self.allow_to_add, &self.allow_to_rm)?;
        let task = &mut spec.task;
        let gone = |n: &NetworkAttachmentConfig| removed_networks.contains(&n.target);
        merge(&mut task.networks, self.network_add.clone(), gone, |n| n.target.clone());
        let placement = &mut task.placement;
        merge_plain(&mut placement.constraints, &self.constraint_add, &self.constraint_rm);
        merge_plain(&mut placement.preferences, &self.placement_pref_add, &self.placement_pref_rm);
        task.generic_resources.extend(generic::wanted(&self.generic_resource_add)?);
        for kind in &self.generic_resource_rm {
            if task.generic_resources.remove(kind).is_none() {
                return Err(format!("could not find generic-resource `{kind}` to remove it"));
            }
        }
        let c = &mut task.container;
        let name = |env: &String| keyval::name(env).to_owned();
        let env = keyval::environment(&self.env_add, environment)?;
        merge(&mut c.env, env, |e| self.env_rm.contains(&name(e)), name);
        for key in &self.container_label_rm {
            c.labels.remove(key);
        }
        c.labels.extend(self.container_label_add.iter().cloned());
        let unmounted = |m: &Mount| self.mount_rm.contains(&m.target);
        merge(&mut c.mounts, self.mount_add.clone(), unmounted, |m| m.target.clone());
        files(&mut c.secrets, &self.secret_add, &self.secret_rm);
        files(&mut c.configs, &self.config_add, &self.config_rm);
        c.hosts.retain_mut(|line| self.host_rm.iter().all(|gone| gone.take_from(line)));
        merge_plain(&mut c.hosts, &self.host_add, &[]);
        merge_plain(&mut c.dns.nameservers, &self.dns_add, &self.dns_rm);
        merge_plain(&mut c.dns.search, &self.dns_search_add, &self.dns_search_rm);
        merge_plain(&mut c.dns.options, &self.dns_option_add, &self.dns_option_rm);
        merge_plain(&mut c.groups, &self.group_add, &self.group_rm);
        // Adding a capability removes it from the dropped ones, and vice versa.
        merge_plain(&mut c.cap_drop, &self.cap_drop, &self.cap_add);
        merge_plain(&mut c.cap_add, &self.cap_add, &self.cap_drop);
        for key in &self.sysctl_rm {
            c.sysctls.remove(key);
        }
        c.sysctls.extend(self.sysctl_add.iter().cloned());
        let unlimited = |u: &Ulimit| self.ulimit_rm.contains(&u.name);
        merge(&mut c.ulimits, self.ulimit_add.clone(), unlimited, |u| u.name.clone());
        Ok(())
    }

    fn ports(&self, endpoint: &mut EndpointSpec) {
        endpoint.ports.retain(|p| !self.publish_rm.iter().flatten().any(|named| named.means(p)));
        let key = |p: &PortConfig| (p.target, p.protocol, p.published);
        let add: Vec<PortConfig> = self.publish_add.iter().flatten().cloned().collect();
        // A port with several addresses has several consecutive entries; together they replace the old ones.
        for port in add.chunk_by(|a, b| key(a) == key(b)) {
            let is_it = |old: &PortConfig| port.first().is_some_and(|new| key(new) == key(old));
            let at = endpoint.ports.iter().position(is_it).unwrap_or(endpoint.ports.len());
            endpoint.ports.retain(|old| !is_it(old));
            drop(endpoint.ports.splice(at..at, port.iter().cloned()));
        }
    }

    /// Changes the service's labels. New labels about ports are returned instead, since they refer to the ports after the
    /// change.
    pub(super) fn labels(&self, labels: &mut BTreeMap<String, String>) -> BTreeMap<String, String> {
        let (of_ports, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
            self.label_add.iter().cloned().partition(|(key, _)| reach::is_of_port(key));
        for key in self.label_rm.iter().chain(of_ports.keys()) {
            labels.remove(key);
        }
        labels.extend(others);
        of_ports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_keep_their_order() {
        let mut env = ["A=1", "B=2", "C=3", "B=4"].map(str::to_owned).to_vec();
        let name = |e: &String| keyval::name(e).to_owned();
        merge(&mut env, vec!["B=9".into(), "D=4".into()], |e| name(e) == "A", name);
        assert_eq!(env, ["B=9", "C=3", "D=4"]);
    }
}
