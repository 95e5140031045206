//! Copies a backup to another bucket, for a restore that leaves its source as it is.
//!
//! The objects keep their names, so a repetition copies only those that are missing. The backup itself comes last.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream::{self, StreamExt, TryStreamExt};
use varve_metadata::MetadataImage;
use varve_metadata::record::{BucketRecord, MetadataRecord, RemoteLogRecord, RemoveTopicRecord};
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::TopicIdPartition;

use crate::backups::UNEXPECTED_NAMES;
use crate::bucket::PutMode;
use crate::download::SEGMENTS_AT_ONCE_MAX;
use crate::format::{
    Backup, Extent, MANIFEST, PAGE, SEGMENT, Sealed, directory_of, from_offset, object_path,
    parse_object,
};
use crate::store::{RemoteError, RemotePartition, Store};
use crate::transfers::TransferMemory;

/// One copy from a bucket to another.
#[derive(Clone, Copy, Debug)]
pub struct BucketCopy<'a> {
    pub from: &'a Store,
    pub to: &'a Store,
    pub memory: &'a TransferMemory,
    /// Counts the bytes of the batches that the destination has.
    pub copied_bytes: &'a AtomicU64,
}

impl BucketCopy<'_> {
    /// Copies and verifies the objects of a pointer. It leaves out those that are known to be lost.
    ///
    /// # Errors
    /// If another object is missing or corrupt, or a request fails, several times.
    pub async fn copy_objects(self, at: RemotePartition) -> Result<(), RemoteError> {
        let to = self.to;
        if !at.log.has_records() {
            return Ok(());
        }
        let objects = self.find_objects(&at).await?;
        let directory = directory_of(&at.name);
        let names = to.retry(|| to.list(&directory, objects.len() + UNEXPECTED_NAMES)).await?;
        let present = BTreeSet::from_iter(names.iter().filter_map(|name| parse_object(name)));
        let mut copies = Vec::new();
        for (kind, extent) in objects {
            let is_present = present.contains(&extent.id);
            copies.push(async move {
                if !is_present {
                    let copied = self.copy_object(at.name, kind, extent).await;
                    skip_lost(copied, &at.log, &extent)?;
                }
                let bytes = if kind == SEGMENT { extent.size_bytes } else { 0 };
                self.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
                Ok(())
            });
        }
        stream::iter(copies).buffer_unordered(SEGMENTS_AT_ONCE_MAX).try_collect().await
    }

    /// The objects of a pointer, without those that only a lost manifest or page leads to.
    async fn find_objects(
        self,
        at: &RemotePartition,
    ) -> Result<Vec<(&'static str, Extent)>, RemoteError> {
        let from = self.from;
        let RemoteLog { manifest: id, log_start: start, end, .. } = at.log;
        let whole = Extent { id, start, end, ..Extent::default() };
        let manifest = from.retry(|| from.manifest(at)).await;
        let Some(manifest) = skip_lost(manifest, &at.log, &whole)? else { return Ok(Vec::new()) };
        let mut objects = vec![(MANIFEST, whole)];
        let mut lists = vec![Arc::clone(&manifest)];
        for page in from_offset(&manifest.pages, start) {
            objects.push((PAGE, *page));
            let list = from.retry(|| from.page(&at.name, page)).await;
            lists.extend(skip_lost(list, &at.log, page)?);
        }
        let segments = lists.iter().flat_map(|list| from_offset(&list.segments, start));
        objects.extend(segments.map(|segment| (SEGMENT, *segment)));
        Ok(objects)
    }

    async fn copy_object(
        self,
        name: TopicIdPartition,
        kind: &str,
        extent: Extent,
    ) -> Result<(), RemoteError> {
        let Self { from, to, memory, .. } = self;
        let _memory = memory.take(if kind == SEGMENT { extent.size_bytes } else { 0 }).await;
        let object = match kind {
            SEGMENT => from.retry(|| from.whole_segment(&name, &extent)).await?.object,
            _ => from.retry(|| from.load_manifest(&name, extent.id, kind)).await?.seal(),
        };
        let path = object_path(&name, extent.id, kind);
        // The writes share the limit of the downloads, so that connections stay limited.
        let _turn = from.lookups.acquire().await;
        to.retry(|| to.put(&path, vec![object.clone()], PutMode::Overwrite)).await
    }
}

/// `None` for the damage of an object that is known to be lost.
fn skip_lost<T>(
    result: Result<T, RemoteError>,
    log: &RemoteLog,
    extent: &Extent,
) -> Result<Option<T>, RemoteError> {
    let is_lost = extent.start < log.lost_end && log.lost_start < extent.end;
    match result {
        Err(error) if error.is_damage() && is_lost && !log.lost().is_empty() => Ok(None),
        result => result.map(Some),
    }
}

impl Backup {
    /// The first backup in the bucket of a restored cluster. It lacks deleted topics and hidden records.
    ///
    /// # Errors
    /// If this release cannot read the snapshot.
    pub fn copy_for(&self, cluster_id: &str) -> Result<Self, RemoteError> {
        let mut image = self.image()?;
        let records = plan_copy(&image);
        image.apply_all(&records).expect("the records are planned on this image");
        Ok(Self {
            number: 1,
            cluster_id: cluster_id.to_owned(),
            sequence: BucketRecord::sequence_after_restore(self.sequence),
            written_at: self.written_at,
            snapshot: image.to_snapshot(),
            copy_of: self.number,
        })
    }
}

fn plan_copy(image: &MetadataImage) -> Vec<MetadataRecord> {
    // The numbers of held backups mean nothing in another bucket.
    let mut records = vec![BucketRecord { held: Vec::new(), ..image.bucket().clone() }.into()];
    for topic in image.stored_topics() {
        if topic.deleted_by.is_some() {
            records.push(RemoveTopicRecord { id: topic.id }.into());
            continue;
        }
        for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            let log = partition.restorable();
            let record = RemoteLogRecord { topic_id: topic.id, partition: name.partition, log };
            records.extend((log != partition.remote).then(|| record.into()));
        }
    }
    records
}
