//! Raises and clears the [`Doubt`] of a shard's logs.

use varve_protocol::vocabulary::TopicIdPartition;

use super::{LogSetError, LogShard};
use crate::disk::{DirectoryFailed, Disk, is_full};
use crate::format::doubt::{Doubt, DoubtMarker};
use crate::format::layout::shard_dir;

impl<D: Disk> LogShard<D> {
    /// The doubt that a new log gets. A shard that has lost data cannot tell a new log from a lost
    /// one. Only the broker's metadata can: see [`Self::clear_shard_doubt`].
    #[must_use]
    pub fn shard_doubt(&self) -> Option<Doubt> {
        self.doubt
    }

    /// Raises the doubt of logs to at least `doubt`. Durable on return. For a partition without a
    /// log, it raises [`Self::shard_doubt`].
    ///
    /// # Errors
    /// [`LogSetError::DiskFull`] if even the reserve is used up: the doubt is raised, but durable
    /// only with the next checkpoint.
    /// [`LogSetError::DirectoryFailed`].
    pub fn raise_doubt(
        &mut self,
        tps: &[TopicIdPartition],
        doubt: Doubt,
    ) -> Result<(), LogSetError> {
        let is_lower = |tp: &&TopicIdPartition| {
            self.logs.get(tp).map_or(self.doubt, |log| log.checkpoint().doubt()) < Some(doubt)
        };
        let marker = |tp: &TopicIdPartition| DoubtMarker { log: Some(*tp), doubt };
        let markers: Vec<_> = tps.iter().filter(is_lower).map(marker).collect();
        self.store_markers(&markers)
    }

    /// Raises the doubt of all logs, and of every log that is created before
    /// [`Self::clear_shard_doubt`]. Durable on return.
    ///
    /// # Errors
    /// As for [`Self::raise_doubt`].
    pub fn raise_shard_doubt(&mut self, doubt: Doubt) -> Result<(), LogSetError> {
        self.store_markers(&[DoubtMarker { log: None, doubt }])
    }

    /// The log has caught up with its leader. Durable with the next checkpoint, which is due now.
    pub fn clear_doubt(&mut self, tp: &TopicIdPartition) {
        if self.logs.get_mut(tp).is_some_and(|log| log.checkpoint_mut().clear_doubt()) {
            self.checkpoints.request();
        }
    }

    /// The shard has a log for every partition that the metadata assigns to it, so later logs are
    /// really new. Existing logs keep their doubt. Durable with the next checkpoint, which is due
    /// now.
    pub fn clear_shard_doubt(&mut self) {
        if self.doubt.take().is_some() {
            self.checkpoints.request();
        }
    }

    /// Like [`Self::clear_shard_doubt`], but a [`Doubt::Damaged`] shard creates no further log
    /// until that is durable. Otherwise a crash would make such a log count as damaged, although it
    /// is intact. [`Doubt::TornEnd`] needs no such rule, because any power failure can raise it.
    ///
    /// # Errors
    /// [`DirectoryFailed`].
    pub fn on_complete(&mut self) -> Result<(), DirectoryFailed> {
        if self.doubt == Some(Doubt::Damaged) {
            self.complete_checkpoint = self.checkpoints.taken() + 1;
        }
        self.clear_shard_doubt();
        // A new shard is about to create logs, and its checkpoint is small.
        let is_new = self.is_completion_pending() && self.logs().all(|log| log.doubt().is_none());
        let elapsed_ms = self.clock.elapsed_ms();
        if !is_new || !self.checkpoints.may_start(elapsed_ms) {
            return Ok(());
        }
        let number = self.checkpoints.begin(elapsed_ms);
        self.write_checkpoint(number)
    }

    /// Whether [`Self::create_log`] must wait for a checkpoint that is running or due. After a
    /// failed attempt it returns an error instead, because the deletions that free space must not
    /// wait behind it.
    #[must_use]
    pub fn is_creation_delayed(&self) -> bool {
        self.is_completion_pending()
            && !self.checkpoints.is_postponed(self.clock.elapsed_ms())
            && self.failure().is_none()
    }

    pub(super) fn is_completion_pending(&self) -> bool {
        self.checkpoints.done() < self.complete_checkpoint
    }

    fn store_markers(&mut self, markers: &[DoubtMarker]) -> Result<(), LogSetError> {
        if markers.is_empty() {
            return Ok(());
        }
        let stored = DoubtMarker::store(self.context.disk(), self.id, markers);
        self.apply_markers(markers);
        stored.map_err(|error| match is_full(&error) {
            true => LogSetError::DiskFull,
            false => self.failed("doubt marker", &error).into(),
        })
    }

    /// Raises the doubt that markers stand for.
    pub(super) fn apply_markers(&mut self, markers: &[DoubtMarker]) {
        for marker in markers {
            let doubt = Some(marker.doubt);
            match marker.log.map(|tp| self.logs.get_mut(&tp)) {
                Some(Some(log)) => log.checkpoint_mut().raise_doubt(doubt),
                // The log is missing, and the broker creates it again.
                Some(None) => self.doubt = self.doubt.max(doubt),
                None => {
                    self.doubt = self.doubt.max(doubt);
                    self.logs.values_mut().for_each(|log| log.checkpoint_mut().raise_doubt(doubt));
                }
            }
            self.markers.insert(*marker, self.checkpoints.taken() + 1);
            self.checkpoints.request();
        }
    }

    /// Removes the markers that the durable checkpoint `number` contains. If that fails, the next
    /// checkpoint tries again. Call this before `number` counts as done.
    pub(super) fn remove_markers(&mut self, number: u64) {
        let disk = self.context.disk();
        let contained = self.markers.iter().filter(|(_, first)| **first <= number);
        let paths: Vec<_> = contained.flat_map(|(marker, _)| marker.paths(self.id)).collect();
        let mut removed = paths.iter().try_for_each(|path| disk.remove(path));
        // Any marker that a power failure brings back can raise the doubt of the shard again.
        if self.complete_checkpoint > 0 && !paths.is_empty() {
            removed = removed.and_then(|()| disk.sync_dir(&shard_dir(self.id)));
        }
        if removed.is_ok() {
            self.markers.retain(|_, first| *first > number);
        } else if self.is_completion_pending() {
            self.complete_checkpoint = self.checkpoints.taken() + 1;
            self.checkpoints.postpone(self.clock.elapsed_ms());
        }
    }
}
