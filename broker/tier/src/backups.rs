//! Backups of the metadata. They decide which cluster owns the bucket, and which objects are garbage.
//!
//! Take the pointer of a partition in the oldest kept backup, with the version V. An object is garbage if
//! its version is at most V and that pointer does not lead to it: no later pointer can. This one rule covers
//! retention, failed uploads and replaced leaders. It needs no clock, and keeps every backup complete.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use futures_util::future::try_join_all;
use varve_metadata::MetadataImage;
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteLog};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs, TopicIdPartition};
use varve_replication::sabotage::{self, Sabotage};
use varve_runtime::random;

use crate::bucket::{BucketError, PutMode};
use crate::format::{
    BACKUPS, Backup, Extent, MANIFEST, PAGE, PARTITIONS, SEGMENT, Sealed, backup_path,
    directory_of, from_offset, object_path, parse_directory, parse_object,
};
use crate::store::{RemoteError, RemotePartition, Store, retry};

/// The objects that are deleted at once.
const DELETIONS_MAX: usize = 32;
/// How many names a listing may have beyond those that are expected, without a timeout.
const UNEXPECTED_NAMES: usize = 1_000;

/// Why a cluster does not use a bucket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OwnerError {
    /// This may pass.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(
        "the bucket belongs to cluster {0}; give each cluster its own prefix in remote.storage.url"
    )]
    OtherCluster(String),
    #[error(
        "the bucket has a backup that is newer than the metadata of this cluster, which must be an old copy; \
         nothing is uploaded or deleted, so that the backup stays complete"
    )]
    Ahead,
    #[error(
        "the bucket has no backup of this cluster; check that all brokers reach the same bucket or directory, \
         and that no lifecycle rule deletes its objects"
    )]
    Empty,
    #[error(
        "the store ignores conditional writes (If-None-Match), so two clusters could overwrite each other; use another store"
    )]
    NoConditionalWrites,
}

impl Store {
    /// The numbers of all backups, in ascending order.
    ///
    /// # Errors
    /// If the listing fails.
    pub async fn backup_numbers(&self) -> Result<Vec<u64>, RemoteError> {
        let names = self.list(BACKUPS, 0).await?;
        Ok(Vec::from_iter(names.iter().filter_map(|it| it.parse().ok()).collect::<BTreeSet<u64>>()))
    }

    /// # Errors
    /// If the backup is missing or corrupt, or the request fails.
    pub async fn backup(&self, number: u64) -> Result<Backup, RemoteError> {
        let path = backup_path(number);
        let backup = Backup::open(&self.get(&path, None).await?)
            .map_err(|it| RemoteError::corrupt(&path, it))?;
        if backup.number == number {
            Ok(backup)
        } else {
            Err(RemoteError::corrupt(&path, "it belongs to another name"))
        }
    }

    /// The newest backup, if the bucket has any. Writes nothing.
    ///
    /// # Errors
    /// [`OwnerError::OtherCluster`], or a failed request.
    pub async fn newest_own_backup(&self, cluster_id: &str) -> Result<Option<Backup>, OwnerError> {
        let Some(number) = retry(|| self.backup_numbers()).await?.pop() else { return Ok(None) };
        let backup = retry(|| self.backup(number)).await?;
        if backup.cluster_id == cluster_id {
            Ok(Some(backup))
        } else {
            Err(OwnerError::OtherCluster(backup.cluster_id))
        }
    }

    /// Writes, reads and deletes a small object, and checks that the store refuses to create it twice.
    ///
    /// # Errors
    /// [`OwnerError::NoConditionalWrites`], or a failed request.
    pub async fn probe(&self) -> Result<(), OwnerError> {
        let path = format!("probe/{:016x}", random::number());
        let create = || async {
            match self.put(&path, vec![Bytes::from_static(b"varve")], PutMode::Create).await {
                Err(error) if error.is(&BucketError::Exists) => Ok(false),
                result => result.map(|()| true),
            }
        };
        // MinIO closes the connection after a rejected write, so the next request can fail.
        retry(create).await?;
        let (again, read) = (retry(create).await, retry(|| self.get(&path, None)).await);
        retry(|| self.delete(&path)).await?;
        read?;
        if again? { Err(OwnerError::NoConditionalWrites) } else { Ok(()) }
    }

    /// Writes the backup with this number, unless somebody else has. This is the only conditional write.
    ///
    /// # Errors
    /// [`BucketError::Exists`], or a failed request.
    pub async fn write_backup(
        &self,
        number: u64,
        image: &MetadataImage,
        now: TimestampMs,
    ) -> Result<(), RemoteError> {
        let (cluster_id, sequence) = (image.cluster_id().to_owned(), image.bucket().sequence);
        let backup =
            Backup { number, cluster_id, sequence, written_at: now, snapshot: image.to_snapshot() };
        self.put(&backup_path(number), vec![backup.seal()], PutMode::Create).await
    }

    /// The partitions that have a directory in the bucket. `expected` is about their number.
    ///
    /// # Errors
    /// If the listing fails.
    pub async fn partitions(
        &self,
        expected: usize,
    ) -> Result<BTreeSet<TopicIdPartition>, RemoteError> {
        let names = self.list(PARTITIONS, expected + UNEXPECTED_NAMES).await?;
        Ok(names.iter().filter_map(|it| parse_directory(it)).collect())
    }

    /// Deletes the expired backups, and returns the numbers of the others, up to `newest`.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn expire_backups(&self, newest: u64) -> Result<Vec<u64>, RemoteError> {
        let oldest = (newest + 1).saturating_sub(self.limits.backups_kept as u64).max(1);
        for number in self.backup_numbers().await?.into_iter().filter(|it| *it < oldest) {
            self.delete(&backup_path(number)).await?;
        }
        Ok((oldest..=newest).collect())
    }

    /// Returns the garbage rule for each of the partitions in `listed`.
    ///
    /// `kept` is the result of [`Self::expire_backups`]. `listed` must be older than the image of the newest
    /// of these backups: a topic that this image lacks was then deleted, and not created later.
    ///
    /// # Errors
    /// If a backup cannot be read.
    pub async fn plan_collection(
        &self,
        kept: &[u64],
        mut listed: BTreeSet<TopicIdPartition>,
    ) -> Result<Vec<Collection>, RemoteError> {
        let mut plan = Vec::new();
        let skipped = if sabotage::is_on(Sabotage::CollectByNewestBackup) {
            kept.len().saturating_sub(1)
        } else {
            0
        };
        for number in &kept[skipped..] {
            if listed.is_empty() {
                break;
            }
            let image = self
                .backup(*number)
                .await?
                .image()
                .map_err(|it| RemoteError::corrupt(&backup_path(*number), it))?;
            // For a partition that was created later, its first backup is the oldest one.
            listed.retain(|name| {
                let oldest = image.partition(name).map(|it| it.remote);
                plan.extend(oldest.map(|oldest| Collection { name: *name, oldest: Some(oldest) }));
                oldest.is_none()
            });
        }
        if !kept.is_empty() {
            plan.extend(listed.into_iter().map(|name| Collection { name, oldest: None }));
        }
        Ok(plan)
    }

    /// Deletes the garbage of one partition.
    ///
    /// # Errors
    /// If a request fails, or the manifest or a page is corrupt. Nothing is deleted in the second case.
    pub async fn collect(
        &self,
        Collection { name, oldest }: Collection,
    ) -> Result<(), RemoteError> {
        let live = match oldest {
            Some(log) => {
                self.objects_of(&RemotePartition { name, leader_epoch: LeaderEpoch(-1), log })
                    .await?
            }
            None => BTreeSet::new(),
        };
        let (directory, version_max) =
            (directory_of(&name), oldest.map_or(u64::MAX, |it| it.manifest.version));
        let names =
            BTreeSet::from_iter(self.list(&directory, 2 * live.len() + UNEXPECTED_NAMES).await?);
        let is_garbage = |id: ObjectId| {
            id.version <= version_max
                && !live.contains(&id)
                && !sabotage::is_on(Sabotage::KeepGarbage)
        };
        let garbage = names.iter().filter(|it| parse_object(it).is_some_and(is_garbage));
        let garbage: Vec<_> = garbage.map(|it| format!("{directory}/{it}")).collect();
        for paths in garbage.chunks(DELETIONS_MAX) {
            try_join_all(paths.iter().map(|it| self.delete(it)).collect::<Vec<_>>()).await?;
        }
        Ok(())
    }

    /// The objects of a pointer that the bucket lacks, with the offsets that need them. Segments are only listed.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn audit(
        &self,
        at: &RemotePartition,
    ) -> Result<Vec<(RemoteError, Range<Offset>)>, RemoteError> {
        let objects = match self.extents_of(at).await {
            Err(error) if error.is_damage() => {
                return Ok(vec![(error, at.log.log_start..at.log.end)]);
            }
            objects => objects?,
        };
        let names =
            self.list(&directory_of(&at.name), 2 * objects.len() + UNEXPECTED_NAMES).await?;
        let listed = BTreeSet::from_iter(names.iter().filter_map(|it| parse_object(it)));
        let missing = objects.into_iter().filter(|(_, it)| !listed.contains(&it.id));
        let describe = |(kind, it): (_, Extent)| {
            let (path, source) = (object_path(&at.name, it.id, kind), BucketError::NotFound);
            (RemoteError::Request { operation: "find", path, source }, it.start..it.end)
        };
        Ok(missing.map(describe).collect())
    }

    /// All objects that a pointer leads to. Those below its start do not count, although they may be listed.
    ///
    /// # Errors
    /// If the manifest or a page cannot be read.
    pub async fn objects_of(
        &self,
        at: &RemotePartition,
    ) -> Result<BTreeSet<ObjectId>, RemoteError> {
        Ok(self.extents_of(at).await?.iter().map(|(_, it)| it.id).collect())
    }

    async fn extents_of(
        &self,
        at: &RemotePartition,
    ) -> Result<Vec<(&'static str, Extent)>, RemoteError> {
        let manifest = self.manifest(at).await?;
        let whole = Extent {
            id: manifest.id,
            start: at.log.log_start,
            end: at.log.end,
            ..Extent::default()
        };
        let mut all = Vec::from_iter(at.log.has_records().then_some((MANIFEST, whole)));
        all.extend(from_offset(&manifest.pages, at.log.log_start).iter().map(|it| (PAGE, *it)));
        all.extend(self.all_segments(at).await?.into_iter().map(|it| (SEGMENT, it)));
        Ok(all)
    }

    async fn all_segments(&self, at: &RemotePartition) -> Result<Vec<Extent>, RemoteError> {
        let (mut all, mut from) = (Vec::<Extent>::new(), at.log.log_start);
        while from < at.log.end {
            all.extend(self.segments_from(at, from).await?);
            from = all.last().map_or(at.log.end, |it| it.end);
        }
        Ok(all)
    }

    /// Downloads and checks everything that a pointer leads to, and passes each block of batches to `visit`.
    ///
    /// # Errors
    /// The first object that is missing, corrupt or out of place, or a failed request.
    pub async fn verify(
        &self,
        at: &RemotePartition,
        mut visit: impl FnMut(Bytes),
    ) -> Result<(), RemoteError> {
        let path = object_path(&at.name, at.log.manifest, MANIFEST);
        let mut end = None;
        for segment in self.all_segments(at).await? {
            for block in &self.index(&at.name, &segment).await?.blocks {
                if let Some(end) = end.replace(block.end).filter(|end| *end != block.start) {
                    return Err(RemoteError::corrupt(
                        &path,
                        format!("offset {} follows {end}", block.start),
                    ));
                }
                visit(self.block(&at.name, segment.id, block).await?);
            }
        }
        match end.filter(|end| *end != at.log.end) {
            Some(end) => {
                Err(RemoteError::corrupt(&path, format!("it ends at {end}, not at {}", at.log.end)))
            }
            None => Ok(()),
        }
    }
}

/// What decides about the garbage of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Collection {
    pub name: TopicIdPartition,
    /// Its pointer in the oldest kept backup that has it. `None` if its topic was deleted before all of them.
    pub oldest: Option<RemoteLog>,
}
