//! The scheduler chooses a node for each task. Filters exclude nodes and say why; the spread chooses among the rest.

mod claims;
pub mod constraint;
mod equipment;
mod filter;
pub(crate) mod moves;
mod node_info;
mod plan;
pub(crate) mod rebalance;
mod spread;
mod succession;
mod trial;
pub(crate) mod volumes;

pub(crate) use filter::is_available;
pub(crate) use node_info::NodeInfo;
pub(crate) use plan::plan;
pub(crate) use trial::unplaceable;
