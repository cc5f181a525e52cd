//! A node's life in a swarm, without I/O. [`plan`] turns what is [`Stored`] and [`Observed`] into the node's [`State`] and the
//! [`Action`]s that bring it to the member that should run. A [`Schedule`] says when each of them is due.

mod action;
mod addresses;
mod claim;
pub mod epoch;
mod machine;
mod managers;
mod observed;
mod plan;
mod schedule;
mod spec;
mod state;

use std::time::Duration;

pub use action::{Action, Question, Step};
pub use addresses::{Addresses, CONTROL_PORT, host_port};
pub use claim::{Claim, ClaimQuestion};
pub use machine::{Home, Machine};
pub use managers::{ManagerList, Scope};
pub use observed::{Certificate, ManagerStatus, Observed, Session, Stored, StoredNode, WorkerStatus};
pub use plan::{Plan, Want, plan};
pub use schedule::{FIRST_PAUSE, LONGEST_PAUSE, Schedule};
pub use spec::{MemberSpec, VpnSpec, table_outside};
pub use state::{Change, State, not_a_manager, still_joining};

/// A node that has had no session for so long looks for its managers by other ways. That is longer than an election, and shorter
/// than the time after which they replace its tasks.
pub const SILENCE: Duration = Duration::from_secs(8);
