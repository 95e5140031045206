//! The state of the restores that run on the controller.

use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::manage_backups::RestoreProgress;
use varve_protocol::vocabulary::TopicId;
use varve_tier::RemotePartition;

/// A restore whose result several requests share.
pub(super) type Restoring = Shared<BoxFuture<'static, Result<(), (ErrorCode, String)>>>;

/// Which topic is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicOrder {
    pub url: String,
    /// Of the backup.
    pub number: u64,
    pub topic: String,
    pub new_name: String,
    /// Who may gain access to the records.
    pub accepted_readers: Vec<String>,
}

/// Of the last restore that has copied records.
#[derive(Debug, Default)]
pub(crate) struct CopyProgress {
    copied_bytes: AtomicU64,
    total_bytes: AtomicU64,
}

/// The controller restores one topic at a time.
#[derive(Debug, Default)]
pub(crate) struct TopicRestores {
    /// The last restore, until another one begins or a request has received its failure. Held for a copy.
    pub(super) last: Mutex<Option<Attempt>>,
}

#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) order: TopicOrder,
    pub(super) id: TopicId,
    pub(super) result: Restoring,
}

impl TopicRestores {
    /// The ID of the topic that is being restored.
    pub(super) fn running(&self) -> Option<TopicId> {
        self.last.lock().as_ref().filter(|attempt| attempt.is_running()).map(|attempt| attempt.id)
    }
}

impl CopyProgress {
    /// Returns the counter for the copied bytes.
    pub(super) fn begin(&self, partitions: &[RemotePartition]) -> &AtomicU64 {
        let total_bytes = partitions.iter().map(|at| at.log.size_bytes).sum();
        self.total_bytes.store(total_bytes, Ordering::Relaxed);
        self.copied_bytes.store(0, Ordering::Relaxed);
        &self.copied_bytes
    }

    pub(super) fn get(&self) -> RestoreProgress {
        RestoreProgress {
            is_running: true,
            copied_bytes: self.copied_bytes.load(Ordering::Relaxed),
            total_bytes: self.total_bytes.load(Ordering::Relaxed),
        }
    }
}

impl Attempt {
    pub(super) fn is_running(&self) -> bool {
        self.result.clone().now_or_never().is_none()
    }
}
