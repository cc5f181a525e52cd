//! `POST /rn/trace`: the way of a connection, hop by hop.

use serde::{Deserialize, Serialize};

/// The request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TraceRequest {
    /// As [`proto::parse::trace::Source`] reads it.
    pub from: String,
    /// As [`proto::parse::trace::Target`] reads it; may be empty for a published port.
    pub to: String,
    /// For a published port: the address of a client, which is judged by the port's rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<std::net::IpAddr>,
}

/// The answer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Trace {
    /// Whether every connection that was sent has arrived.
    pub arrived: bool,
    /// The hops, in order. The first that has failed is the cause.
    pub hops: Vec<Hop>,
}

/// A part of the way.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Hop {
    /// `source`, `name`, `network`, … Text, so that a client shows those of a newer daemon.
    pub step: String,
    /// Whether the connection passes it.
    pub result: Verdict,
    /// What was found.
    pub message: String,
    /// What the user can do, if anything.
    pub help: String,
}

/// The result of a hop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Nothing is in the way.
    Ok,
    /// Something is wrong, but has not stopped this connection.
    Warning,
    /// It stops here.
    Failed,
    /// It could not be checked.
    Unknown,
}
