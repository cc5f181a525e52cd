//! Generic resources, which administrators define: GPUs, licences, fast disks. A node declares what it has, a service how
//! many of each kind its tasks need, and the scheduler assigns them to tasks.

use std::{collections::BTreeMap, fmt};

use super::{CdiName, DeviceMapping};

/// A node's or a task's resources of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GenericResource {
    /// A number of interchangeable units.
    Count(u64),
    /// Units with names.
    Named(Vec<String>),
}

impl GenericResource {
    /// The number of units.
    pub fn amount(&self) -> u64 {
        match self {
            Self::Count(count) => *count,
            Self::Named(names) => u64::try_from(names.len()).unwrap_or(u64::MAX),
        }
    }
}

impl fmt::Display for GenericResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::Named(names) => f.write_str(&names.join(",")),
        }
    }
}

/// Generic resources by kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GenericResources(pub BTreeMap<String, GenericResource>);

impl GenericResources {
    /// Takes the wanted number of each kind out of these; named units in the node's order.
    ///
    /// # Errors
    /// The first kind with too few units.
    pub fn claim<'a>(&self, wanted: &'a BTreeMap<String, u64>) -> Result<Self, &'a str> {
        let mut claimed = BTreeMap::new();
        for (kind, amount) in wanted.iter().filter(|(_, amount)| **amount > 0) {
            let there = self.0.get(kind).filter(|there| there.amount() >= *amount).ok_or(kind.as_str())?;
            let part = match there {
                GenericResource::Count(_) => GenericResource::Count(*amount),
                GenericResource::Named(names) => {
                    let first = usize::try_from(*amount).unwrap_or(usize::MAX);
                    GenericResource::Named(names.iter().take(first).cloned().collect())
                }
            };
            claimed.insert(kind.clone(), part);
        }
        Ok(Self(claimed))
    }

    /// Subtracts what a task has. A kind that has since changed between counted and named stays as it is.
    pub fn take(&mut self, part: &Self) {
        for (kind, taken) in &part.0 {
            match (self.0.get_mut(kind), taken) {
                (Some(GenericResource::Count(left)), GenericResource::Count(taken)) => {
                    *left = left.saturating_sub(*taken);
                }
                (Some(GenericResource::Named(left)), GenericResource::Named(taken)) => {
                    left.retain(|name| !taken.contains(name));
                }
                _ => {}
            }
        }
    }

    /// The first kind of `part` that these do not fully contain.
    pub fn lacks<'a>(&self, part: &'a Self) -> Option<&'a str> {
        let has = |kind: &String, wanted: &GenericResource| match (self.0.get(kind), wanted) {
            (Some(GenericResource::Count(there)), GenericResource::Count(wanted)) => there >= wanted,
            (Some(GenericResource::Named(there)), GenericResource::Named(wanted)) => {
                wanted.iter().all(|name| there.contains(name))
            }
            _ => false,
        };
        part.0.iter().find(|(kind, wanted)| !has(kind, wanted)).map(|(kind, _)| kind.as_str())
    }

    /// The named ones, each as the device that it may be.
    pub fn devices(&self) -> impl Iterator<Item = DeviceMapping> + '_ {
        let named = self.0.iter().filter_map(|(kind, resource)| match resource {
            GenericResource::Named(names) => Some((kind, names)),
            GenericResource::Count(_) => None,
        });
        let all = named.flat_map(|(class, names)| {
            names.iter().map(|name| CdiName { vendor: CdiName::GENERIC_RESOURCE, class, name })
        });
        all.map(DeviceMapping::of_cdi).filter(|device| device.cdi_name().is_some())
    }

    /// Environment variables that tell a container what it has: `DOCKER_RESOURCE_GPU=a,b`, like swarmkit's
    /// `genericresource.EnvFormat`.
    pub fn environment(&self) -> impl Iterator<Item = String> + '_ {
        self.0.iter().map(|(kind, resource)| format!("DOCKER_RESOURCE_{}={resource}", kind.to_uppercase()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::parse::generic;

    fn node() -> GenericResources {
        generic::resources(&["gpu=a", "gpu=b", "gpu=c", "ssd=4"]).unwrap()
    }

    fn wants(pairs: &[(&str, u64)]) -> BTreeMap<String, u64> {
        pairs.iter().map(|(kind, amount)| ((*kind).to_owned(), *amount)).collect()
    }

    #[test]
    fn a_task_gets_what_is_left_and_hears_of_it() {
        let mut left = node();
        let first = left.claim(&wants(&[("gpu", 2), ("ssd", 3)])).unwrap();
        assert_eq!(
            first.environment().collect::<Vec<_>>(),
            ["DOCKER_RESOURCE_GPU=a,b", "DOCKER_RESOURCE_SSD=3"]
        );
        left.take(&first);
        assert_eq!(
            left.claim(&wants(&[("gpu", 1)])).unwrap().0["gpu"],
            GenericResource::Named(vec!["c".into()])
        );
        assert_eq!(left.claim(&wants(&[("gpu", 1), ("ssd", 2)])), Err("ssd"));
        assert_eq!(left.claim(&wants(&[("fpga", 1)])), Err("fpga"));
        assert_eq!(
            left.claim(&wants(&[("fpga", 0)])),
            Ok(GenericResources::default()),
            "none is always there"
        );
    }

    #[test]
    fn what_others_have_is_lacking() {
        let mut left = node();
        let part = left.claim(&wants(&[("gpu", 1), ("ssd", 4)])).unwrap();
        assert_eq!(left.lacks(&part), None);
        left.take(&part);
        assert_eq!(left.lacks(&part), Some("gpu"));
        // The node now reports a number, but the resources were assigned when they had names.
        let mut counted = generic::resources(&["gpu=3"]).unwrap();
        counted.take(&part);
        assert_eq!(counted.0["gpu"], GenericResource::Count(3));
        assert_eq!(counted.lacks(&part), Some("gpu"));
    }
}
