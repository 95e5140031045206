//! The store and its reader, without a cluster.

use super::*;

/// An upload needs a bucket with a backup.
fn owned_bucket() -> SimBucket {
    let bucket = SimBucket::new(1);
    bucket.tamper("backup/1", Some(Bytes::new()));
    bucket
}

/// One segment with 128 blocks of two batches each.
async fn upload_segment(bucket: &SimBucket) -> (Arc<Store>, RemotePartition) {
    let name = TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };
    let store =
        Arc::new(Store::new(Arc::new(bucket.clone()), TierLimits::default(), Arc::default()));
    let at = RemotePartition { name, leader_epoch: LeaderEpoch(0), log: Default::default() };
    let batches = Bytes::from((0..256).flat_map(batch_at).collect::<Vec<_>>());
    let segment = NewSegment::build(batches, Offset(0), &[], 2 * batch_at(0).len(), TimestampMs(0));
    let mut upload = store.continue_log(&at).await.unwrap();
    upload.add(vec![segment.unwrap().unwrap()]).await.unwrap();
    let log = upload.finish(Offset(256)).await.unwrap();
    (store, RemotePartition { log, ..at })
}

/// Regression: each fetch got its own copy, so 60 connections that read nothing held 2 GiB.
#[test]
fn reads_wait_while_earlier_responses_fill_their_budget() {
    varve_test::run(async {
        let ((store, at), size) = (upload_segment(&owned_bucket()).await, batch_at(0).len());
        let memory = MemoryBudget::new(20 * size as u64);
        let (reader, mut held) =
            (Arc::new(RemoteReader::new(store, executor(), memory.clone())), Vec::new());
        while let Ok(read) =
            timeout(SECOND / 2, reader.read(&at, Offset(0), reader.response_bytes_max())).await
        {
            held.push(read.unwrap());
            assert!(memory.held_bytes() <= memory.bytes_max() && held.len() <= 20);
        }
        assert!(memory.is_short() && held.len() >= 5);
        let releasing = async {
            sleep(SECOND / 4).await;
            held.clear();
        };
        let (read, ()) =
            tokio::join!(timeout(SECOND / 2, reader.read(&at, Offset(0), 1)), releasing);
        assert_eq!(read.unwrap().unwrap().batches, batch_at(0));
    });
}

/// Regression: a client took the memory again as soon as it had freed it, so other partitions never got any.
#[test]
fn a_waiting_partition_reads_before_the_one_that_frees_the_memory() {
    varve_test::run(async {
        let (store, busy) = upload_segment(&owned_bucket()).await;
        let other = RemotePartition { leader_epoch: LeaderEpoch(1), ..busy };
        let reader = Arc::new(RemoteReader::new(store, executor(), MemoryBudget::new(1)));
        let repeating = async {
            loop {
                let _held = reader.read(&busy, Offset(0), 1).await.unwrap();
                sleep(SECOND / 7).await;
            }
        };
        let waiting = async {
            sleep(SECOND / 2).await;
            timeout(SECOND / 2, reader.read(&other, Offset(0), 1)).await
        };
        tokio::select! {
            biased;
            () = repeating => {}
            read = waiting => assert_eq!(read.unwrap().unwrap().batches, batch_at(0)),
        }
    });
}

/// Regression: one turn let all readers of a partition read, so connections that never read took all memory each time.
#[test]
fn each_partition_reads_once_in_a_round_however_many_readers_it_has() {
    varve_test::run(async {
        let (store, at) = upload_segment(&owned_bucket()).await;
        let memory = MemoryBudget::new(8 * batch_at(0).len() as u64);
        let reader = Arc::new(RemoteReader::new(store, executor(), memory));
        let log = |epoch| RemotePartition { leader_epoch: LeaderEpoch(epoch), ..at };
        let mut hoarders = tokio::task::JoinSet::new();
        for number in 0..160 {
            let (reader, at) = (Arc::clone(&reader), log(number / 20));
            hoarders.spawn(async move {
                loop {
                    let _held = reader.read(&at, Offset(0), 1).await.unwrap();
                    sleep(SECOND / 3).await;
                }
            });
        }
        for offset in 0..10 {
            sleep(SECOND / 10).await;
            let read = timeout(SECOND, reader.read(&log(8), Offset(offset), 1)).await;
            assert_eq!(read.unwrap().unwrap().batches, batch_at(offset));
        }
    });
}

/// Regression: a read joined the queue for the cache only after its lookup, behind all that had started since.
#[test]
fn a_read_that_needs_a_lookup_keeps_its_place() {
    varve_test::run(async {
        let bucket = owned_bucket();
        let ((_, known), (_, unknown)) =
            (upload_segment(&bucket).await, upload_segment(&bucket).await);
        let limits = TierLimits { cache_bytes_max: 1, ..TierLimits::default() };
        let store = Arc::new(Store::new(Arc::new(bucket.clone()), limits, Arc::default()));
        let reader = Arc::new(RemoteReader::new(store, executor(), MemoryBudget::unlimited()));
        reader.read(&known, Offset(0), 1).await.unwrap();
        bucket.set_faults(BucketFaults { latency: SECOND / 30, ..Default::default() });
        let mut later = tokio::task::JoinSet::new();
        for epoch in 2..50 {
            let reader = Arc::clone(&reader);
            let at = RemotePartition { leader_epoch: LeaderEpoch(epoch), ..known };
            later.spawn(async move {
                sleep(SECOND / 200).await;
                reader.read(&at, Offset(0), 1).await
            });
        }
        let first = RemotePartition { leader_epoch: LeaderEpoch(1), ..unknown };
        let read = timeout(SECOND / 2, reader.read(&first, Offset(0), 1)).await;
        assert_eq!(read.unwrap().unwrap().batches, batch_at(0));
        assert!(later.join_all().await.iter().all(Result::is_ok));
    });
}

/// Each search holds a block and its decompressed records.
#[test]
fn only_a_few_searches_by_time_read_at_once() {
    varve_test::run(async {
        let bucket = owned_bucket();
        let (store, at) = upload_segment(&bucket).await;
        let reader = Arc::new(RemoteReader::new(store, executor(), MemoryBudget::unlimited()));
        reader.read(&at, Offset(0), 1).await.unwrap();
        bucket.set_faults(BucketFaults { latency: SECOND, ..Default::default() });
        let (before, mut searches) =
            (bucket.request_count(BucketOperation::Get), tokio::task::JoinSet::new());
        for epoch in 1..=8 {
            let reader = Arc::clone(&reader);
            let at = RemotePartition { leader_epoch: LeaderEpoch(epoch), ..at };
            searches.spawn(async move {
                reader.offset_for_timestamp(&at, TimestampMs(-1), &Default::default()).await
            });
        }
        sleep(SECOND / 4).await;
        assert_eq!(
            bucket.request_count(BucketOperation::Get) - before,
            TierLimits::default().searches_max as u64
        );
        for found in searches.join_all().await {
            assert_eq!(found.unwrap().unwrap().offset, Offset(0));
        }
    });
}

/// A damaged block fails the request of a read-ahead, but not the reads of the other blocks in it.
#[test]
fn a_sequential_reader_gets_several_blocks_with_one_request() {
    varve_test::run(async {
        let (bucket, size) = (owned_bucket(), batch_at(0).len());
        let (store, at) = upload_segment(&bucket).await;
        bucket.set_faults(BucketFaults { latency: SECOND / 30, ..Default::default() });
        let failed_offsets = async || {
            let reader = Arc::new(RemoteReader::new(
                Arc::clone(&store),
                executor(),
                MemoryBudget::unlimited(),
            ));
            let mut failed = Vec::new();
            // The last offsets lie before the cursors.
            for offset in (0..256).chain([255, 252, 253, 130]) {
                match reader.read(&at, Offset(offset), 1).await {
                    Ok(read) => assert_eq!(read.batches, batch_at(offset)),
                    Err(_) => failed.push(offset),
                }
                sleep(SECOND / 1_000).await;
            }
            failed
        };
        assert!(failed_offsets().await.is_empty());
        assert!(
            bucket.request_count(BucketOperation::Get) <= 32,
            "{} for 128 blocks",
            bucket.request_count(BucketOperation::Get)
        );
        let (path, bytes) =
            bucket.objects().into_iter().find(|it| it.0.ends_with(".segment")).unwrap();
        let mut bytes = bytes.to_vec();
        bytes[201 * size] ^= 1;
        bucket.tamper(&path, Some(bytes.into()));
        assert_eq!(failed_offsets().await, [200, 201]);
    });
}

fn batch_at(offset: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(NewRecord::default()).unwrap();
    let mut batch = builder.build().unwrap().to_vec();
    patch_base_offset_and_epoch(&mut batch, Offset(offset), LeaderEpoch(0)).unwrap();
    batch
}

/// The bucket has a million segments. A lookup needs the manifest, a page and an index.
#[test]
fn a_lookup_among_a_million_segments_needs_three_requests() {
    const SEGMENTS: i64 = 1_000_000;
    varve_test::run(async {
        let bucket = owned_bucket();
        let open = || Store::new(Arc::new(bucket.clone()), TierLimits::default(), Arc::default());
        let name = TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };
        let (store, mut at) = (
            open(),
            RemotePartition { name, leader_epoch: LeaderEpoch(0), log: Default::default() },
        );
        for first in (0..SEGMENTS).step_by(1_000) {
            let segment = |offset| {
                NewSegment::build(
                    batch_at(offset).into(),
                    Offset(offset),
                    &[],
                    1 << 20,
                    TimestampMs(0),
                )
                .unwrap()
                .unwrap()
            };
            let mut upload = store.continue_log(&at).await.unwrap();
            upload.add((first..first + 1_000).map(segment).collect()).await.unwrap();
            at.log = upload.finish(Offset(SEGMENTS)).await.unwrap();
        }
        for offset in [0, 1_023, 1_024, 654_321, SEGMENTS - 1].map(Offset) {
            let before = bucket.request_count(BucketOperation::Get);
            let (batches, _) = open().download(&at, offset).await.unwrap();
            assert_eq!(BatchHeader::parse(&batches).unwrap().base_offset, offset);
            assert!(
                bucket.request_count(BucketOperation::Get) - before <= 3 + 1,
                "the last request is for the records"
            );
        }
    });
}
