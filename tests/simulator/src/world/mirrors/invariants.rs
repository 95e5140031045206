//! The nine invariants of mirrors. Each function names its number in docs/internals/simulator.md.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::{sleep, timeout};
use varve_client::{BackupSource, ProducerRecord, TopicPartition};
use varve_mirror::{Comparison, RemoteSide, Verdict, verify};
use varve_protocol::mirror::HaltReason;
use varve_protocol::vocabulary::Offset;
use varve_test::invariants::{CheckResult, Violation, violated};

use super::clients::COPIER;
use super::events::{EARLY_GROUP, EARLY_OFFSET, LOCAL};
use super::link::LinkFault;
use super::log::{Entry, Log};
use super::model::{
    COMPACTED, End, FRAGILE, History, INPUT, Model, OUTPUT, PARTITIONS, Partition, TOPICS, TRIMMED,
    Write,
};
use super::site::Site;
use super::{MirrorRun, SECOND, beside, retry};
use crate::profile::TopicDamage;

const PREFIX: &str = "1: a mirror is a prefix of one history of its source";
const CLEANUP: &str = "2: a verified mirror shows no aborted record and no deleted key";
const NO_LOSS: &str = "3: each acknowledged record is below the cut, or an alert names it";
const CUT: &str = "4: the cut separates the records of the two sites";
const NO_OPEN_TRANSACTION: &str = "5: no transaction from below the cut stays open";
pub(super) const NO_SKIP: &str = "6: no group or consumer skips or repeats records";
const HAS_OUTPUT: &str = "7: after a failover, each passed input has its output";
const NO_HARM: &str = "8: a source deletes no topic and stalls no other one";
const CONVERGES: &str = "9: a mirror catches up or has a reason to halt, and verify is right";

/// A mirror doubts a missing topic for 30 s, and a broker can stay ejected for longer.
const PATIENCE_SECONDS: u32 = 120;

/// Checks the leader of each mirror every second. Returns only a violation.
pub(super) async fn watch(run: &MirrorRun) -> CheckResult {
    loop {
        sleep(SECOND).await;
        run.note_cuts();
        run.note_returned_records();
        for (site, partition) in run.mirrors() {
            check_mirror(&run.model.borrow(), site, partition)?;
        }
    }
}

/// After the faults and the producers have ended.
pub(super) async fn check_end(run: &MirrorRun) -> CheckResult {
    run.note_cuts();
    let owner = run.site(run.model.borrow().owner(INPUT));
    let converged = eventually(|| {
        for (site, partition) in run.mirrors() {
            catches_up_or_halts(run, site, partition)?;
            replicas_agree(site, partition)?;
            check_mirror(&run.model.borrow(), site, partition)?;
        }
        // The next checks read these logs.
        for partition in PARTITIONS {
            let site = run.site(run.model.borrow().owner(partition));
            if site.cluster.newest_image().is_some_and(|image| {
                image.topic(partition.0).is_some_and(|topic| partition.1 < topic.partition_count())
            }) {
                leader_log(site, partition)?;
            }
        }
        nothing_is_skipped(run, owner)
    });
    beside(run.copy_input(owner.id), converged).await?;
    for partition in PARTITIONS {
        acknowledged_records_stay(run, partition)?;
    }
    for site in run.sites() {
        shows_no_deleted_key(run, site)?;
    }
    own_offsets_stay(&run.west).await?;
    for partition in [INPUT, FRAGILE] {
        verify_is_right(run, partition).await?;
    }
    if run.backs_up {
        backup_has_input(run.site(run.plan.own_site)).await;
    }
    source_harms_nothing(run).await
}

/// Makes backups until one has all records of [`INPUT`]. The invariants of each step compare the uploads with the log.
async fn backup_has_input(site: &Site) {
    let end = retry("read", async || site.log(INPUT).ok_or("no leader")).await.last_stable;
    let admin = site.admin();
    let back_up = async || {
        // Another topic may fail to upload.
        let result = admin.back_up(2 * SECOND).await.map(drop);
        let backup = admin.describe_backup(&BackupSource::default()).await.ok();
        let topic =
            backup.into_iter().flat_map(|backup| backup.topics).find(|topic| topic.name == INPUT.0);
        topic.filter(|topic| topic.partitions[0].end.0 >= end).ok_or(result)
    };
    retry("back up", back_up).await;
    if site.mirror(INPUT).is_some() {
        site.act(|world| world.features.has_backup_of_mirror = true).await;
    }
}

fn check_mirror(model: &Model, site: &Site, partition: Partition) -> CheckResult {
    let Some((log, state)) = site.log(partition).zip(site.mirror(partition)) else { return Ok(()) };
    let checks = || {
        if state.cut.is_none() || state.cut_offset().is_some() {
            cut_separates_sites(model, partition, &log)?;
        }
        is_prefix(model, partition, &log)?;
        keeps_untrimmed_records(model, partition, &log)?;
        state.halt.map_or(Ok(()), |halt| halt_has_reason(model, partition, halt))?;
        if !state.is_unverified() && state.halt.is_none() && !model.doubtful.contains(&partition) {
            shows_no_aborted_record(model, &log, model.gaps_end)?;
        }
        state.cut_offset().map_or(Ok(()), |cut| no_transaction_stays_open(&log, cut.0))
    };
    checks().map_err(|Violation { invariant, what }| Violation {
        invariant,
        what: format!("{partition:?} at {:?}: {what}; {state:?}", site.id),
    })
}

/// Invariant 1.
fn is_prefix(model: &Model, partition: Partition, log: &Log) -> CheckResult {
    let has_any =
        |history| log.entries.iter().any(|entry| model.writes[entry.number].history == history);
    if has_any(History::Lost) && has_any(History::AfterLoss) {
        return violated(PREFIX, "it has records of two histories".to_owned());
    }
    for entry in &log.entries {
        let write = model.writes[entry.number];
        if write.partition != partition || write.offset.is_some_and(|at| at != entry.offset) {
            return violated(PREFIX, format!("{entry:?} is {write:?}"));
        }
    }
    let missing = model.acknowledged().find(|(number, offset, write)| {
        write.partition == partition
            && (log.start..log.end).contains(offset)
            && write.site == model.writer(partition, *offset)
            && (write.history == History::Common || has_any(write.history))
            && !log.has(*number)
    });
    match missing {
        Some(missing) if partition != COMPACTED => {
            violated(PREFIX, format!("it lacks {missing:?}"))
        }
        _ => Ok(()),
    }
}

/// Invariant 1. Each replica compacts at its own time.
fn replicas_agree(site: &Site, partition: Partition) -> CheckResult {
    let read = |broker| site.replica(broker, partition).map(|log| (log.end, log.entries));
    let mut logs: Vec<_> = site.cluster.brokers().into_iter().filter_map(read).collect();
    logs.dedup_by(|one, other| one.0 == other.0 && (partition == COMPACTED || one.1 == other.1));
    match logs.len() {
        1 => Ok(()),
        _ => violated(PREFIX, format!("the replicas of {partition:?} differ: {logs:?}")),
    }
}

/// Invariant 2. It does not cover a record before a gap that leaves the last value of its key as it is.
/// The source then has the same log as if it had committed that record.
fn shows_no_aborted_record(model: &Model, log: &Log, gaps_end: i64) -> CheckResult {
    let aborted = log.visible().find(|entry| {
        model.writes[entry.number].end == End::Aborted
            && !(entry.offset < gaps_end && keeps_last_value(model, entry))
    });
    aborted.map_or(Ok(()), |entry| violated(CLEANUP, format!("{entry:?} is aborted")))
}

/// Whether a later record replaces this one, or it is a tombstone for a key without a value.
fn keeps_last_value(model: &Model, entry: &Entry) -> bool {
    let Write { partition, key, is_tombstone, .. } = model.writes[entry.number];
    let others = || {
        let all = model.writes.iter().filter(|write| write.end != End::Aborted);
        all.filter(|write| (write.partition, write.key) == (partition, key))
    };
    let after = |offset| others().filter(move |write| write.offset.is_none_or(|at| at > offset));
    let values = others().filter(|write| write.end == End::Committed && !write.is_tombstone);
    let last_value = values.filter_map(|write| write.offset).max();
    let has_no_value = last_value.is_none_or(|at| after(at).any(|write| write.is_tombstone));
    partition == COMPACTED && (after(entry.offset).next().is_some() || is_tombstone && has_no_value)
}

/// Invariant 2. A failover can come before a mirror has caught up.
fn shows_no_deleted_key(run: &MirrorRun, site: &Site) -> CheckResult {
    let model = run.model.borrow();
    let is_promised = site.mirror(COMPACTED).is_some_and(|state| state.halt.is_none());
    match site.log(COMPACTED).filter(|_| is_promised && !model.has_failed_over) {
        Some(log) => has_last_values(&model, &log),
        None => Ok(()),
    }
}

/// Whether each key has the last value that was committed within the log.
fn has_last_values(model: &Model, log: &Log) -> CheckResult {
    let shown: BTreeMap<_, _> =
        log.visible().map(|entry| (model.writes[entry.number].key, entry)).collect();
    for (_, offset, write) in model.acknowledged() {
        let is_due = write.partition == COMPACTED
            && write.end == End::Committed
            && write.site == model.writer(COMPACTED, offset)
            && offset < log.last_stable;
        let may_be_deleted = || {
            let tombstones =
                model.writes.iter().filter(|other| other.is_tombstone && other.key == write.key);
            let mut tombstones = tombstones.filter(|tombstone| tombstone.end != End::Aborted);
            tombstones.any(|tombstone| tombstone.offset.is_none_or(|at| at >= offset))
        };
        let entry = shown.get(&write.key).filter(|entry| !model.writes[entry.number].is_tombstone);
        if is_due && entry.map_or_else(|| !may_be_deleted(), |entry| entry.offset < offset) {
            return violated(CLEANUP, format!("the key of {write:?} has {entry:?}"));
        }
    }
    Ok(())
}

/// Invariant 3, for the records that east has after the cut. Its producers may continue meanwhile.
pub(super) async fn alerts_name_strays(run: &MirrorRun) -> CheckResult {
    let known_count = run.model.borrow().writes.len();
    eventually(|| {
        for partition in [INPUT, TRIMMED, OUTPUT, COMPACTED] {
            // A halted topic is not promoted.
            let Some(cut) = run.model.borrow().first_cut(partition) else { continue };
            let log = leader_log(&run.east, partition)?;
            let named = run.west.mirror(partition).and_then(|state| state.cut?.strays());
            let named = named.unwrap_or_default();
            let mut strays = log
                .entries
                .iter()
                .filter(|entry| entry.offset >= cut && entry.number < known_count);
            if let Some(stray) = strays.find(|stray| !named.contains(&Offset(stray.offset))) {
                return violated(NO_LOSS, format!("{partition:?} has {stray:?}; alert: {named:?}"));
            }
        }
        Ok(())
    })
    .await
}

/// Invariant 3 behind a fence, and the second half of invariant 4.
fn acknowledged_records_stay(run: &MirrorRun, partition: Partition) -> CheckResult {
    let model = run.model.borrow();
    // West may have the other history.
    if partition == FRAGILE && model.damage.is_some() && model.has_failed_over {
        return Ok(());
    }
    let owner = run.site(model.owner(partition));
    let log = owner.log(partition);
    for (number, offset, write) in model.acknowledged() {
        if write.partition != partition || write.history == History::Lost {
            continue;
        }
        let is_stray = write.site != model.writer(partition, offset);
        let is_kept = log.as_ref().is_some_and(|log| {
            log.has(number) || offset < log.start || (partition == COMPACTED && offset < log.end)
        });
        if is_stray && run.plan.fences() || !is_stray && !is_kept {
            let invariant = if write.site == owner.id { CUT } else { NO_LOSS };
            return violated(invariant, format!("{:?} lacks {write:?}", owner.id));
        }
    }
    match owner.mirror(partition).and_then(|state| state.cut?.strays()) {
        Some(strays) if run.plan.fences() => {
            violated(NO_LOSS, format!("{partition:?}: {strays:?}"))
        }
        _ => Ok(()),
    }
}

/// Invariant 4.
fn cut_separates_sites(model: &Model, partition: Partition, log: &Log) -> CheckResult {
    let is_misplaced =
        |entry: &&Entry| model.writes[entry.number].site != model.writer(partition, entry.offset);
    let misplaced = log.entries.iter().find(is_misplaced);
    misplaced.map_or(Ok(()), |entry| violated(CUT, format!("{entry:?} is from the wrong site")))
}

/// Invariant 5. A leader commits the cut after its markers.
fn no_transaction_stays_open(log: &Log, cut: i64) -> CheckResult {
    match log.last_stable < cut {
        true => violated(NO_OPEN_TRANSACTION, format!("it is stable up to {}", log.last_stable)),
        false => Ok(()),
    }
}

/// Invariant 6, once the group and the running consumer have reached the end.
fn nothing_is_skipped(run: &MirrorRun, owner: &Site) -> CheckResult {
    let model = run.model.borrow();
    let input = leader_log(owner, INPUT)?;
    let output = leader_log(owner, OUTPUT)?;
    if let Some(entry) = input.entries.iter().find(|entry| !model.consumed.contains(&entry.number))
    {
        return violated(NO_SKIP, format!("the running consumer lacks {entry:?}"));
    }
    match first_without_output(&model, &input, &output) {
        Some(entry) if !model.may_lack_output => violated(NO_SKIP, format!("no copy of {entry:?}")),
        _ => Ok(()),
    }
}

/// Invariant 6. The group had this offset when the writes to the source stopped.
pub(super) async fn stopped_group_repeats_nothing(site: &Site, committed: i64) -> CheckResult {
    match group_offset(site, COPIER).await {
        found if found >= committed => Ok(()),
        found => violated(NO_SKIP, format!("the group is at {found}, and not at {committed}")),
    }
}

/// Invariant 6.
async fn own_offsets_stay(site: &Site) -> CheckResult {
    match group_offset(site, EARLY_GROUP).await {
        EARLY_OFFSET => Ok(()),
        found => violated(NO_SKIP, format!("the copy {found} has replaced a commit")),
    }
}

/// Invariant 7, before the group continues at west.
pub(super) async fn passed_input_has_output(run: &MirrorRun) -> CheckResult {
    let passed = group_offset(&run.west, COPIER).await;
    let read = async || run.west.log(INPUT).zip(run.west.log(OUTPUT)).ok_or("no leader");
    let (input, output) = retry("read", read).await;
    let model = run.model.borrow();
    match first_without_output(&model, &input, &output).filter(|_| !model.may_lack_output) {
        Some(entry) if entry.offset < passed => {
            violated(HAS_OUTPUT, format!("the group is at {passed}, after {entry:?}"))
        }
        _ => Ok(()),
    }
}

/// Invariant 7. The failover warns about records that the source has deleted before they were copied.
pub(super) async fn trimmed_input_has_output(run: &MirrorRun) -> CheckResult {
    let read = async || run.west.log(TRIMMED).zip(run.west.log(OUTPUT)).ok_or("no leader");
    let (input, output) = retry("read", read).await;
    let model = run.model.borrow();
    let state = run.west.mirror(TRIMMED).expect("it has failed over");
    let copied = copied_inputs(&model, &output);
    let is_lost = |entry: &&Entry| {
        (state.start.0..input.start).contains(&entry.offset) && !copied.contains(&entry.number)
    };
    match model.trimmed_inputs.iter().find(is_lost).filter(|_| !model.may_lack_output) {
        Some(entry) => violated(HAS_OUTPUT, format!("{entry:?} is trimmed")),
        None => Ok(()),
    }
}

/// Invariant 8.
fn keeps_untrimmed_records(model: &Model, partition: Partition, log: &Log) -> CheckResult {
    let trim = if partition == TRIMMED { model.trim } else { 0 };
    match log.start > trim {
        true => violated(NO_HARM, format!("{partition:?} starts at {}", log.start)),
        false => Ok(()),
    }
}

/// Invariant 8.
pub(super) async fn source_harms_nothing(run: &MirrorRun) -> CheckResult {
    let west = &run.west;
    let image = west.cluster.newest_image().expect("a broker runs");
    if let Some(topic) = TOPICS.iter().find(|topic| image.topic(topic).is_none()) {
        return violated(NO_HARM, format!("{topic} is deleted"));
    }
    for partition in PARTITIONS {
        if let Some(log) = west.log(partition) {
            keeps_untrimmed_records(&run.model.borrow(), partition, &log)?;
        }
    }
    let write = async || {
        let producer = run.producer(west.id, None).await.map_err(|error| error.to_string())?;
        producer.send(ProducerRecord::new(LOCAL, "local")).await.map_err(|error| error.to_string())
    };
    // The topic may still recover from the faults.
    retry("write", &write).await;
    west.link.disturb(LinkFault::Stall, None);
    match timeout(5 * SECOND, write()).await {
        Ok(Ok(_)) => Ok(()),
        _ => violated(NO_HARM, "a local topic takes no record".to_owned()),
    }
}

/// Invariant 9.
fn halt_has_reason(model: &Model, partition: Partition, halt: HaltReason) -> CheckResult {
    let damage = model.damage.filter(|_| partition == FRAGILE);
    let has_reason = match halt {
        HaltReason::Paused => true,
        HaltReason::TopicDeleted => damage == Some(TopicDamage::Deleted),
        HaltReason::TopicRecreated => damage == Some(TopicDamage::Recreated),
        // The leader commits an epoch of the source before its first batch, so it may have no lost record.
        HaltReason::Diverged => damage == Some(TopicDamage::LostRecords),
        HaltReason::MissedCleanup => partition == COMPACTED,
        _ => false,
    };
    if has_reason { Ok(()) } else { violated(CONVERGES, "it halts without a reason".to_owned()) }
}

/// Invariant 9.
fn catches_up_or_halts(run: &MirrorRun, site: &Site, partition: Partition) -> CheckResult {
    let state = site.mirror(partition).expect("it is a mirror");
    let source = run.site(site.id.other());
    let is_right = match state.halt {
        _ if state.cut.is_some() => true,
        None => !state.is_unverified() && has_all(site, source, partition) == Some(true),
        Some(HaltReason::MissedCleanup) => {
            is_wrong(&run.model.borrow(), &leader_log(site, partition)?)
        }
        Some(halt) => halt != HaltReason::Paused,
    };
    let logs = || [site, source].map(|site| site.log(partition));
    match is_right {
        true => Ok(()),
        false => violated(CONVERGES, format!("{partition:?}: {state:?}; {:?}", logs())),
    }
}

fn has_all(site: &Site, source: &Site, partition: Partition) -> Option<bool> {
    let count =
        |site: &Site| Some(site.cluster.newest_image()?.topic(partition.0)?.partition_count());
    let (own, theirs) = site.log(partition).zip(source.log(partition))?;
    let has_same_records = partition == COMPACTED || own.entries == theirs.entries;
    Some(count(site) == count(source) && own.end == theirs.end && has_same_records)
}

/// Whether a mirror lacks a tombstone or a marker.
fn is_wrong(model: &Model, log: &Log) -> bool {
    log.last_stable < log.end
        || shows_no_aborted_record(model, log, 0).and(has_last_values(model, log)).is_err()
}

/// Invariant 9. Losses at the source and records after a cut are the planted differences.
async fn verify_is_right(run: &MirrorRun, partition: Partition) -> CheckResult {
    // An abandoned transaction can still end. Then the comparison is repeated.
    loop {
        let Some((theirs, own)) = run.east.log(partition).zip(run.west.log(partition)) else {
            return Ok(());
        };
        let side = |site: &Site| RemoteSide::new(site.as_source(), partition.0, partition.1);
        let comparison =
            Comparison { is_compacted: false, keys_max: 1, limits: Default::default(), cut: None };
        let compare = async || verify(&mut side(&run.east), &mut side(&run.west), comparison).await;
        let verdict = retry("verify", compare).await;
        let is_final = |site: &Site, log: &Log| {
            log.last_stable == log.end && site.log(partition).is_some_and(|now| now.end == log.end)
        };
        if is_final(&run.east, &theirs) && is_final(&run.west, &own) {
            let shared = theirs.visible().take_while(|entry| entry.offset < own.end);
            let is_equal = own.end <= theirs.end && own.visible().eq(shared);
            return match matches!(verdict, Verdict::Equal { .. }) == is_equal {
                true => Ok(()),
                false => violated(CONVERGES, format!("{verdict:?} for {theirs:?} and {own:?}")),
            };
        }
        sleep(5 * SECOND).await;
    }
}

fn leader_log(site: &Site, partition: Partition) -> Result<Log, Violation> {
    let what = || format!("{partition:?} has no leader at {:?}", site.id);
    site.log(partition).ok_or_else(|| Violation { invariant: CONVERGES, what: what() })
}

fn first_without_output<'a>(model: &Model, input: &'a Log, output: &Log) -> Option<&'a Entry> {
    let copied = copied_inputs(model, output);
    input.visible().find(|entry| !copied.contains(&entry.number))
}

/// The numbers of the writes that have their output in this log.
fn copied_inputs(model: &Model, output: &Log) -> BTreeSet<usize> {
    output.visible().filter_map(|entry| model.writes[entry.number].copy_of).collect()
}

/// Of [`INPUT`]. 0 if the group has none.
async fn group_offset(site: &Site, group: &str) -> i64 {
    let wanted = [TopicPartition::new(INPUT.0, INPUT.1)];
    let list = async || site.admin().list_group_offsets(group, Some(&wanted)).await?.remove(0).1;
    retry("list offsets", list).await.map_or(0, |committed| committed.offset)
}

/// Returns the last violation, unless `check` passes in time.
async fn eventually(check: impl Fn() -> CheckResult) -> CheckResult {
    for _ in 0..2 * PATIENCE_SECONDS {
        if check().is_ok() {
            return Ok(());
        }
        sleep(SECOND / 2).await;
    }
    check()
}
