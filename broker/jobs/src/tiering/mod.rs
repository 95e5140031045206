//! The jobs and the requests that use the bucket. docs/internals/tiering.md explains the design.
//! `varve_tier::policy` and `varve_tier::schedule` decide, and these modules perform.
//!
//! | place | modules |
//! |---|---|
//! | each broker | `opening` starts the other jobs; `uploads` and `uploader`; `requests` and `downloads`; `set_aside`; `manifests`; `timeouts` |
//! | leaders and the controller | `erasure` |
//! | the controller | `backups`, `cuts`, `audits`, `garbage`, `probe`, `mark` |
//! | requests | `administration`, `verification`, `restore` with `takeover`, `topic_restore`, `expiring`, `report` |

mod administration;
pub(crate) mod audits;
pub(crate) mod backups;
mod commits;
pub(crate) mod cuts;
mod downloads;
pub(crate) mod erasure;
mod error;
mod expiring;
pub(crate) mod garbage;
mod local_copies;
pub(crate) mod manifests;
pub(crate) mod mark;
pub(crate) mod opening;
pub(crate) mod probe;
mod report;
pub(crate) mod requests;
mod restore;
mod restore_state;
mod scope;
pub(crate) mod set_aside;
mod takeover;
pub(crate) mod timeouts;
mod topic_restore;
mod turns;
mod uploader;
pub(crate) mod uploads;
mod verification;

pub use self::administration::{
    accept_empty_bucket, check_bucket, check_usable, list_backups, reclaim_bucket,
};
pub use self::backups::back_up_now;
pub use self::commits::commit_start;
pub use self::erasure::{BucketRemains, find_remains, may_have_former_topics};
pub use self::error::BackupError;
pub use self::restore::{RestoreOptions, restore};
pub use self::restore_state::TopicOrder;
pub use self::scope::Tiering;
pub use self::takeover::check_destination;
pub use self::topic_restore::{check_topic, find_topic, restore_topic};
pub(crate) use self::turns::UploadTurns;
pub use self::verification::verify;
