//! Services as seen from this node. Load balancing and DNS both use this table, so a name never resolves to something that
//! the kernel does not serve.

pub mod machine;
mod names;
pub mod of_network;
pub mod ports;
pub mod published;
pub mod ready;
pub mod table;
pub mod task_names;

pub use names::{Addresses, NameIndex};
pub use of_network::{NetworkServices, ServiceEntry};
pub use ports::{NamedPort, ServedPort};
pub use published::{PortRange, Published, PublishedAt, PublishedPort};
pub use ready::{Backend, Backends, ReadyTasks};
pub use table::{NetworkTable, ServiceTable, would_resolve};
