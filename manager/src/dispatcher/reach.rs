//! Options of a service that cannot take effect: published ports that no node answers, and callers that do not exist.
//! Computed on demand, not stored.

use proto::model::{Condition, ConditionCode, NodeState, Service};

use crate::store::state::State;

/// One condition for each such option.
pub fn gaps(state: &State, service: &Service) -> Vec<Condition> {
    let endpoint = &service.spec.endpoint;
    let mut gaps = Vec::new();
    for port in &endpoint.ports {
        let Some(constraint) = &port.mesh.constraint else { continue };
        let mut up = state.nodes.values().filter(|node| node.status.state == NodeState::Ready);
        if !up.any(|node| constraint.holds(&node.spec.labels)) {
            let number = if port.published == 0 { port.target } else { port.published };
            gaps.push(format!(
                "port {number}/{} is not published on any node: no ready node matches {constraint}",
                port.protocol
            ));
        }
    }
    let own = &service.spec.task.networks;
    let meets = |other: &Service| {
        other.spec.task.networks.iter().any(|there| own.iter().any(|network| network.target == there.target))
    };
    for caller in endpoint.callers.iter().flatten() {
        let meant: Vec<_> =
            state.services.values().filter(|other| caller.is(&other.spec.name, &other.spec.labels)).collect();
        let why = if meant.is_empty() {
            "there is no such service"
        } else if meant.iter().any(|other| meets(other)) {
            continue;
        } else {
            "no such service is on one of its networks"
        };
        gaps.push(format!("allowed caller {caller} has no effect: {why}"));
    }
    // A port with several addresses yields the same message for each.
    gaps.dedup();
    let since = service.meta.updated_at;
    gaps.into_iter()
        .map(|message| Condition { kind: ConditionCode::IneffectiveOption.into(), message, since })
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::{PortOptions, Timestamp};

    use super::*;
    use crate::tests::fixture::{self, port};

    #[test]
    fn what_leads_nowhere_is_said() {
        let mut state = fixture::state();
        let at = Timestamp(1);
        fixture::add_nodes(&mut state, &["n1"]);
        fixture::add_networks(&mut state, &["app", "back"]);
        let options: PortOptions = "constraint=node.labels.edge==yes".parse().unwrap();
        let mut web = fixture::service(&state, "web", 1, &["app"], &options.apply(&port(80, 80)).unwrap());
        web.spec.endpoint.callers = Some(vec!["api".parse().unwrap(), "label=tier".parse().unwrap()]);
        let said = |state: &State| gaps(state, &web).into_iter().map(|gap| gap.message).collect::<Vec<_>>();
        let [node, api, tier] = [
            "port 80/tcp is not published on any node: no ready node matches node.labels.edge==yes",
            "allowed caller api has no effect: there is no such service",
            "allowed caller label=tier has no effect: there is no such service",
        ];
        assert_eq!(said(&state), [node, api, tier]);

        let elsewhere = fixture::service(&state, "api", 1, &["back"], &[]);
        fixture::add_service(&mut state, elsewhere, at);
        assert!(said(&state)[1].ends_with("on one of its networks"));
        let mut front = fixture::service(&state, "front", 1, &["app"], &[]);
        front.spec.labels.insert("tier".into(), "front".into());
        fixture::add_service(&mut state, front, at);
        fixture::edit_node(&mut state, "n1", |spec| _ = spec.labels.insert("edge".into(), "yes".into()));
        assert_eq!(said(&state).len(), 1, "{:?}", said(&state));
    }
}
