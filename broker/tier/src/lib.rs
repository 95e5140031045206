//! The part of a cluster that is in a bucket (KIP-405).
//!
//! ```text
//! metadata              bucket
//! pointer ────────────► manifest ──► pages ──► segments: blocks of batches, and an index
//! whole image ────────► backup
//! ```
//!
//! Objects never change. An object counts only once the controller has committed a pointer that leads
//! to it. This crate knows neither replicas nor the controller: the jobs of the broker run it.
//! docs/internals/tiering.md has the reasons, and FORMAT.md the bytes.
//!
//! | module | content |
//! |---|---|
//! | `bucket`, `cloud` | the operations of a bucket, and their implementation for real stores |
//! | `format` | names and encodings |
//! | `rate`, `transfers`, `store` | reads and writes objects, with deadlines, retries, checksums and byte rates |
//! | `download` | reads whole remote logs, for restores, repairs and verifications |
//! | `upload`, `merge` | adds records to a remote log, merges small segments, and chooses what retention removes |
//! | `blocks`, `reader` | the cache of blocks, and reads by offset, time and epoch |
//! | `backups`, `ownership` | who owns the bucket, and which objects are garbage or missing |
//! | `copy` | copies a backup to another bucket |
//! | `erasure`, `origins` | removes purged records from objects and backups, and finds their copies |
//! | `policy`, `schedule` | what a leader uploads, and what the controller does next; without I/O |
#![forbid(unsafe_code)]

pub mod backups;
mod blocks;
mod bucket;
mod cloud;
mod copy;
mod download;
pub mod erasure;
mod format;
mod merge;
pub mod origins;
pub mod ownership;
pub mod policy;
mod rate;
mod reader;
pub mod schedule;
mod store;
mod transfers;
mod upload;

pub use bucket::{Bucket, BucketError, BucketFuture, PutMode};
pub use cloud::open_bucket;
pub use copy::BucketCopy;
pub use download::{Continuation, DOWNLOAD_BLOCKS_MAX, Verified};
pub use format::{Backup, Extent, Manifest, directory_of};
pub use merge::MergeLimits;
pub use rate::Rate;
pub use reader::{RemoteReader, RemoteRecords};
pub use store::{RemoteError, RemotePartition, Store, TierLimits, TierMetrics};
pub use transfers::TransferMemory;
pub use upload::{NewSegment, Retention, RetentionPlan, Upload};
