//! Who may connect to a published port: `from=`.

use std::{collections::BTreeSet, fmt, net::IpAddr, str::FromStr, sync::Arc};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{ANY, EVERYWHERE, NONE, list, subnet, subnet_text};

/// The subnets of allowed clients. Each port of a long range has them, so they are shared.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Clients(Arc<BTreeSet<IpNet>>);

impl Clients {
    pub fn subnets(&self) -> impl Iterator<Item = IpNet> {
        self.0.iter().copied()
    }

    pub fn includes(&self, client: IpAddr) -> bool {
        self.0.iter().any(|subnet| subnet.contains(&client))
    }

    pub fn is_everybody(&self) -> bool {
        EVERYWHERE.iter().all(|all| self.0.contains(all))
    }

    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.subnets().chain(other.subnets()).collect()
    }

    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let within = |all: &Self, subnet: &IpNet| all.0.iter().any(|wider| wider.contains(subnet));
        let own = self.subnets().filter(|subnet| within(other, subnet));
        own.chain(other.subnets().filter(|subnet| within(self, subnet))).collect()
    }

    /// As users write them, one for each `from=`.
    pub fn words(&self) -> Vec<String> {
        if self.0.is_empty() {
            vec![NONE.to_owned()]
        } else if self.is_everybody() && self.0.len() == EVERYWHERE.len() {
            vec![ANY.to_owned()]
        } else {
            self.subnets().map(subnet_text).collect()
        }
    }
}

impl FromIterator<IpNet> for Clients {
    fn from_iter<I: IntoIterator<Item = IpNet>>(subnets: I) -> Self {
        Self(Arc::new(subnets.into_iter().collect()))
    }
}

impl fmt::Display for Clients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words().join(","))
    }
}

impl FromStr for Clients {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORMS: &str = "write a subnet such as 203.0.113.0/24, an address, any or none";
        if list(text).next().is_none() {
            return Err(FORMS.into());
        }
        let mut subnets = Vec::new();
        for word in list(text) {
            match word {
                NONE => {}
                ANY => subnets.extend(EVERYWHERE),
                _ => subnets.push(subnet(word)?.ok_or_else(|| format!("{word:?} is no subnet: {FORMS}"))?),
            }
        }
        Ok(subnets.into_iter().collect())
    }
}
