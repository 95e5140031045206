//! Begins, commits and aborts the transactions of a producer.

use super::call::{CallError, Failure};
use super::phase::{TransactionPhase, Transactions};
use crate::consumer::TransactionOffsets;
use crate::error::{ErrorContext, ProduceError, TransactionError};
use crate::producer::accumulator::PartitionsToAdd;
use crate::producer::batch::ProducerIdAndEpoch;
use crate::producer::flush::Flush;
use crate::producer::shared::ProducerInner;
use std::collections::BTreeMap;
use std::sync::Arc;
use varve_protocol::error_code::ErrorCode;

impl Transactions {
    /// Begins a transaction, after the previous one has ended. Returns its number.
    pub(super) async fn begin(&self, shared: &ProducerInner) -> Result<u64, TransactionError> {
        let mut phase = self.phase.lock().await;
        self.complete(shared, &mut phase).await?;
        if let TransactionPhase::Open(_) = *phase {
            return Err(TransactionError::AlreadyOpen);
        }
        if let Some(error) = self.failure(shared) {
            return Err(error);
        }
        let number = shared.accumulator.lock().begin_transaction(!self.has_version_2());
        *phase = TransactionPhase::Open(number);
        Ok(number)
    }

    /// Aborts the transaction that was dropped last, unless that has happened already.
    pub(in crate::producer) async fn abort_dropped(&self, shared: &ProducerInner) {
        let mut phase = self.phase.lock().await;
        if matches!(*phase, TransactionPhase::Failed(_)) {
            return;
        }
        if let Err(error) = self.complete(shared, &mut phase).await {
            tracing::warn!(
                transactional_id = self.id, %error,
                "failed to abort dropped transaction"
            );
        }
    }

    /// Ends a dropped transaction, and one whose end is not confirmed.
    async fn complete(
        &self,
        shared: &ProducerInner,
        phase: &mut TransactionPhase,
    ) -> Result<(), TransactionError> {
        match phase.clone() {
            TransactionPhase::Open(number) if number <= self.dropped() => {
                self.stop(shared, phase).await
            }
            TransactionPhase::Ending { is_commit: true } => self.finish_commit(shared, phase).await,
            TransactionPhase::Ending { is_commit: false } => self.finish_abort(shared, phase).await,
            TransactionPhase::Failed(error) => Err(error),
            TransactionPhase::Ready | TransactionPhase::Open(_) => Ok(()),
        }
    }

    /// Adds offsets to the open transaction.
    pub(super) async fn commit_offsets(
        &self,
        shared: &ProducerInner,
        offsets: TransactionOffsets,
    ) -> Result<(), TransactionError> {
        if offsets.is_empty() {
            return Ok(());
        }
        let identity = {
            let mut accumulator = shared.accumulator.lock();
            accumulator.add_offsets();
            accumulator.identity().expect("it was set at the start")
        };
        let sent = self.send_offsets(&shared.cluster, identity, &offsets).await;
        sent.map_err(|error| match error.failure() {
            // Whether the offsets are part of the transaction is not known.
            Failure::Unavailable => {
                TransactionError::Failed { code: error.code(), reason: error.to_string() }
            }
            _ => error.into_transaction_error(&self.id),
        })?;
        self.offsets.lock().push(offsets);
        Ok(())
    }

    /// Waits until all records are acknowledged, and commits.
    pub(super) async fn commit(&self, shared: &ProducerInner) -> Result<(), TransactionError> {
        let mut phase = self.phase.lock().await;
        flush(shared).await;
        if let Some(failure) = self.failure(shared) {
            self.stop(shared, &mut phase).await?;
            return Err(failure);
        }
        if shared.accumulator.lock().is_transaction_empty() {
            self.prepare_next(shared, &mut phase, None);
            return Ok(());
        }
        self.finish_commit(shared, &mut phase).await
    }

    pub(super) async fn abort(&self, shared: &ProducerInner) -> Result<(), TransactionError> {
        let mut phase = self.phase.lock().await;
        self.stop(shared, &mut phase).await
    }

    async fn finish_commit(
        &self,
        shared: &ProducerInner,
        phase: &mut TransactionPhase,
    ) -> Result<(), TransactionError> {
        *phase = TransactionPhase::Ending { is_commit: true };
        let identity = shared.accumulator.lock().identity().expect("it was set at the start");
        match self.send_end(&shared.cluster, identity, true).await {
            Ok(next) => {
                for offsets in self.offsets.lock().drain(..) {
                    offsets.on_committed();
                }
                self.prepare_next(shared, phase, next);
                Ok(())
            }
            Err(error) if !error.is_surely_undone() && error.failure() != Failure::Fenced => {
                Err(TransactionError::CommitPending { reason: error.to_string() })
            }
            Err(error) if error.failure() == Failure::Abortable => {
                self.stop(shared, phase).await?;
                Err(error.into_transaction_error(&self.id))
            }
            Err(error) => Err(self.fail(shared, phase, error)),
        }
    }

    /// Drops the records that were not sent, and aborts.
    async fn stop(
        &self,
        shared: &ProducerInner,
        phase: &mut TransactionPhase,
    ) -> Result<(), TransactionError> {
        let (released, completions) = {
            let mut accumulator = shared.accumulator.lock();
            (accumulator.abort_waiting(), accumulator.completions())
        };
        shared.memory.give_back(released);
        if !self.has_version_2() {
            // Older brokers may append a late batch after the end of the transaction. Then nothing would end it again.
            let waiting = async {
                for completion in completions {
                    let _ = completion.wait().await;
                }
            };
            let _ = tokio::time::timeout(shared.config.request_timeout, waiting).await;
        }
        let _adding = self.adding.lock().await;
        let is_empty = {
            let mut accumulator = shared.accumulator.lock();
            accumulator.abort_in_flight();
            accumulator.is_transaction_empty()
        };
        if is_empty {
            self.prepare_next(shared, phase, None);
            return Ok(());
        }
        self.finish_abort(shared, phase).await
    }

    async fn finish_abort(
        &self,
        shared: &ProducerInner,
        phase: &mut TransactionPhase,
    ) -> Result<(), TransactionError> {
        *phase = TransactionPhase::Ending { is_commit: false };
        match self.end_aborted(shared).await {
            Ok(next) => {
                self.prepare_next(shared, phase, next);
                Ok(())
            }
            Err(error) if error.failure() == Failure::Unavailable => {
                Err(error.into_transaction_error(&self.id))
            }
            Err(error) => Err(self.fail(shared, phase, error)),
        }
    }

    /// Aborts at the coordinator. Returns the identity for the next transaction if it has changed.
    async fn end_aborted(
        &self,
        shared: &ProducerInner,
    ) -> Result<Option<ProducerIdAndEpoch>, CallError> {
        let (identity, needs_epoch) = {
            let accumulator = shared.accumulator.lock();
            let identity = accumulator.identity().expect("it was set at the start");
            (identity, accumulator.needs_epoch())
        };
        match self.send_end(&shared.cluster, identity, false).await {
            Ok(None) if needs_epoch => {}
            Ok(next) => return Ok(next),
            // The coordinator does not have the transaction: it may never have received a partition of it.
            Err(error) if error.failure() == Failure::Abortable => {}
            Err(error) => return Err(error),
        }
        self.initialize(&shared.cluster, &shared.config, Some(identity)).await.map(Some)
    }

    /// The transaction has ended. `identity` is the one for the next transaction if it has changed.
    fn prepare_next(
        &self,
        shared: &ProducerInner,
        phase: &mut TransactionPhase,
        identity: Option<ProducerIdAndEpoch>,
    ) {
        let mut accumulator = shared.accumulator.lock();
        let identity = identity.or(accumulator.identity()).expect("it was set at the start");
        accumulator.finish_transaction(identity);
        // After an abort, the consumers return the records again.
        self.offsets.lock().clear();
        *phase = TransactionPhase::Ready;
    }

    /// Why the transaction has failed, or the producer.
    fn failure(&self, shared: &ProducerInner) -> Option<TransactionError> {
        let accumulator = shared.accumulator.lock();
        Some(match accumulator.transaction_failure()? {
            ProduceError::Fenced { code, .. } => {
                TransactionError::Fenced { transactional_id: self.id.clone(), code: *code }
            }
            ProduceError::TransactionFailed { code, reason } => {
                TransactionError::Failed { code: *code, reason: reason.clone() }
            }
            ProduceError::Transport { source, .. } if source.is_refused() => {
                TransactionError::Transport { what: "sending records", source: Arc::clone(source) }
            }
            error => TransactionError::Failed { code: error.code(), reason: error.to_string() },
        })
    }

    /// The producer cannot continue.
    fn fail(
        &self,
        shared: &ProducerInner,
        phase: &mut TransactionPhase,
        error: CallError,
    ) -> TransactionError {
        let code = error.code().unwrap_or(ErrorCode::UnknownServerError);
        let context = Box::new(ErrorContext::transactional_id(&self.id));
        let fenced = ProduceError::Fenced { code, possibly_written: false, context };
        let released = shared.accumulator.lock().fail_all(fenced);
        shared.memory.give_back(released);
        let error = error.into_fatal_error(&self.id);
        *phase = TransactionPhase::Failed(error.clone());
        error
    }

    /// Adds the partitions of waiting batches to their transaction, unless it has ended or failed.
    pub(in crate::producer) async fn add_partitions(
        &self,
        shared: &ProducerInner,
        to_add: PartitionsToAdd,
    ) {
        let _adding = self.adding.lock().await;
        let mut partitions: BTreeMap<Arc<str>, Vec<i32>> = BTreeMap::new();
        let identity = {
            let accumulator = shared.accumulator.lock();
            if !accumulator.is_transaction_sound(to_add.transaction) {
                return;
            }
            for (topic, partition) in &to_add.keys {
                let name = Arc::clone(&accumulator.topic(*topic).name);
                partitions.entry(name).or_default().push(*partition);
            }
            accumulator.identity().expect("it was set at the start")
        };
        let result = self.send_partitions(&shared.cluster, identity, partitions).await;
        let mut accumulator = shared.accumulator.lock();
        match result {
            Ok(()) => accumulator.on_partitions_added(&to_add),
            Err(error) => accumulator.fail_transaction(error.code(), error.to_string()),
        }
    }
}

/// Accepts no more records, and waits until the accepted ones are acknowledged, or one of them has failed.
async fn flush(shared: &ProducerInner) {
    shared.accumulator.lock().close_transaction();
    let (_flush, completions) = Flush::begin(shared);
    for completion in completions {
        // Batches of an earlier, aborted transaction may still be in flight. Their failure does not matter.
        let _ = completion.wait().await;
        if shared.accumulator.lock().transaction_failure().is_some() {
            break;
        }
    }
}
