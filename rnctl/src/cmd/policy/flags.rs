//! Flags for the rules of a border, which services and containers share. They set labels, as Docker's clients would.

use std::collections::BTreeMap;

use clap::Args;
use docker_api::service::reach;
use proto::model::policy::{
    self, ALLOW_FROM_LABEL, ALLOW_TO_LABEL, Destination, Destinations, EGRESS_ADDRESS_LABEL, ISOLATE_LABEL,
    NONE, POLICY_LABEL, PolicyMode,
};

type Labels = BTreeMap<String, String>;

pub const LABELS: [&str; 5] =
    [ALLOW_FROM_LABEL, ISOLATE_LABEL, ALLOW_TO_LABEL, EGRESS_ADDRESS_LABEL, POLICY_LABEL];

/// Whether a label has a rule.
pub fn is_rule(key: &str) -> bool {
    LABELS.contains(&key) || reach::is_of_port(key)
}

/// Parses `--allow-to`, which may have several, as its label does.
pub fn destinations(text: &str) -> Result<Destinations, String> {
    text.parse()
}

fn egress_address(text: &str) -> Result<String, String> {
    policy::egress_addrs(text).map(|_| text.to_owned())
}

/// The flags that are the same for a new service or container, and for a change.
#[derive(Debug, Args)]
pub struct PolicyFlags {
    /// Open connections to the outside from this floating address; may be repeated for the other family; none for the node's own
    #[arg(long, help_heading = "Border", value_name = "ADDRESS", value_parser = egress_address)]
    egress_address: Vec<String>,
    /// Whether what no rule allows is refused, or only counted for 'rnctl flows' [default: enforce]
    #[arg(long, help_heading = "Border", value_name = "MODE", value_parser = PolicyMode::NAMES)]
    policy: Option<String>,
}

impl PolicyFlags {
    /// Applies those that are given.
    pub fn apply(&self, labels: &mut Labels) {
        match self.egress_address.as_slice() {
            [] => {}
            [only] if only == NONE => _ = labels.remove(EGRESS_ADDRESS_LABEL),
            addrs => _ = labels.insert(EGRESS_ADDRESS_LABEL.into(), addrs.join(",")),
        }
        labels.extend(self.policy.clone().map(|mode| (POLICY_LABEL.into(), mode)));
    }
}

/// `--allow-to` of a new service or container.
#[derive(Debug, Args)]
pub struct AllowTo {
    /// Refuse everything beyond its own networks but this: a subnet, an address, a name, *.name or any, each with or without
    /// :PORT, :PORT/udp or :FIRST-LAST; none to allow nothing; may be repeated
    #[arg(long, help_heading = "Border", value_name = "DESTINATION", value_parser = destinations)]
    allow_to: Vec<Destinations>,
}

impl AllowTo {
    /// # Errors
    /// As [`change_destinations`].
    pub fn apply(&self, labels: &mut Labels) -> Result<(), String> {
        change_destinations(labels, &self.allow_to, &[])
    }
}

/// Removes rules from the label and adds others. The rest stay as the user has written them.
///
/// # Errors
/// There is no such rule to remove. Whoever has mistyped one must not believe that it is gone.
pub fn change_destinations(
    labels: &mut Labels,
    add: &[Destinations],
    remove: &[Destinations],
) -> Result<(), String> {
    if add.is_empty() && remove.is_empty() {
        return Ok(());
    }
    let written = labels
        .get(ALLOW_TO_LABEL)
        .into_iter()
        .flat_map(|text| policy::list(text))
        .filter(|rule| *rule != NONE);
    let mut rules = Vec::from_iter(written.map(|text| (text.parse::<Destination>().ok(), text.to_owned())));
    for gone in remove.iter().flat_map(Destinations::rules) {
        if rules.extract_if(.., |(rule, _)| rule.as_ref() == Some(&gone)).count() == 0 {
            return Err(format!("cannot remove {gone}: the label {ALLOW_TO_LABEL} has no such rule"));
        }
    }
    for new in add.iter().flat_map(Destinations::rules) {
        if rules.iter().all(|(rule, _)| rule.as_ref() != Some(&new)) {
            rules.push((Some(new.clone()), new.to_string()));
        }
    }
    let texts = Vec::from_iter(rules.into_iter().map(|(_, text)| text));
    labels.insert(ALLOW_TO_LABEL.into(), if texts.is_empty() { NONE.into() } else { texts.join(",") });
    Ok(())
}
