//! Erases purged records from the bucket, long before they would be garbage.
//!
//! 1. The leader replaces the first segment of its pointer, if that has erased records.
//! 2. The controller finds the other segments that have some, by their first batch.
//! 3. It writes the backups again that lead to such a segment, newest first.
//! 4. It deletes the segments.
//!
//! So each backup is complete at all times, apart from topics that only backups have. Later backups never have an older pointer than earlier
//! ones, as the rule for garbage requires.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::try_join_all;
use varve_metadata::MetadataImage;
use varve_metadata::record::{BucketRecord, MetadataRecord, RemoteLogRecord, RemoveTopicRecord};
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteLog};
use varve_protocol::records::{BatchHeader, HEADER_BYTES, RecordBatch};
use varve_protocol::vocabulary::{Offset, TimestampMs, TopicId, TopicIdPartition};
use varve_runtime::random;
use varve_sabotage::{self as sabotage, Sabotage};

use crate::backups::{OwnerError, UNEXPECTED_NAMES};
use crate::bucket::{BucketError, PutMode};
use crate::format::{
    Backup, Extent, Index, MANIFEST, Manifest, PAGE, SEGMENT, Sealed, backup_path, directory_of,
    from_offset, object_path, parse_object,
};
use crate::store::{RemoteError, RemotePartition, Store, download_verified};
use crate::upload::{NewSegment, summarize};

/// The objects that are checked at once.
const REQUESTS_MAX: usize = 32;

/// What leaves the bucket.
#[derive(Clone, Debug, Default)]
pub struct ErasedObjects {
    /// Topics that the cluster no longer stores.
    pub topics: BTreeSet<TopicId>,
    /// Further ones, from [`Store::find_former_topics`]. Their objects go before the backups lose them.
    pub former_topics: BTreeSet<TopicId>,
    pub prefixes: Vec<RemotePrefix>,
}

/// The records of a partition below `end`.
#[derive(Clone, Copy, Debug)]
pub struct RemotePrefix {
    /// A committed pointer that leads to none of them.
    pub at: RemotePartition,
    pub end: Offset,
    /// The backups up to this number may have records that a partition has lost.
    pub held_number: u64,
    /// Whether a running upload may have such records. Its objects must stay, because it may be committed.
    pub may_be_uploading: bool,
}

impl RemotePrefix {
    /// Whether the pointer in a backup may lead to the last copy of records, so that the present one must not replace it.
    fn is_held(&self, number: u64, old: &RemoteLog) -> bool {
        number <= self.held_number && old.replaced_at != self.at.log.replaced_at
    }
}

/// Step 1.
impl Store {
    /// Whether a pointer leads to an object with a record below `end`, which is at most its start.
    ///
    /// # Errors
    /// If a request fails several times, or the list of segments is damaged.
    pub async fn leads_to_records_before(
        &self,
        at: &RemotePartition,
        end: Offset,
    ) -> Result<bool, RemoteError> {
        match self.first_segment(at).await? {
            Some(first) => self.has_records_before(&at.name, first.id, end).await,
            None => Ok(false),
        }
    }

    /// Writes the first segment of a pointer again, from the start of the pointer on and without records
    /// below `end`. Returns the pointer to commit.
    ///
    /// # Errors
    /// If an object is missing or corrupt, or a request fails, several times.
    pub async fn rewrite_first_segment(
        &self,
        at: &RemotePartition,
        end: Offset,
        now: TimestampMs,
    ) -> Result<RemoteLog, OwnerError> {
        let Some(old) = self.first_segment(at).await? else { return Ok(at.log) };
        let start = at.log.log_start;
        let new_id = || ObjectId { version: at.log.manifest.version + 1, nonce: random::number() };
        let NewSegment { batches, extent, index, .. } =
            self.read_without_prefix(at, &old, end, now).await?;
        let id = new_id();
        let aborted = self.retry(|| self.index(&at.name, &old)).await?.aborted.clone();
        let index = Index { id, aborted, ..index }.seal();
        let new = Extent { id, index_bytes: index.len() as u64, newest: old.newest, ..extent };
        let mut objects = vec![(object_path(&at.name, id, SEGMENT), vec![batches, index])];

        let mut segments = self.retry(|| self.segments_from(at, start)).await?;
        segments[0] = new;
        let mut manifest = Manifest::clone(&*self.retry(|| self.manifest(at)).await?);
        manifest.id = new_id();
        manifest.pages = from_offset(&manifest.pages, start).to_vec();
        match manifest.pages.first_mut() {
            Some(first) => {
                let page = Manifest { id: new_id(), segments, ..Manifest::default() };
                *first = summarize(&page);
                objects.push((object_path(&at.name, page.id, PAGE), vec![page.seal()]));
            }
            None => manifest.segments = segments,
        }
        objects.push((object_path(&at.name, manifest.id, MANIFEST), vec![manifest.seal()]));
        for (path, parts) in &objects {
            self.retry(|| self.put(path, parts.clone(), PutMode::Overwrite)).await?;
        }
        // As after an upload: a missing mount accepts objects too.
        self.check_not_empty().await?;
        for (path, _) in &objects {
            self.retry(|| self.check_exists(path)).await?;
        }
        let extents = manifest.pages.iter().chain(&manifest.segments);
        let size_bytes = extents.map(|extent| extent.size_bytes).sum();
        Ok(RemoteLog { manifest: self.keep_manifest(&at.name, manifest).id, size_bytes, ..at.log })
    }

    async fn read_without_prefix(
        &self,
        at: &RemotePartition,
        segment: &Extent,
        end: Offset,
        now: TimestampMs,
    ) -> Result<NewSegment, RemoteError> {
        let start = at.log.log_start;
        let corrupt = |reason: String| {
            RemoteError::corrupt(&object_path(&at.name, segment.id, SEGMENT), reason)
        };
        let (mut part, mut from) = self.download(at, start).await?;
        let first = RecordBatch::parse(&part).map_err(|error| corrupt(error.to_string()))?;
        let rest = first.without_records_before(end).map_err(|error| corrupt(error.to_string()))?;
        let mut batches = rest.unwrap_or_else(|| first.bytes().clone()).to_vec();
        batches.extend_from_slice(&part[first.bytes().len()..]);
        while from < segment.end {
            (part, from) = self.download(at, from).await?;
            batches.extend_from_slice(&part);
        }
        let built = NewSegment::build(batches.into(), start, &[], self.limits.block_bytes_max, now);
        let built = built.map_err(|error| corrupt(error.to_string()))?;
        Ok(built.expect("it has the first batch"))
    }

    async fn first_segment(&self, at: &RemotePartition) -> Result<Option<Extent>, RemoteError> {
        match at.log.has_records() {
            true => {
                Ok(self.retry(|| self.segments_from(at, at.log.log_start)).await?.first().copied())
            }
            false => Ok(None),
        }
    }

    /// A segment that is missing while the bucket has backups has no records. One with a corrupt first batch may have any.
    async fn has_records_before(
        &self,
        name: &TopicIdPartition,
        id: ObjectId,
        end: Offset,
    ) -> Result<bool, RemoteError> {
        let path = object_path(name, id, SEGMENT);
        let check = || async {
            // No checksum covers the base offset of a batch.
            let Ok(header) = BatchHeader::parse(&self.get_twice(&path, HEADER_BYTES as u64).await?)
            else {
                return Ok(true);
            };
            if header.base_offset >= end || header.next_offset() <= end {
                return Ok(header.base_offset < end);
            }
            let download = || self.get(&path, Some(0..header.size() as u64));
            let check_batch = |bytes: &Bytes| {
                let batch = RecordBatch::parse(bytes).map_err(|error| error.to_string())?;
                batch.check_crc().map_err(|error| error.to_string())?;
                let rest = batch.without_records_before(end).map_err(|error| error.to_string())?;
                Ok(rest.is_some())
            };
            download_verified(&path, download, check_batch).await
        };
        let checked = || async {
            match check().await {
                // A missing mount has no objects either.
                Err(error) if error.is(&BucketError::NotFound) => {
                    self.check_not_empty().await.map(|()| false).map_err(|_| error)
                }
                Err(error) if error.is_damage() => Ok(true),
                checked => checked,
            }
        };
        self.retry(checked).await
    }
}

/// Steps 2 to 4.
impl Store {
    /// The topics with these names that a backup has, but `image` no longer stores.
    ///
    /// # Errors
    /// If a request fails several times.
    pub async fn find_former_topics(
        &self,
        names: &BTreeSet<&str>,
        image: &MetadataImage,
    ) -> Result<BTreeSet<TopicId>, RemoteError> {
        let mut found = BTreeSet::new();
        if names.is_empty() {
            return Ok(found);
        }
        for number in self.retry(|| self.backup_numbers()).await? {
            // A later backup can have a topic that was created after `image`.
            let older = self.intact_backup(number).await?;
            let older = older.filter(|(backup, _)| backup.sequence <= image.bucket().sequence);
            let topics = older.iter().flat_map(|(_, stored)| stored.stored_topics());
            let named = topics.filter(|topic| names.contains(&*topic.name) && !topic.is_internal);
            found
                .extend(named.map(|topic| topic.id).filter(|id| image.stored_topic(*id).is_none()));
        }
        Ok(found)
    }

    /// The topics that any intact backup has.
    ///
    /// # Errors
    /// If a request fails several times.
    pub async fn backed_up_topics(&self) -> Result<BTreeSet<TopicId>, RemoteError> {
        let mut found = BTreeSet::new();
        for number in self.retry(|| self.backup_numbers()).await? {
            let backup = self.intact_backup(number).await?;
            let topics = backup.iter().flat_map(|(_, image)| image.stored_topics());
            found.extend(topics.map(|topic| topic.id));
        }
        Ok(found)
    }

    /// Deletes the objects with these records, and removes the records from all backups. `sequence` is
    /// that of the image with the pointers in `erased`. The bucket must have a backup with at least that
    /// sequence, so that no backup with older pointers can still arrive.
    ///
    /// # Errors
    /// If a request fails several times, or a present list of segments is damaged. The call can be repeated.
    pub async fn erase(&self, erased: &ErasedObjects, sequence: u64) -> Result<(), RemoteError> {
        // A retry finds a former topic only while a backup has it.
        self.delete_topics(&erased.former_topics).await?;
        let mut segments = BTreeMap::new();
        for prefix in &erased.prefixes {
            segments.insert(prefix.at.name, self.find_erased_segments(prefix).await?);
        }
        if !sabotage::is_on(Sabotage::PurgeWithoutBackups) {
            self.erase_from_backups(erased, &segments, sequence).await?;
        }
        for (name, ids) in &segments {
            self.delete_all(name, ids.iter().map(|id| object_path(name, *id, SEGMENT)).collect())
                .await?;
        }
        self.delete_topics(&erased.topics).await
    }

    pub(crate) async fn delete_topics(
        &self,
        topics: &BTreeSet<TopicId>,
    ) -> Result<(), RemoteError> {
        if topics.is_empty() {
            return Ok(());
        }
        let mut names = self.retry(|| self.partitions(0)).await?;
        names.retain(|name| topics.contains(&name.topic_id));
        for name in names {
            let directory = directory_of(&name);
            let objects = self.retry(|| self.list(&directory, UNEXPECTED_NAMES)).await?;
            let own = objects.iter().filter(|object| parse_object(object).is_some());
            self.delete_all(&name, own.map(|object| format!("{directory}/{object}")).collect())
                .await?;
        }
        Ok(())
    }

    async fn find_erased_segments(
        &self,
        RemotePrefix { at, end, may_be_uploading, .. }: &RemotePrefix,
    ) -> Result<BTreeSet<ObjectId>, RemoteError> {
        let live = self.retry(|| self.objects_of(at)).await?;
        let directory = directory_of(&at.name);
        let names = self.retry(|| self.list(&directory, 2 * live.len() + UNEXPECTED_NAMES)).await?;
        let segments = names.iter().filter(|name| name.ends_with(SEGMENT));
        let mut candidates: Vec<_> = segments.filter_map(|name| parse_object(name)).collect();
        candidates.retain(|id| {
            !live.contains(id) && (id.version <= at.log.manifest.version || !may_be_uploading)
        });
        let mut found = BTreeSet::new();
        for ids in candidates.chunks(REQUESTS_MAX) {
            let checks = ids.iter().map(|id| self.has_records_before(&at.name, *id, *end));
            let results = try_join_all(checks.collect::<Vec<_>>()).await?;
            found.extend(ids.iter().zip(results).filter_map(|(id, has)| has.then_some(*id)));
        }
        Ok(found)
    }

    /// A backup keeps its pointer, with a later start. If that still leads to one of the `segments`,
    /// all backups get the present pointer of that partition. A held one loses that segment instead.
    async fn erase_from_backups(
        &self,
        erased: &ErasedObjects,
        segments: &BTreeMap<TopicIdPartition, BTreeSet<ObjectId>>,
        sequence: u64,
    ) -> Result<(), RemoteError> {
        let numbers = self.retry(|| self.backup_numbers()).await?;
        let mut replaced = BTreeSet::new();
        let mut held_starts = BTreeMap::new();
        for number in numbers.iter().filter(|_| !erased.prefixes.is_empty()) {
            let Some((_, image)) = self.intact_backup(*number).await? else { continue };
            for prefix @ RemotePrefix { at, end, .. } in &erased.prefixes {
                let Some(partition) = image.partition(&at.name) else { continue };
                let old = RemotePartition { log: partition.remote.starting_at(*end), ..*at };
                let first = match self.first_segment(&old).await {
                    // The backup has expired.
                    Err(error) if error.is_damage() => None,
                    first => first?,
                };
                match first.filter(|first| segments[&at.name].contains(&first.id)) {
                    Some(first) if prefix.is_held(*number, &partition.remote) => {
                        _ = held_starts.insert((*number, at.name), first.end)
                    }
                    Some(_) => _ = replaced.insert(at.name),
                    None => {}
                }
            }
        }
        for number in numbers.into_iter().rev() {
            let Some((backup, mut image)) = self.intact_backup(number).await? else { continue };
            let is_own = BucketRecord::restore_count(backup.sequence)
                == BucketRecord::restore_count(sequence)
                && backup.copy_of == 0;
            let choose = |prefix: &RemotePrefix, old: RemoteLog| {
                let RemotePrefix { at, end, .. } = *prefix;
                // The versions in the backup of a former cluster are not comparable.
                let is_older = !is_own || old.manifest.version < at.log.manifest.version;
                match !prefix.is_held(number, &old) && is_older && replaced.contains(&at.name) {
                    true => at.log,
                    false => {
                        old.starting_at(held_starts.get(&(number, at.name)).copied().unwrap_or(end))
                    }
                }
            };
            let records = plan_erasure(&image, erased, choose);
            if !records.is_empty() {
                image.apply_all(&records).expect("the records are planned on this image");
                let sealed = Backup { snapshot: image.to_snapshot(), ..backup }.seal();
                let path = backup_path(number);
                self.check_owner().await?;
                self.retry(|| self.put(&path, vec![sealed.clone()], PutMode::Overwrite)).await?;
            }
        }
        Ok(())
    }

    /// `None` for a backup that is missing or corrupt. Nobody can restore it.
    ///
    /// # Errors
    /// If a request fails several times.
    pub async fn intact_backup(
        &self,
        number: u64,
    ) -> Result<Option<(Backup, MetadataImage)>, RemoteError> {
        match self
            .retry(|| self.backup(number))
            .await
            .and_then(|backup| Ok((backup.image()?, backup)))
        {
            Ok((image, backup)) => Ok(Some((backup, image))),
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn delete_all(
        &self,
        name: &TopicIdPartition,
        paths: Vec<String>,
    ) -> Result<(), RemoteError> {
        self.delete_as_owner(&paths).await?;
        let directory = directory_of(name);
        self.retry(|| self.delete_unfinished(&directory)).await
    }
}

/// The changes of the image in a backup. `choose` returns the next pointer of a partition.
fn plan_erasure(
    image: &MetadataImage,
    erased: &ErasedObjects,
    choose: impl Fn(&RemotePrefix, RemoteLog) -> RemoteLog,
) -> Vec<MetadataRecord> {
    let topics =
        erased.topics.union(&erased.former_topics).filter(|id| image.stored_topic(**id).is_some());
    let mut records: Vec<_> = topics.map(|id| RemoveTopicRecord { id: *id }.into()).collect();
    for prefix @ RemotePrefix { at, .. } in &erased.prefixes {
        let Some(old) = image.partition(&at.name).map(|partition| partition.remote) else {
            continue;
        };
        let log = choose(prefix, old);
        let TopicIdPartition { topic_id, partition } = at.name;
        records.extend((log != old).then(|| RemoteLogRecord { topic_id, partition, log }.into()));
    }
    records
}
