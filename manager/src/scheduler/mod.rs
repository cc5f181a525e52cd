//! The scheduler chooses a node for each task. Filters exclude nodes and say why; the spread chooses among the rest.

pub mod constraint;
mod equipment;
mod filter;
mod node_info;
mod plan;
pub(crate) mod rebalance;
mod spread;
mod succession;
pub(crate) mod volumes;

pub(crate) use filter::is_available;
pub(crate) use node_info::NodeInfo;
pub(crate) use plan::plan;
