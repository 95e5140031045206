//! Compares the store with a model of one small log, at every offset and for every object.

use std::future::poll_fn;
use std::ops::Range;

use varve_metadata::MetadataImage;
use varve_protocol::records::EndTransactionMarker;
use varve_storage::{AbortedTransaction, ProducerSummary};
use varve_tier::backups::{ChoiceError, Collection, OwnerError};
use varve_tier::{BucketError, Retention, Upload, directory_of};

use super::*;

const NAME: TopicIdPartition =
    TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };
const NOW: TimestampMs = TimestampMs(100);
const END: i64 = 16;
/// By offset. Each offset has its own batch.
const TIMESTAMPS: [i64; END as usize] = [2, 1, 4, 3, 16, 5, 7, 6, 15, 8, 9, 14, 10, 13, 12, 11];
const TRANSACTIONS: [Span; 6] = [
    Span { producer: 1, first: 0, marker: 2, is_commit: false },
    Span { producer: 2, first: 1, marker: 4, is_commit: true },
    Span { producer: 1, first: 3, marker: 6, is_commit: true },
    Span { producer: 2, first: 5, marker: 11, is_commit: false },
    Span { producer: 1, first: 7, marker: 12, is_commit: false },
    Span { producer: 2, first: 13, marker: 14, is_commit: false },
];
/// Two pages, and two more segments in the manifest.
const PAGED: Layout = Layout { segment_offsets: 2, page_entries: 3, block_bytes: 1 };
const LAYOUTS: [Layout; 4] = [
    PAGED,
    // A page has more segments than the store checks at once.
    Layout { segment_offsets: 1, page_entries: 11, block_bytes: 1 },
    // A block has two batches, and the manifest has only pages.
    Layout { segment_offsets: 4, page_entries: 2, block_bytes: 180 },
    // A segment has more blocks than one download returns.
    Layout { segment_offsets: END, page_entries: 2, block_bytes: 1 },
];

/// A transaction with one record.
struct Span {
    producer: i64,
    first: i64,
    marker: i64,
    is_commit: bool,
}

#[derive(Clone, Copy, Debug)]
struct Layout {
    segment_offsets: i64,
    page_entries: i64,
    block_bytes: usize,
}

struct Uploaded {
    layout: Layout,
    bucket: SimBucket,
    at: RemotePartition,
}

impl Uploaded {
    /// Uploads each segment separately, so the paths sort by offset.
    async fn new(layout: Layout, end: i64) -> Self {
        let at =
            RemotePartition { name: NAME, leader_epoch: LeaderEpoch(9), log: Default::default() };
        let mut log = Self { layout, bucket: SimBucket::new(1), at };
        let store = log.open();
        store.write_backup(1, &MetadataImage::default(), NOW).await.unwrap();
        while log.at.log.end.0 < end {
            let next = end.min(log.at.log.end.0 + layout.segment_offsets);
            log.at = log.complete(store.continue_log(&log.at).await.unwrap(), next).await;
        }
        log
    }

    async fn complete(&self, mut upload: Upload<'_>, end: i64) -> RemotePartition {
        upload.add(vec![segment(upload.end().0..end, self.layout)]).await.unwrap();
        RemotePartition { log: upload.finish(Offset(END)).await.unwrap(), ..self.at }
    }

    /// A store with an empty cache.
    fn open(&self) -> Arc<Store> {
        let page_entries = self.layout.page_entries as usize;
        let limits = TierLimits { page_entries, backups_kept: 3, ..TierLimits::default() };
        Arc::new(Store::new(Arc::new(self.bucket.clone()), limits, Arc::default()))
    }

    fn reader(&self) -> Arc<RemoteReader> {
        Arc::new(RemoteReader::new(self.open(), executor(), MemoryBudget::unlimited()))
    }

    fn copy(&self) -> Self {
        Self { bucket: self.bucket.copy(), ..*self }
    }

    fn starting_at(&self, start: i64) -> RemotePartition {
        RemotePartition { log: self.at.log.starting_at(Offset(start)), ..self.at }
    }

    fn paths(&self, suffix: &str) -> Vec<String> {
        self.bucket.objects().into_keys().filter(|path| path.ends_with(suffix)).collect()
    }

    /// The live objects of a whole log, and the offsets that need each.
    fn objects(&self) -> Vec<(String, Range<i64>)> {
        let mut objects = vec![(self.paths(".manifest").pop().unwrap(), 0..END)];
        for (suffix, segments) in [(".segment", 1), (".page", self.layout.page_entries)] {
            let width = segments * self.layout.segment_offsets;
            let ranges = (0..END).map(|index| index * width..(index + 1) * width);
            objects.extend(self.paths(suffix).into_iter().zip(ranges));
        }
        objects
    }

    /// Compares the batches and the epochs of a pointer with the model.
    async fn check_content(&self, at: &RemotePartition) {
        let store = self.open();
        let start = at.log.log_start.0;
        let mut from = start;
        while from < END {
            let (found, next) = store.download(at, Offset(from)).await.unwrap();
            assert!(next.0 > from);
            assert_eq!(found, batches(from..next.0), "{at:?}");
            from = next.0;
        }
        let reader = self.reader();
        for epoch in (0..9).map(LeaderEpoch) {
            let floor = (start..END).map(epoch_at).rfind(|found| *found <= epoch).unwrap_or(epoch);
            let end = (start..END).find(|offset| epoch_at(*offset) > epoch).map(Offset);
            assert_eq!(reader.end_of_epoch(at, epoch).await, Ok((floor, end)), "{at:?}");
        }
    }
}

fn for_each_layout(test: impl AsyncFn(&Uploaded)) {
    for layout in LAYOUTS {
        println!("{layout:?}");
        varve_test::run(async { test(&Uploaded::new(layout, END).await).await });
    }
}

fn all_ranges() -> impl Iterator<Item = Range<i64>> {
    (0..END).flat_map(|start| (start + 1..=END).map(move |end| start..end))
}

fn epoch_at(offset: i64) -> LeaderEpoch {
    LeaderEpoch(offset as i32 / 5 * 2 + 1)
}

fn time_at(offset: i64) -> TimestampMs {
    TimestampMs(TIMESTAMPS[offset as usize])
}

fn marker(span: &Span, time: TimestampMs) -> Vec<u8> {
    let marker =
        EndTransactionMarker { is_commit: span.is_commit, coordinator_epoch: 0, number: None };
    marker.to_batch(ProducerId(span.producer), ProducerEpoch(3), time).unwrap().to_vec()
}

fn placed(mut batch: Vec<u8>, offset: i64, epoch: LeaderEpoch) -> Vec<u8> {
    patch_base_offset_and_epoch(&mut batch, Offset(offset), epoch).unwrap();
    batch
}

fn batch_at(offset: i64) -> Vec<u8> {
    if let Some(span) = TRANSACTIONS.iter().find(|span| span.marker == offset) {
        return placed(marker(span, time_at(offset)), offset, epoch_at(offset));
    }
    let mut builder = BatchBuilder::new(Compression::None);
    if let Some(span) = TRANSACTIONS.iter().find(|span| span.first == offset) {
        builder.set_producer(ProducerId(span.producer), ProducerEpoch(3), offset as i32);
        builder.set_transactional(true);
    }
    builder.push(NewRecord { timestamp: time_at(offset), ..NewRecord::default() }).unwrap();
    placed(builder.build().unwrap().to_vec(), offset, epoch_at(offset))
}

fn batches(offsets: Range<i64>) -> Bytes {
    offsets.map(batch_at).collect::<Vec<_>>().concat().into()
}

fn aborted(offsets: Range<i64>) -> Vec<AbortedTransaction> {
    TRANSACTIONS
        .iter()
        .filter(|span| !span.is_commit && span.first < offsets.end && span.marker >= offsets.start)
        .map(|span| AbortedTransaction {
            producer_id: ProducerId(span.producer),
            first_offset: Offset(span.first),
            last_offset: Offset(span.marker),
        })
        .collect()
}

fn open_at(end: i64) -> Vec<&'static Span> {
    TRANSACTIONS.iter().filter(|span| span.first < end && end <= span.marker).collect()
}

fn segment(offsets: Range<i64>, layout: Layout) -> NewSegment {
    let start = Offset(offsets.start);
    let aborted = aborted(offsets.clone());
    NewSegment::build(batches(offsets), start, &aborted, layout.block_bytes, NOW).unwrap().unwrap()
}

/// Expects one marker for each transaction, in any order, with the offsets from `start` on.
#[track_caller]
fn check_markers(found: Bytes, start: i64, mut expected: Vec<&Span>) {
    let markers =
        Batches::new(found).map(Result::unwrap).filter(|batch| batch.header().record_count > 0);
    for (batch, offset) in markers.zip(start..) {
        let index = expected
            .iter()
            .position(|span| *batch.bytes() == placed(marker(span, NOW), offset, LeaderEpoch(9)));
        expected.remove(index.unwrap_or_else(|| panic!("wrong marker at {offset}")));
    }
    assert!(expected.is_empty(), "a marker is missing after {start}");
}

#[test]
fn open_transactions_keep_their_outcome_wherever_the_upload_ends() {
    varve_test::run(async {
        for end in 1..=END {
            for segment_offsets in 1..=end {
                let log = Uploaded::new(Layout { segment_offsets, ..PAGED }, end).await;
                let store = log.open();
                let markers = store.continuation(&log.at, NOW).await.unwrap().markers;
                check_markers(markers, end, open_at(end));
                assert_eq!(log.at.log.end_epoch, Some(epoch_at(end - 1)));
                assert_eq!(log.at.log.size_bytes, batches(0..end).len() as u64);
                for room in 0..3 {
                    let upload = store.continue_log(&log.at).await.unwrap();
                    let count = upload.finish(Offset(end + room)).await.unwrap().marker_count;
                    assert_eq!(i64::from(count), room.min(open_at(end).len() as i64));
                }
            }
        }
    });
}

#[test]
fn a_skipped_segment_ends_all_transactions_except_those_that_abort_later() {
    varve_test::run(async {
        let log = Uploaded::new(PAGED, END).await;
        let summary = |span: &&Span| ProducerSummary {
            producer_id: ProducerId(span.producer),
            epoch: ProducerEpoch(3),
            last_sequence: 0,
            last_write_ms: 0,
            last_timestamp: 0,
            open_transaction: Some(Offset(span.first)),
            coordinator_epoch: None,
        };
        for from in (0..END).step_by(2) {
            let mut open = open_at(from);
            let producers: Vec<_> = open.iter().map(summary).collect();
            let found =
                log.open().skip_segment(&log.at, Offset(from), &producers, NOW).await.unwrap();
            let last = Batches::new(found.clone()).last().unwrap().unwrap();
            assert_eq!(last.header().next_offset(), Offset(from + 2));
            open.retain(|span| span.is_commit || span.marker < from + 2);
            check_markers(found, from, open);
        }
        // Without the index for its record, the outcome is unknown, so the transaction aborts.
        log.bucket.tamper(&log.paths(".segment")[0], None);
        let unknown = &Span { is_commit: false, ..TRANSACTIONS[1] };
        let found = log.open().skip_segment(&log.at, Offset(2), &[summary(&unknown)], NOW).await;
        check_markers(found.unwrap(), 2, vec![unknown]);
    });
}

#[test]
fn an_upload_fails_if_any_of_its_objects_disappears() {
    varve_test::run(async {
        // One backup, 16 segments and 5 pages.
        for lost in 0..22 {
            let log = Uploaded::new(PAGED, 0).await;
            let store = log.open();
            let mut upload = store.continue_log(&log.at).await.unwrap();
            let segments = (0..END).map(|offset| segment(offset..offset + 1, PAGED));
            upload.add(segments.collect()).await.unwrap();
            log.bucket.tamper(&log.paths("")[lost], None);
            assert!(upload.finish(Offset(END)).await.is_err(), "object {lost}");
        }
    });
}

#[test]
fn a_continued_copy_keeps_its_cleaned_end() {
    varve_test::run(async {
        let mut log = Uploaded::new(PAGED, 0).await;
        let store = log.open();
        for end in [4, 8] {
            let mut upload = store.continue_log(&log.at).await.unwrap();
            upload.mark_as_copy(Offset(end));
            log.at = log.complete(upload, end).await;
            assert_eq!(store.continuation(&log.at, NOW).await.unwrap().cleaned_end, Offset(4));
        }
    });
}

#[test]
fn a_missing_object_fails_exactly_the_ranges_that_need_it_despite_the_cache() {
    for_each_layout(async |intact| {
        for (path, needed) in intact.objects() {
            let log = intact.copy();
            let store = log.open();
            for from in 0..END {
                store.download(&log.at, Offset(from)).await.unwrap();
            }
            log.bucket.tamper(&path, None);
            for Range { start, end } in all_ranges() {
                let checked = store.check_objects(&log.at, Offset(start)..Offset(end)).await;
                let overlaps = start < needed.end && needed.start < end;
                assert_eq!(checked.is_err(), overlaps, "{path} for {start}..{end}");
            }
            for start in 0..=END {
                let at = log.starting_at(start);
                let checked = store.check_objects(&at, Offset(0)..Offset(END + 1)).await;
                assert_eq!(checked.is_err(), start < needed.end, "{path} from {start}");
                let missing = store.audit(&at).await.unwrap();
                let found: Vec<_> = missing
                    .iter()
                    .flat_map(|(_, lost)| lost.start.0.max(start)..lost.end.0)
                    .collect();
                assert_eq!(found, numbers(needed.start.max(start)..needed.end), "{path}");
                assert_eq!(log.open().audit(&at).await.unwrap().len(), missing.len(), "{path}");
            }
            for (cached, manifest) in store.cached_manifests(&NAME, &log.at.log) {
                assert_eq!(store.put_back(&cached, &manifest).await, Ok(cached == path));
            }
            assert_eq!(
                log.bucket.objects() == intact.bucket.objects(),
                !path.ends_with(".segment")
            );
        }
    });
}

#[test]
fn a_verification_finds_corruption_in_every_batch() {
    for_each_layout(async |intact| {
        let width = intact.layout.segment_offsets;
        for offset in 0..END {
            let log = intact.copy();
            let start = offset / width * width;
            let path = log.paths(".segment").remove((offset / width) as usize);
            let mut bytes = log.bucket.objects()[&path].to_vec();
            // The checksum of a batch does not cover this byte of its leader epoch.
            bytes[batches(start..offset).len() + 15] ^= 1;
            log.bucket.tamper(&path, Some(bytes.into()));
            let found =
                log.open().verify_segment(&log.at, Offset(start + width - 1)).await.unwrap();
            assert!(found.damage.is_some(), "offset {offset}");
            assert_eq!(found.start.0..found.end.0, start..start + width);
        }
    });
}

#[test]
fn a_collection_deletes_exactly_the_garbage() {
    for_each_layout(async |intact| {
        for start in 0..=END {
            let log = intact.copy();
            let oldest = log.starting_at(start).log;
            let version = oldest.manifest.version;
            let [failed, later, foreign] =
                [(version, "segment"), (version + 1, "segment"), (version, "txt")].map(
                    |(version, kind)| {
                        format!("{}/{version:020}-{:016x}.{kind}", directory_of(&NAME), 7)
                    },
                );
            for path in [&failed, &later, &foreign] {
                log.bucket.tamper(path, Some(Bytes::new()));
            }
            log.open().collect(Collection { name: NAME, oldest: Some(oldest) }).await.unwrap();
            let mut kept = vec![format!("backup/{:020}", 1), later, foreign];
            let live = intact.objects().into_iter().filter(|(_, needed)| start < needed.end);
            kept.extend(live.map(|(path, _)| path));
            kept.sort();
            assert_eq!(log.paths(""), kept, "from {start}");
        }
    });
}

#[test]
fn a_collection_deletes_nothing_if_a_list_is_missing_or_belongs_to_another_name() {
    varve_test::run(async {
        let intact = Uploaded::new(PAGED, END).await;
        let other = Uploaded::new(PAGED, END).await;
        let pairs = intact.objects().into_iter().zip(other.objects());
        for ((path, _), (twin, _)) in pairs.filter(|((path, _), _)| !path.ends_with(".segment")) {
            for content in [None, other.bucket.objects().remove(&twin)] {
                let log = intact.copy();
                log.bucket.tamper(&path, content);
                let collection = Collection { name: NAME, oldest: Some(log.at.log) };
                assert!(log.open().collect(collection).await.is_err(), "{path}");
                assert_eq!(log.bucket.request_count(BucketOperation::Delete), 0);
            }
        }
    });
}

#[test]
fn retention_stops_at_the_first_segment_that_it_must_keep() {
    for_each_layout(async |log| {
        let store = log.open();
        let width = log.layout.segment_offsets;
        let size_from = |start: i64| batches(start..END).len() as u64;
        let check_start = async |retention: Retention, start: i64| {
            let mut at = log.at;
            // Each plan covers one page.
            for _ in 0..3 {
                at.log = store.plan_retention(&at, retention).await.unwrap().log;
            }
            assert_eq!(at.log.log_start, Offset(start), "{retention:?}");
            assert_eq!(at.log.size_bytes, size_from(start), "{retention:?}");
        };
        for time in (0..=17).map(TimestampMs) {
            let first = (0..END).find(|offset| time_at(*offset) >= time).unwrap_or(END);
            check_start(
                Retention { oldest: Some(time), remote_bytes_max: None },
                first / width * width,
            )
            .await;
        }
        for first in 1..=END {
            let by_size = |bytes| Retention { oldest: None, remote_bytes_max: Some(bytes) };
            check_start(by_size(size_from(first)), first / width * width).await;
            check_start(by_size(size_from(first) + 1), (first - 1) / width * width).await;
        }
    });
}

#[test]
fn a_repair_restores_the_log_for_every_start_and_lost_offset() {
    varve_test::run(async {
        let intact = Uploaded::new(PAGED, END).await;
        for Range { start, end } in all_ranges() {
            let log = intact.copy();
            let lost = end - 1;
            log.bucket.tamper(&log.paths(".segment")[lost as usize / 2], None);
            let mut at = log.starting_at(start);
            at.log.lost_start = Offset(lost);
            at.log.lost_end = Offset(end);
            at.log.replaced_at = NOW;
            let store = log.open();
            let upload = store.replace_lost(&at, NOW).await.unwrap();
            assert_eq!(upload.end(), Offset(start.max(lost / 2 * 2)));
            let repaired = log.complete(upload, END).await;
            assert!(repaired.log.replaced_at > NOW);
            assert_eq!(repaired.log.lost(), at.log.lost(), "the commit names what it repairs");
            assert_eq!(repaired.log.log_start, Offset(start));
            log.check_content(&repaired).await;
        }
    });
}

#[test]
fn every_read_returns_its_batches_and_their_aborted_transactions() {
    for_each_layout(async |log| {
        let reader = log.reader();
        for Range { start, end } in all_ranges() {
            let read = poll_fn(|context| {
                reader.poll_read(
                    &log.at,
                    Offset(start)..Offset(end),
                    1 << 20,
                    true,
                    context.waker(),
                )
            });
            let read = timeout(SECOND, read).await.unwrap().unwrap();
            let next = read.next_offset.0;
            assert!((start + 1..=end).contains(&next), "{next} for {start}..{end}");
            assert_eq!(read.batches, batches(start..next));
            assert_eq!(read.aborted, aborted(start..next), "{start}..{next}");
        }
    });
}

#[test]
fn lookups_ignore_the_records_before_every_start() {
    for_each_layout(async |log| {
        let reader = log.reader();
        for start in 0..END {
            let at = log.starting_at(start);
            log.check_content(&at).await;
            assert_eq!(
                reader.max_timestamp(&at, &Default::default()).await,
                Ok((start..END).map(time_at).max())
            );
            for time in (1..=17).map(TimestampMs) {
                let found =
                    reader.offset_for_timestamp(&at, time, &Default::default()).await.unwrap();
                let first = (start..END).find(|offset| time_at(*offset) >= time);
                assert_eq!(found.map(|found| found.offset.0), first, "{time:?} from {start}");
            }
        }
    });
}

#[test]
fn only_the_newest_backups_stay_and_a_takeover_fences_their_writer() {
    varve_test::run(async {
        let store = Uploaded::new(PAGED, 0).await.open();
        let image = MetadataImage::default();
        for newest in 2..=7_u64 {
            store.write_backup(newest, &image, NOW).await.unwrap();
            let kept = newest.saturating_sub(2).max(1)..=newest;
            assert_eq!(store.kept_backups().await, Ok(kept.clone()));
            for number in 1..=newest + 1 {
                assert_eq!(
                    store.choose_backup(number, &kept).await.is_ok(),
                    kept.contains(&number)
                );
            }
            assert_eq!(
                store.expire_backups(newest, &image).await,
                Ok(Vec::from_iter(kept.clone()))
            );
            assert_eq!(store.backup_numbers().await, Ok(Vec::from_iter(kept)));
        }
        assert!(matches!(store.take_over(4, "new").await, Err(ChoiceError::NotKept { .. })));
        let copy = store.take_over(5, "new").await.unwrap();
        assert_eq!((copy.number, copy.copy_of), (8, 5));
        assert_eq!(store.take_over(5, "new").await.unwrap(), copy);
        assert!(store.write_backup(8, &image, NOW).await.unwrap_err().is(&BucketError::Exists));
        let owned = store.newest_own_backup(image.cluster_id()).await;
        assert_eq!(owned, Err(OwnerError::OtherCluster("new".to_owned())));
        for kept in [&[][..], &[6, 7, 8][..]] {
            assert_eq!(store.plan_collection(kept, copy.sequence, [NAME].into()).await, Ok(vec![]));
        }
    });
}
