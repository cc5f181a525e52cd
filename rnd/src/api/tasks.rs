//! Tasks.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::State;
use docker_api::{
    request::filters::Filters,
    task::{self, FilterObjects, Templates},
};
use proto::{
    error::{ApiError, Kind},
    model::{Service, Task},
    pb,
};

use super::{
    Answer,
    request::{Key, Params},
    respond::json,
};
use crate::managers::Managers;

/// Resolves a filter's values (id, name or id prefix) to objects. Unknown ones match nothing.
async fn resolve<T, F>(
    filters: &Filters,
    name: &str,
    find: impl Fn(String) -> F,
) -> Result<Option<Vec<T>>, ApiError>
where
    F: Future<Output = Result<T, ApiError>>,
{
    if !filters.has(name) {
        return Ok(None);
    }
    let mut found = Vec::new();
    for value in filters.values(name) {
        match find(value.to_owned()).await {
            Ok(object) => found.push(object),
            Err(error) if error.kind == Kind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Some(found))
}

/// Asks the managers only for the tasks of the services and nodes that the filters select. `None` if they select none.
fn narrowed(filters: &Filters, selected: &FilterObjects<'_>) -> Option<pb::ListTasksRequest> {
    // The ids for one field of the request, where an empty list means all.
    fn keys<T: ToString>(ids: Option<&BTreeSet<T>>) -> Option<Vec<String>> {
        match ids {
            Some(ids) if ids.is_empty() => None,
            ids => Some(ids.into_iter().flatten().map(T::to_string).collect()),
        }
    }
    let labelled = filters.has("label").then(|| {
        let named = selected
            .all
            .values()
            .filter(|s| selected.services.as_ref().is_none_or(|ids| ids.contains(&s.id)));
        named.filter(|s| filters.labels("label", &s.spec.labels)).map(|s| s.id.clone()).collect()
    });
    let services = keys(labelled.as_ref().or(selected.services.as_ref()))?;
    Some(pb::ListTasksRequest { services, nodes: keys(selected.nodes.as_ref())?, ..Default::default() })
}

/// `GET /tasks`.
pub async fn list(State(managers): State<Managers>, query: Params) -> Answer {
    let filters = query.filters(&task::FILTERS)?;
    task::check_filters(&filters)?;
    let named = resolve(&filters, "service", async |key| managers.service(key).await).await?;
    let nodes = resolve(&filters, "node", async |key| Ok(managers.node(key).await?.id)).await?;
    let services = named.as_ref().map(|named| named.iter().map(|service| service.id.clone()).collect());
    let nodes = nodes.map(BTreeSet::from_iter);
    // Clients that wait for a service call this repeatedly, so load only what is necessary.
    let all: Vec<Service> = match named {
        Some(named) => named,
        None => managers.services().await?.into_iter().map(|(service, _)| service).collect(),
    };
    let selected =
        FilterObjects { services, nodes, all: all.iter().map(|s| (&s.id, s)).collect::<BTreeMap<_, _>>() };
    let mut tasks = match narrowed(&filters, &selected) {
        Some(request) => match managers.tasks(request).await {
            // One of the services or nodes was just removed. The others' tasks still count.
            Err(error) if error.kind == Kind::NotFound => {
                managers.tasks(pb::ListTasksRequest::default()).await?
            }
            tasks => tasks?,
        },
        None => Vec::new(),
    };
    if let Some(wanted) = filters.switch("_up-to-date")? {
        keep_up_to_date(&managers, &mut tasks, &selected, wanted).await?;
    }
    let networks = managers.networks().await?;
    let wanted = tasks.iter().filter(|t| task::matches(t, &filters, &selected));
    let templates = Templates::of(&all);
    json(&wanted.map(|t| templates.task(t, &networks)).collect::<Vec<_>>())
}

/// Keeps the tasks that no update will replace or, if not `wanted`, the others. Clients wait until enough of them run.
async fn keep_up_to_date(
    managers: &Managers,
    tasks: &mut Vec<Task>,
    selected: &FilterObjects<'_>,
    wanted: bool,
) -> Result<(), ApiError> {
    let service = |task: &Task| selected.all.get(&task.service_id).copied();
    let has_moved = |task: &Task| service(task).is_some_and(|s| s.spec.task.placement != task.spec.placement);
    let nodes = if tasks.iter().any(has_moved) { managers.nodes().await? } else { Vec::new() };
    let nodes: BTreeMap<_, _> = nodes.iter().map(|node| (&node.id, node)).collect();
    tasks.retain(|task| {
        let node = task.node_id.as_ref().and_then(|id| nodes.get(id).copied());
        service(task).is_some_and(|service| !manager::is_outdated(task, service, node)) == wanted
    });
    Ok(())
}

/// `GET /tasks/{id}`.
pub async fn inspect(State(managers): State<Managers>, Key(key): Key) -> Answer {
    let found = managers.task(key).await?;
    // Its service may be gone, or it may hold the addresses of a container.
    let service = managers.service(found.service_id.to_string()).await.ok();
    json(&Templates::of(service.as_slice()).task(&found, &managers.networks().await?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::{Revision, ServiceSpec};

    use super::*;

    fn service(id: &str, stack: &str) -> Service {
        let json = serde_json::json!({
            "Name": id, "Labels": {"stack": stack}, "TaskTemplate": {"ContainerSpec": {"Image": "web"}},
        });
        let spec: docker_api::service::spec::ServiceSpec = serde_json::from_value(json).unwrap();
        Service {
            spec_version: Revision(1),
            ..Service::new(id.parse().unwrap(), ServiceSpec::try_from(spec).unwrap())
        }
    }

    #[test]
    fn only_the_tasks_of_a_node_or_a_stack_are_loaded() {
        let all = [service("a", "shop"), service("b", "shop"), service("c", "blog")];
        let asked = |filters: &str, services: Option<&[&str]>, nodes: Option<&[&str]>| {
            let selected = FilterObjects {
                services: services.map(|ids| ids.iter().map(|id| id.parse().unwrap()).collect()),
                nodes: nodes.map(|ids| ids.iter().map(|id| id.parse().unwrap()).collect()),
                all: all.iter().map(|s| (&s.id, s)).collect(),
            };
            let request = narrowed(&Filters::parse(filters).unwrap(), &selected)?;
            Some(format!("{} on {}", request.services.concat(), request.nodes.concat()))
        };
        let shop = r#"{"label": ["stack=shop"]}"#;
        assert_eq!(asked("{}", None, None).unwrap(), " on ");
        assert_eq!(asked("{}", None, Some(&["n1"])).unwrap(), " on n1");
        assert_eq!(asked(shop, None, None).unwrap(), "ab on ");
        assert_eq!(asked(shop, Some(&["b", "c"]), Some(&["n1"])).unwrap(), "b on n1");
        assert_eq!(asked(shop, Some(&["c"]), None), None);
        assert_eq!(asked("{}", None, Some(&[])), None);
    }
}
