//! The part of a cluster that is in a bucket (KIP-405).
//!
//! ```text
//! metadata              bucket
//! pointer ────────────► manifest ──► pages ──► segments: blocks of batches, and an index
//! whole image ────────► backup
//! ```
//!
//! Objects never change. An object counts only once the controller has committed a pointer that leads
//! to it. This crate knows neither replicas nor the controller: the broker decides when it runs.
//! docs/internals/tiering.md has the reasons, and FORMAT.md the bytes.
//!
//! Each module uses only those above it.
//!
//! | module | content |
//! |---|---|
//! | `bucket`, `cloud` | the operations of a bucket, and their implementation for real stores |
//! | `format` | names and encodings |
//! | `store` | reads and writes objects, with deadlines and checksums |
//! | `upload` | adds records to a remote log, and chooses what retention removes |
//! | `blocks`, `reader` | the cache of blocks, and reads by offset, time and epoch |
//! | `backups` | who owns the bucket, and which objects are garbage or missing |
#![forbid(unsafe_code)]

pub mod backups;
mod blocks;
mod bucket;
mod cloud;
mod format;
mod reader;
mod store;
mod upload;

pub use bucket::{Bucket, BucketError, BucketFuture, PutMode};
pub use cloud::open_bucket;
pub use format::{Backup, Extent, directory_of};
pub use reader::{RemoteReader, RemoteRecords};
pub use store::{RemoteError, RemotePartition, Store, TierLimits, TierMetrics};
pub use upload::{NewSegment, Retention, RetentionPlan};
