use varve_protocol::messages::MetadataResponse;
use varve_protocol::messages::metadata::{MetadataResponsePartition, MetadataResponseTopic};

use super::*;
use crate::test_batches::{batch, batches, print};

/// A mirror with the batch `8:a,b`, which had epoch 3 at the source.
struct Fixture {
    mirror: PartitionMirror,
    source: MirrorSource,
    state: MirrorState,
    response: MetadataResponse,
    is_space_low: bool,
}

impl Fixture {
    fn new() -> Self {
        let partition = MetadataResponsePartition { leader_epoch: 4, ..Default::default() };
        let topic = MetadataResponseTopic {
            name: Some("t".to_owned()),
            topic_id: TopicId(7),
            partitions: vec![partition],
            ..Default::default()
        };
        Self {
            mirror: PartitionMirror::default(),
            source: MirrorSource {
                cluster_id: "east".to_owned(),
                topic: "t".to_owned(),
                topic_id: TopicId(7),
                ..Default::default()
            },
            state: MirrorState { source_epoch: LeaderEpoch(3), ..Default::default() },
            response: MetadataResponse {
                cluster_id: Some("east".to_owned()),
                topics: vec![topic],
                ..Default::default()
            },
            is_space_low: false,
        }
    }

    fn comparing() -> Self {
        let mut fixture = Self::new();
        assert_eq!(fixture.metadata(0), Step::Continue);
        assert_eq!(fixture.positions(3, 10, 0), Step::Continue);
        fixture
    }

    fn input<T>(&mut self, input: impl FnOnce(&mut PartitionMirror, &Local<'_>) -> T) -> T {
        let local = Local {
            source: &self.source,
            state: self.state,
            partition: PartitionIndex(0),
            partition_count: 1,
            leader_epoch: LeaderEpoch(1 << 20),
            first_offset: Offset(0),
            high_watermark: Offset(9),
            log_end: Offset(10),
            is_space_low: self.is_space_low,
        };
        input(&mut self.mirror, &local)
    }

    fn metadata(&mut self, now_ms: i64) -> Step {
        let located = Located::try_from(self.response.clone()).unwrap();
        self.input(|mirror, local| mirror.on_metadata(local, &located, MonotonicMs(now_ms)))
    }

    fn positions(&mut self, epoch: i32, end: i64, start: i64) -> Step {
        let epoch_end = Some((LeaderEpoch(epoch), Offset(end)));
        self.input(|mirror, local| mirror.on_positions(local, epoch_end, Offset(start)))
    }

    fn fetched(&mut self, records: Bytes) -> Step {
        let data =
            PartitionData { high_watermark: 50, records: records.into(), ..Default::default() };
        let last = RecordBatch::parse(&batch("8:a,b")).unwrap();
        let limits = DecompressLimits::default();
        self.input(|mirror, local| mirror.on_fetched(local, &data, Some(&last), &limits))
    }

    fn trim_offset(&mut self, source_start: i64, now_ms: i64) -> Option<i64> {
        self.mirror.on_source_range(Offset(source_start), Offset(50));
        self.input(|mirror, local| Some(mirror.trim_offset(local, MonotonicMs(now_ms))?.0))
    }
}

fn halt(step: Step) -> Option<HaltReason> {
    if let Step::Halt(reason, _) = step { Some(reason) } else { None }
}

#[test]
fn nothing_is_copied_or_trimmed_before_all_checks() {
    let mut fixture = Fixture::new();
    fixture.state.trim_end = Offset(50);
    assert_eq!(fixture.metadata(0), Step::Continue);
    assert_eq!(fixture.fetched(batches("10:c")), Step::Continue);
    assert_eq!(fixture.positions(3, 10, 0), Step::Continue);
    assert_eq!(fixture.input(|mirror, local| mirror.fetch_offset(local)), Some(Offset(9)));
    assert_eq!(fixture.fetched(Bytes::new()), Step::Continue);
    assert_eq!([5, 5].map(|start| fixture.trim_offset(start, 0)), [None, None]);
    let Step::Append(bytes) = fixture.fetched(batches("8:a,b 10:c")) else { panic!() };
    assert_eq!(print(bytes), "10:c");
    assert_eq!(
        [0, 51, 51, 5, 20, 20].map(|start| fixture.trim_offset(start, 0)),
        [None, None, None, None, Some(5), Some(9)]
    );
}

#[test]
fn a_trim_waits_for_the_offsets_of_groups_but_not_without_end() {
    let mut fixture = Fixture::comparing();
    fixture.fetched(batches("8:a,b"));
    assert_eq!([5, 5, 7].map(|start| fixture.trim_offset(start, 0)), [None; 3]);
    fixture.state.trim_end = Offset(3);
    assert_eq!(fixture.trim_offset(7, TRIM_DELAY_MS_MAX - 1), Some(3));
    assert_eq!(fixture.trim_offset(7, TRIM_DELAY_MS_MAX), Some(5));
}

#[test]
fn a_full_disk_follows_trims_without_a_fetch() {
    let mut fixture = Fixture::new();
    fixture.is_space_low = true;
    for _ in 0..2 {
        fixture.mirror.reset();
        fixture.metadata(0);
        fixture.positions(3, 10, 6);
    }
    let start = fixture.input(|mirror, local| mirror.trim_offset(local, MonotonicMs(0)));
    assert_eq!(start, Some(Offset(6)));
}

#[test]
fn an_epoch_above_that_of_the_leader_is_not_committed() {
    let mut records = batch("10:c").to_vec();
    varve_protocol::records::patch_base_offset_and_epoch(&mut records, Offset(10), LeaderEpoch(5))
        .unwrap();
    assert_eq!(Fixture::comparing().fetched(records.into()), Step::Retry(Failure::Incomplete));
}

#[test]
fn an_election_at_the_source_repeats_the_checks() {
    let mut fixture = Fixture::comparing();
    fixture.metadata(0);
    assert!(matches!(fixture.mirror.phase(), Phase::Comparing(_)));
    fixture.response.topics[0].partitions[0].leader_epoch = 5;
    fixture.metadata(0);
    assert!(matches!(fixture.mirror.phase(), Phase::Checking(_)));
}

#[test]
fn other_ids_halt() {
    let mut fixture = Fixture::new();
    fixture.response.topics[0].topic_id = TopicId::ZERO;
    assert_eq!(fixture.metadata(0), Step::Continue);
    fixture.response.topics[0].topic_id = TopicId(8);
    assert_eq!(halt(fixture.metadata(0)), Some(HaltReason::TopicRecreated));
    fixture.response.cluster_id = Some("west".to_owned());
    assert_eq!(halt(fixture.metadata(0)), Some(HaltReason::OtherCluster));
}

#[test]
fn a_missing_topic_halts_only_if_it_stays_missing() {
    let mut fixture = Fixture::new();
    let mut halt_at = |code: ErrorCode, now_ms| {
        fixture.response.topics[0].error_code = code.code();
        halt(fixture.metadata(now_ms))
    };
    assert_eq!(halt_at(ErrorCode::UnknownTopicOrPartition, 0), None);
    assert_eq!(halt_at(ErrorCode::None, 1), None);
    assert_eq!(halt_at(ErrorCode::UnknownTopicOrPartition, DOUBT_MS_MAX), None);
    assert_eq!(halt_at(ErrorCode::TopicAuthorizationFailed, 2 * DOUBT_MS_MAX), None);
    let late = halt_at(ErrorCode::UnknownTopicOrPartition, 2 * DOUBT_MS_MAX);
    assert_eq!(late, Some(HaltReason::TopicDeleted));
}

#[test]
fn a_source_with_another_history_halts() {
    for (epoch, end) in [(3, 9), (2, 20), (-1, -1)] {
        let mut fixture = Fixture::new();
        fixture.metadata(0);
        assert_eq!(halt(fixture.positions(epoch, end, 0)), Some(HaltReason::Diverged));
    }
    let step = Fixture::comparing().fetched(batches("8:a,x 10:c"));
    assert_eq!(halt(step), Some(HaltReason::Diverged));
}

#[test]
fn deleted_records_are_reported() {
    let mut fixture = Fixture::new();
    fixture.metadata(0);
    let missed = MirrorReport::Missed { start: Offset(10), end: Offset(15) };
    // A link can garble several responses in a row.
    for start in [1 << 20, 1 << 30, 15, 15] {
        assert_eq!(fixture.positions(3, 15, start), Step::Continue);
    }
    assert_eq!(fixture.positions(3, 15, 15), Step::Commit(vec![missed]));
}

#[test]
fn an_epoch_and_a_gap_are_committed_before_their_batches() {
    let mut fixture = Fixture::comparing();
    fixture.state.verified_end = Offset(30);
    let Step::Commit(reports) = fixture.fetched(batches("12@4:c")) else { panic!() };
    fixture.state = reports.iter().fold(fixture.state, MirrorState::after);
    let MirrorState { source_epoch, verified_end, gaps_end, .. } = fixture.state;
    assert_eq!((source_epoch.0, verified_end.0, gaps_end.0), (4, 10, 50));
    assert!(matches!(fixture.fetched(batches("12@4:c")), Step::Append(_)));
}

#[test]
fn a_bad_batch_halts_unless_the_link_may_have_damaged_it() {
    let with_byte = |position: usize, value| {
        let mut bytes = batch("10:c").to_vec();
        bytes[position] = value;
        Fixture::comparing().fetched(bytes.into())
    };
    assert_eq!(halt(with_byte(16, 1)), Some(HaltReason::OldFormat));
    assert_eq!(halt(with_byte(16, 9)), Some(HaltReason::InvalidBatch));
    assert!(matches!(with_byte(30, 9), Step::Retry(_)));
}
