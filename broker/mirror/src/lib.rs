//! Mirror topics: a partition follows one of another cluster, with the same batches at the same
//! offsets. docs/internals/mirrors.md explains the design.
//!
//! - [`PartitionMirror`] decides what the leader of a partition does next. `batches` converts what
//!   it has fetched. [`Lag`] measures it. [`Awaited`] decides when the offsets of
//!   groups are stored, [`choose_settings`] and [`choose_acls`] what else is copied. These do no I/O.
//! - [`Source`] sends the requests to the other cluster, and treats its responses as hostile.
//! - [`inspect`] finds out what would go wrong before a start.
//! - [`Promote`] and [`fail_over`] make mirrors writable. They are clients of the clusters.
//! - [`verify`] compares both sides as a consumer sees them.
//!
//! The crate knows neither replicas nor the controller. `varve-server` connects it to them.
#![forbid(unsafe_code)]

mod acls;
mod awaited;
mod batches;
mod failover;
mod fence;
mod groups;
mod inspect;
mod lag;
mod obstacle;
mod partition;
mod promote;
mod settings;
mod source;
mod strays;
#[cfg(test)]
mod test_batches;
mod verify;

pub use acls::choose_acls;
pub use awaited::{Awaited, Wait};
pub use failover::{AbortedAtCut, ReadingGroup, aborted_at_cut, fail_over, find_reading_group};
pub use fence::{Fence, unfence};
pub use groups::{GroupFilter, GroupOffsets, OtherOffset, compile_pattern};
pub use inspect::{Inspection, Risk, inspect};
pub use lag::Lag;
pub use obstacle::Obstacle;
pub use partition::{Leader, Local, PartitionMirror, Phase, Step};
pub use promote::{Note, Promote, PromoteError, Stage};
pub use settings::{choose_settings, is_compacted};
pub use source::{
    Edge, Failure, FetchLimits, Link, Located, LocatedTopic, Position, Settings, Source,
    SourceSettings,
};
pub use strays::{Scan, scan_for_strays};
pub use verify::{
    Bounds, Comparison, Difference, Page, RemoteSide, Side, Verdict, verify, verify_metadata,
};
