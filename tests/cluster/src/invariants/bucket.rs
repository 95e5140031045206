//! The bucket has exactly the committed batches, and no leader uses their offsets again. Source:
//! docs/internals/tiering.md. [`super::deletion_rules`] checks the start of both tiers.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use varve_metadata::PartitionImage;
use varve_partition::shard::ReplicaRole;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::records::Batches;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_tier::{RemotePartition, Store, TierLimits};

use super::replica_log::mark;
use super::seen::SeenReplica;
use super::{CheckResult, Committed, violated};
use crate::bucket::SimBucket;
use crate::coverage::{Branch, Coverage};

const NAME: &str = "the bucket has the committed records";

pub(super) fn check_leader(SeenReplica { seen, tp, view }: SeenReplica<'_>) -> CheckResult {
    if view.role.name == ReplicaRole::Leader && view.log.2 < view.role.pointer.required().end {
        let what = format!("{tp} on {}: {:?}, {:?}", seen.id, view.log, view.role.pointer);
        return violated("a leader continues after the uploaded records", what);
    }
    Ok(())
}

/// Reads the batches that a new pointer adds. They `may_lack_records` after compaction.
pub(super) fn check_upload(
    tp: TopicIdPartition,
    before: &RemoteLog,
    now: &PartitionImage,
    may_lack_records: bool,
    committed: &Committed,
    bucket: &SimBucket,
    coverage: &mut Coverage,
) -> CheckResult {
    let log = now.remote;
    if log.end.0 > committed.end(tp) {
        return violated(
            NAME,
            format!("{tp}: {log:?}, but the committed end is {}", committed.end(tp)),
        );
    }
    let store = Store::new(Arc::new(bucket.copy()), TierLimits::default(), Arc::default());
    let at = RemotePartition { name: tp, leader_epoch: now.leader_epoch, log };
    let known = committed.of(tp);
    let mut from = before.end.max(log.log_start);
    while from < log.end {
        let polled = pin!(store.download(&at, from)).poll(&mut Context::from_waker(Waker::noop()));
        // The copy has no latency, so a download waits only before a retry.
        let Poll::Ready(Ok((batches, next))) = polled else {
            if bucket.has_other_writers() {
                return Ok(());
            }
            return violated(NAME, format!("{tp}: {log:?} is not readable at {from}: {polled:?}"));
        };
        let mut found: Vec<_> =
            Batches::new(batches).flatten().map(|batch| mark(batch.header())).collect();
        let expected = &known[known.partition_point(|batch| batch.next <= from.0)
            ..known.partition_point(|batch| batch.base < next.0)];
        if let Some(oldest) = found.first_mut().filter(|batch| batch.base < log.log_start.0) {
            oldest.restore_purged(expected.first());
        }
        let is_subset = may_lack_records
            && found.iter().filter(|batch| batch.count > 0).all(|batch| {
                expected.iter().any(|known| (known.base, known.epoch) == (batch.base, batch.epoch))
            });
        if found != expected && !is_subset {
            return violated(NAME, format!("{tp}: {found:?} instead of {expected:?}"));
        }
        coverage.hit(Branch::UploadCompared);
        from = next;
    }
    Ok(())
}
