//! Transactions in the logs of a world, and a check of what a log knows about them.

use std::collections::BTreeMap;

use varve_protocol::records::{
    BatchBuilder, BatchOrigin, Compression, EndTransactionMarker, NewRecord, ValidatedBatch,
    ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};
use varve_storage::{AppendError, AppendOrigin, LogReader, SimDisk, TransactionCheck};

use super::model::{ModelBatch, ModelLog, TransactionStep};
use super::{PowerCut, World, partition};

const LIMITS: ValidationLimits = ValidationLimits {
    decompress: varve_protocol::records::DecompressLimits::STORED,
    origin: BatchOrigin::Coordinator,
};

pub(crate) fn transactional_batch(
    producer: i64,
    epoch: i16,
    sequence: i32,
    now: TimestampMs,
) -> ValidatedBatch {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_producer(ProducerId(producer), ProducerEpoch(epoch), sequence);
    builder.set_transactional(true);
    let value = format!("{producer}/{sequence}");
    let record = NewRecord {
        timestamp: now,
        key: Some(b"key"),
        value: Some(value.as_bytes()),
        headers: &[],
    };
    builder.push(record).unwrap();
    validate_batch(builder.build().unwrap(), &LIMITS).unwrap()
}

pub(crate) fn marker(
    producer: i64,
    epoch: i16,
    marker: EndTransactionMarker,
    now: TimestampMs,
) -> ValidatedBatch {
    let bytes = marker.to_batch(ProducerId(producer), ProducerEpoch(epoch), now).unwrap();
    validate_batch(bytes, &LIMITS).unwrap()
}

impl World {
    /// Appends a record to the open transaction of a producer, or to a new one.
    pub(crate) fn append_in_transaction(
        &mut self,
        number: i32,
        producer: i64,
    ) -> Result<(), PowerCut> {
        let sequence = self.logs[&number].sequences.get(&producer).copied().unwrap_or(0);
        let batch = transactional_batch(producer, 0, sequence, TimestampMs(self.now));
        let step = TransactionStep::Records { producer };
        self.append_step(number, &batch, AppendOrigin::Leader, step)?;
        let log = self.logs.get_mut(&number).unwrap();
        log.batches.last_mut().unwrap().producer = Some((producer, 0, sequence));
        log.sequences.insert(producer, sequence + 1);
        Ok(())
    }

    /// Appends the marker that ends the transaction of a producer. There may be none.
    pub(crate) fn end_transaction(
        &mut self,
        number: i32,
        producer: i64,
        is_commit: bool,
    ) -> Result<(), PowerCut> {
        let batch = marker(
            producer,
            0,
            EndTransactionMarker { is_commit, coordinator_epoch: 0 },
            TimestampMs(self.now),
        );
        let step = TransactionStep::Marker { producer, is_commit };
        self.append_step(number, &batch, AppendOrigin::Coordinator, step)
    }

    fn append_step(
        &mut self,
        number: i32,
        batch: &ValidatedBatch,
        origin: AppendOrigin,
        step: TransactionStep,
    ) -> Result<(), PowerCut> {
        let now = TimestampMs(self.now);
        let log = self.logs.get_mut(&number).unwrap();
        let check = TransactionCheck {
            verified_from: Offset(log.end),
            coordinator_epoch: i32::MAX,
            starts_at_zero: false,
        };
        let shard = self.shard.as_mut().unwrap();
        let epoch = LeaderEpoch(log.epoch);
        let appended = shard.append(&partition(number), batch, epoch, origin, Some(check), now);
        let appended = match appended {
            Ok(appended) => appended,
            Err(AppendError::DirectoryFailed(_)) => return Err(PowerCut),
            Err(error) => panic!("{error}"),
        };
        assert_eq!(appended.base_offset.0, log.end);
        log.end += 1;
        log.batches.push(ModelBatch {
            base_offset: appended.base_offset.0,
            next_offset: log.end,
            records: batch.records_bytes(),
            producer: None,
            epoch: log.epoch,
            count: 1,
            stamp: 0,
            value_bytes: 0,
            written_ms: now.0,
            transaction: Some(step),
        });
        Ok(())
    }
}

/// Compares the aborted transactions of a log with those that follow from the model's batches.
pub(super) fn check_transactions(
    reader: &LogReader<SimDisk>,
    model: &ModelLog,
) -> Result<(), String> {
    let (start, end) = (reader.log_start(), reader.log_end());
    let mut open = BTreeMap::new();
    let mut expected = Vec::new();
    for batch in model.batches.iter().filter(|batch| batch.next_offset <= end.0) {
        match batch.transaction {
            Some(TransactionStep::Records { producer }) => {
                open.entry(producer).or_insert(batch.base_offset);
            }
            Some(TransactionStep::Marker { producer, is_commit }) => {
                let first_offset = open.remove(&producer);
                let aborted = first_offset.filter(|_| !is_commit && batch.base_offset >= start.0);
                expected.extend(aborted.map(|first| (producer, first, batch.base_offset)));
            }
            None => {}
        }
    }
    let aborted_in = |from: Offset, to: Offset| -> Vec<(i64, i64, i64)> {
        let found = reader.aborted_transactions(from, to).unwrap();
        let fields = found
            .iter()
            .map(|aborted| (aborted.producer_id.0, aborted.first_offset.0, aborted.last_offset.0));
        fields.collect()
    };
    expected.sort_by_key(|(_, first, _)| *first);
    let found = aborted_in(start, end);
    if found != expected {
        return Err(format!("aborted transactions {found:?}, not {expected:?}"));
    }
    // The result for a part of the log is the same, wherever its segments begin.
    let middle = Offset(start.0 + (end.0 - start.0) / 2);
    expected.retain(|(_, first, last)| *first < middle.0 && *last >= start.0);
    let found = aborted_in(start, middle);
    if found != expected {
        return Err(format!("{found:?} aborted before {middle}, not {expected:?}"));
    }
    Ok(())
}
