//! Mirror topics: a partition follows one of another cluster, with the same batches at the same
//! offsets. docs/internals/mirrors.md explains the design.
//!
//! - [`PartitionMirror`] decides what the leader of a partition does next. `batches` converts what
//!   it has fetched. [`Lag`] and [`Pace`] measure and limit it. These do no I/O.
//! - [`Source`] sends the requests to the other cluster, and treats its responses as hostile.
//! - [`inspect`] finds out what would go wrong before a start. `settings` chooses what it copies.
//! - [`verify`] compares both sides as a consumer sees them.
//!
//! The crate knows neither replicas nor the controller. `varve-server` connects it to them.
#![forbid(unsafe_code)]

mod batches;
mod inspect;
mod lag;
mod pace;
mod partition;
mod settings;
mod source;
#[cfg(test)]
mod test_batches;
mod verify;

pub use inspect::{Inspection, Risk, inspect};
pub use lag::Lag;
pub use pace::Pace;
pub use partition::{Leader, Local, PartitionMirror, Phase, Step};
pub use source::{Failure, FetchLimits, Link, Located, Position, Source, SourceSettings};
pub use verify::{Bounds, Comparison, Difference, Page, RemoteSide, Side, Verdict, verify};
