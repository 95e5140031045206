//! Damages one object before a restore. It stays damaged if `verify` approves the backup all the same.

use bytes::Bytes;
use tokio::time::sleep;
use varve_client::{Admin, AdminError, BackupSource};
use varve_test::SimBucket;
use varve_test::invariants::Violation;
use varve_test::simulation::Random;

use crate::world::link::{Run, SECOND};

/// An object that no restore may need.
pub(super) struct ApprovedDamage {
    path: String,
    intact: Bytes,
}

impl ApprovedDamage {
    /// `new` is the cluster that will restore the newest backup in `bucket`.
    pub(super) async fn cause(new: &Run, bucket: &SimBucket, random: &mut Random) -> Option<Self> {
        let objects = bucket.objects().into_iter().filter(|(path, _)| path.starts_with("p/"));
        let mut objects = Vec::from_iter(objects);
        let (path, intact) = objects.swap_remove(random.index(objects.len()));
        let mut corrupt = intact.to_vec();
        corrupt[random.index(intact.len())] ^= 1;
        bucket.tamper(&path, random.one_in(2).then(|| corrupt.into()));
        let damage = Self { path, intact };
        loop {
            match is_approved(&new.client().await.admin()).await {
                Ok(true) => return Some(damage),
                Ok(false) => break,
                Err(_) => sleep(SECOND / 10).await,
            }
        }
        damage.repair(bucket);
        None
    }

    pub(super) fn repair(&self, bucket: &SimBucket) {
        bucket.tamper(&self.path, Some(self.intact.clone()));
    }

    pub(super) fn blame(&self, violation: &Violation) -> Violation {
        Violation {
            invariant: "a restore that verify has approved succeeds",
            what: format!("{} is damaged; {}: {}", self.path, violation.invariant, violation.what),
        }
    }
}

async fn is_approved(admin: &Admin) -> Result<bool, AdminError> {
    let backup = admin.describe_whole_backup(&BackupSource::default()).await?;
    let mut partitions = Vec::new();
    for topic in &backup.topics {
        partitions.extend((0..).take(topic.partitions.len()).map(|partition| (topic, partition)));
    }
    Ok(admin.verify_partitions(&backup, &partitions, drop).await?.iter().all(Vec::is_empty))
}
