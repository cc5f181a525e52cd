//! Which addresses can float.

use std::net::IpAddr;

use crate::error::ApiError;

/// # Errors
/// It is no address, or none at which a machine can be reached.
pub fn address(text: &str) -> Result<IpAddr, ApiError> {
    let invalid = |why: &str| ApiError::invalid(format!("invalid floating address {text:?}: {why}"));
    let Ok(addr) = text.trim().parse::<IpAddr>().map(|addr| addr.to_canonical()) else {
        return Err(match text.split_once('/') {
            Some((addr, _)) => invalid("it takes no prefix length")
                .help(format!("write {addr}: each node finds the subnet among its interfaces")),
            None => invalid("it is not an IP address").help("write for instance 192.0.2.10 or 2001:db8::10"),
        });
    };
    let is_local = match addr {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    if is_local || addr.is_loopback() || addr.is_unspecified() || addr.is_multicast() {
        return Err(
            invalid("it is not a global unicast address").help("choose a free address of the nodes' LAN")
        );
    }
    Ok(addr)
}
