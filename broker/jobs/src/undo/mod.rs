//! The work that operations in the history need while they can be undone.
//!
//! - `erasure`: removes purged records from the broker's disk.
//! - `expiry`: drops operations after their time.
//! - `group_room`: finds the deleted topics whose offsets fill the memory of groups.
//! - `holdings`: estimates what the broker holds for each operation.
//! - `retention`: hides the records that a shortened retention removes.
//! - `room`: gives up kept records before the broker is short of disk space or memory.
//!
//! `varve_metadata::History` explains what is kept, and the controller decides.

pub(crate) mod erasure;
pub(crate) mod expiry;
mod group_room;
mod holdings;
pub(crate) mod retention;
pub(crate) mod room;
mod scope;

pub use self::holdings::kept_bytes;
pub use self::retention::partition_trim;
pub(crate) use self::scope::Undo;
