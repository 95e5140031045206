//! The metadata quorum: Raft, implemented by the `raft` crate, without IO. The owner stores the
//! log.
//!
//! The owner reports events (`on_tick`, `on_message`, `on_peer_lost`, `propose`), and then runs
//! this loop:
//!
//! ```text
//! while let Some(step) = quorum.poll() {
//!     send(step.messages);                  // a leader may send entries before they are durable
//!     write_and_sync(step.persist);         // entries, vote, snapshot
//!     let done = quorum.on_persisted();
//!     send(done.messages);                  // votes and acknowledgements need durable data
//!     apply(done.snapshot, done.committed);
//! }
//! ```
//!
//! The quorum uses no clock, file, socket or source of randomness: the same inputs and seed give
//! the same outputs. Sources: Ongaro's thesis on Raft, with pre-vote (§9.6) and leader leases by
//! check-quorum (§6.2), as implemented by TiKV's crate. `catch_up` adds the rules for disks that
//! lose what they have confirmed.

mod backoff;
mod catch_up;
mod convert;
mod entry;
mod guard;
mod malformed;
mod message;
mod node;
mod raft_ids;
mod refound;
mod rejoin;
mod report;
mod start;
mod status;
mod step;
mod store;
mod terms;
#[cfg(test)]
mod tests;
mod timeouts;
mod vocabulary;

pub use entry::{
    HardState, LogEntry, Membership, MembershipChange, Payload, QuorumDoubt, QuorumSnapshot,
};
pub use malformed::MalformedBytes;
pub use node::Quorum;
pub use terms::TermHistory;
pub use vocabulary::{
    MessageError, Persist, ProposeError, Proposed, QuorumDone, QuorumOptions, QuorumRole,
    QuorumStatus, QuorumStep, RecoveredQuorum,
};
