//! Updates the contents of a replica after a step of its broker.

use bytes::Bytes;
use varve_protocol::records::Batches;
use varve_protocol::vocabulary::{BrokerId, Offset, TopicIdPartition};

use super::{BatchMark, Changed, Records, ReplicaLog, Replicas, Written, mark};
use crate::coverage::Coverage;
use crate::invariants::seen::SeenReplica;
use crate::invariants::{Committed, Compaction, Violation};
use crate::process::ReplicaView;

impl Replicas {
    pub(in crate::invariants) fn on_view(
        &mut self,
        SeenReplica { seen, tp, view }: SeenReplica<'_>,
        records: Records<'_>,
        committed: &Committed,
        compaction: &mut Compaction,
        coverage: &mut Coverage,
    ) -> Result<Changed, Violation> {
        let log = self.logs.entry((tp, seen.id)).or_default();
        if log.run == seen.run && log.created_version != view.created_version {
            // The replica was deleted and created again.
            *log = ReplicaLog { created_version: view.created_version, ..ReplicaLog::default() };
        }
        log.created_version = view.created_version;
        let (start, durable, end) = view.log;
        let (id, is_damaged) = (seen.id, self.damaged.contains_key(&seen.id));
        let written = self.written.entry(tp).or_default();
        let is_compacted = compaction.is_compacted(tp);
        // docs/explanation/guarantees.md: "If one of them is lost or old too, it copies the whole
        // log from the leader."
        let may_have_old_segment = is_damaged && view.doubt.is_some() && view.isr.is_none();
        let (had_derived, mut has_derived) = (log.has_derived, false);
        let mut from = |from: i64| {
            let mut actual: Vec<BatchMark> = Vec::new();
            let next = |actual: &[BatchMark]| actual.last().map_or(from.max(start.0), |it| it.next);
            while next(&actual) < end.0 {
                let first = next(&actual);
                let (records, is_complete) = records(&tp, Offset(first));
                // A tombstone may be among the batches that cannot be read.
                let offsets = match had_derived || has_derived {
                    _ if may_have_old_segment => end.0..first,
                    true => first..first,
                    false => start.0..first,
                };
                let mut read = match is_compacted {
                    true => compaction.restored(tp, id, offsets, records, committed, coverage)?,
                    false => marks(records)?,
                };
                if let Some(oldest) = read.first_mut().filter(|batch| batch.base <= start.0) {
                    oldest.restore_purged(written.get(&(oldest.epoch, oldest.base)));
                }
                written.extend(read.iter().map(|batch| ((batch.epoch, batch.base), *batch)));
                actual.extend(read);
                if is_complete || !is_damaged {
                    break;
                }
                has_derived = true;
                // A log does not know the epochs of batches that compaction has removed.
                let known = if is_compacted { committed.of(tp) } else { &[] };
                let Some(batch) = derived(next(&actual), view, written, known) else { break };
                actual.push(batch);
            }
            deleted(tp, from, start.min(end), committed, actual)
        };
        let mut changed = Changed { tp, id, reopened: None, cut: Vec::new(), known: 0 };
        let mut differs = log.end() > end.0 || log.start != start.0 || !agrees(log, view);
        if is_compacted && !differs && log.run == seen.run {
            let new = if log.end() < end.0 { from(log.end())? } else { Vec::new() };
            let new_bytes: usize = new.iter().map(|batch| batch.bytes).sum();
            differs = log.size_bytes + new_bytes as u64 != view.size_bytes;
        }
        if log.run != seen.run {
            changed.reopened = Some(std::mem::take(log));
            (log.run, log.created_version) = (seen.run, view.created_version);
        } else if differs || log.is_stale {
            if std::mem::take(&mut log.has_derived) {
                // The epochs were not compared with the batches in the meantime.
                log.epochs.clear();
            }
            log.is_stale = false;
            // One step may truncate and append, so the remaining batches are found by reading the
            // log. Before its start, a log may have batches that were never committed: a follower
            // truncates only down to the start of its leader's log, and the rest cannot be read.
            let whole = from(0)?;
            let kept = log.batches.iter().zip(&whole).take_while(|(old, new)| old == new).count();
            changed.cut = log.batches.split_off(kept);
            log.agreeing = log.agreeing.min(kept);
            log.durable = log.durable.min(log.end());
        }
        changed.known = log.batches.len();
        if log.end() < end.0 {
            log.batches.extend(from(log.end())?);
        }
        log.has_doubt = view.doubt.is_some();
        log.has_stored_doubt =
            log.has_doubt && (log.has_stored_doubt || changed.reopened.is_some());
        if let Some(before) = &changed.reopened {
            log.may_regain_doubt = before.may_regain_doubt && log.has_doubt;
        }
        log.has_derived |= has_derived;
        log.has_unknown_end = has_derived && log.end() < end.0;
        log.is_stale = log.has_unknown_end;
        if log.end() != end.0 && start != end && !log.has_unknown_end {
            let what = format!("{tp} on {}: ends at {end}, its batches at {}", seen.id, log.end());
            return Err(Violation { invariant: "a log has no gaps", what });
        }
        (log.start, log.size_bytes) = (start.0, view.size_bytes);
        log.durable = log.durable.max(durable.0.min(log.end()));
        if log.epochs != view.epochs {
            log.epochs.clone_from(&view.epochs);
            changed.known = 0;
        }
        Ok(changed)
    }

    /// Adds the batches to a log with an unknown end that other replicas have received by now.
    pub(in crate::invariants) fn complete(
        &mut self,
        tp: TopicIdPartition,
        id: BrokerId,
        view: &ReplicaView,
    ) {
        let log = self.logs.get_mut(&(tp, id)).filter(|log| log.has_unknown_end);
        let (Some(log), Some(written)) = (log, self.written.get(&tp)) else { return };
        while let Some(batch) = derived(log.end(), view, written, &[]) {
            log.batches.push(batch);
        }
    }
}

/// The batch that a log has at an offset, according to its epochs. If no replica had such a batch,
/// it is the one among `others`.
fn derived(
    offset: i64,
    view: &ReplicaView,
    written: &Written,
    others: &[BatchMark],
) -> Option<BatchMark> {
    let contains = |batch: &&BatchMark| batch.base <= offset && offset < batch.next;
    let by_epoch = epoch_at(view, offset).and_then(|epoch| {
        let earlier = written.range((epoch, 0)..=(epoch, offset));
        earlier.map(|(_, batch)| batch).next_back().filter(contains)
    });
    let batch = by_epoch.or_else(|| others.iter().find(contains));
    batch.copied().filter(|batch| batch.next <= view.log.2.0)
}

fn epoch_at(view: &ReplicaView, offset: i64) -> Option<i32> {
    let after = view.epochs.partition_point(|(_, start)| start.0 <= offset);
    after.checked_sub(1).map(|index| view.epochs[index].0.0)
}

/// Completes the batches of a log that starts at `start` with the committed ones from `from` on,
/// because only committed batches are deleted.
fn deleted(
    tp: TopicIdPartition,
    from: i64,
    start: Offset,
    committed: &Committed,
    actual: Vec<BatchMark>,
) -> Result<Vec<BatchMark>, Violation> {
    let first = actual.first().map_or(start.0, |batch| batch.base);
    if first <= from {
        return Ok(actual);
    }
    let known = committed.of(tp).iter();
    let gone = known.filter(|batch| batch.base >= from && batch.next <= first);
    let mut batches: Vec<_> = gone.copied().collect();
    // An empty log may start inside a batch. The replica then receives the whole batch.
    if !actual.is_empty() && batches.last().map(|last| last.next) != Some(first) {
        let what = format!("{tp}: a log begins at {first}, committed is {}", committed.end(tp));
        return Err(Violation { invariant: "only what is committed is deleted", what });
    }
    batches.extend(actual);
    Ok(batches)
}

/// Whether the last batch is still the one that was seen.
fn agrees(log: &ReplicaLog, view: &ReplicaView) -> bool {
    let Some(last) = log.batches.last() else { return true };
    epoch_at(view, last.base.max(view.log.0.0)) == Some(last.epoch)
}

fn marks(records: Bytes) -> Result<Vec<BatchMark>, Violation> {
    let mut marks = Vec::new();
    for batch in Batches::new(records) {
        let batch = batch.map_err(|error| Violation {
            invariant: "a log returns the records that were written",
            what: error.to_string(),
        })?;
        marks.push(mark(batch.header()));
    }
    Ok(marks)
}
