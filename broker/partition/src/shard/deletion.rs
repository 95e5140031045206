//! Sends DeleteRecords requests to a shard.

use std::time::Duration;

use varve_protocol::vocabulary::Offset;
use varve_runtime::clock;

use super::command::{Command, DeleteRecordsError};
use super::handle::PartitionHandle;
use super::message::{Message, PendingResponse};

/// A deletion that was sent to its shard.
#[derive(Debug)]
pub struct StartedDeletion {
    responded: PendingResponse<Result<Offset, DeleteRecordsError>>,
}

impl PartitionHandle {
    /// Requests that the log start advances to `before`, or to the last stable offset if that is
    /// lower or `before` is `None`.
    ///
    /// # Errors
    /// [`DeleteRecordsError::ShuttingDown`].
    pub async fn start_deletion(
        &self,
        before: Option<Offset>,
        timeout: Duration,
    ) -> Result<StartedDeletion, DeleteRecordsError> {
        let timeout_ms = i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX);
        let deadline = clock::monotonic().after(timeout_ms);
        let (response, responded) = PendingResponse::channel();
        let partition = self.partition();
        let command = Command::DeleteRecords { partition, before, deadline, response };
        let sent = self.queue().send(Message::Command(command)).await;
        sent.map_err(|_| DeleteRecordsError::ShuttingDown)?;
        Ok(StartedDeletion { responded })
    }
}

impl StartedDeletion {
    /// Waits until this broker and all in-sync replicas have the new log start on disk, and returns
    /// it.
    ///
    /// # Errors
    /// [`DeleteRecordsError`]. After [`DeleteRecordsError::TimedOut`], the leader's log has the new
    /// start.
    pub async fn wait(self) -> Result<Offset, DeleteRecordsError> {
        self.responded.receive().await.unwrap_or(Err(DeleteRecordsError::ShuttingDown))
    }
}
