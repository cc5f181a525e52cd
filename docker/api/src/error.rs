//! Converts errors to HTTP statuses and bodies, and back.

use proto::error::{ApiError, Kind};
use serde::{Deserialize, Serialize};

use crate::request::version::ApiVersion;

/// Since this version, the message for not removing a running container is different; scripts look for it.
const SHORT_WORDS: ApiVersion = ApiVersion::minor(44);

/// The body of every error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorResponse {
    /// The message.
    pub message: String,
    /// What the user can do. Our addition; Docker's clients do not read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
}

/// The message for an unknown path, and for a method that a path does not have.
pub const PAGE_NOT_FOUND: &str = "page not found";

/// Messages about this machine's membership in the swarm start like this. Docker answers them with 503
/// (`daemon/cluster/errors.go`).
const MEMBERSHIP: [&str; 6] = [
    "This node is not a swarm manager",
    "This node is not part of a swarm",
    "This node is already part of a swarm",
    "swarm is not locked",
    "Swarm is encrypted and needs to be unlocked",
    "this node is about to become a manager",
];

/// The HTTP status of an error.
pub fn status(error: &ApiError) -> u16 {
    if MEMBERSHIP.iter().any(|begin| error.message.starts_with(begin)) {
        // Docker's `errSwarmNotLocked` is a conflict, all others are "not available".
        return if error.message.starts_with("swarm is not locked") { 409 } else { 503 };
    }
    match error.kind {
        // Docker has no status for unsupported features.
        Kind::Invalid | Kind::Precondition | Kind::Unsupported => 400,
        Kind::Denied | Kind::Removed => 403,
        Kind::NotFound => 404,
        Kind::Conflict | Kind::Exhausted => 409,
        // Docker's status for this, as for all errors of its managers without a gRPC code.
        Kind::OutOfSequence | Kind::Internal => 500,
        Kind::Unavailable => 503,
        Kind::Timeout => 504,
    }
}

/// The error for a container that was not removed, in the words of this API version.
pub fn removal(error: ApiError, id: &str, version: ApiVersion) -> ApiError {
    let state = error.message.split_once(": container is ").and_then(|(_, rest)| rest.split_once(": stop "));
    match state {
        Some((state, _)) if version < SHORT_WORDS => {
            let message = format!(
                "You cannot remove a {state} container {id}. Stop the container before attempting removal or force remove"
            );
            ApiError { message, ..error }
        }
        _ => error,
    }
}

/// The body of an error. Commands in its message are changed to `docker …`.
pub fn body(error: &ApiError) -> ErrorResponse {
    ErrorResponse { message: error.message.replace("\"rnctl ", "\"docker "), help: error.help.clone() }
}

/// Parses an error that a daemon sent. Commands in its message are changed to `rnctl …`.
pub fn read(status: u16, body: &[u8]) -> ApiError {
    let said = serde_json::from_slice::<ErrorResponse>(body).ok();
    let said = said.unwrap_or_else(|| {
        let text = String::from_utf8_lossy(body).trim().to_owned();
        let message = if text.is_empty() { format!("HTTP status {status}, without a message") } else { text };
        ErrorResponse { message, help: None }
    });
    let of_membership = MEMBERSHIP.iter().any(|begin| said.message.starts_with(begin));
    let kind = match status {
        _ if of_membership => Kind::Precondition,
        401 | 403 => Kind::Denied,
        404 => Kind::NotFound,
        409 => Kind::Conflict,
        501 => Kind::Unsupported,
        503 => Kind::Unavailable,
        504 => Kind::Timeout,
        400..=499 => Kind::Invalid,
        // Docker has no status of its own for this.
        _ if said.message.contains("update out of sequence") => Kind::OutOfSequence,
        _ => Kind::Internal,
    };
    ApiError { kind, message: said.message.replace("\"docker ", "\"rnctl "), help: said.help }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_are_dockers() {
        for (error, expected) in [
            (ApiError::invalid("x"), 400),
            (ApiError::not_found("x"), 404),
            (ApiError::conflict("x"), 409),
            (ApiError::precondition("network x is in use by service y"), 400),
            (ApiError::precondition("This node is not a swarm manager. Use …"), 503),
            (ApiError::precondition("This node is not part of a swarm"), 503),
            (ApiError::precondition("swarm is not locked"), 409),
            (ApiError::out_of_sequence("update out of sequence"), 500),
            (ApiError::unavailable("no leader"), 503),
        ] {
            assert_eq!(status(&error), expected, "{error}");
        }
    }

    #[test]
    fn what_goes_out_is_read_again() {
        for error in [
            ApiError::invalid("x").help("y"),
            ApiError::not_found("x"),
            ApiError::conflict("x"),
            ApiError::denied("x"),
            ApiError::precondition("This node is not a swarm manager. Use \"rnctl swarm init\" to"),
            ApiError::out_of_sequence("rpc error: update out of sequence"),
            ApiError::unavailable("no leader"),
            ApiError::internal("x"),
        ] {
            let body = serde_json::to_vec(&body(&error)).unwrap_or_default();
            assert_eq!(read(status(&error), &body), error);
        }
        assert_eq!(read(404, b"page not found\n"), ApiError::not_found("page not found"));
        assert!(read(502, b"").message.contains("502"));
    }

    #[test]
    fn old_clients_find_the_words_that_they_look_for() {
        let error = || {
            ApiError::conflict(
                "cannot remove container \"web\": container is running: stop the container before removing or force remove",
            )
        };
        let old = removal(error(), "1a2b", ApiVersion::minor(41));
        assert!(old.message.starts_with("You cannot remove a running container 1a2b. Stop"), "{old}");
        assert_eq!(removal(error(), "1a2b", ApiVersion::minor(44)), error());
        assert_eq!(removal(ApiError::conflict("x"), "1a2b", ApiVersion::minor(41)), ApiError::conflict("x"));
    }

    #[test]
    fn commands_are_named_as_they_are_typed() {
        let error = ApiError::precondition("Use \"rnctl swarm init\" or \"rnctl swarm join\" to connect");
        assert_eq!(body(&error).message, "Use \"docker swarm init\" or \"docker swarm join\" to connect");
    }
}
