//! The order of a deployment, from `depends_on`.
//!
//! Docker ignores the short form, so files that work may have cycles and unknown names in it. Those only give a warning.

use std::collections::BTreeMap;

use super::Refusal;
use crate::document::{Compose, Dependency};

/// The deployment of one service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Its name in the file.
    pub service: String,
    /// The services that it depends on, by their names in the file. All have earlier steps.
    pub after: Vec<(String, Dependency)>,
}

impl Step {
    /// The dependencies that it waits for.
    pub fn awaited(&self) -> impl Iterator<Item = &(String, Dependency)> {
        self.after.iter().filter(|(_, dependency)| dependency.waits())
    }
}

/// Steps that have no place yet, by service.
type Open = BTreeMap<String, Step>;

/// Orders the services.
pub(super) fn steps(compose: &Compose, warnings: &mut Vec<String>) -> Result<Vec<Step>, Refusal> {
    let mut open = Open::new();
    for (name, service) in &compose.services {
        let (after, unknown): (Vec<_>, Vec<_>) =
            service.depends_on.0.iter().cloned().partition(|(other, _)| compose.services.contains_key(other));
        for (other, dependency) in unknown.iter().filter(|(_, dependency)| dependency.required) {
            let what =
                format!("depends on {other}, which is not in the files or whose profile is not active");
            if dependency.waits() {
                return Err(refusal(name, format!("{what}: add it, or write required: false")));
            }
            warnings.push(format!("service {name} {what}"));
        }
        open.insert(name.clone(), Step { service: name.clone(), after });
    }
    let mut steps = Vec::new();
    while !open.is_empty() {
        let ready = open.values().filter(|step| blocker(step, &open).is_none());
        let mut ready: Vec<Step> = ready.cloned().collect();
        if ready.is_empty() {
            warnings.push(break_cycle(&mut open)?);
        }
        // What waits for nothing is not held up by what does.
        ready.sort_by_key(|step| step.awaited().next().is_some());
        for step in ready {
            open.remove(&step.service);
            steps.push(step);
        }
    }
    Ok(steps)
}

fn refusal(service: &str, what: String) -> Refusal {
    Refusal { object: format!("service {service}"), what }
}

/// A dependency that has no place yet; one that is waited for, if there is one.
fn blocker<'a>(step: &'a Step, open: &Open) -> Option<&'a (String, Dependency)> {
    step.awaited().chain(&step.after).find(|(other, _)| open.contains_key(other))
}

/// Finds a cycle among steps that are all blocked, and frees one of them that waits for none of the others. Returns the warning.
fn break_cycle(open: &mut Open) -> Result<String, Refusal> {
    let (mut path, mut places) = (Vec::new(), BTreeMap::new());
    let mut next = open.values().next();
    while let Some(step) = next {
        if let Some(start) = places.insert(&step.service, path.len()) {
            path.drain(..start);
            break;
        }
        let edge = blocker(step, open);
        path.push((step, edge.is_some_and(|(_, dependency)| dependency.waits())));
        next = edge.and_then(|(other, _)| open.get(other));
    }
    let names: Vec<&str> = path.iter().chain(path.first()).map(|(step, _)| step.service.as_str()).collect();
    let cycle = format!("depends_on has a cycle ({})", names.join(" -> "));
    let Some(&(freed, _)) = path.iter().find(|(_, waits)| !waits) else {
        let first = names.first().copied().unwrap_or_default();
        return Err(refusal(
            first,
            format!("{cycle}, so each would wait for ever: remove one of the conditions"),
        ));
    };
    let after = freed.after.iter().filter(|(other, _)| !open.contains_key(other)).cloned().collect();
    let service = freed.service.clone();
    let warning = format!("{cycle}: {service} is deployed first");
    open.insert(service.clone(), Step { service, after });
    Ok(warning)
}
