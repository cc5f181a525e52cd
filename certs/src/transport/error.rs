//! Connection errors with helpful messages.

use std::{error::Error, io, net::SocketAddr, time::Duration};

use proto::{
    error::{ApiError, Kind},
    model::{NodeId, Role},
};
use rustls::{AlertDescription, CertificateError};
use tonic::Status;

/// Why a member could not be reached.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// Nothing listens there.
    #[error("cannot connect to {addr}: connection refused")]
    NotListening {
        /// Where.
        addr: SocketAddr,
    },
    /// No answer in time.
    #[error("cannot connect to {addr}: no answer within {limit:?}")]
    TimedOut {
        /// Where.
        addr: SocketAddr,
        /// The timeout.
        limit: Duration,
    },
    /// A network error.
    #[error("cannot connect to {addr}: {source}")]
    Io {
        /// Where.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The peer closed the connection during the handshake.
    #[error("cannot connect to {addr}: the connection was closed during the handshake")]
    Closed {
        /// Where.
        addr: SocketAddr,
    },
    /// The peer does not speak our TLS.
    #[error("cannot connect to {addr}: what listens there is not an rn manager ({reason})")]
    Foreign {
        /// Where.
        addr: SocketAddr,
        /// What it did instead.
        reason: String,
    },
    /// We refuse the peer's certificate.
    #[error("cannot use {addr}: {refusal}")]
    Refused {
        /// Where.
        addr: SocketAddr,
        /// Why it is refused.
        refusal: Refusal,
    },
    /// The peer refuses our certificate.
    #[error("{addr} refused this node's certificate: {reason}")]
    Rejected {
        /// Where.
        addr: SocketAddr,
        /// Its reason.
        reason: &'static str,
    },
}

/// Why the peer's certificate is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Signed by another root.
    #[error("it belongs to another swarm (its certificate is not from this swarm's CA)")]
    OtherCluster,
    /// Expired.
    #[error("its certificate has expired")]
    Expired,
    /// Not valid yet.
    #[error("its certificate is not valid yet: the clock of this machine is behind, or its clock is ahead")]
    NotYetValid,
    /// Of another role than expected.
    #[error("it is not a {wanted}")]
    OtherRole {
        /// The expected role.
        wanted: Role,
    },
    /// Another node has this address now.
    #[error("it is node {found}, not node {wanted}")]
    OtherNode {
        /// The expected node.
        wanted: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// Not a member's certificate.
    #[error("{0}")]
    NotAMember(String),
}

impl ConnectError {
    pub(super) fn from_tcp(addr: SocketAddr, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::ConnectionRefused => Self::NotListening { addr },
            _ => Self::Io { addr, source },
        }
    }

    pub(super) fn from_handshake(addr: SocketAddr, wanted: Role, source: io::Error) -> Self {
        let Some(tls) = source.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>()) else {
            return match source.kind() {
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                    Self::Closed { addr }
                }
                _ => Self::Io { addr, source },
            };
        };
        match tls {
            rustls::Error::InvalidCertificate(error) => {
                Self::Refused { addr, refusal: Refusal::from_certificate(error, wanted) }
            }
            rustls::Error::AlertReceived(alert) => match rejection(*alert) {
                Some(reason) => Self::Rejected { addr, reason },
                None => Self::Foreign { addr, reason: tls.to_string() },
            },
            other => Self::Foreign { addr, reason: other.to_string() },
        }
    }
}

impl Refusal {
    fn from_certificate(error: &CertificateError, wanted: Role) -> Self {
        match error {
            // All clusters' roots have the same name, so another cluster's certificate fails by its signature.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::OtherCluster,
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => Self::Expired,
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => Self::NotYetValid,
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                Self::OtherRole { wanted }
            }
            other => Self::NotAMember(other.to_string()),
        }
    }
}

const OUT_OF_DATE: &str = "it has expired or is not valid yet";

/// What a server's alert means for our certificate.
fn rejection(alert: AlertDescription) -> Option<&'static str> {
    match alert {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            Some("it is from another swarm, or from a root CA that has been replaced")
        }
        AlertDescription::CertificateExpired => Some(OUT_OF_DATE),
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::CertificateRevoked
        | AlertDescription::AccessDenied => Some("it does not belong to a node of the swarm"),
        _ => None,
    }
}

impl From<&ConnectError> for ApiError {
    fn from(error: &ConnectError) -> Self {
        let message = error.to_string();
        match error {
            ConnectError::NotListening { addr } | ConnectError::TimedOut { addr, .. } => {
                ApiError::unavailable(message).help(format!(
                    "check that a manager runs there and that this machine can reach its port {}/tcp",
                    addr.port()
                ))
            }
            ConnectError::Io { .. } | ConnectError::Closed { .. } => ApiError::unavailable(message),
            ConnectError::Foreign { .. } => {
                ApiError::invalid(message).help("managers listen on port 2377/tcp by default")
            }
            ConnectError::Rejected { reason: OUT_OF_DATE, .. } => ApiError::denied(message)
                .help("compare the clocks of both machines: the node goes on by itself once they are right"),
            ConnectError::Rejected { .. } => ApiError::denied(message).help(
                "if every manager keeps refusing it, let this node join again: rnctl swarm leave --force, then \
                 rnctl swarm join",
            ),
            ConnectError::Refused { refusal, .. } => match refusal {
                Refusal::OtherRole { .. } => ApiError::precondition(message)
                    .help("use the address of a manager: rnctl node ls on a manager lists them"),
                // These can resolve themselves: addresses change hands, clocks and certificates get corrected.
                Refusal::OtherNode { .. } | Refusal::Expired => ApiError::unavailable(message),
                Refusal::NotYetValid => ApiError::unavailable(message).help(
                    "compare the clocks of both machines: certificates are valid from one hour before they were issued",
                ),
                Refusal::OtherCluster | Refusal::NotAMember(_) => ApiError::denied(message),
            },
        }
    }
}

impl From<ConnectError> for ApiError {
    fn from(error: ConnectError) -> Self {
        Self::from(&error)
    }
}

/// Whether a call failed before anything was sent, because there was no connection.
pub fn never_sent(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Explains a failed call to a user: the peer's own [`ApiError`], or why there was no connection, or that it broke.
pub fn explain(status: &Status) -> ApiError {
    let mut cause = status.source();
    while let Some(error) = cause {
        if let Some(connect) = error.downcast_ref::<ConnectError>() {
            return connect.into();
        }
        if error.is::<tonic::TimeoutExpired>() {
            return ApiError::timeout("the manager did not answer in time; the change may still be made");
        }
        cause = error.source();
    }
    let error = ApiError::from_status(status);
    // Statuses that tonic derived from a transport error rather than received from the peer.
    match (status.source().is_some(), error.kind) {
        (true, Kind::Internal | Kind::Timeout | Kind::Unavailable) => {
            ApiError::unavailable(format!("the connection was lost: {}", deepest(status)))
        }
        _ => error,
    }
}

fn deepest(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut cause = status.source();
    while let Some(error) = cause {
        text = error.to_string();
        cause = error.source();
    }
    text
}
