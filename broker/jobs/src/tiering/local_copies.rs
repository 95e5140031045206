//! Checks that a broker may delete its copies of uploaded records. A bucket can lose objects after their upload, so
//! they must still exist. The cluster must also own the bucket, because another one would delete the objects that it
//! does not need.

use std::ops::Range;

use varve_protocol::vocabulary::Offset;
use varve_runtime::clock;
use varve_tier::RemotePartition;
use varve_tier::backups::OwnerError;

use super::backups::check_newest_backup;
use super::scope::OpenBucket;

/// How long all partitions share one check of the owner, which costs a listing.
const OWNER_CHECK_AGE_MS_MAX: i64 = 5_000;

pub(super) async fn check_uploaded(
    bucket: &OpenBucket,
    at: &RemotePartition,
    offsets: Range<Offset>,
) -> Result<(), OwnerError> {
    let _turn = bucket.checks.acquire().await;
    bucket.tier.store.check_objects(at, offsets).await?;
    let mut last = bucket.owner_check.lock().await;
    match &*last {
        Some((result, at)) if clock::monotonic() - *at < OWNER_CHECK_AGE_MS_MAX => result.clone(),
        _ => last.insert((check_owner(bucket).await, clock::monotonic())).0.clone(),
    }
}

/// The metadata shows a takeover only after the controller's next attempt to write a backup.
async fn check_owner(OpenBucket { tiering, tier, .. }: &OpenBucket) -> Result<(), OwnerError> {
    let known = tiering.metadata.committed().bucket().newest_backup;
    match tier.store.backup_numbers().await {
        Ok(numbers) if numbers.last() == Some(&known) => Ok(()),
        _ => check_newest_backup(tiering, tier).await.map(drop),
    }
}

pub(super) fn explain(error: &OwnerError) -> String {
    let advice = match error {
        OwnerError::Remote(error) if error.is_damage() => {
            "; check the endpoint or the mount, and then run varve cluster backup verify and varve cluster backup repair"
        }
        _ => "",
    };
    format!("{error}{advice}")
}
