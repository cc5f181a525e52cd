//! Generic resources: resources of nodes that administrators define, such as GPUs.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{self, GenericResources},
};
use serde::{Deserialize, Serialize};

/// A generic resource: either an amount, or one that has a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GenericResource {
    /// One with a name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named_resource_spec: Option<Named>,
    /// An amount.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discrete_resource_spec: Option<Discrete>,
}

/// A resource with a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Named {
    /// Its kind: `gpu`.
    pub kind: String,
    /// Its name.
    pub value: String,
}

/// An amount of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Discrete {
    /// Its kind: `ssd`.
    pub kind: String,
    /// How many.
    pub value: i64,
}

impl GenericResource {
    /// An amount of a kind.
    pub fn count(kind: &str, amount: u64) -> Self {
        let value = i64::try_from(amount).unwrap_or(i64::MAX);
        Self {
            named_resource_spec: None,
            discrete_resource_spec: Some(Discrete { kind: kind.into(), value }),
        }
    }

    fn named(kind: &str, name: &str) -> Self {
        let named = Named { kind: kind.into(), value: name.into() };
        Self { named_resource_spec: Some(named), discrete_resource_spec: None }
    }

    /// In text form: `gpu=a`, `ssd=4`.
    pub fn text(&self) -> String {
        match (&self.named_resource_spec, &self.discrete_resource_spec) {
            (Some(named), _) => format!("{}={}", named.kind, named.value),
            (None, Some(discrete)) => format!("{}={}", discrete.kind, discrete.value),
            (None, None) => String::new(),
        }
    }
}

/// The resources of a node as Docker lists them: one entry per name.
pub fn listed(resources: &GenericResources) -> Vec<GenericResource> {
    let mut all = Vec::new();
    for (kind, resource) in &resources.0 {
        match resource {
            model::GenericResource::Count(amount) => all.push(GenericResource::count(kind, *amount)),
            model::GenericResource::Named(names) => {
                all.extend(names.iter().map(|name| GenericResource::named(kind, name)))
            }
        }
    }
    all
}

/// The resources that a task requests.
pub(crate) fn counts(wanted: &BTreeMap<String, u64>) -> Vec<GenericResource> {
    let shown = |(kind, amount): (&String, &u64)| match kind.split_once('=') {
        Some((kind, name)) => GenericResource::named(kind, name),
        None => GenericResource::count(kind, *amount),
    };
    wanted.iter().map(shown).collect()
}

/// Reads the resources that a task requests. One that is requested by name becomes the kind `KIND=NAME`, which no node has:
/// Docker, too, accepts such a service and places none of its tasks.
///
/// # Errors
/// A resource is requested twice, or with a negative amount.
pub(crate) fn wanted(resources: &[GenericResource]) -> Result<BTreeMap<String, u64>, ApiError> {
    let mut wanted = BTreeMap::new();
    for resource in resources {
        if resource.named_resource_spec.is_some() {
            wanted.insert(resource.text(), 1);
            continue;
        }
        let Some(Discrete { kind, value }) = &resource.discrete_resource_spec else {
            return Err(ApiError::invalid("a generic resource has neither a name nor an amount"));
        };
        let amount = u64::try_from(*value).ok().filter(|_| !kind.is_empty()).ok_or_else(|| {
            ApiError::invalid(format!("invalid generic-resource request `{kind}={value}`"))
                .help("write a kind and a number, 0 or more")
        })?;
        if wanted.insert(kind.clone(), amount).is_some() {
            return Err(ApiError::invalid(format!("duplicate generic-resource `{kind}` for service task")));
        }
    }
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::parse::generic::resources;
    use serde_json::json;

    use super::*;

    #[test]
    fn names_are_listed_one_by_one() {
        let shown = serde_json::to_value(listed(&resources(&["gpu=a", "gpu=b", "ssd=4"]).unwrap())).unwrap();
        let named = |value| json!({"NamedResourceSpec": {"Kind": "gpu", "Value": value}});
        assert_eq!(
            shown,
            json!([named("a"), named("b"), {"DiscreteResourceSpec": {"Kind": "ssd", "Value": 4}}])
        );
    }

    #[test]
    fn tasks_ask_for_numbers() {
        let read = |value| wanted(&serde_json::from_value::<Vec<GenericResource>>(value).unwrap());
        let gpus = |n: i64| json!({"DiscreteResourceSpec": {"Kind": "gpu", "Value": n}});
        assert_eq!(read(json!([gpus(2)])), Ok(BTreeMap::from([("gpu".to_owned(), 2)])));
        let named = json!([gpus(1), {"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}}]);
        assert_eq!(serde_json::to_value(counts(&read(named.clone()).unwrap())).unwrap(), named);
        for (value, words) in [
            (json!([gpus(1), gpus(2)]), "duplicate"),
            (json!([gpus(-1)]), "`gpu=-1`"),
            (json!([{}]), "neither"),
        ] {
            assert!(read(value.clone()).unwrap_err().message.contains(words), "{value}");
        }
    }
}
