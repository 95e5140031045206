//! A leader recognizes a duplicate of any of the last five batches of a producer, and never
//! treats it as out of order (KIP-98, KAFKA-5494). Deleted batches may be forgotten.

use varve_protocol::vocabulary::BrokerId;

use super::acknowledged::Sent;
use super::{BatchMark, CheckResult, Replicas, violated};

/// The number of batches that a broker remembers for each producer.
const WINDOW: usize = 5;

/// Checks a batch that broker `id` has rejected as out of order.
///
/// The response can wait for other batches. An earlier attempt that arrives meanwhile is no duplicate.
pub fn check(
    id: BrokerId,
    Sent { tp, producer, crc, was_written, .. }: Sent,
    replicas: &Replicas,
) -> CheckResult {
    let Some(log) = replicas.get(tp, id).filter(|_| was_written) else { return Ok(()) };
    let is_own = |batch: &&BatchMark| batch.producer == producer && batch.next > log.start;
    let own = log.batches.iter().rev().filter(is_own);
    if let Some(batch) = own.take(WINDOW).find(|batch| batch.crc == crc) {
        let what = format!("{tp} on {id}: {batch:?} is rejected as out of order");
        return violated("only a sequence gap causes OUT_OF_ORDER_SEQUENCE_NUMBER", what);
    }
    Ok(())
}
