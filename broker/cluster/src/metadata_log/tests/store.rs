//! The metadata log over a simulated disk: power cuts and failures at every sync, full disks,
//! corruption.

use varve_controller::plan::{
    PlanSettings, deletable_topic, plan_config_change, plan_create_topic, plan_producer_ids,
    plan_register_broker,
};
use varve_controller::{ConfigChange, ConfigEdits, ConfigResource, NewTopic, TopicSelector};
use varve_metadata::record::{ClusterIdRecord, MetadataRecord};
use varve_metadata::topic_config::{ConfigEdit, StaticConfig};
use varve_metadata::{MetadataImage, decode_batch, encode_batch};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, DirectoryId, TimestampMs, TopicId};
use varve_replication::quorum::{
    HardState, LogEntry, Membership, Payload, Persist, QuorumDoubt, QuorumSnapshot,
};
use varve_storage::{DirEntry, Disk, DiskFile, OpenMode, SimDisk, list_set_aside, mark_restored};

use super::registration;
use crate::metadata_log::store::{
    MetadataStore, QuorumLog, RecoveredMetadata, StoreOptions, is_marked_replaced,
    is_marked_restored, mark_replaced,
};
use crate::metadata_log::{AppendError, LogOwner, METADATA_DIRECTORY, OpenError};

/// Small, so that the workload passes several snapshots.
const SNAPSHOT_BYTES: u64 = 2_000;

/// The change of the metadata in step `step` of the workload, based on `image`.
fn step_records(image: &MetadataImage, step: u128) -> Vec<MetadataRecord> {
    let settings = PlanSettings::default();
    let name = format!("topic-{}", step % 7);
    match step % 5 {
        0 => plan_register_broker(image, &registration(1, Some("r1"))),
        1 => {
            let (record, _) = plan_producer_ids(image, BrokerId(1), || 0).unwrap();
            vec![record]
        }
        2 if image.topic(&name).is_some() => {
            vec![
                varve_metadata::record::RemoveTopicRecord {
                    id: deletable_topic(image, &TopicSelector::Name(name)).unwrap().id,
                }
                .into(),
            ]
        }
        3 if image.topic(&name).is_some() => {
            let edit = ConfigEdit::set("retention.ms", step.to_string());
            let change = ConfigChange {
                resource: ConfigResource::Topic(name),
                edits: ConfigEdits::Incremental(vec![edit]),
                owner: String::new(),
            };
            plan_config_change(image, &StaticConfig::default(), &change).unwrap()
        }
        _ if image.topic(&name).is_none() && image.broker_count() > 0 => {
            let request = NewTopic { partition_count: Some(3), ..NewTopic::named(name) };
            plan_create_topic(image, &settings, &request, TopicId(1 + step)).unwrap().records
        }
        _ => vec![ClusterIdRecord { id: "MkU3OEVBNTcwNTJENDM2Qg".to_owned() }.into()],
    }
}

/// The image after each step of the workload. The first one is empty.
fn expected_images(steps: u128) -> Vec<MetadataImage> {
    let mut images = vec![MetadataImage::default()];
    for step in 0..steps {
        let mut image = images.last().unwrap().clone();
        let records = step_records(&image, step);
        image.apply_all(&records).unwrap();
        images.push(image);
    }
    images
}

fn snapshot(index: u64, voters: Vec<BrokerId>, records: &[MetadataRecord]) -> QuorumSnapshot {
    let membership = Membership { voters, learners: Vec::new() };
    let data = encode_batch(records, ClusterVersion::FIRST).unwrap();
    QuorumSnapshot { index, term: 1, membership, terms: <_>::default(), data }
}

/// A quorum of only this broker.
fn owner() -> LogOwner {
    LogOwner { broker: BrokerId(1), directory: DirectoryId(7), voters: vec![BrokerId(1)] }
}

fn open(
    disk: &SimDisk,
    owner: LogOwner,
    snapshot_bytes_min: u64,
) -> Result<(MetadataStore<SimDisk>, RecoveredMetadata), OpenError> {
    let is_alone = owner.voters.len() == 1;
    let clock = Box::new(|| TimestampMs(1));
    MetadataStore::open(
        disk.clone(),
        owner,
        StoreOptions { is_alone, snapshot_bytes_min, newest_version: ClusterVersion::FIRST, clock },
    )
}

/// The log under test, as the quorum of one broker uses it: a step is an entry with its term and
/// commit.
struct Store {
    inner: MetadataStore<SimDisk>,
    last: u64,
    image: MetadataImage,
}

impl Store {
    fn open_with(disk: &SimDisk, snapshot_bytes: u64) -> Result<(Self, MetadataImage), OpenError> {
        let (inner, recovered) = open(disk, owner(), snapshot_bytes)?;
        let mut image = recovered.image;
        let mut last = recovered.quorum.snapshot.map_or(0, |snapshot| snapshot.index);
        for entry in recovered.quorum.entries {
            assert_eq!(entry.index, last + 1);
            last = entry.index;
            let Payload::Data(data) = entry.payload else { panic!("{:?}", entry.payload) };
            image.apply_all(&decode_batch(&data).unwrap()).unwrap();
        }
        Ok((Self { inner, last, image: image.clone() }, image))
    }

    fn append(&mut self, batches: &[Vec<MetadataRecord>]) -> Result<(), AppendError> {
        let entry = |(index, records): (u64, &Vec<MetadataRecord>)| LogEntry {
            index,
            term: 1,
            payload: Payload::Data(encode_batch(records, ClusterVersion::FIRST).unwrap()),
        };
        let entries: Vec<_> = (self.last + 1..).zip(batches).map(entry).collect();
        let last = self.last + entries.len() as u64;
        let hard_state = Some(HardState {
            term: 1,
            vote: Some(BrokerId(1)),
            commit: last,
            ..HardState::default()
        });
        self.inner.persist(&Persist { entries, hard_state, ..Persist::default() })?;
        self.last = last;
        for records in batches {
            self.image.apply_all(records).unwrap();
        }
        Ok(())
    }

    fn snapshot_if_due(&mut self, image: &MetadataImage) -> Result<(), AppendError> {
        if !self.inner.is_snapshot_due() {
            return Ok(());
        }
        self.inner.compact(&snapshot(self.last, vec![BrokerId(1)], &image.to_records()))
    }
}

/// Continues the workload from the state on the disk, until `end` or until the disk fails. Returns
/// the number of acknowledged steps.
fn live(disk: &SimDisk, end: u128, done: u128, images: &[MetadataImage]) -> u128 {
    let Ok((mut store, _)) = Store::open_with(disk, SNAPSHOT_BYTES) else {
        return done;
    };
    for step in done..end {
        let image = &images[usize::try_from(step).unwrap()];
        if store.append(&[step_records(image, step)]).is_err() {
            return step;
        }
        let image = &images[usize::try_from(step).unwrap() + 1];
        if store.snapshot_if_due(image).is_err() {
            return step + 1;
        }
    }
    end
}

/// The number of steps that the disk holds, which must be `acknowledged` or one more.
#[track_caller]
fn check_recovered(disk: &SimDisk, acknowledged: u128, images: &[MetadataImage]) -> u128 {
    let (_, image) = Store::open_with(disk, SNAPSHOT_BYTES).unwrap();
    let acknowledged_image = &images[usize::try_from(acknowledged).unwrap()];
    if image.hash() == acknowledged_image.hash() {
        assert_eq!(&image, acknowledged_image);
        return acknowledged;
    }
    let next = images.get(usize::try_from(acknowledged).unwrap() + 1);
    assert_eq!(Some(&image), next, "neither what was acknowledged nor what was under way");
    acknowledged + 1
}

const STEPS: u128 = 60;

/// Invariant: acknowledged entries survive a power cut at any sync, and the log contains only
/// entries that were written.
#[test]
fn acknowledged_changes_survive_power_cuts() {
    let images = expected_images(STEPS);
    let whole = SimDisk::new(1);
    assert_eq!(live(&whole, STEPS, 0, &images), STEPS);
    let syncs = whole.counts().syncs;
    assert!(syncs > STEPS as u64, "the life passes snapshots");
    for nth in 0..syncs {
        for seed in 0..3 {
            let disk = SimDisk::new(seed);
            disk.power_cut_at_sync(nth);
            let acknowledged = live(&disk, STEPS, 0, &images);
            let disk = disk.after_power_cut(seed.wrapping_mul(31) + nth);
            let recovered = check_recovered(&disk, acknowledged, &images);
            // A second run continues on the same disk, with another power cut.
            disk.power_cut_at_sync(nth % 7);
            let acknowledged = live(&disk, STEPS, recovered, &images);
            check_recovered(&disk.after_power_cut(seed), acknowledged, &images);
        }
    }
}

#[test]
fn acknowledged_changes_survive_failing_disks() {
    let images = expected_images(STEPS);
    let whole = SimDisk::new(1);
    live(&whole, STEPS, 0, &images);
    for nth in 0..whole.counts().syncs {
        let disk = SimDisk::new(nth);
        disk.fail_sync_at(nth);
        let acknowledged = live(&disk, STEPS, 0, &images);
        check_recovered(&disk.after_power_cut(nth), acknowledged, &images);
    }
    for nth in 0..whole.counts().writes {
        let disk = SimDisk::new(nth);
        disk.fail_write_at(nth);
        let acknowledged = live(&disk, STEPS, 0, &images);
        check_recovered(&disk.after_kill(), acknowledged, &images);
    }
}

#[test]
fn a_killed_process_finds_everything() {
    let images = expected_images(STEPS);
    for steps in 0..STEPS {
        let disk = SimDisk::new(3);
        live(&disk, steps, 0, &images);
        assert_eq!(check_recovered(&disk.after_kill(), steps, &images), steps);
    }
}

#[test]
fn a_full_disk_rejects_changes_until_there_is_room() {
    let images = expected_images(STEPS);
    let disk = SimDisk::new(4);
    let acknowledged = {
        let (mut store, _) = Store::open_with(&disk, u64::MAX).unwrap();
        disk.set_capacity(Some(disk.bytes_used()));
        let rejected = (0..STEPS).find_map(|step| {
            let image = &images[usize::try_from(step).unwrap()];
            store.append(&[step_records(image, step)]).err().map(|error| (step, error))
        });
        let (step, error) = rejected.expect("the log outgrows what is allocated");
        assert_eq!(error, AppendError::Full);
        disk.set_capacity(None);
        let image = &images[usize::try_from(step).unwrap()];
        store.append(&[step_records(image, step)]).unwrap();
        step + 1
    };
    assert_eq!(check_recovered(&disk.after_power_cut(9), acknowledged, &images), acknowledged);
}

#[test]
fn a_single_broker_rejects_a_log_that_lacks_entries() {
    let images = expected_images(STEPS);
    let disk = SimDisk::new(5);
    live(&disk, STEPS, 0, &images);
    let files: Vec<DirEntry> = disk.list(METADATA_DIRECTORY).unwrap();
    let mut rejected = 0;
    for file in &files {
        let path = format!("{METADATA_DIRECTORY}/{}", file.name);
        for position in [20, 4_096 + 40, 4_096 + 200] {
            let disk = disk.after_kill();
            let len = disk.open(&path, OpenMode::Read).unwrap().len().unwrap();
            if position >= len {
                continue;
            }
            disk.flip_bit(&path, position, 3);
            match Store::open_with(&disk, u64::MAX) {
                Err(OpenError::Lost { readable, .. }) => {
                    assert_eq!(list_set_aside(&disk).unwrap(), []);
                    // The advice of the error.
                    mark_restored(&disk, 1, METADATA_DIRECTORY).unwrap();
                    for _ in 0..2 {
                        let (_, image) = Store::open_with(&disk, u64::MAX).unwrap();
                        assert_eq!(image, images[usize::try_from(readable).unwrap()]);
                    }
                    rejected += 1;
                }
                Err(other) => panic!("{path} at {position}: {other}"),
                // The bit was in padding, or in data that has a second copy.
                Ok((_, image)) => assert_eq!(image.hash(), images.last().unwrap().hash()),
            }
        }
    }
    assert!(rejected > 0);
}

#[test]
fn a_log_of_a_later_version_is_not_taken_for_a_corrupt_one() {
    let disk = SimDisk::new(6);
    {
        let (mut log, _) = varve_storage::EntryLog::open(disk.clone(), METADATA_DIRECTORY).unwrap();
        let mut data = vec![0xf1, 0, 99];
        data.extend_from_slice(b"an unknown layout");
        log.append(&[varve_storage::Entry { index: 1, term: 1, data: data.into() }]).unwrap();
        log.sync().unwrap();
    }
    let error = Store::open_with(&disk, u64::MAX).err().unwrap().to_string();
    assert!(error.contains("upgrade to cluster version 99"), "{error}");
}

#[test]
fn a_directory_of_another_broker_or_cluster_is_rejected() {
    let disk = SimDisk::new(9);
    let voters = vec![BrokerId(1), BrokerId(2), BrokerId(3)];
    let first = LogOwner { broker: BrokerId(1), directory: DirectoryId(5), voters };
    drop(open(&disk, first.clone(), u64::MAX).unwrap());
    let again = LogOwner {
        directory: DirectoryId(6),
        voters: vec![BrokerId(1), BrokerId(9)],
        ..first.clone()
    };
    let (store, _) = open(&disk, again, u64::MAX).unwrap();
    assert_eq!(store.owner(), &first, "the directory keeps its id and its first voters");
    let other = LogOwner { broker: BrokerId(2), ..first.clone() };
    let rejected = open(&disk, other, u64::MAX).unwrap_err().to_string();
    assert!(rejected.contains("belongs to broker 1, but node.id is 2"), "{rejected}");
    let alone = LogOwner { voters: vec![BrokerId(1)], ..first };
    let rejected = open(&disk, alone, u64::MAX).unwrap_err().to_string();
    assert!(rejected.contains("brokers [1, 2, 3]"), "{rejected}");
}

#[test]
fn a_log_that_lost_committed_entries_is_rejected() {
    let disk = SimDisk::new(10);
    let (mut store, _) = open(&disk, owner(), u64::MAX).unwrap();
    let hard_state = Some(HardState { term: 3, commit: 9, ..HardState::default() });
    store.persist(&Persist { hard_state, ..Persist::default() }).unwrap();
    drop(store);
    let rejected = open(&disk, owner(), u64::MAX).unwrap_err().to_string();
    assert!(rejected.contains("ends at entry 0, but entry 9 was committed"), "{rejected}");
}

fn voter(directory: DirectoryId) -> LogOwner {
    LogOwner { directory, voters: [1, 2, 3].map(BrokerId).to_vec(), ..owner() }
}

/// The disk of a voter without doubt. It has voted in term 3, and has a snapshot and 3 entries.
fn disk_of_a_voter() -> SimDisk {
    let disk = SimDisk::new(11);
    let (mut store, recovered) = open(&disk, voter(DirectoryId(7)), u64::MAX).unwrap();
    assert_eq!(recovered.quorum.hard_state.unwrap().doubt, Some(QuorumDoubt::Lost));
    for index in 1..=3 {
        let entries = vec![LogEntry { index, term: index, payload: Payload::Empty }];
        let vote = Some(BrokerId(2));
        let hard_state = Some(HardState { term: index, vote, commit: index, doubt: None });
        store.persist(&Persist { entries, hard_state, ..Persist::default() }).unwrap();
        if index == 1 {
            store.compact(&snapshot(index, voter(DirectoryId(7)).voters, &[])).unwrap();
        }
    }
    disk.after_kill()
}

/// Invariant: after damage to any one file, a voter starts with its vote and its identity. It has
/// all its entries, or it is in doubt. A power failure during that start changes nothing of this.
#[test]
fn a_damaged_voter_starts_in_doubt_and_keeps_its_vote() {
    let intact = disk_of_a_voter();
    let mut doubts = 0;
    for path in intact.files().into_iter().filter(|path| path.starts_with(METADATA_DIRECTORY)) {
        for (kind, nth) in (0..4).flat_map(|kind| (0..24).map(move |nth| (kind, nth))) {
            let disk = intact.after_kill();
            let file = disk.open(&path, OpenMode::Write).unwrap();
            let len = file.len().unwrap();
            match kind {
                0 => disk.remove(&path).unwrap(),
                1 => disk.open(&path, OpenMode::Replace).unwrap().sync().unwrap(),
                2 => disk.flip_bit(&path, (4_096 + nth * 23) % len, 1),
                _ => file.erase((4_096 + nth * 23) % len, len, false).unwrap(),
            }
            file.sync().unwrap();
            disk.sync_dir(METADATA_DIRECTORY).and_then(|()| disk.sync_dir("")).unwrap();
            disk.power_cut_at_sync(nth);
            let _ = open(&disk, voter(DirectoryId(8)), u64::MAX);
            let disk = disk.after_power_cut(nth);
            let (store, recovered) = open(&disk, voter(DirectoryId(9)), u64::MAX).unwrap();
            let state = recovered.quorum.hard_state.unwrap();
            let case = format!("{path}, damage {kind}, sync {nth}");
            assert_eq!(store.owner(), &voter(DirectoryId(7)), "{case}");
            assert_eq!((state.term, state.vote), (3, Some(BrokerId(2))), "{case}");
            let is_set_aside = !list_set_aside(&disk).unwrap().is_empty();
            assert_eq!(state.doubt.is_some(), is_set_aside, "{case}");
            assert!(state.doubt.is_some() || recovered.quorum.entries.len() == 2, "{case}");
            doubts += usize::from(state.doubt.is_some());
        }
    }
    assert!(doubts > 200, "{doubts}");
}

#[test]
fn a_torn_write_leaves_no_doubt() {
    for (nth, seed) in (0..2).flat_map(|nth| (0..50).map(move |seed| (nth, seed))) {
        let disk = disk_of_a_voter();
        let (mut store, _) = open(&disk, voter(DirectoryId(7)), u64::MAX).unwrap();
        let entry = |index| LogEntry { index, term: 3, payload: Payload::Empty };
        let entries = (4..40).map(entry).collect();
        disk.power_cut_at_sync(nth);
        store.persist(&Persist { entries, ..Persist::default() }).unwrap_err();
        let (_, recovered) =
            open(&disk.after_power_cut(seed), voter(DirectoryId(7)), u64::MAX).unwrap();
        assert_eq!(recovered.quorum.hard_state.unwrap().doubt, None);
    }
}

/// The mark let a broker take over the whole data directory of another one.
#[test]
fn the_mark_admits_the_log_of_another_broker_but_not_its_directory() {
    let disk = disk_of_a_voter();
    let other = LogOwner { broker: BrokerId(2), ..voter(DirectoryId(8)) };
    mark_restored(&disk, 1, METADATA_DIRECTORY).unwrap();
    assert!(matches!(open(&disk, other.clone(), u64::MAX), Err(OpenError::OtherBroker { .. })));
    disk.remove("metadata.synced").unwrap();
    assert_eq!(open(&disk, other.clone(), u64::MAX).unwrap().0.owner(), &other);
}

#[test]
fn the_mark_of_a_restored_log_becomes_a_durable_doubt() {
    let disk = disk_of_a_voter();
    mark_restored(&disk, 1, METADATA_DIRECTORY).unwrap();
    open(&disk, voter(DirectoryId(7)), u64::MAX).unwrap();
    let disk = disk.after_power_cut(1);
    let (mut store, recovered) = open(&disk, voter(DirectoryId(7)), u64::MAX).unwrap();
    let state = recovered.quorum.hard_state.unwrap();
    assert_eq!(state.doubt, Some(QuorumDoubt::Restored));
    let hard_state = Some(HardState { doubt: None, ..state });
    store.persist(&Persist { hard_state, is_kept: true, ..Persist::default() }).unwrap();
    let (_, recovered) = open(&disk, voter(DirectoryId(7)), u64::MAX).unwrap();
    assert_eq!(recovered.quorum.hard_state, hard_state);
}

/// Regression: a directory that could not be listed counted as one without marks.
#[test]
fn disk_faults_hide_no_mark() {
    let disk = SimDisk::new(1);
    disk.create_dir(METADATA_DIRECTORY).unwrap();
    mark_replaced(&disk).unwrap();
    disk.lose_file(METADATA_DIRECTORY);
    assert!(is_marked_replaced(&disk).unwrap());
    mark_restored(&disk, 1, METADATA_DIRECTORY).unwrap();
    assert!(!is_marked_replaced(&disk).unwrap());
    disk.power_cut_at_sync(0);
    disk.sync_dir("").unwrap_err();
    is_marked_replaced(&disk).unwrap_err();
    is_marked_restored(&disk).unwrap_err();
}

/// A migrated broker stored the entries of a controller that was not migrated, and then panicked.
#[test]
fn entries_of_an_earlier_release_are_rejected() {
    let disk = SimDisk::new(1);
    let (mut store, _) = open(&disk, owner(), u64::MAX).unwrap();
    let data = encode_batch(&[], ClusterVersion(7)).unwrap();
    let entries = vec![LogEntry { index: 1, term: 1, payload: Payload::Data(data) }];
    let persist = Persist { snapshot: None, entries, hard_state: None, is_kept: false };
    assert_eq!(store.persist(&persist), Err(AppendError::Older(ClusterVersion(7))));
    assert!(open(&disk, owner(), u64::MAX).unwrap().1.quorum.entries.is_empty());
}
