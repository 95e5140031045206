//! StrongIsr and WeakIsr in the TLA+ model: every committed record is durable on every
//! member of the last committed ISR, because any of them may be elected. The same holds for eligible
//! replicas (KIP-966), unless their disk is damaged and they are in doubt.

use varve_protocol::vocabulary::TopicIdPartition;

use super::committed::Committed;
use super::membership::Newest;
use super::replica_log::{ReplicaLog, Replicas};
use super::{BatchMark, CheckResult, violated};

pub(super) fn check(
    newest: &Newest,
    replicas: &Replicas,
    committed: &Committed,
    tp: TopicIdPartition,
) -> CheckResult {
    let Some(partition) = newest.image.partition(&tp) else { return Ok(()) };
    let eligible = partition.elr.iter().filter(|id| !replicas.is_in_doubt(tp, **id));
    for id in partition.isr.iter().chain(eligible) {
        let log = replicas.get(tp, *id);
        if has_all(log, committed, tp) || log.is_some_and(|log| log.has_unknown_end) {
            continue;
        }
        let known = committed.of(tp);
        let (agreeing, durable) = log.map_or((0, 0), |log| (agreeing(known, log), log.durable));
        let what = format!(
            "{tp}: {id} matches in {agreeing} of {} batches and has {durable} of {} \
                     durable; {partition:?}",
            known.len(),
            committed.end(tp)
        );
        return violated("in-sync and eligible replicas have all committed records", what);
    }
    Ok(())
}

/// Whether all committed records are durable in a log.
pub(super) fn has_all(
    log: Option<&ReplicaLog>,
    committed: &Committed,
    tp: TopicIdPartition,
) -> bool {
    let known = committed.of(tp);
    let holds =
        |log: &ReplicaLog| agreeing(known, log) >= known.len() && log.durable >= committed.end(tp);
    known.is_empty() || log.is_some_and(holds)
}

/// The number of batches from the start that equal the committed ones.
fn agreeing(known: &[BatchMark], log: &ReplicaLog) -> usize {
    let pairs = rest(known, log.agreeing).iter().zip(rest(&log.batches, log.agreeing));
    log.agreeing + pairs.take_while(|(known, own)| known == own).count()
}

fn rest(batches: &[BatchMark], from: usize) -> &[BatchMark] {
    batches.get(from..).unwrap_or_default()
}
