//! Sequences of requests and their expected responses.

use bytes::Bytes;
use varve_protocol::vocabulary::{MonotonicMs, Offset};
use varve_protocol::wire::RecordSet;

use super::*;
use crate::shard::Watch;

fn key(partition: i32) -> PartitionKey {
    PartitionKey { topic: TopicKey::Name("t".into()), partition }
}

fn requested(fetch_offset: i64) -> RequestedPartition {
    RequestedPartition {
        fetch_offset: Offset(fetch_offset),
        bytes_max: 1,
        current_leader_epoch: -1,
        last_fetched_epoch: -1,
    }
}

/// A client and the session cache of a broker. Each partition has records up to its high watermark.
struct TestCache {
    cache: SessionCache,
    /// Of the next request.
    owner: Owner,
    high_watermarks: BTreeMap<i32, i64>,
    errors: BTreeMap<i32, ErrorCode>,
    watches: BTreeMap<i32, Watch>,
    conditions: ReadConditions,
    /// The partitions that the last fetch read.
    read: Vec<i32>,
    now_ms: i64,
    next_id: i32,
}

impl TestCache {
    fn new(sessions_max: usize) -> Self {
        Self {
            cache: SessionCache::new(sessions_max, Budget::new(10 * PARTITION_BYTES)),
            owner: Owner::Unknown,
            high_watermarks: BTreeMap::new(),
            errors: BTreeMap::new(),
            watches: BTreeMap::new(),
            conditions: ReadConditions::default(),
            read: Vec::new(),
            now_ms: 0,
            next_id: 0,
        }
    }

    fn advance(&mut self, partition: i32, high_watermark: i64) {
        self.high_watermarks.insert(partition, high_watermark);
        self.wake(partition);
    }

    fn wake(&self, partition: i32) {
        if let Some(watch) = self.watches.get(&partition) {
            watch.wake();
        }
    }

    fn read(&mut self, session: &RequestSession, marked: &MarkedPartition) -> PartitionData {
        let watch = self.watches.entry(marked.key.partition).or_default();
        session.keep_watch(marked.slot, watch.add(session.waiter(), marked.slot));
        self.read.push(marked.key.partition);
        self.data(&marked.key, marked.requested)
    }

    fn data(&self, key: &PartitionKey, requested: RequestedPartition) -> PartitionData {
        let error = self.errors.get(&key.partition).copied().unwrap_or(ErrorCode::None);
        let high_watermark = self.high_watermarks.get(&key.partition).copied().unwrap_or(0);
        let has_records = error == ErrorCode::None && requested.fetch_offset.0 < high_watermark;
        PartitionData {
            error_code: error.code(),
            high_watermark,
            log_start_offset: 0,
            records: if has_records {
                RecordSet::from(Bytes::from_static(b"records"))
            } else {
                RecordSet::default()
            },
            ..PartitionData::default()
        }
    }

    /// Partitions are pairs of number and offset. Returns the session id and the partitions in the
    /// response.
    fn fetch(
        &mut self,
        id: i32,
        epoch: i32,
        partitions: &[(i32, i64)],
        forgotten: &[i32],
    ) -> Result<(i32, Vec<i32>), ErrorCode> {
        let request = SessionRequest {
            id,
            epoch,
            principal: "User:ann".into(),
            owner: self.owner.clone(),
            uses_ids: false,
            conditions: self.conditions.clone(),
            partitions: partitions
                .iter()
                .map(|(partition, offset)| (key(*partition), requested(*offset)))
                .collect(),
            forgotten: forgotten.iter().map(|partition| key(*partition)).collect(),
        };
        let (session, partitions) = self.cache.resolve(request, MonotonicMs(self.now_ms))?;
        self.read.clear();
        let results = partitions.into_iter().map(|marked| {
            let data = self.read(&session, &marked);
            (marked, data)
        });
        let results = results.collect();
        let next_id = &mut self.next_id;
        let draw = || {
            *next_id += 1;
            *next_id
        };
        let (id, changed) = self.cache.finish(session, results, MonotonicMs(self.now_ms), draw);
        Ok((id, changed.into_iter().map(|(key, _)| key.partition).collect()))
    }
}

#[test]
fn only_changed_partitions_are_returned() {
    let mut world = TestCache::new(10);
    assert_eq!(world.fetch(0, 0, &[(0, 0), (1, 0), (2, 0)], &[]), Ok((1, vec![0, 1, 2])));
    assert_eq!(world.fetch(1, 1, &[], &[]), Ok((1, vec![])));
    world.advance(1, 5);
    assert_eq!(world.fetch(1, 2, &[], &[]), Ok((1, vec![1])));
    // The client has not sent a new offset, so it gets the same records again.
    assert_eq!(world.fetch(1, 3, &[], &[]), Ok((1, vec![1])));
    assert_eq!(world.fetch(1, 4, &[(1, 5)], &[]), Ok((1, vec![])));
}

#[test]
fn partitions_just_returned_go_last() {
    let mut world = TestCache::new(10);
    world.fetch(0, 0, &[(0, 0), (1, 0), (2, 0)], &[]).unwrap();
    for partition in 0..3 {
        world.advance(partition, 5);
    }
    assert_eq!(world.fetch(1, 1, &[], &[2]), Ok((1, vec![0, 1])));
    assert_eq!(world.fetch(1, 2, &[(1, 5)], &[]), Ok((1, vec![0])));
    assert_eq!(world.fetch(1, 3, &[(1, 0), (3, 0)], &[]), Ok((1, vec![1, 0, 3])));
}

#[test]
fn an_error_and_its_end_are_reported() {
    let mut world = TestCache::new(10);
    world.high_watermarks.insert(0, 5);
    world.fetch(0, 0, &[(0, 5)], &[]).unwrap();
    world.errors.insert(0, ErrorCode::NotLeaderOrFollower);
    world.wake(0);
    assert_eq!(world.fetch(1, 1, &[], &[]), Ok((1, vec![0])));
    assert_eq!(world.fetch(1, 2, &[], &[]), Ok((1, vec![0])));
    world.errors.clear();
    assert_eq!(world.fetch(1, 3, &[], &[]), Ok((1, vec![0])));
    assert_eq!(world.fetch(1, 4, &[], &[]), Ok((1, vec![])));
}

/// Otherwise each fetch would cost time for all partitions of its session.
#[test]
fn only_marked_partitions_are_read() {
    let mut world = TestCache::new(10);
    world.fetch(0, 0, &[(0, 0), (1, 0), (2, 0)], &[]).unwrap();
    assert_eq!(world.read, [0, 1, 2]);
    world.fetch(1, 1, &[], &[]).unwrap();
    assert_eq!(world.read, [0; 0]);
    world.advance(1, 5);
    world.fetch(1, 2, &[(2, 0)], &[]).unwrap();
    assert_eq!(world.read, [1, 2]);
    // Partition 1 stays marked, because it had records.
    world.fetch(1, 3, &[(1, 5)], &[]).unwrap();
    assert_eq!(world.read, [1]);
    world.fetch(1, 4, &[], &[]).unwrap();
    assert_eq!(world.read, [0; 0]);
    world.conditions.metadata_index += 1;
    world.fetch(1, 5, &[], &[0]).unwrap();
    assert_eq!(world.read, [2, 1]);
}

#[test]
fn a_change_during_a_fetch_is_not_lost() {
    let mut world = TestCache::new(10);
    world.fetch(0, 0, &[(0, 0), (1, 0)], &[]).unwrap();
    let request = |epoch, partitions| SessionRequest {
        id: 1,
        epoch,
        principal: "User:ann".into(),
        owner: Owner::Unknown,
        uses_ids: false,
        conditions: ReadConditions::default(),
        partitions,
        forgotten: Vec::new(),
    };
    let requested = vec![(key(0), requested(0))];
    let (session, marked) = world.cache.resolve(request(1, requested), MonotonicMs(0)).unwrap();
    let data = world.read(&session, &marked[0]);
    world.advance(0, 5);
    world.cache.finish(session, vec![(marked[0].clone(), data)], MonotonicMs(0), || 0);
    assert_eq!(world.fetch(1, 2, &[], &[]), Ok((1, vec![0])));
    assert_eq!(world.fetch(1, 3, &[(0, 5)], &[]), Ok((1, vec![])));
    // The connection breaks while a request waits.
    let (session, marked) = world.cache.resolve(request(4, Vec::new()), MonotonicMs(0)).unwrap();
    world.advance(1, 5);
    assert_eq!((marked.len(), session.take_changed().len()), (0, 1));
    // Until the broker notices this, a request on another connection could miss the change.
    assert_eq!(world.fetch(1, 5, &[], &[]), Err(ErrorCode::InvalidFetchSessionEpoch));
    drop(session);
    assert_eq!(world.fetch(1, 5, &[], &[]), Ok((1, vec![1])));
}

#[test]
fn a_partition_is_idle_only_without_anything_to_return() {
    let check = |requested, data: &PartitionData, is_read_committed, expected| {
        let conditions = ReadConditions { is_read_committed, ..ReadConditions::default() };
        assert_eq!(is_idle(requested, data, &conditions), expected, "{requested:?} {data:?}");
    };
    let data =
        PartitionData { high_watermark: 9, last_stable_offset: 5, ..PartitionData::default() };
    // Below the readable end, the response had no room. Above the high watermark, the leader may
    // have lost records.
    for (offset, uncommitted, committed) in
        [(4, false, false), (5, false, true), (9, true, true), (10, false, false)]
    {
        check(requested(offset), &data, false, uncommitted);
        check(requested(offset), &data, true, committed);
    }
    check(RequestedPartition { last_fetched_epoch: 3, ..requested(9) }, &data, false, false);
    check(requested(9), &PartitionData { error_code: 6, ..data.clone() }, false, false);
    check(requested(9), &PartitionData { preferred_read_replica: 2, ..data }, false, false);
}

#[test]
fn ids_and_epochs_are_checked() {
    let mut world = TestCache::new(10);
    world.fetch(0, 0, &[(0, 0)], &[]).unwrap();
    assert_eq!(world.fetch(9, 1, &[], &[]), Err(ErrorCode::FetchSessionIdNotFound));
    assert_eq!(world.fetch(1, 2, &[], &[]), Err(ErrorCode::InvalidFetchSessionEpoch));
    assert_eq!(world.fetch(1, 1, &[], &[]), Ok((1, vec![])));
    assert_eq!(world.fetch(1, 1, &[], &[]), Err(ErrorCode::InvalidFetchSessionEpoch));
    let by_id = SessionRequest {
        id: 1,
        epoch: 2,
        principal: "User:ann".into(),
        owner: Owner::Unknown,
        uses_ids: true,
        conditions: ReadConditions::default(),
        partitions: Vec::new(),
        forgotten: Vec::new(),
    };
    let rejected = world.cache.resolve(by_id, MonotonicMs(0)).map(|_| ());
    assert_eq!(rejected, Err(ErrorCode::FetchSessionTopicIdError));
}

#[test]
fn the_final_epoch_and_the_last_partition_end_a_session() {
    let mut world = TestCache::new(10);
    world.fetch(0, 0, &[(0, 0)], &[]).unwrap();
    assert_eq!(world.fetch(1, -1, &[(0, 0)], &[]), Ok((0, vec![0])));
    assert_eq!(world.fetch(1, 1, &[], &[]), Err(ErrorCode::FetchSessionIdNotFound));
    world.fetch(0, 0, &[(0, 0)], &[]).unwrap();
    assert_eq!(world.fetch(2, 1, &[], &[0]), Ok((0, vec![])));
    assert_eq!(world.cache.count(), 0);
    // Epoch 0 with an id ends that session and starts a new one.
    world.fetch(0, 0, &[(0, 0)], &[]).unwrap();
    assert_eq!(world.fetch(3, 0, &[(0, 0)], &[]), Ok((4, vec![0])));
    assert_eq!(world.cache.count(), 1);
}

#[test]
fn a_full_cache_evicts_only_idle_or_small_and_old_sessions() {
    let mut world = TestCache::new(2);
    world.fetch(0, 0, &[(0, 0)], &[]).unwrap();
    world.fetch(0, 0, &[(0, 0), (1, 0)], &[]).unwrap();
    // Both sessions are too new to evict, so there is no new session.
    assert_eq!(world.fetch(0, 0, &[(0, 0), (1, 0), (2, 0)], &[]), Ok((0, vec![0, 1, 2])));
    // Both sessions are old but in use. The smaller one is evicted, but only for a larger one.
    world.now_ms = EVICTION_MS + 1;
    world.fetch(1, 1, &[], &[]).unwrap();
    world.fetch(2, 1, &[], &[]).unwrap();
    assert_eq!(world.fetch(0, 0, &[(0, 0)], &[]), Ok((0, vec![0])));
    assert_eq!(world.fetch(0, 0, &[(0, 0), (1, 0)], &[]), Ok((3, vec![0, 1])));
    assert_eq!(world.fetch(1, 2, &[], &[]), Err(ErrorCode::FetchSessionIdNotFound));
    // A session that was idle for long is evicted for any new one.
    world.now_ms += EVICTION_MS + 1;
    world.fetch(3, 1, &[], &[]).unwrap();
    assert_eq!(world.fetch(0, 0, &[(0, 0)], &[]), Ok((4, vec![0])));
    assert_eq!(world.fetch(2, 2, &[], &[]), Err(ErrorCode::FetchSessionIdNotFound));
}

/// Regression: a client could make the broker remember any number of partitions, because only the
/// number of sessions was limited.
#[test]
fn session_size_is_bounded_by_memory() {
    let mut world = TestCache::new(100);
    let all: Vec<(i32, i64)> = (0..8).map(|partition| (partition, 0)).collect();
    assert_eq!(world.fetch(0, 0, &all[..6], &[]).map(|(id, _)| id), Ok(1));
    assert_eq!(world.fetch(0, 0, &all[..5], &[]).map(|(id, _)| id), Ok(0));
    assert_eq!(world.fetch(0, 0, &all[..4], &[]).map(|(id, _)| id), Ok(2));
    // A session that exceeds the memory limit ends, and the client starts a new one.
    assert_eq!(world.fetch(2, 1, &all, &[]), Err(ErrorCode::FetchSessionIdNotFound));
    assert_eq!(world.fetch(0, 0, &all[..4], &[]).map(|(id, _)| id), Ok(3));
}

/// Regression: one user could keep all sessions, or all their memory.
#[test]
fn the_largest_owner_loses_a_session_for_another() {
    let all: Vec<(i32, i64)> = (0..5).map(|partition| (partition, 0)).collect();
    for (sessions_max, partitions) in [(2, &all[..1]), (100, &all[..])] {
        let mut world = TestCache::new(sessions_max);
        let mut open = |owner: &str, partitions: &[(i32, i64)]| {
            world.owner = Owner::parse(owner);
            world.fetch(0, 0, partitions, &[]).unwrap().0
        };
        assert_eq!([(); 3].map(|()| open("10.0.0.1", partitions)), [1, 2, 0]);
        assert_eq!(open("10.0.0.2", &all[..1]), 3);
        assert_eq!(open("10.0.0.1", partitions), 0);
        assert_eq!(world.fetch(1, 1, &[], &[]), Err(ErrorCode::FetchSessionIdNotFound));
        // Its age does not let a larger owner displace a session.
        world.now_ms = EVICTION_MS + 1;
        world.fetch(2, 1, &[], &[]).unwrap();
        world.fetch(3, 1, &[], &[]).unwrap();
        world.fetch(0, 0, &all, &[]).unwrap();
        assert_eq!(world.fetch(3, 2, &[], &[]), Ok((3, vec![])));
    }
}

#[test]
fn an_owner_that_keeps_all_sessions_is_found() {
    let bug = varve_sabotage::Sabotage::KeepLargestOwner;
    varve_sabotage::assert_found(bug, the_largest_owner_loses_a_session_for_another, "right: 3");
}

#[test]
fn epochs_wrap_to_one() {
    assert_eq!(next_epoch(0), 1);
    assert_eq!(next_epoch(i32::MAX), 1);
}
