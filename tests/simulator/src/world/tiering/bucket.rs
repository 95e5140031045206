//! The invariants of the bucket.
//!
//! - Every object that a current pointer or a kept backup leads to exists.
//! - Remote segments have no gap and no overlap.
//! - The start, the end and the version of a pointer never decrease, also across unclean elections. Only the
//!   backup of a log that has lost records gets a lower end.
//! - In the end, no garbage remains.

use std::collections::BTreeMap;
use std::sync::Arc;

use varve_metadata::MetadataImage;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_tier::{RemoteError, RemotePartition, Store, TierLimits, directory_of};

use super::topics::{LIMITS, UNCLEAN};
use crate::world::link::Run;

#[derive(Default)]
pub(super) struct Inspector {
    /// The number of the newest backup so far, and its pointers.
    newest: u64,
    pointers: BTreeMap<TopicIdPartition, RemoteLog>,
}

/// The bucket as it is now, without faults.
pub(super) fn frozen(run: &Run) -> Store {
    let limits = TierLimits { list_bytes_max: usize::MAX, ..LIMITS };
    Store::new(Arc::new(run.cluster.bucket().copy()), limits, Arc::default())
}

pub(super) fn partitions(image: &MetadataImage) -> impl Iterator<Item = RemotePartition> {
    let all =
        image.stored_topics().flat_map(|topic| topic.topic_id_partitions().zip(&topic.partitions));
    all.map(|(name, it)| RemotePartition { name, leader_epoch: it.leader_epoch, log: it.remote })
}

impl Inspector {
    pub(super) async fn check(&mut self, run: &Run) {
        let (store, current) = (frozen(run), run.cluster.newest_image());
        let numbers = store.backup_numbers().await.expect("it has no faults");
        let mut images = Vec::new();
        // A write that comes late can bring back an expired backup.
        for number in
            numbers.iter().filter(|it| Some(&(**it + LIMITS.backups_kept as u64)) > numbers.last())
        {
            let backup = store.backup(*number).await.expect("it is intact");
            let image = backup.image().expect("it is valid");
            if *number > self.newest {
                self.check_order(run, *number, &image, backup.copy_of > 0);
            }
            images.push(Arc::new(image));
        }
        let sequence = images.last().map_or(0, |it| it.bucket().sequence);
        images.extend(current.filter(|it| it.bucket().sequence >= sequence));
        for at in images.iter().flat_map(|it| partitions(it)).collect::<Vec<_>>() {
            let verified = download_all(&store, &at).await.map(drop);
            run.check(
                verified.is_ok(),
                "the objects of pointers and backups exist, without gaps",
                || format!("{at:?}: {verified:?}"),
            );
        }
    }

    fn check_order(&mut self, run: &Run, number: u64, image: &MetadataImage, is_takeover: bool) {
        self.newest = number;
        // A restore can go back to an older backup.
        if is_takeover {
            self.pointers.clear();
        }
        for RemotePartition { name, log: new, .. } in partitions(image) {
            let old = self.pointers.insert(name, new).unwrap_or_default();
            let may_be_turned_off = image.topic_id(UNCLEAN) == Some(name.topic_id);
            let is_ordered = new.manifest.version >= old.manifest.version
                && new.log_start >= old.log_start
                && (new.end >= old.end
                    || may_be_turned_off
                    || (old.is_backup() && new.replaced_at != old.replaced_at));
            run.check(is_ordered, "pointers never move back", || {
                format!("{name}: {old:?}, then {new:?}")
            });
        }
    }

    pub(super) async fn why_not_clean(&self, run: &Run) -> Option<String> {
        let (store, image, mut objects) =
            (frozen(run), run.cluster.newest_image()?, run.cluster.bucket().objects());
        for at in partitions(&image) {
            let live = match store.objects_of(&at).await {
                Ok(live) => live,
                Err(error) => return Some(error.to_string()),
            };
            // An attempt at the next version stays until that version exists.
            let prefixes = live.iter().map(|it| format!("{:020}-{:016x}", it.version, it.nonce));
            for prefix in prefixes.chain([format!("{:020}-", at.log.manifest.version + 1)]) {
                let prefix = format!("{}/{prefix}", directory_of(&at.name));
                objects.retain(|path, _| !path.starts_with(&prefix));
            }
        }
        objects
            .into_keys()
            .find(|path| path.starts_with("p/"))
            .map(|path| format!("{path} is garbage"))
    }
}

/// All batches of a pointer.
pub(super) async fn download_all(
    store: &Store,
    at: &RemotePartition,
) -> Result<Vec<u8>, RemoteError> {
    let (mut all, mut from) = (Vec::new(), at.log.log_start);
    while from < at.log.end {
        let (batches, next) = store.download(at, from).await?;
        all.extend(batches);
        from = next;
    }
    assert_eq!(from, at.log.end, "the last segment ends where the pointer does");
    Ok(all)
}
