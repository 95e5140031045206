//! Replication between brokers: carries records from the logs of leaders to the shards of followers.
//!
//! Shards decide what their replicas do.
//!
//! - Leader: `session` (the partitions that a follower's shard fetches, and what was sent; a value), `outbox`
//!   (which of these have new records), `serve` (reads the records and responds), `throttle` (limits).
//! - Follower: `plan` (what to fetch next; a value), `requests`, `fetcher` (one task and one connection for each leader and
//!   own shard), `fetcher_manager` (passes the events of shards to the fetchers, through `fetcher_inbox`).
//! - `isr_proposer`: sends proposals and reports to the controller.
//! - `copies`: both sides of a repair.
//!
//! ```text
//! leader's shard ─ mark ─► outbox ─► serve: slices of the log ─ sendfile ─► fetcher
//!       ▲                                                                     │ replica_append
//!       │ follower_progress                                          follower's shard
//!       └───────────── ReplicaProgress ◄── fetcher ◄── on_follower_durable ───┘
//! ```
//!
//! No timer delays a record: new records wake the waiting fetch, the append wakes the next fetch, and the group
//! commit wakes the progress message.

mod copies;
mod fetcher;
mod fetcher_inbox;
mod fetcher_manager;
pub mod isr_proposer;
mod outbox;
mod pace;
pub mod plan;
pub mod requests;
pub mod serve;
pub mod session;
mod throttle;

pub use copies::read_copies;
pub use fetcher_manager::ReplicaFetcherManager;
pub use isr_proposer::{IsrController, PendingProposals, propose};
pub use serve::LeaderSession;
pub use throttle::{FetchLimits, ReplicationThrottle};
