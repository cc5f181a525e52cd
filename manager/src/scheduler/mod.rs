//! The scheduler chooses a node for each task. Filters exclude nodes and say why; the spread chooses among the rest.

pub mod constraint;
mod filter;
mod node_info;
mod plan;
mod spread;

pub use filter::{Filter, Refusal, is_available};
pub use node_info::NodeInfo;
pub use plan::plan;
