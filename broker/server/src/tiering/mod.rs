//! The tasks that write to the bucket. docs/internals/tiering.md explains the design.
//!
//! - `uploads`: each leader uploads its records, and applies retention to the bucket.
//! - `commits`: a leader asks the controller to move pointers.
//! - `local_retention`: each replica deletes the records that it finds in the bucket.
//! - `backups`: the controller writes its metadata, and deletes garbage.
//! - `cuts`: the controller chooses the offsets of groups that backups may have.
//! - `audits`: the controller looks for missing and corrupt objects.
//! - `erasure`: leaders and the controller remove purged records. `turns` orders that with uploads.
//! - `manifests`: each broker puts back the lost manifests that it has cached.
//! - `downloads`: a replica loads its log or its producers from the bucket.
//! - `requests`: runs downloads and checks when a replica requests them.
//! - `restore`: the controller of a new cluster takes over a bucket.
//! - `topic_restore`: the controller creates one topic from a backup.

mod audits;
mod backups;
mod commits;
mod cuts;
mod downloads;
mod erasure;
mod error;
mod local_retention;
mod manifests;
mod requests;
mod restore;
mod topic_restore;
mod turns;
mod uploads;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Semaphore;
use varve_protocol::condition::BucketActivity;

pub(crate) use self::audits::verify;
pub(crate) use self::backups::{
    accept_empty_bucket, back_up_now, check_bucket, check_usable, list_backups, reclaim_bucket,
};
pub(crate) use self::commits::commit_start;
pub(crate) use self::cuts::Cuts;
pub(crate) use self::erasure::may_have_former_topics;
pub(crate) use self::error::BackupError;
pub(crate) use self::restore::{RestoreOptions, restore};
pub(crate) use self::topic_restore::{
    TopicOrder, TopicRestores, check_topic, find_topic, restore_topic,
};
pub(crate) use self::turns::UploadTurns;
use crate::broker::Broker;

/// How often the URL of the bucket is compared.
const URL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the broker stops. Without a bucket, it only waits for changes of the metadata.
pub(crate) async fn run(broker: Arc<Broker>) {
    loop {
        let index = broker.metadata.applied_index();
        let Some(tier) = broker.remote.tier() else {
            requests::note_blocked(&broker);
            match broker.remote.url() {
                Some(_) => tokio::time::sleep(URL_CHECK_INTERVAL).await,
                None => broker.metadata.wait_applied_change(index).await,
            }
            continue;
        };
        let is_replaced = async {
            while broker.remote.url().is_some_and(|url| url == tier.url) {
                tokio::time::sleep(URL_CHECK_INTERVAL).await;
            }
        };
        // One permit for each KiB of records that are being uploaded or loaded.
        let memory =
            Arc::new(Semaphore::new(broker.remote.limits.upload_bytes_max.div_ceil(1_024)));
        tokio::select! {
            biased;
            () = is_replaced => {}
            () = tier.run(uploads::run(Arc::clone(&broker), Arc::clone(&tier), Arc::clone(&memory))) => {}
            () = tier.run(requests::run(Arc::clone(&broker), Arc::clone(&tier), memory)) => {}
            () = tier.run(backups::run(Arc::clone(&broker), Arc::clone(&tier))) => {}
            () = tier.run(manifests::run(Arc::clone(&broker), Arc::clone(&tier))) => {}
            () = tier.run(erasure::run(Arc::clone(&broker), Arc::clone(&tier))) => {}
        }
        broker.remote.has_failed_probe.store(false, Ordering::Relaxed);
        // A request may have failed to open the next bucket already.
        let ended =
            BucketActivity::ALL.iter().filter(|activity| **activity != BucketActivity::Open);
        ended.for_each(|activity| broker.remote.end(*activity));
    }
}
