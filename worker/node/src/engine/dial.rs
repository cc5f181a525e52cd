//! Uses a container's network as its programs do, without any tool in its image. No `container` stands for the machine itself.

use std::{
    fs::File,
    io::{self, Read},
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    sync::Arc,
};

use concurrency::blocking;
use dns::stub::{self, Found};
use kernel::{Ns, cgroup_socket, listeners::Listeners, netns};
use network::{flows::leave_uncounted, services::ServiceTable};
use nix::sys::socket::{AddressFamily, SockType};
use proto::{
    error::ApiError,
    model::{ContainerView, Protocol, WorkloadId},
};
use runtime::ShimConfig;

use super::Engine;
use crate::internal;

/// How much of a container's `hosts` and `resolv.conf` is read. It can write both.
const FILE_LIMIT: u64 = 1 << 20;

fn namespace(container: Option<&ContainerView>) -> Ns {
    container.and_then(|container| container.run.netns.clone()).map_or(Ns::Host, Ns::Path)
}

impl Engine {
    /// The table from which this node balances connections and answers names.
    pub fn service_table(&self) -> Arc<ServiceTable> {
        self.0.reconciler.table().load_full()
    }

    fn read_etc(&self, container: &ContainerView, file: &str) -> io::Result<String> {
        let etc = self.0.containers.paths(&container.definition.id).etc.ok_or(io::ErrorKind::NotFound)?;
        let mut bytes = Vec::new();
        File::open(etc.join(file))?.take(FILE_LIMIT).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// In lower case, and without the root. Blocks.
    pub(super) fn search_domains(&self, container: &ContainerView) -> Vec<String> {
        let text = self.read_etc(container, "resolv.conf").unwrap_or_default();
        let domains =
            text.lines().filter_map(|line| line.strip_prefix("search")).flat_map(str::split_whitespace);
        domains
            .map(|domain| domain.trim_end_matches('.').to_ascii_lowercase())
            .filter(|domain| !domain.is_empty())
            .collect()
    }

    /// Whether the container's `resolv.conf` leads to other name servers only, as in the host's network.
    pub(super) fn bypasses_resolver(&self, container: &ContainerView) -> bool {
        self.read_etc(container, "resolv.conf").is_ok_and(|text| !text.contains(runtime::RESOLVER))
    }

    /// Whether a name without a dot is tried in the container's search domains first.
    pub(super) fn searches_first(&self, container: &ContainerView) -> bool {
        self.read_etc(container, "resolv.conf").is_ok_and(|text| stub::searches_first(&text))
    }

    /// Whether the settings leave a container's packets to this address with its own address as their source.
    pub fn leaves_unmasqueraded(&self, container: &ContainerView, to: IpAddr) -> bool {
        let [v4, v6] = self.0.filters_bridges;
        let has_rules = if to.is_ipv4() { v4 } else { v6 };
        let workload =
            container.task.as_ref().map_or_else(|| (&container.definition.id).into(), WorkloadId::from);
        let is_on_gateway = self.network_status().gateway_places.contains_key(&workload);
        !has_rules && container.run.netns.is_some() && !is_on_gateway
    }

    /// Resolves a name by a running container's `hosts` and `resolv.conf`.
    pub fn look_up(&self, container: &ContainerView, name: &str) -> io::Result<Found> {
        let read = |file| self.read_etc(container, file);
        blocking(|| {
            let (hosts, resolv_conf) = (read("hosts")?, read("resolv.conf")?);
            netns::in_ns(&namespace(Some(container)), || stub::look_up(&hosts, &resolv_conf, name))?
        })
    }

    /// Where programs listen, without our resolver. Sorted by port.
    pub fn listeners(
        &self,
        container: Option<&ContainerView>,
        protocol: Protocol,
    ) -> Result<Vec<SocketAddr>, ApiError> {
        let mut all = blocking(|| Listeners::open(&namespace(container), None)?.addresses(protocol))
            .map_err(internal)?;
        all.retain(|addr| addr.ip() != dns::server::ADDR);
        all.sort_by_key(|addr| (addr.port(), addr.ip()));
        all.dedup();
        Ok(all)
    }

    /// An unconnected socket of the family of `to`. Virtual IPs are translated for it as for the container's own.
    pub fn socket(
        &self,
        container: Option<&ContainerView>,
        to: SocketAddr,
        protocol: Protocol,
    ) -> io::Result<OwnedFd> {
        let family = if to.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let kind = match protocol {
            Protocol::Tcp => SockType::Stream,
            Protocol::Udp => SockType::Datagram,
            Protocol::Sctp => return Err(io::ErrorKind::Unsupported.into()),
        };
        blocking(|| {
            let group = container
                .and_then(|_| ShimConfig::unified_group(&self.0.daemon_id))
                .filter(|group| group.is_dir());
            let socket =
                netns::in_ns(&namespace(container), || cgroup_socket::open(group.as_deref(), family, kind))??;
            leave_uncounted(&socket);
            Ok(socket)
        })
    }
}
