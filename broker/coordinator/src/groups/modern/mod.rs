//! Groups whose coordinator assigns the partitions: consumer groups (KIP-848) and share groups
//! (KIP-932). Kafka calls both modern groups.
//!
//! ```text
//! join, leave, new topics ──► group epoch ──► target assignment ──► each member's assignment
//!                                             (at the next heartbeat)  (at its own heartbeats)
//! ```
//!
//! A change applies in memory at once. `unwritten` stores all changes in one append, and holds the
//! responses that show them.

mod classic_members;
pub(crate) mod group;
mod heartbeat;
pub(crate) mod member;
pub(crate) mod records;
pub(crate) mod request;
mod stored;
mod target;
mod unwritten;
mod windows;
