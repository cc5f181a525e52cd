//! Requests from the CNI plugin `rn-cni`, which connects containers of other runtimes to our networks.

use std::net::IpAddr;

use ::network::desired::Interface;
use axum::extract::State;
use docker_api::network::cni::{
    CniAdd, CniCollect, CniDns, CniInterface, CniInterfaceKey, CniIp, CniResult, CniRoute,
};
use kernel::IpFamily;
use node::{
    containers::cni::{CniAttached, CniRequest},
    engine::Engine,
};
use proto::{error::ApiError, model::PortConfig};

use super::{
    Answer,
    request::{Json, Params},
    respond::{done, json},
};
use crate::networks::Networks;

/// CNI version of the results.
const VERSION: &str = "1.1.0";

fn result(engine: &Engine, attached: &CniAttached) -> CniResult {
    let sandbox = attached.container.netns.display().to_string();
    let interface = |i: &Interface| CniInterface {
        name: i.ifname.clone(),
        mac: i.mac.map(|mac| mac.to_string()).unwrap_or_default(),
        mtu: i.mtu.unwrap_or_default(),
        sandbox: sandbox.clone(),
    };
    let ips = attached.interfaces.iter().enumerate().flat_map(|(interface, i)| {
        let gateway =
            |addr: &IpAddr| i.default_via.iter().find(|via| via.is_ipv4() == addr.is_ipv4()).copied();
        i.addrs.iter().map(move |address| CniIp {
            address: *address,
            gateway: gateway(&address.addr),
            interface,
        })
    });
    let routes = attached.interfaces.iter().flat_map(|i| {
        let on_link = i.routes.iter().map(|net| CniRoute { dst: *net, gw: None });
        let behind = i.routed.iter().map(|(net, via)| CniRoute { dst: *net, gw: Some(*via) });
        let default = |via: &IpAddr| CniRoute { dst: IpFamily::of(*via).all(), gw: Some(*via) };
        on_link.chain(behind).chain(i.default_via.iter().map(default))
    });
    let (nameserver, search) = engine.resolver();
    CniResult {
        cni_version: VERSION.into(),
        interfaces: attached.interfaces.iter().map(interface).collect(),
        ips: ips.collect(),
        routes: routes.collect(),
        dns: CniDns {
            nameservers: vec![nameserver.into()],
            search,
            // So that service names, which have no dot, are resolved with the search domains.
            options: vec!["ndots:0".into()],
        },
    }
}

/// `POST /rn/cni/add`.
pub async fn add(
    State(engine): State<Engine>,
    State(networks): State<Networks>,
    Json(add): Json<CniAdd>,
) -> Answer {
    if add.container_id.is_empty() || add.if_name.is_empty() || add.netns.is_empty() || add.network.is_empty()
    {
        return Err(ApiError::invalid("ContainerID, IfName, Netns and Network are needed").into());
    }
    let target = networks.find(add.network.clone()).await?;
    target.check_for_cni()?;
    let ports: Result<Vec<PortConfig>, ApiError> = add.ports.iter().cloned().map(TryInto::try_into).collect();
    let request = CniRequest {
        endpoint: add.endpoint(target.name),
        container: add.container_id,
        netns: add.netns.into(),
        ifname: add.if_name,
        config: add.config,
        name: add.name,
        ports: ports?,
    };
    let attached = engine.containers().cni().add(request).await?;
    json(&result(&engine, &attached))
}

/// `POST /rn/cni/check`: the interface, or an error if it is not as it should be.
pub async fn check(State(engine): State<Engine>, Json(key): Json<CniInterfaceKey>) -> Answer {
    let attached = engine.containers().cni().check(&key.container_id, &key.if_name).await?;
    json(&result(&engine, &attached))
}

/// `POST /rn/cni/del`.
pub async fn delete(State(engine): State<Engine>, Json(key): Json<CniInterfaceKey>) -> Answer {
    engine.containers().cni().delete(&key.container_id, &key.if_name).await?;
    done()
}

/// `POST /rn/cni/gc`.
pub async fn collect(State(engine): State<Engine>, Json(collect): Json<CniCollect>) -> Answer {
    let valid = collect.valid.into_iter().map(|key| (key.container_id, key.if_name)).collect();
    engine.containers().cni().collect(&collect.config, &valid).await?;
    done()
}

/// `GET /rn/cni/status`: whether containers can be connected to a network.
pub async fn status(State(networks): State<Networks>, query: Params) -> Answer {
    networks.find(query.text("network").to_owned()).await?.check_for_cni()?;
    done()
}
