//! The tasks that write to the bucket. docs/internals/tiering.md explains the design.
//!
//! - `uploads`: each leader uploads its records, and applies retention to the bucket.
//! - `commits`: a leader asks the controller to move pointers.
//! - `local_retention`: each replica deletes the records that it finds in the bucket.
//! - `backups`: the controller writes its metadata, and deletes garbage.
//! - `audits`: the controller looks for missing and corrupt objects.
//! - `manifests`: each broker puts back the lost manifests that it has cached.
//! - `downloads`: a replica loads or repairs its log from the bucket.
//! - `producers`: a replica loads the producers that it has lost.
//! - `restore`: the controller of a new cluster takes over a bucket.

mod audits;
mod backups;
mod commits;
mod downloads;
mod error;
mod local_retention;
mod manifests;
mod producers;
mod restore;
mod uploads;

use std::sync::Arc;
use std::time::Duration;

use varve_protocol::condition::BucketActivity;

pub(crate) use self::audits::verify;
pub(crate) use self::backups::{accept_empty_bucket, back_up_now, check_bucket, check_usable};
pub(crate) use self::commits::{commit_start, decide_commits};
pub(crate) use self::error::BackupError;
pub(crate) use self::restore::{RestoreOptions, restore};
use crate::broker::Broker;
use crate::remote::Failure;

/// How often the URL of the bucket is compared.
const URL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the broker stops. Without a bucket, it only waits for changes of the metadata.
pub(crate) async fn run(broker: Arc<Broker>) {
    loop {
        let index = broker.metadata.applied_index();
        let Some(tier) = broker.remote.tier() else {
            let url = broker.remote.url();
            let note = |activity, is_blocked| {
                let result = if is_blocked { Err("the bucket is not open") } else { Ok(()) };
                broker.remote.note(activity, result.map_err(Failure::of_cluster));
            };
            let lacks_producers =
                || !producers::waiting(&broker, &broker.metadata.image()).is_empty();
            note(BucketActivity::Load, url.is_some() && downloads::is_any_waiting(&broker));
            note(BucketActivity::LoadProducers, url.is_some() && lacks_producers());
            match url {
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
        tokio::select! {
            biased;
            () = is_replaced => {}
            () = tier.run(uploads::run(Arc::clone(&broker), Arc::clone(&tier))) => {}
            () = tier.run(local_retention::run(Arc::clone(&broker), Arc::clone(&tier))) => {}
            () = tier.run(backups::run(Arc::clone(&broker), Arc::clone(&tier))) => {}
            () = tier.run(manifests::run(Arc::clone(&broker), Arc::clone(&tier))) => {}
            () = tier.run(producers::run(Arc::clone(&broker), Arc::clone(&tier))) => {}
            () = tier.run(downloads::repair_logs(Arc::clone(&broker), Arc::clone(&tier))) => {}
        }
        // A request may have failed to open the next bucket already.
        let ended =
            BucketActivity::ALL.iter().filter(|activity| **activity != BucketActivity::Open);
        ended.for_each(|activity| broker.remote.end(*activity));
    }
}
