//! Reads remote logs from start to end, without the cache of blocks: for restores, repairs and verifications.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use futures_util::future::{join_all, try_join_all};
use varve_protocol::records::{
    BatchBuilder, BatchHeader, Compression, EndTransactionMarker, NewRecord,
    patch_base_offset_and_epoch,
};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, ProducerId, TimestampMs, TopicIdPartition};
use varve_storage::{ProducerHistory, ProducerSummary};

use crate::bucket::PutMode;
use crate::format::{
    Extent, Index, MANIFEST, Manifest, OpenTransaction, PAGE, SEGMENT, Sealed, from_offset,
    object_path,
};
use crate::store::{RemoteError, RemotePartition, Store, download_verified, verify_blocks};

/// The blocks that one download requests in parallel.
pub const DOWNLOAD_BLOCKS_MAX: usize = 8;
/// The objects of a partition whose existence is checked at once.
pub(crate) const CHECKS_MAX: usize = 8;
/// The small segments of a partition that are downloaded at once.
pub(crate) const SEGMENTS_AT_ONCE_MAX: usize = 64;

/// A verified segment.
#[derive(Debug)]
pub(crate) struct WholeSegment {
    pub(crate) object: Bytes,
    /// The first part of `object`.
    pub(crate) batches: Bytes,
    pub(crate) index: Index,
}

/// What a leader needs to continue a remote log.
#[derive(Debug)]
pub struct Continuation {
    /// The markers of the transactions that are open at the end, with the next offsets.
    pub markers: Bytes,
    /// See [`varve_storage::Log::cleaned_end`].
    pub cleaned_end: Offset,
}

impl Continuation {
    /// For a pointer whose manifest is lost. A batch without records takes the place of the markers.
    #[must_use]
    pub fn without_manifest(at: &RemotePartition) -> Self {
        let markers =
            (at.log.marker_count > 0).then(|| empty_batch(at.log.committed_end(), at.leader_epoch));
        Self { markers: markers.unwrap_or_default(), cleaned_end: Offset(0) }
    }
}

/// The result of checking one segment.
#[derive(Debug)]
pub struct Verified {
    /// The offsets of the segment. Those of a damaged page, or of the log if the manifest is damaged.
    pub start: Offset,
    pub end: Offset,
    pub size_bytes: u64,
    pub damage: Option<RemoteError>,
    /// The records from here to `end` are readable despite the damage.
    pub damage_end: Offset,
}

impl Store {
    /// Returns the verified batches of the next blocks, from the one with `from` on, and the offset after them.
    ///
    /// # Errors
    /// If an object is missing or corrupt, or a request fails, several times.
    pub async fn download(
        &self,
        at: &RemotePartition,
        from: Offset,
    ) -> Result<(Bytes, Offset), RemoteError> {
        let segment = self.retry(|| self.segments_from(at, from)).await?[0];
        let index = self.retry(|| self.index(&at.name, &segment)).await?;
        let blocks = index.blocks_from(from);
        let blocks = &blocks[..blocks.len().min(DOWNLOAD_BLOCKS_MAX)];
        let Some(last) = blocks.last().filter(|_| blocks[0].start <= from) else {
            let path = object_path(&at.name, segment.id, SEGMENT);
            return Err(RemoteError::corrupt(&path, format!("no block has offset {from}")));
        };
        let requests = blocks
            .chunks(1)
            .map(|chunk| self.retry(move || self.blocks(&at.name, segment.id, chunk)));
        let batches = try_join_all(requests.collect::<Vec<_>>()).await?.concat();
        Ok((without_batches_before(batches.into(), from), last.end))
    }

    /// Like [`Self::download`], and within the same memory, but continues with further segments if they are small.
    ///
    /// # Errors
    /// As for [`Self::download`]. A failure in a further segment only ends the result.
    pub async fn download_ahead(
        &self,
        at: &RemotePartition,
        from: Offset,
    ) -> Result<(Bytes, Offset), RemoteError> {
        let mut extents = self.next_segments(at, from).await?;
        extents.retain(|extent| extent.size_bytes <= self.download_bytes_max());
        let downloads = extents.iter().map(|extent| self.whole_segment(&at.name, extent));
        let results = join_all(downloads.collect::<Vec<_>>()).await;
        let parts: Vec<_> =
            results.into_iter().map_while(|whole| Some(whole.ok()?.batches)).collect();
        match extents[..parts.len()].last() {
            Some(last) => Ok((without_batches_before(parts.concat().into(), from), last.end)),
            None => self.download(at, from).await,
        }
    }

    /// The segment with the offset `from`, and as many of the next ones as fit into one download with it.
    ///
    /// # Errors
    /// If the manifest or a page is missing or corrupt, or a request fails, several times.
    pub async fn next_segments(
        &self,
        at: &RemotePartition,
        from: Offset,
    ) -> Result<Vec<Extent>, RemoteError> {
        let mut extents = self.retry(|| self.segments_from(at, from)).await?;
        let mut size_bytes = 0_u64;
        let fitting = extents.iter().take(SEGMENTS_AT_ONCE_MAX).take_while(|extent| {
            size_bytes = size_bytes.saturating_add(extent.size_bytes);
            size_bytes <= self.download_bytes_max()
        });
        let count = fitting.count().max(1);
        extents.truncate(count);
        Ok(extents)
    }

    fn download_bytes_max(&self) -> u64 {
        (DOWNLOAD_BLOCKS_MAX * self.limits.block_bytes_max) as u64
    }

    /// Downloads the batches and the index with one request.
    pub(crate) async fn whole_segment(
        &self,
        name: &TopicIdPartition,
        extent: &Extent,
    ) -> Result<WholeSegment, RemoteError> {
        let path = object_path(name, extent.id, SEGMENT);
        let size = extent.size_bytes.saturating_add(extent.index_bytes);
        let download = || async {
            self.download_rate.take(size).await;
            let _turn = self.lookups.acquire().await;
            self.get(&path, Some(0..size)).await
        };
        let verify = |object: &Bytes| {
            let position =
                usize::try_from(extent.size_bytes).unwrap_or(usize::MAX).min(object.len());
            let index = Index::open(&object.slice(position..))?;
            if index.id != extent.id {
                return Err("it belongs to another name".to_owned());
            }
            let batches = verify_blocks(&object.slice(..position), &index.blocks)?;
            Ok(WholeSegment { object: object.clone(), batches, index })
        };
        download_verified(&path, download, verify).await
    }

    /// Downloads and checks a result of [`Self::next_segments`].
    ///
    /// # Errors
    /// As for [`Self::verify_segment`].
    pub async fn verify_segments(
        &self,
        at: &RemotePartition,
        extents: &[Extent],
    ) -> Result<Vec<Verified>, RemoteError> {
        let verify = async |extent: Extent| {
            let start = extent.start.max(at.log.log_start);
            match self.retry(|| self.whole_segment(&at.name, &extent)).await {
                // This finds out which of its blocks are affected.
                Err(error) if error.is_damage() => self.verify_segment(at, start).await,
                Err(error) => Err(error),
                Ok(_) => {
                    let Extent { end, size_bytes, .. } = extent;
                    Ok(Verified { start, end, size_bytes, damage: None, damage_end: start })
                }
            }
        };
        let checks: Vec<_> = extents.iter().map(|extent| verify(*extent)).collect();
        try_join_all(checks).await
    }

    /// The markers have the leader epoch of `at`.
    ///
    /// # Errors
    /// If reading the manifest fails several times.
    pub async fn continuation(
        &self,
        at: &RemotePartition,
        now: TimestampMs,
    ) -> Result<Continuation, RemoteError> {
        let manifest = self.retry(|| self.manifest(at)).await?;
        let markers = markers(&manifest.open, at.log.end, at.leader_epoch, now).freeze();
        Ok(Continuation { markers, cleaned_end: manifest.cleaned_end })
    }

    /// The producers of the uploaded records.
    ///
    /// # Errors
    /// If reading the manifest fails several times.
    pub async fn producers(&self, at: &RemotePartition) -> Result<ProducerHistory, RemoteError> {
        decode_producers(at, &*self.retry(|| self.manifest(at)).await?)
    }

    /// Batches that stand for a damaged segment from the offset `from` on, and start the leader epoch of `at`
    /// there. If the list of segments is damaged, they stand for all later ones too.
    ///
    /// They have no records, but end the open transactions of `producers`, whose markers may be lost. Otherwise
    /// those would get the outcome of their producers' next transactions.
    ///
    /// # Errors
    /// If a request fails several times.
    pub async fn skip_segment(
        &self,
        at: &RemotePartition,
        from: Offset,
        producers: &[ProducerSummary],
        now: TimestampMs,
    ) -> Result<Bytes, RemoteError> {
        let end = match self.retry(|| self.segments_from(at, from)).await {
            Err(error) if error.is_damage() => at.log.end,
            segments => segments?[0].end,
        };
        let mut ended = Vec::new();
        for producer in producers {
            let Some(first) = producer.open_transaction else { continue };
            let marker = match self.abort_marker(at, producer.producer_id, first).await {
                // The outcome is unknown, and an aborted record must not become visible.
                Err(error) if error.is_damage() => Some(from),
                marker => marker?,
            };
            let producer_id = producer.producer_id;
            let producer_epoch = producer.epoch;
            let is_commit = marker.is_none();
            let transaction = OpenTransaction { producer_id, producer_epoch, is_commit };
            ended.extend(marker.is_none_or(|offset| offset < end).then_some(transaction));
        }
        // The abort markers were in this range, so they fit. The places of commit markers are not known.
        ended.sort_by_key(|transaction| transaction.is_commit);
        ended.truncate(usize::try_from(end.0 - from.0).unwrap_or(usize::MAX));
        let mut batches = markers(&ended, from, at.leader_epoch, now);
        let mut ends = vec![from + 1, end];
        ends.dedup();
        ends.retain(|end| end.0 > from.0 + ended.len() as i64);
        batches.extend(ends.into_iter().flat_map(|end| empty_batch(end, at.leader_epoch)));
        Ok(batches.freeze())
    }

    /// The offset of the marker that has aborted the transaction with this record. `None` if it is committed.
    async fn abort_marker(
        &self,
        at: &RemotePartition,
        producer_id: ProducerId,
        record: Offset,
    ) -> Result<Option<Offset>, RemoteError> {
        let record = record.max(at.log.log_start);
        let segment = self.retry(|| self.segments_from(at, record)).await?[0];
        let index = self.retry(|| self.index(&at.name, &segment)).await?;
        let mut own =
            index.aborted.iter().filter(|transaction| transaction.producer_id == producer_id);
        let found = own.find(|transaction| {
            (transaction.first_offset..=transaction.marker_offset).contains(&record)
        });
        Ok(found.map(|transaction| transaction.marker_offset))
    }

    /// Checks that the objects for the uploaded part of a range exist now. Verifies the manifest, the pages and
    /// the index at the end of each segment, but does not download the records.
    ///
    /// # Errors
    /// If an object is missing or corrupt, or a request fails, several times.
    pub async fn check_objects(
        &self,
        at: &RemotePartition,
        offsets: Range<Offset>,
    ) -> Result<(), RemoteError> {
        let mut from = offsets.start.max(at.log.log_start);
        let end = offsets.end.min(at.log.end);
        while from < end {
            let manifest = self.retry(|| self.manifest(at)).await?;
            let mut segments = self.retry(|| self.segments_from(at, from)).await?;
            segments.retain(|segment| segment.start < end);
            // The lookups above may have used the cache, so read the manifest and the page again.
            let page = from_offset(&manifest.pages, from).first().map(|page| (page.id, PAGE));
            for (id, kind) in page.into_iter().chain([(manifest.id, MANIFEST)]) {
                let path = object_path(&at.name, id, kind);
                if self.retry(|| self.look_up::<Manifest>(&path, None)).await?.id != id {
                    return Err(RemoteError::corrupt(&path, "it belongs to another name"));
                }
            }
            for segments in segments.chunks(CHECKS_MAX) {
                let checks = segments
                    .iter()
                    .map(|segment| self.retry(move || self.download_index(&at.name, segment)));
                try_join_all(checks.collect::<Vec<_>>()).await?;
            }
            from = segments.last().map_or(end, |segment| segment.end);
        }
        Ok(())
    }

    /// Downloads and checks the whole segment with the offset `from`.
    ///
    /// # Errors
    /// If a request fails several times. A missing or corrupt object is part of the result.
    pub async fn verify_segment(
        &self,
        at: &RemotePartition,
        mut from: Offset,
    ) -> Result<Verified, RemoteError> {
        let mut start = at.log.log_start;
        let mut end = at.log.end;
        let mut size_bytes = 0;
        let checking = async {
            let manifest = self.retry(|| self.manifest(at)).await?;
            if let Some(page) = from_offset(&manifest.pages, from).first() {
                start = page.start.max(at.log.log_start);
                end = page.end;
            }
            let segment = self.retry(|| self.segments_from(at, from)).await?[0];
            start = segment.start.max(at.log.log_start);
            end = segment.end;
            from = start;
            while from < end {
                let (batches, next) = self.download(at, from).await?;
                from = next;
                size_bytes += batches.len() as u64;
            }
            Ok::<(), RemoteError>(())
        };
        match checking.await.err() {
            Some(error) if !error.is_damage() => Err(error),
            None => Ok(Verified { start, end, size_bytes, damage: None, damage_end: start }),
            damage => {
                let damage_end = match self.end_of_corrupt_blocks(at, start).await {
                    Err(error) if error.is_damage() => end,
                    found => found?.unwrap_or(end),
                };
                Ok(Verified { start, end, size_bytes, damage, damage_end })
            }
        }
    }

    /// The end of the last corrupt block in the segment with the offset `from`.
    async fn end_of_corrupt_blocks(
        &self,
        at: &RemotePartition,
        from: Offset,
    ) -> Result<Option<Offset>, RemoteError> {
        let segment = self.retry(|| self.segments_from(at, from)).await?[0];
        let index = self.retry(|| self.index(&at.name, &segment)).await?;
        for block in index.blocks_from(from).chunks(1).rev() {
            match self.retry(|| self.blocks(&at.name, segment.id, block)).await {
                Err(error) if error.is_damage() => return Ok(Some(block[0].end)),
                result => drop(result?),
            }
        }
        Ok(None)
    }

    /// Replaces the damaged objects that the first offset of a pointer needs by the intact ones in `copy`. Returns the
    /// offset at which to continue. An object that `copy` lacks too stays as it is.
    ///
    /// # Errors
    /// If a request fails several times.
    pub async fn put_back_from(
        &self,
        copy: &Self,
        at: &RemotePartition,
    ) -> Result<Offset, RemoteError> {
        let from = at.log.log_start;
        let mut end = at.log.end;
        let put_list = async |id, kind| {
            let path = object_path(&at.name, id, kind);
            match copy.retry(|| copy.look_up::<Manifest>(&path, None)).await {
                Ok(list) if list.id == id => self.put_back(&path, &list).await.map(drop),
                Err(error) if !error.is_damage() => Err(error),
                _ => Ok(()),
            }
        };
        let putting = async {
            put_list(at.log.manifest, MANIFEST).await?;
            let manifest = self.retry(|| self.manifest(at)).await?;
            if let Some(page) = from_offset(&manifest.pages, from).first() {
                end = page.end;
                put_list(page.id, PAGE).await?;
            }
            let segment = self.retry(|| self.segments_from(at, from)).await?[0];
            end = segment.end;
            if self.verify_segment(at, from).await?.damage.is_none() {
                return Ok(());
            }
            // The copy may be older than the manifest, so only this object is read from it.
            let index = copy.retry(|| copy.download_index(&at.name, &segment)).await?;
            let batches = copy.retry(|| copy.blocks(&at.name, segment.id, &index.blocks)).await?;
            let path = object_path(&at.name, segment.id, SEGMENT);
            let parts = vec![batches, index.seal()];
            self.retry(|| self.put(&path, parts.clone(), PutMode::Overwrite)).await
        };
        match putting.await {
            Err(error) if !error.is_damage() => Err(error),
            _ => Ok(end),
        }
    }
}

pub(crate) fn without_batches_before(mut batches: Bytes, from: Offset) -> Bytes {
    while let Ok(first) = BatchHeader::parse(&batches)
        && first.next_offset() <= from
    {
        batches = batches.slice(first.size().min(batches.len())..);
    }
    batches
}

pub(crate) fn decode_producers(
    at: &RemotePartition,
    manifest: &Manifest,
) -> Result<ProducerHistory, RemoteError> {
    ProducerHistory::decode(&manifest.producers, &at.name).map_err(|error| {
        RemoteError::corrupt(&object_path(&at.name, manifest.id, MANIFEST), error.to_string())
    })
}

/// One marker for each transaction, with the offsets from `start` on.
fn markers(
    transactions: &[OpenTransaction],
    start: Offset,
    epoch: LeaderEpoch,
    now: TimestampMs,
) -> BytesMut {
    let mut markers = BytesMut::new();
    for (transaction, offset) in transactions.iter().zip(start.0..) {
        let marker = EndTransactionMarker {
            is_commit: transaction.is_commit,
            coordinator_epoch: 0,
            number: None,
        };
        let batch = marker.to_batch(transaction.producer_id, transaction.producer_epoch, now);
        let position = markers.len();
        markers.extend_from_slice(&batch.expect("a marker is small"));
        patch_base_offset_and_epoch(&mut markers[position..], Offset(offset), epoch)
            .expect("it is a whole batch");
    }
    markers
}

/// A batch such as compaction leaves, with the offset before `end`.
pub(crate) fn empty_batch(end: Offset, epoch: LeaderEpoch) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_base_offset(Offset(end.0 - 1)).set_leader_epoch(epoch);
    builder.push(NewRecord::default()).expect("it is small");
    let header = BatchHeader::parse(&builder.build().expect("it has a record")).expect("it is new");
    Bytes::copy_from_slice(&header.without_records())
}
