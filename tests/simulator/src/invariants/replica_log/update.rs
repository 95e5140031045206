//! Updates the contents of a replica after a step of its broker.

use bytes::Bytes;
use varve_broker::simulation::ReplicaView;
use varve_protocol::records::Batches;
use varve_protocol::vocabulary::{Offset, TopicIdPartition};

use super::{BatchMark, Changed, Records, ReplicaLog, Replicas, mark};
use crate::coverage::Coverage;
use crate::invariants::{Committed, Compaction, Seen, Violation};

impl Replicas {
    pub(in crate::invariants) fn on_view(
        &mut self,
        seen: &Seen,
        tp: TopicIdPartition,
        view: &ReplicaView,
        (records, committed): (Records<'_>, &Committed),
        (compaction, coverage): (&mut Compaction, &mut Coverage),
    ) -> Result<Changed, Violation> {
        let log = self.logs.entry((tp, seen.id)).or_default();
        if log.run == seen.run && log.created_version != view.created_version {
            // The replica was deleted and created again.
            *log = ReplicaLog { created_version: view.created_version, ..ReplicaLog::default() };
        }
        log.created_version = view.created_version;
        let (start, durable, end) = view.log;
        let (id, has_disk_fault) = (seen.id, log.has_disk_fault);
        let is_compacted = compaction.is_compacted(tp);
        let mut from = |from: i64| {
            let first = Offset(from).max(start);
            let records = records(&tp, first).unwrap_or_default();
            let actual = match is_compacted {
                true => compaction.restored(
                    (tp, id),
                    (start.0, first.0),
                    records,
                    (committed, coverage),
                )?,
                false => marks(records)?,
            };
            deleted(tp, from, start.min(end), committed, actual)
        };
        let mut changed =
            Changed { tp, id, reopened: None, cut: Vec::new(), known: 0, has_disk_fault };
        let mut differs = log.end() > end.0 || log.start != start.0 || !agrees(log, view);
        if is_compacted && !differs && log.run == seen.run {
            let new = if log.end() < end.0 { from(log.end())? } else { Vec::new() };
            let new_bytes: usize = new.iter().map(|batch| batch.bytes).sum();
            differs = log.size_bytes + new_bytes as u64 != view.size_bytes;
        }
        if log.has_disk_fault {
            let is_read_anew = differs || log.is_stale || log.run != seen.run;
            let first = if is_read_anew { start } else { Offset(log.end()).max(start) };
            if records(&tp, first).is_none() {
                (log.run, log.is_stale) = (seen.run, true);
                changed.known = log.batches.len();
                return Ok(changed);
            }
        }
        if log.run != seen.run {
            changed.reopened = Some(std::mem::take(log));
            (log.run, log.created_version, log.has_disk_fault) =
                (seen.run, view.created_version, changed.has_disk_fault);
        } else if differs || log.is_stale {
            log.is_stale = false;
            // One step may truncate and append, so the remaining batches are found by reading the
            // log. Before its start, a log may have batches that were never committed: a follower
            // truncates only down to the start of its leader's log, and the rest cannot be read.
            let whole = from(0)?;
            let kept = log.batches.iter().zip(&whole).take_while(|(old, new)| old == new).count();
            if log.has_disk_fault && kept < log.batches.len() {
                self.given_up.insert((tp, id), log.clone());
            }
            changed.cut = log.batches.split_off(kept);
            log.agreeing = log.agreeing.min(kept);
            log.durable = log.durable.min(log.end());
        }
        changed.known = log.batches.len();
        if log.end() < end.0 {
            log.batches.extend(from(log.end())?);
        }
        if log.end() != end.0 && start != end {
            let what = format!("{tp} on {}: ends at {end}, its batches at {}", seen.id, log.end());
            return Err(Violation { invariant: "R11: a log has no gaps", what });
        }
        (log.start, log.size_bytes) = (start.0, view.size_bytes);
        log.durable = log.durable.max(durable.0.min(log.end()));
        if log.epochs != view.epochs {
            log.epochs.clone_from(&view.epochs);
            changed.known = 0;
        }
        Ok(changed)
    }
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
        return Err(Violation { invariant: "A18: only what is committed is deleted", what });
    }
    batches.extend(actual);
    Ok(batches)
}

/// Whether the last batch is still the one that was seen.
fn agrees(log: &ReplicaLog, view: &ReplicaView) -> bool {
    let Some(last) = log.batches.last() else { return true };
    let base = last.base.max(view.log.0.0);
    let after = view.epochs.partition_point(|(_, start)| start.0 <= base);
    after.checked_sub(1).is_some_and(|index| view.epochs[index].0.0 == last.epoch)
}

fn marks(records: Bytes) -> Result<Vec<BatchMark>, Violation> {
    let mut marks = Vec::new();
    for batch in Batches::new(records) {
        let batch = batch.map_err(|error| Violation {
            invariant: "R11: a log returns the records that were written",
            what: error.to_string(),
        })?;
        marks.push(mark(batch.header()));
    }
    Ok(marks)
}
