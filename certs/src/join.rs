//! How nodes get a certificate from a manager: joining and renewal.

use std::net::{IpAddr, SocketAddr};

use proto::{
    error::ApiError,
    model::Level,
    pb::{self, ca_client::CaClient},
};
use tonic::transport::Channel;

use crate::{
    CertError, Connector, Identity, JoinToken, Target,
    issue::new_csr,
    possession,
    transport::{DialOptions, explain},
};

/// A new member.
#[derive(Debug)]
pub struct Joined {
    /// Its identity, not stored yet.
    pub identity: Identity,
    /// Its address as seen by the manager, used if no advertise address was given.
    pub observed_addr: Option<IpAddr>,
    /// The swarm has WireGuard between its nodes.
    pub has_vpn: bool,
}

/// Joins the cluster. Fetches the root certificate from `manager`, compares it with the digest in the token, and only then,
/// over a verified connection, sends the token and requests a certificate. The private key is created here and never leaves
/// the node.
pub async fn join(
    manager: SocketAddr,
    token: &JoinToken,
    availability: pb::Availability,
    hostname: &str,
    options: DialOptions,
) -> Result<Joined, ApiError> {
    let target = Target::manager(manager);
    let root_pem = {
        let channel = Connector::unverified()?.with_options(options).connect(target.clone()).await?;
        let reply =
            CaClient::new(channel).get_root_ca(pb::GetRootCaRequest {}).await.map_err(|s| explain(&s))?;
        reply.into_inner().cert_pem
    };
    token.verify_root(&root_pem)?;
    let channel = Connector::joiner(&root_pem)?.with_options(options).connect(target).await?;
    let (key_pem, csr_pem) = new_csr()?;
    let request = pb::IssueCertificateRequest {
        csr_pem,
        token: token.to_string(),
        availability: availability.into(),
        hostname: hostname.to_owned(),
        ..Default::default()
    };
    let reply = issue(channel, request).await?;
    // Uses the roots from the verified connection, of which there are several during a rotation.
    let identity = Identity::new(&reply.root_pem, &reply.cert_pem, &key_pem)?;
    Ok(Joined { identity, observed_addr: reply.observed_addr.parse().ok(), has_vpn: reply.has_vpn })
}

/// Requests a new certificate for the member that `channel` authenticates, with a new key and its current role.
pub async fn renew(channel: Channel, current: &Identity) -> Result<Identity, ApiError> {
    let (key_pem, csr_pem) = new_csr()?;
    let (current_key, proof) = possession::prove(current, &csr_pem)?;
    let request =
        pb::IssueCertificateRequest { csr_pem, current_key: current_key.0, proof, ..Default::default() };
    let reply = issue(channel, request).await?;
    let renewed = Identity::new(&reply.root_pem, &reply.cert_pem, &key_pem)?;
    if renewed.node_id() != current.node_id() {
        let (wanted, peer) = (current.node_id().clone(), renewed.peer());
        return Err(
            CertError::OtherSubject { wanted, found: peer.node_id.clone(), found_role: peer.role }.into()
        );
    }
    Ok(renewed)
}

async fn issue(
    channel: Channel,
    request: pb::IssueCertificateRequest,
) -> Result<pb::IssueCertificateReply, ApiError> {
    let request = pb::IssueCertificateRequest { level: Level::NEWEST.0, ..request };
    Ok(CaClient::new(channel).issue_certificate(request).await.map_err(|s| explain(&s))?.into_inner())
}
