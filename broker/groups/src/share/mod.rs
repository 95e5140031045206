//! Share groups on the leaders of their partitions (KIP-932).
//!
//! ```text
//! ShareFetch ──► ShareLeader ──► SharePartition ──► Window
//!                sessions        locks, one task    (decides)
//!                                   │          └──► dead-letter topic
//!                                   └──► the group's coordinator, which stores the window
//! ```

mod charge;
mod context;
mod dead_letters;
mod partition;
mod read;
mod sessions;

pub use context::ShareContext;
pub use partition::{Demand, SharePartition, StoredVersion};
pub use sessions::{CLOSE, OPEN, SessionId, SessionRequest, ShareLeader};
