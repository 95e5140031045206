//! Backups of the metadata. They decide which cluster owns the bucket, and which objects are garbage.
//!
//! Take the pointer of a partition in the oldest kept backup, with the version V. An object is garbage if
//! its version is at most V and that pointer does not lead to it: no later pointer can. This one rule covers
//! retention, failed uploads and replaced leaders. It needs no clock, and keeps every backup complete.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use varve_metadata::record::BucketRecord;
use varve_metadata::{MetadataImage, batch_version, decode_batch};
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteLog};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs, TopicIdPartition};
use varve_runtime::random;
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::MIGRATED_VERSIONS;

use crate::bucket::{BucketError, PutMode};
use crate::format::{
    BACKUPS, Backup, Extent, MANIFEST, PAGE, PARTITIONS, RETIRED, SEGMENT, Sealed, backup_path,
    directory_of, from_offset, object_path, parse_directory, parse_object,
};
use crate::store::{RemoteError, RemotePartition, Store, download_verified};

/// How many names a listing may have beyond those that are expected, without a timeout.
pub(crate) const UNEXPECTED_NAMES: usize = 1_000;

/// Why a cluster does not use a bucket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OwnerError {
    /// This may pass.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(
        "the bucket belongs to cluster {0}; if that was restored to replace this cluster, stop this one, because no backup \
         gets its new records. Otherwise give each cluster its own prefix in remote.storage.url. If this cluster has used \
         the bucket before, a restore would lose its newer records: stop the other cluster, and run varve cluster \
         backup repair. A new cluster can restore its backups with varve cluster restore"
    )]
    OtherCluster(String),
    #[error(
        "the bucket has a backup that is newer than the metadata of this cluster, which is new, an old copy, or \
         was replaced by a restore; nothing is uploaded or deleted, so that varve cluster restore can use the backup. To keep \
         the records of this cluster instead, run varve cluster backup repair"
    )]
    Ahead,
    #[error(
        "the bucket has no backup of this cluster; check that all brokers reach the same bucket or directory, \
         and that no lifecycle rule deletes its objects; if they are permanently lost, run varve cluster backup repair --accept-empty-bucket"
    )]
    Empty,
    #[error(
        "the bucket has records but no backup, so their owner is unknown; give this cluster an empty prefix in remote.storage.url"
    )]
    UnknownOwner,
    #[error(
        "backup {number} belongs to the unrelated cluster {cluster_id}, so the objects of two clusters are mixed; to keep \
         that cluster's records, copy the bucket; then delete its backups here, and its other objects count as garbage"
    )]
    Mixed { number: u64, cluster_id: String },
    #[error(
        "the store ignores conditional writes (If-None-Match), so two clusters could overwrite each other; use another store"
    )]
    NoConditionalWrites,
}

impl Backup {
    /// # Errors
    /// If this release cannot read the snapshot.
    pub fn image(&self) -> Result<MetadataImage, RemoteError> {
        let version = batch_version(&self.snapshot);
        if version.is_some_and(|version| MIGRATED_VERSIONS.contains(&version)) {
            return Err(RemoteError::NeedsMigration(self.number));
        }
        let unreadable = |reason: String| {
            let advice = match version {
                Some(version) if version < ClusterVersion::FIRST => "an unreleased build wrote it",
                _ => "a newer release may have written it",
            };
            RemoteError::corrupt(&backup_path(self.number), format!("{reason}; {advice}"))
        };
        let records =
            decode_batch(&self.snapshot).map_err(|error| unreadable(error.to_string()))?;
        let mut image = MetadataImage::default();
        image.apply_all(&records).map_err(|error| unreadable(error.to_string()))?;
        Ok(image)
    }
}

/// Why a backup is not available.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChoiceError {
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(
        "the bucket has no backup; check the URL, its prefix and the endpoint of the brokers. If the bucket is new, its cluster \
         writes the first one with varve cluster backup now"
    )]
    NoBackup,
    #[error("backup {number} does not exist or has expired; choose one from {oldest} to {newest}")]
    NotKept { number: u64, oldest: u64, newest: u64 },
    #[error(
        "{source}; choose a different backup with --backup; the bucket has {oldest} to {newest}"
    )]
    Damaged { source: RemoteError, oldest: u64, newest: u64 },
}

impl Store {
    /// The numbers of all backups, in ascending order.
    ///
    /// # Errors
    /// If the listing fails.
    pub async fn backup_numbers(&self) -> Result<Vec<u64>, RemoteError> {
        let names = self.list(BACKUPS, 0).await?;
        let numbers: BTreeSet<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        *self.seen_backup.lock() = numbers.last().copied();
        Ok(Vec::from_iter(numbers))
    }

    /// # Errors
    /// If the backup is missing or corrupt, or the request fails.
    pub async fn backup(&self, number: u64) -> Result<Backup, RemoteError> {
        let path = backup_path(number);
        let backup = download_verified(&path, || self.get(&path, None), Backup::open).await?;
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
        let Some(number) = self.retry(|| self.backup_numbers()).await?.pop() else {
            return Ok(None);
        };
        let backup = self.retry(|| self.backup(number)).await?;
        if backup.cluster_id == cluster_id {
            Ok(Some(backup))
        } else {
            Err(OwnerError::OtherCluster(backup.cluster_id))
        }
    }

    /// # Errors
    /// [`OwnerError::Empty`] without any backup, or a request that fails several times.
    pub async fn check_not_empty(&self) -> Result<(), OwnerError> {
        // A listing costs twelve times as much as a read.
        let seen = *self.seen_backup.lock();
        if let Some(number) = seen
            && self.check_exists(&backup_path(number)).await.is_ok()
        {
            return Ok(());
        }
        self.retry(|| self.backup_numbers()).await?.pop().map(drop).ok_or(OwnerError::Empty)
    }

    /// For a bucket without a backup. A new owner would delete its records as garbage.
    ///
    /// # Errors
    /// [`OwnerError::UnknownOwner`], or a request that fails several times.
    pub async fn check_unused(&self) -> Result<(), OwnerError> {
        let names = self.retry(|| self.partitions(0)).await?;
        names.is_empty().then_some(()).ok_or(OwnerError::UnknownOwner)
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
        self.retry(create).await?;
        tokio::time::sleep(self.bucket.write_interval()).await;
        let again = self.retry(create).await;
        let read = self.retry(|| self.get(&path, None)).await;
        self.retry(|| self.delete(&path)).await?;
        read?;
        if again? { Err(OwnerError::NoConditionalWrites) } else { Ok(()) }
    }

    /// Whether the store keeps deleted objects, as old versions or by soft deletion.
    ///
    /// # Errors
    /// As for [`Self::probe`].
    pub async fn keeps_deleted(&self) -> Result<bool, OwnerError> {
        if !self.has_deleted.load(Ordering::Relaxed) {
            self.probe().await?;
        }
        Ok(self.bucket.keeps_deleted())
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
        let cluster_id = image.cluster_id().to_owned();
        let sequence = image.bucket().sequence;
        let snapshot = image.to_snapshot();
        self.create(&Backup { number, cluster_id, sequence, written_at: now, snapshot, copy_of: 0 })
            .await
    }

    /// Writes the result of [`Backup::copy_for`], or replaces an earlier one of the same cluster.
    ///
    /// # Errors
    /// [`OwnerError::OtherCluster`], or a request that fails several times. The call can be repeated.
    pub async fn write_copy(&self, copy: &Backup) -> Result<(), OwnerError> {
        match self.retry(|| self.create(copy)).await {
            Err(error) if error.is(&BucketError::Exists) => {
                self.newest_own_backup(&copy.cluster_id).await?;
                Ok(self.replace_backup(copy).await?)
            }
            created => Ok(created?),
        }
    }

    /// Replaces the backup with the same number.
    ///
    /// # Errors
    /// If a request fails several times. The call can be repeated.
    pub async fn replace_backup(&self, backup: &Backup) -> Result<(), RemoteError> {
        let path = backup_path(backup.number);
        let sealed = backup.seal();
        self.retry(|| self.put(&path, vec![sealed.clone()], PutMode::Overwrite)).await
    }

    /// Moves a backup out of `backup/`, also a corrupt one.
    ///
    /// # Errors
    /// If a request fails several times. The call can be repeated.
    pub async fn retire_backup(&self, number: u64) -> Result<(), RemoteError> {
        let path = backup_path(number);
        match self.retry(|| self.get(&path, None)).await {
            Err(error) if error.is_damage() => {}
            bytes => {
                let parts = vec![bytes?];
                let retired = format!("{RETIRED}/{number:020}-{:016x}", random::number());
                self.retry(|| self.put(&retired, parts.clone(), PutMode::Overwrite)).await?;
            }
        }
        self.retry(|| self.delete(&path)).await
    }

    /// Whether the store reports that it has no backup with this number.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn lacks_backup(&self, number: u64) -> Result<bool, RemoteError> {
        match self.check_exists(&backup_path(number)).await {
            Err(error) if error.is(&BucketError::NotFound) => Ok(true),
            result => result.map(|()| false),
        }
    }

    async fn create(&self, backup: &Backup) -> Result<(), RemoteError> {
        self.put(&backup_path(backup.number), vec![backup.seal()], PutMode::Create).await
    }

    /// The backups whose objects nobody deletes. Some may be missing.
    ///
    /// # Errors
    /// [`ChoiceError::NoBackup`], or a failed request.
    pub async fn kept_backups(&self) -> Result<RangeInclusive<u64>, ChoiceError> {
        let mut numbers = self.retry(|| self.backup_numbers()).await?;
        let newest = *numbers.last().ok_or(ChoiceError::NoBackup)?;
        if let Some(collected) = numbers
            .iter()
            .copied()
            .rfind(|number| collects_after(*number, self.limits.backups_kept as u64))
        {
            numbers.retain(|number| *number >= self.oldest_kept(collected));
        }
        let unexpired = numbers[numbers.len().saturating_sub(self.limits.backups_kept)];
        match self.retry(|| self.backup(newest)).await.and_then(|backup| backup.image()) {
            Ok(image) => Ok(image.bucket().oldest_kept(unexpired)..=newest),
            Err(error) if error.is_damage() => Ok(unexpired..=newest),
            Err(error) => Err(error.into()),
        }
    }

    fn oldest_kept(&self, newest: u64) -> u64 {
        newest.saturating_sub(self.limits.backups_kept as u64 - 1).max(1)
    }

    /// One of the `kept` backups; the newest one for the number 0.
    ///
    /// # Errors
    /// [`ChoiceError::NotKept`], or the backup cannot be read.
    pub async fn choose_backup(
        &self,
        number: u64,
        kept: &RangeInclusive<u64>,
    ) -> Result<Backup, ChoiceError> {
        let oldest = *kept.start();
        let newest = *kept.end();
        let number = if number == 0 { newest } else { number };
        if !kept.contains(&number) {
            // A restore that was interrupted has copied it, which has made it too old.
            let copy = self
                .retry(|| self.backup(newest))
                .await
                .ok()
                .filter(|backup| backup.copy_of == number);
            return copy.ok_or(ChoiceError::NotKept { number, oldest, newest });
        }
        self.retry(|| self.backup(number)).await.map_err(|source| match source.is_damage() {
            true => ChoiceError::Damaged { source, oldest, newest },
            false => source.into(),
        })
    }

    /// Makes a cluster the owner of the bucket: copies a backup to the next number, with that cluster's ID. Returns
    /// the copy. The former owner can write no further backup, and so deletes none of the objects in this one.
    ///
    /// # Errors
    /// As for [`Self::choose_backup`], or the copy was not written. It may be written later, and the call can be repeated.
    pub async fn take_over(&self, number: u64, cluster_id: &str) -> Result<Backup, ChoiceError> {
        loop {
            let kept = self.kept_backups().await?;
            let newest = match self.retry(|| self.backup(*kept.end())).await {
                Ok(backup)
                    if backup.cluster_id == cluster_id
                        && backup.copy_of > 0
                        && [backup.copy_of, backup.number].contains(&number) =>
                {
                    return Ok(backup);
                }
                Err(error) if !error.is_damage() => return Err(error.into()),
                newest => newest.unwrap_or_default(),
            };
            let source = self.choose_backup(number, &kept).await?;
            let copy = Backup {
                number: kept.end().saturating_add(1),
                cluster_id: cluster_id.to_owned(),
                sequence: BucketRecord::sequence_after_restore(
                    newest.sequence.max(source.sequence),
                ),
                copy_of: if source.copy_of > 0 { source.copy_of } else { source.number },
                ..source
            };
            match self.retry(|| self.create(&copy)).await {
                // An earlier attempt may have created it.
                Err(error) if error.is(&BucketError::Exists) => {
                    if self
                        .retry(|| self.backup(copy.number))
                        .await
                        .is_ok_and(|backup| backup == copy)
                    {
                        return Ok(copy);
                    }
                }
                result => return Ok(result.map(|()| copy)?),
            }
        }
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
        Ok(names.iter().filter_map(|name| parse_directory(name)).collect())
    }

    /// Deletes the expired backups, and returns the numbers of the others, up to `newest`.
    ///
    /// # Errors
    /// A failed request, or [`OwnerError::Mixed`]: the garbage rule would delete all records of that cluster.
    pub async fn expire_backups(
        &self,
        newest: u64,
        image: &MetadataImage,
    ) -> Result<Vec<u64>, OwnerError> {
        let oldest = image.bucket().oldest_kept(self.oldest_kept(newest));
        let numbers = self.backup_numbers().await?;
        let restore_count = BucketRecord::restore_count(image.bucket().sequence);
        for &number in numbers.iter().filter(|number| **number < newest) {
            let Backup { cluster_id, sequence, copy_of, .. } =
                match self.retry(|| self.backup(number)).await {
                    Err(error) if error.is_damage() => continue,
                    backup => backup?,
                };
            // A predecessor has had fewer restores, and a failed restore leaves only a copy.
            if cluster_id != image.cluster_id()
                && copy_of == 0
                && BucketRecord::restore_count(sequence) >= restore_count
            {
                return Err(OwnerError::Mixed { number, cluster_id });
            }
        }
        let expired = numbers.into_iter().filter(|number| *number < oldest).map(backup_path);
        self.delete_as_owner(&Vec::from_iter(expired)).await?;
        Ok((oldest..=newest).collect())
    }

    /// Returns the garbage rule for each of the partitions in `listed`.
    ///
    /// `kept` is the result of [`Self::expire_backups`]. `listed` must be older than the image of the newest
    /// of these backups: a topic that this image lacks was then deleted, and not created later.
    ///
    /// A restore can continue an older backup than the newest one, so later pointers do not follow from those
    /// before it. The plan is empty until all kept backups have the restore count of `sequence`.
    ///
    /// # Errors
    /// If a backup cannot be read.
    pub async fn plan_collection(
        &self,
        kept: &[u64],
        sequence: u64,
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
            let backup = self.backup(*number).await?;
            if BucketRecord::restore_count(backup.sequence) != BucketRecord::restore_count(sequence)
                && !sabotage::is_on(Sabotage::CollectByFormerCluster)
            {
                return Ok(Vec::new());
            }
            let image = backup.image()?;
            // For a partition that was created later, its first backup is the oldest one.
            listed.retain(|name| {
                let oldest = image.partition(name).map(|partition| partition.remote);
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
        let directory = directory_of(&name);
        let version_max = oldest.map_or(u64::MAX, |log| log.manifest.version);
        let expected = 2 * live.len() + UNEXPECTED_NAMES;
        let names = BTreeSet::from_iter(self.retry(|| self.list(&directory, expected)).await?);
        let is_garbage = |id: ObjectId| {
            id.version <= version_max
                && !live.contains(&id)
                && !sabotage::is_on(Sabotage::KeepGarbage)
        };
        let garbage = names.iter().filter(|name| parse_object(name).is_some_and(is_garbage));
        let garbage: Vec<_> = garbage.map(|name| format!("{directory}/{name}")).collect();
        self.delete_as_owner(&garbage).await
    }

    /// The objects of a pointer that the bucket lacks, with the offsets that need them. Segments are only listed.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn audit(
        &self,
        at: &RemotePartition,
    ) -> Result<Vec<(RemoteError, Range<Offset>)>, RemoteError> {
        let objects = match self.retry(|| self.extents_of(at)).await {
            Err(error) if error.is_damage() => {
                return Ok(vec![(error, at.log.log_start..at.log.end)]);
            }
            objects => objects?,
        };
        let directory = directory_of(&at.name);
        let expected = 2 * objects.len() + UNEXPECTED_NAMES;
        let names = self.retry(|| self.list(&directory, expected)).await?;
        let listed = BTreeSet::from_iter(names.iter().filter_map(|name| parse_object(name)));
        let missing = objects.into_iter().filter(|(_, extent)| !listed.contains(&extent.id));
        let describe = |(kind, extent): (_, Extent)| {
            let path = object_path(&at.name, extent.id, kind);
            let source = BucketError::NotFound;
            (RemoteError::Request { operation: "find", path, source }, extent.start..extent.end)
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
        Ok(self.extents_of(at).await?.iter().map(|(_, extent)| extent.id).collect())
    }

    pub(crate) async fn extents_of(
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
        all.extend(
            from_offset(&manifest.pages, at.log.log_start).iter().map(|extent| (PAGE, *extent)),
        );
        all.extend(self.all_segments(at).await?.into_iter().map(|extent| (SEGMENT, extent)));
        Ok(all)
    }

    async fn all_segments(&self, at: &RemotePartition) -> Result<Vec<Extent>, RemoteError> {
        let mut all = Vec::<Extent>::new();
        let mut from = at.log.log_start;
        while from < at.log.end {
            all.extend(self.segments_from(at, from).await?);
            from = all.last().map_or(at.log.end, |extent| extent.end);
        }
        Ok(all)
    }
}

/// Whether backups expire after the one with this number, and garbage is collected.
pub(crate) fn collects_after(number: u64, backups_kept: u64) -> bool {
    number.is_multiple_of(backups_kept)
}

/// What decides about the garbage of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Collection {
    pub name: TopicIdPartition,
    /// Its pointer in the oldest kept backup that has it. `None` if its topic was deleted before all of them.
    pub oldest: Option<RemoteLog>,
}
