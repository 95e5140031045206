//! Producer ids, handed to brokers in blocks so that few of them cost a metadata record (KIP-730).

use std::ops::Range;

use varve_metadata::MetadataImage;
use varve_metadata::record::{MetadataRecord, ProducerIdBlockRecord};
use varve_protocol::vocabulary::{BrokerId, ProducerId};
use varve_sabotage::{self as sabotage, Sabotage};

/// How many ids a block holds, as in Kafka.
pub const PRODUCER_ID_BLOCK_SIZE: i64 = 1_000;

/// Where the IDs of a cluster begin. A producer keeps its ID when an address moves to another cluster, whose logs
/// must not take its batches for duplicates. Kafka begins at 0. JavaScript's numbers are exact up to 2^53.
const FIRST_IDS: Range<i64> = 1 << 48..1 << 52;

/// Ids that one broker may hand out, each once. What it does not use before it stops is never used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerIdBlock {
    pub start: ProducerId,
    /// The id after the last.
    pub end: ProducerId,
}

/// Plans the next block. None when all of them have been handed out, which takes longer than any
/// cluster lives. The first block begins at an ID that `random` chooses.
#[must_use]
pub fn plan_producer_ids(
    image: &MetadataImage,
    broker: BrokerId,
    random: impl FnOnce() -> u128,
) -> Option<(MetadataRecord, ProducerIdBlock)> {
    let mut start = image.next_producer_id();
    if start < FIRST_IDS.start {
        let offset = random() % u128::from(FIRST_IDS.end.abs_diff(FIRST_IDS.start));
        start = FIRST_IDS.start + i64::try_from(offset).expect("it is within the range");
    }
    let next = start.checked_add(PRODUCER_ID_BLOCK_SIZE)?;
    let broker_epoch = image.broker(broker).map(|broker| broker.epoch);
    let is_repeated = sabotage::is_on(Sabotage::GiveProducerIdsTwice);
    let next_of_all = if is_repeated { start } else { next };
    let record = ProducerIdBlockRecord { broker, broker_epoch, next: next_of_all };
    let block = ProducerIdBlock { start: ProducerId(start), end: ProducerId(next) };
    Some((MetadataRecord::ProducerIdBlock(record), block))
}
