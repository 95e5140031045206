//! Client requests to a stepped broker.

use bytes::Bytes;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::records::ValidatedBatch;
use varve_protocol::vocabulary::{Acks, Offset, TopicIdPartition};
use varve_replication::sabotage::{self, Sabotage};
use varve_storage::AppendOrigin;

use super::super::changes::{self, ClusterChange};
use super::super::cluster_requests::{self, ClusterRequest};
use super::super::coordinator_set::coordinator_now;
use super::super::coordinators::GroupRequest;
use super::super::leading;
use super::super::membership::Phase;
use super::super::options::StartError;
use super::super::shard::Token;
use super::super::wire::Output;
use super::SimulatedBroker;
use super::pending_call::{Answered, Call, CallFor};
use crate::coordinator::groups::{Coordinator, Now};
use crate::shard::{AppendItem, Command, ProduceError, ReplicaRole};

/// How long a deletion waits for the followers, in milliseconds.
const DELETION_MS_MAX: i64 = 5_000;

impl SimulatedBroker {
    /// Handles a batch from a producer. The response is an [`Output::Produced`] with the same
    /// number.
    ///
    /// # Errors
    /// Same as [`Self::on_time`].
    pub fn produce(
        &mut self,
        number: u64,
        partition: TopicIdPartition,
        batch: ValidatedBatch,
        timeout_ms: i64,
    ) -> Result<(), StartError> {
        let Some(shard) = self.shard.as_ref().filter(|_| self.phase == Phase::Serving) else {
            self.outputs.push_back(Output::Produced(number, Err(ProduceError::NotLeader)));
            return Ok(());
        };
        let deadline_ms = self.now.monotonic_ms + timeout_ms;
        shard.command(Command::Append {
            items: vec![AppendItem { partition, batch, epoch: None, transaction: None }],
            origin: AppendOrigin::Leader,
            acks: Acks::All,
            deadline_ms,
            answer: Token::Client(number),
        });
        self.settle()
    }

    /// Returns whole batches for a consumer, and the high watermark. `None` if this broker is not
    /// the leader.
    #[must_use]
    pub fn fetch(
        &self,
        partition: &TopicIdPartition,
        from: Offset,
        bytes_max: usize,
    ) -> Option<(Bytes, Offset)> {
        let shard = self.shard.as_ref().filter(|_| self.phase == Phase::Serving)?;
        shard.with(|core| {
            core.role(partition).filter(|role| role.name == ReplicaRole::Leader)?;
            let reader = core.reader(partition)?;
            let end = match sabotage::is_on(Sabotage::ServeAboveHighWatermark) {
                true => reader.log_end(),
                false => core.high_watermark(partition)?,
            };
            let bytes = leading::read(&reader, from, bytes_max, end, true).ok()?;
            Some((bytes, end))
        })
    }

    /// Handles a request to a group coordinator. The response is an [`Output::Coordinated`] with
    /// the same number.
    ///
    /// # Errors
    /// Same as [`Self::on_time`].
    pub fn coordinate_group(
        &mut self,
        number: u64,
        request: GroupRequest,
    ) -> Result<(), StartError> {
        if self.phase == Phase::Serving {
            self.follow_image();
            self.coordinators.ask(number, request, coordinator_now(self.now));
        }
        self.settle()
    }

    /// Calls the coordinator of a group, for requests that need no waiting.
    ///
    /// # Errors
    /// The outer error is that of [`Self::on_time`]. The inner error is the reason why this broker
    /// does not coordinate the group.
    pub fn with_coordinator<T>(
        &mut self,
        group: &str,
        ask: impl FnOnce(&mut Coordinator, Now) -> T,
    ) -> Result<Result<T, ErrorCode>, StartError> {
        if self.phase != Phase::Serving {
            return Ok(Err(ErrorCode::CoordinatorNotAvailable));
        }
        self.follow_image();
        let answer = self.coordinators.with_core(group, coordinator_now(self.now), ask);
        self.settle()?;
        Ok(answer)
    }

    /// Handles a request that the metadata decides. The response is an [`Output::Answered`] with
    /// the same number.
    ///
    /// # Errors
    /// Same as [`Self::on_time`].
    pub fn ask_cluster(&mut self, number: u64, request: ClusterRequest) -> Result<(), StartError> {
        let metadata = self.metadata.clone();
        let answer = async move {
            Answered::Cluster(number, cluster_requests::answer(&metadata, request).await)
        };
        self.calls.push(Call { to: CallFor::Itself, answer: Box::pin(answer) });
        self.settle()
    }

    /// Deletes the records before an offset. The response is an [`Output::Deleted`] with the same
    /// number.
    ///
    /// # Errors
    /// Same as [`Self::on_time`].
    pub fn delete_records(
        &mut self,
        number: u64,
        partition: TopicIdPartition,
        before: Offset,
    ) -> Result<(), StartError> {
        if let Some(shard) = self.shard.as_ref().filter(|_| self.phase == Phase::Serving) {
            let (before, answer) = (Some(before), Token::Deleter(number));
            let deadline_ms = self.now.monotonic_ms + DELETION_MS_MAX;
            shard.command(Command::DeleteRecords { partition, before, deadline_ms, answer });
        }
        self.settle()
    }

    /// Submits a metadata change. The response is an [`Output::Changed`] with the same number.
    ///
    /// # Errors
    /// Same as [`Self::on_time`].
    pub fn change(&mut self, number: u64, change: ClusterChange) -> Result<(), StartError> {
        let metadata = self.metadata.clone();
        let answer =
            async move { Answered::Change(number, changes::submit(&metadata, change).await) };
        self.calls.push(Call { to: CallFor::Itself, answer: Box::pin(answer) });
        self.settle()
    }
}
