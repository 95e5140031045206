//! The state of the restores that run on the controller.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::TopicId;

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
    pub(super) fn is_running(&self) -> bool {
        self.last.lock().as_ref().is_some_and(Attempt::is_running)
    }
}

impl Attempt {
    pub(super) fn is_running(&self) -> bool {
        self.result.clone().now_or_never().is_none()
    }
}
