//! Runs the mirror topics that this broker leads. `varve-mirror` decides, and these jobs perform.
//! docs/internals/mirrors.md explains the design.
//!
//! - `sources`: the files that describe other clusters. `threads`: starts the jobs of each.
//! - `follow`: passes partitions between the fetchers of a source.
//! - `fetcher`: exchanges with one broker of the source. `leader_partition`: a partition in it.
//! - `verification`: compares a mirror with its source.
//! - `promotions`: finishes the promotion of a partition.
//! - `starts`: plans new mirrors.
//! - `sync`: the jobs of the controller, which copy `offsets`, `settings` and `acls`, and find `strays`.
//! - `edits`: sends changes to the controller.
//! - `report`: what operators see.

mod acls;
mod edits;
mod fetcher;
pub(crate) mod follow;
mod leader_partition;
mod offsets;
pub(crate) mod promotions;
mod report;
mod scope;
mod settings;
mod sources;
mod starts;
mod strays;
pub(crate) mod sync;
pub(crate) mod threads;
pub(crate) mod verification;

pub use self::offsets::{list_ends, store_copies};
pub use self::scope::Mirroring;
pub use self::sources::{SourceFile, Sources};
pub use self::starts::{Plan, finding, plan_rules, plan_starts};
pub use self::sync::sync_now;
