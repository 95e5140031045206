//! Stores the confirmed epochs of logs.
//!
//! A confirmed epoch says that the log had all records before that leader epoch. It never decreases.
//! The next flush writes it to the journal. If the journal is full, a checkpoint stores it.

use varve_protocol::vocabulary::{LeaderEpoch, Offset, TopicIdPartition};

use super::LogShard;
use crate::disk::Disk;
use crate::journal::{
    DurableMark, ENTRY_HEADER_BYTES, EntryKind, MARK_BYTES, OutgoingEntry, encode_durable_marks,
};
use crate::shard::flush::Confirmation;

impl<D: Disk> LogShard<D> {
    /// Returns whether `epoch`, which starts at `start`, is durably confirmed or needs no
    /// confirmation. Otherwise a flush stores it and reports the log, provided that the log is
    /// durable up to `start`.
    pub fn confirm_epoch(
        &mut self,
        tp: &TopicIdPartition,
        epoch: LeaderEpoch,
        start: Offset,
    ) -> bool {
        let Some(log) = self.logs.get(tp) else { return false };
        // A power failure can remove cached records, and must not leave their confirmation.
        if log.confirmed_epoch() >= Some(epoch)
            || start <= log.log_start()
            || log.unsynced().has_cached()
        {
            return true;
        }
        if log.checkpoint().confirming_epoch() < Some(epoch) && log.durable_end() >= start {
            let log = self.logs.get_mut(tp).expect("it was just found");
            log.checkpoint_mut().begin_confirmation(epoch);
            let generation = log.generation();
            let checkpoint = self.checkpoints.taken() + 1;
            let end_offset = log.durable_end().0;
            self.confirmations.push(Confirmation {
                log: log.id(),
                generation,
                epoch,
                end_offset,
                checkpoint,
            });
            if !self.do_confirmations_fit() {
                self.checkpoints.request();
            }
        }
        false
    }

    fn do_confirmations_fit(&self) -> bool {
        let len = 2 * self.confirmations.len() * MARK_BYTES + 3 * ENTRY_HEADER_BYTES;
        len as u64 <= self.journal.room() / 2
    }

    /// The number of waiting confirmations that the next flush completes.
    pub(super) fn due_confirmation_count(&self) -> usize {
        if !self.confirmations.is_empty() && self.do_confirmations_fit() {
            return self.confirmations.len();
        }
        self.confirmations
            .partition_point(|confirmation| confirmation.checkpoint <= self.checkpoints.done())
    }

    /// Takes the confirmations for a flush, and the journal entries for those that need them. The
    /// durable end comes first, so that a start notices if a log has lost confirmed records.
    pub(super) fn take_confirmations(&mut self) -> (Vec<Confirmation>, Vec<OutgoingEntry>) {
        let taken: Vec<_> = self.confirmations.drain(..self.due_confirmation_count()).collect();
        let unsaved =
            taken.iter().filter(|confirmation| confirmation.checkpoint > self.checkpoints.done());
        let entry = |kind, value: fn(&Confirmation) -> i64| {
            let mark = |confirmation: &Confirmation| DurableMark {
                tp: confirmation.log.tp,
                generation: confirmation.generation,
                value: value(confirmation),
                batches: Vec::new(),
            };
            let marks: Vec<_> = unsaved.clone().map(mark).collect();
            (!marks.is_empty()).then(|| encode_durable_marks(kind, &marks))
        };
        let ends = entry(EntryKind::Marks, |confirmation| confirmation.end_offset);
        let entries = ends
            .into_iter()
            .chain(entry(EntryKind::Epochs, |confirmation| confirmation.epoch.0.into()))
            .collect();
        (taken, entries)
    }

    /// A confirmation is durable. Returns its log with the durable end, unless the log is deleted.
    pub(super) fn on_confirmed(
        &mut self,
        confirmation: Confirmation,
    ) -> Option<(TopicIdPartition, Offset)> {
        let log = self.log_of(confirmation.log)?;
        log.checkpoint_mut().on_confirmed(confirmation.epoch);
        Some((confirmation.log.tp, log.durable_end()))
    }
}
