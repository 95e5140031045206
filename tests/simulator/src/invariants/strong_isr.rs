//! R1, R2 (StrongIsr and WeakIsr in the TLA+ model): every committed record is durable on every
//! member of the last committed ISR, because any of them may be elected.

use varve_protocol::vocabulary::TopicIdPartition;

use super::committed::Committed;
use super::membership::Newest;
use super::replica_log::{ReplicaLog, Replicas};
use super::{BatchMark, CheckResult, violated};

/// Checks the partitions for which `is_changed` returns `true`.
pub(super) fn check(
    newest: &Newest,
    replicas: &Replicas,
    committed: &Committed,
    is_changed: impl Fn(TopicIdPartition) -> bool,
) -> CheckResult {
    for topic in newest.image.topics() {
        for (tp, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            if !is_changed(tp) {
                continue;
            }
            let known = committed.of(tp);
            let end = committed.end(tp);
            for id in &partition.isr {
                let log = replicas.get(tp, *id);
                if log.is_some_and(|log| log.is_unread()) {
                    continue;
                }
                let (agreeing, durable) =
                    log.map_or((0, 0), |log| (agreeing(known, log), log.durable));
                if agreeing < known.len() || durable < end {
                    let what = format!(
                        "{tp}: {id} is in sync ({:?}, epoch {}), matches in {agreeing} of {} \
                         batches and has {durable} of {end} durable",
                        partition.isr,
                        partition.partition_epoch,
                        known.len()
                    );
                    return violated("R1: in-sync replicas have all committed records", what);
                }
            }
        }
    }
    Ok(())
}

/// The number of batches from the start that equal the committed ones.
fn agreeing(known: &[BatchMark], log: &ReplicaLog) -> usize {
    let pairs = rest(known, log.agreeing).iter().zip(rest(&log.batches, log.agreeing));
    log.agreeing + pairs.take_while(|(known, own)| known == own).count()
}

fn rest(batches: &[BatchMark], from: usize) -> &[BatchMark] {
    batches.get(from..).unwrap_or_default()
}
