//! Names of containers on local networks.

use std::{collections::BTreeMap, sync::Arc};

use proto::model::{NetworkDriver, NetworkId, NetworkScope};

use super::table::NetworkTable;
use crate::desired::LocalFacts;

/// A table for each local network. A container is found by its name, aliases, short id and host name; on the default bridge
/// only by its address (PTR).
pub fn tables(local: &LocalFacts) -> BTreeMap<NetworkId, Arc<NetworkTable>> {
    let own = local.networks.iter().filter(|(_, n)| n.spec.scope() == NetworkScope::Local);
    let mut tables: BTreeMap<NetworkId, NetworkTable> = own
        .map(|(id, network)| {
            let (name, internal) = (network.spec.name.clone(), network.spec.internal);
            (id.clone(), NetworkTable { name, internal, ..NetworkTable::default() })
        })
        .collect();
    let has_names = |id: &NetworkId| {
        let driver = local.networks.get(id).map(|n| &n.spec.driver);
        !matches!(driver, Some(NetworkDriver::Bridge(options)) if options.is_default)
    };
    for workload in local.sandboxes.values().map(|s| &s.workload) {
        for endpoint in workload.endpoints.iter().filter(|e| has_names(&e.network)) {
            let Some(table) = tables.get_mut(&endpoint.network) else { continue };
            let addrs: Vec<_> = endpoint.addrs.iter().map(|a| a.addr).collect();
            let short = workload.id.as_str().get(..12).unwrap_or_default();
            let aliases = endpoint.aliases.iter().map(String::as_str);
            let names = [workload.name.as_str(), short, workload.spec.hostname.as_str()];
            for name in names.into_iter().chain(aliases).filter(|name| !name.is_empty()) {
                table.names.entry(name).add(&addrs);
            }
            let full: Box<str> = format!("{}.{}", workload.name, table.name).into();
            table.names.reverse.extend(addrs.into_iter().map(|addr| (addr, full.clone())));
        }
    }
    tables.into_iter().map(|(id, table)| (id, Arc::new(table))).collect()
}
