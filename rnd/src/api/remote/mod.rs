//! Requests with the header `Rn-Node`. A manager passes them on ([`forward`]), the node answers them ([`inbound`]), and both
//! show them as events ([`audit`]).

mod audit;
pub mod forward;
pub mod inbound;
