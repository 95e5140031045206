//! Batches for the log. Each append that a state machine asks for is encoded separately; many are
//! appended together.

use bytes::Bytes;
use varve_budget::Owner;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::{
    BatchBuilder, BatchOrigin, Compression, Header, NewRecord, ValidatedBatch, ValidationLimits,
    validate_batch,
};
use varve_protocol::vocabulary::TimestampMs;
use varve_storage::{AppendOrigin, TransactionCheck};

use super::marker::TransactionMarker;
use super::owner_header;
use super::state_machine::{AppendId, LogRecord, VerifiedTransaction};

/// Bytes of records in one append. The records of one operation are never divided, even if they
/// exceed this.
const APPEND_BYTES_MAX: usize = 512 << 10;
/// Followers can receive a batch of twice this size.
const BATCH_BYTES_MAX: usize = 512 << 20;
/// The maximum size of a record without its key and value.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// The size of a control batch, rounded up.
const MARKER_BYTES: usize = 88;
/// The log does not check sequences of coordinators, because they never repeat a batch.
const NO_SEQUENCE: i32 = -1;

/// One append that a state machine has asked for.
#[derive(Debug)]
pub struct Operation {
    id: AppendId,
    kind: OperationKind,
    records: Vec<(Bytes, Option<Bytes>)>,
    /// The header of each record with a value.
    owner: Option<Header>,
    size: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OperationKind {
    Plain,
    InTransaction(VerifiedTransaction),
    Marker(TransactionMarker),
}

impl Operation {
    pub fn encode<R: LogRecord>(
        id: AppendId,
        transaction: Option<VerifiedTransaction>,
        records: &[R],
    ) -> Self {
        let records: Vec<_> =
            records.iter().map(|record| (record.encode_key(), record.encode_value())).collect();
        let size = records.iter().map(|(key, value)| {
            key.len() + value.as_ref().map_or(0, Bytes::len) + RECORD_OVERHEAD_BYTES
        });
        let size = size.sum();
        let kind = transaction.map_or(OperationKind::Plain, OperationKind::InTransaction);
        Self { id, kind, records, owner: None, size }
    }

    pub fn marker(id: AppendId, marker: TransactionMarker) -> Self {
        Self {
            id,
            kind: OperationKind::Marker(marker),
            records: Vec::new(),
            owner: None,
            size: MARKER_BYTES,
        }
    }

    /// Stores the owner with its records.
    #[must_use]
    pub fn with_owner(self, owner: &Owner) -> Self {
        let owner = owner_header::encode(owner);
        let value_count = self.records.iter().filter(|(_, value)| value.is_some()).count();
        let size = self.size + value_count * owner.as_ref().map_or(0, owner_header::size);
        Self { owner, size, ..self }
    }

    pub(crate) fn id(&self) -> AppendId {
        self.id
    }

    /// The size of its records in the log, rounded up.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn record_count(&self) -> usize {
        self.records.len()
    }

    /// The origin that the append must have, if it matters.
    fn origin(&self) -> Option<AppendOrigin> {
        match self.kind {
            OperationKind::Marker(marker) => Some(marker.origin()),
            OperationKind::Plain | OperationKind::InTransaction(_) => None,
        }
    }
}

/// Operations that are sent to the log together, in order. Consecutive ones outside of transactions
/// share a batch. Each batch has its own result.
#[derive(Debug, Default)]
pub struct LogAppend {
    operations: Vec<Operation>,
    size: usize,
    origin: Option<AppendOrigin>,
}

impl LogAppend {
    /// Whether the operation can be part of this append.
    pub fn has_room_for(&self, operation: &Operation) -> bool {
        let origins = self.origin.zip(operation.origin());
        let fits = self.operations.is_empty() || self.size + operation.size <= APPEND_BYTES_MAX;
        fits && origins.is_none_or(|(own, other)| own == other)
    }

    pub fn push(&mut self, operation: Operation) {
        self.size += operation.size;
        self.origin = self.origin.or(operation.origin());
        self.operations.push(operation);
    }

    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    pub fn origin(&self) -> AppendOrigin {
        self.origin.unwrap_or(AppendOrigin::Coordinator)
    }

    /// The IDs of the operations, in order.
    pub fn ids(&self) -> Vec<AppendId> {
        self.operations.iter().map(|operation| operation.id).collect()
    }

    /// The IDs of the operations of each batch.
    pub fn ids_by_batch(&self) -> Vec<Vec<AppendId>> {
        self.batches().map(|batch| batch.iter().map(|operation| operation.id).collect()).collect()
    }

    /// The batches for the log, each with the condition under which the log accepts it.
    ///
    /// # Errors
    /// MESSAGE_TOO_LARGE if no batch can be so large. The log has its own limit.
    pub fn build(
        &self,
        timestamp: TimestampMs,
    ) -> Result<Vec<(ValidatedBatch, Option<TransactionCheck>)>, ErrorCode> {
        self.batches().map(|operations| build_batch(operations, timestamp)).collect()
    }

    fn batches(&self) -> impl Iterator<Item = &[Operation]> {
        let is_plain = |operation: &Operation| operation.kind == OperationKind::Plain;
        self.operations.chunk_by(move |earlier, later| is_plain(earlier) && is_plain(later))
    }
}

fn build_batch(
    operations: &[Operation],
    timestamp: TimestampMs,
) -> Result<(ValidatedBatch, Option<TransactionCheck>), ErrorCode> {
    let transaction = match operations[0].kind {
        OperationKind::Marker(marker) => return Ok((marker.to_batch(timestamp)?, None)),
        OperationKind::InTransaction(transaction) => Some(transaction),
        OperationKind::Plain => None,
    };
    let size = operations.iter().map(|operation| operation.size).sum();
    if size > BATCH_BYTES_MAX {
        return Err(ErrorCode::MessageTooLarge);
    }
    let mut builder = BatchBuilder::new(Compression::None).with_capacity(size);
    if let Some(VerifiedTransaction { producer_id, producer_epoch, .. }) = transaction {
        builder.set_producer(producer_id, producer_epoch, NO_SEQUENCE).set_transactional(true);
    }
    for operation in operations {
        for (key, value) in &operation.records {
            let value = value.as_deref();
            let headers = if value.is_some() { operation.owner.as_slice() } else { &[] };
            builder
                .push(NewRecord { timestamp, key: Some(key), value, headers })
                .map_err(|_| ErrorCode::MessageTooLarge)?;
        }
    }
    let bytes = builder.build().map_err(|_| ErrorCode::MessageTooLarge)?;
    let limits = ValidationLimits { origin: BatchOrigin::Coordinator, ..Default::default() };
    let batch = validate_batch(bytes, &limits).expect("the builder builds valid batches");
    Ok((batch, transaction.map(|transaction| transaction.check)))
}
