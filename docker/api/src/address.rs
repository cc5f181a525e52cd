//! Floating addresses, under `/rn/addresses`.

use proto::model::{AddressClaim, NodeId};
use serde::{Deserialize, Serialize};

use crate::json::empty;

/// The body of `POST /rn/addresses`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AddressSpec {
    pub address: String,
    pub constraints: Vec<String>,
}

/// Its answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AddressCreated {
    pub warnings: Vec<String>,
}

/// An address as the answering manager sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Address {
    pub address: String,
    pub constraints: Vec<String>,
    pub created_at: String,
    /// A host name; empty if no live node holds it.
    pub holder: String,
    pub nodes: Vec<Candidate>,
    /// Why clients may get no answer there.
    #[serde(skip_serializing_if = "empty")]
    pub warnings: Vec<String>,
}

/// A node's part in an address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Candidate {
    #[serde(rename = "ID")]
    pub id: String,
    pub hostname: String,
    pub state: CandidateState,
    /// What keeps it from holding the address, or disturbs that.
    #[serde(skip_serializing_if = "empty")]
    pub message: String,
    /// It still serves connections from when it held the address.
    #[serde(skip_serializing_if = "empty")]
    pub draining: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CandidateState {
    Holding,
    Yielding,
    Acquiring,
    Standby,
    #[default]
    #[serde(other)]
    Unable,
}

impl Candidate {
    pub fn new(id: &NodeId, hostname: &str, is_alive: bool, claim: &AddressClaim) -> Self {
        use proto::model::ClaimState;

        let state = match claim.state {
            _ if !is_alive => CandidateState::Unable,
            ClaimState::Unable(_) => CandidateState::Unable,
            ClaimState::Standby => CandidateState::Standby,
            ClaimState::Acquiring => CandidateState::Acquiring,
            ClaimState::Holding => CandidateState::Holding,
            ClaimState::Yielding(_) => CandidateState::Yielding,
        };
        let message =
            if is_alive { claim.obstacle().unwrap_or_default() } else { "its daemon does not answer".into() };
        Self { id: id.to_string(), hostname: hostname.into(), state, message, draining: claim.is_draining }
    }
}
