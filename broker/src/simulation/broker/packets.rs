//! Requests and responses from other brokers.

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{ReplicaFetchRequest, ReplicaFetchResponse, ReplicaProgressRequest};
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicIdPartition};

use super::super::shard::Token;
use super::super::wire::{ConnectionId, Output, Packet};
use super::SimulatedBroker;
use super::pending_call::CallFor;
use crate::cluster::decide;
use crate::cluster_clock::time_in_message;
use crate::shard::{Command, FollowerProgress};

impl SimulatedBroker {
    pub(super) fn take(&mut self, connection: ConnectionId, from: BrokerId, packet: Packet) {
        let (metadata, now_ms) = (self.metadata.clone(), self.now.monotonic_ms);
        let to = CallFor::Connection(connection);
        match packet {
            Packet::Hello(hello) => self.on_hello(connection, &hello),
            Packet::HelloResponse(answer) => self.on_welcome(connection, answer),
            Packet::Quorum(messages) => self.metadata.on_quorum_messages(from, messages),
            Packet::Register(number, request) => self.call(to, async move {
                Packet::Registered(number, decide::register(&metadata, request).await)
            }),
            Packet::Heartbeat(number, request) => self.call(to, async move {
                Packet::HeartbeatResponse(
                    number,
                    decide::heartbeat(&metadata, &request, now_ms).await,
                )
            }),
            Packet::AlterPartition(number, request) => self.call(to, async move {
                Packet::Altered(number, decide::alter_partition(&metadata, request).await)
            }),
            Packet::Fetch(number, request) => self.on_fetch(connection, from, number, request),
            Packet::Progress(request) => self.on_progress(from, request),
            Packet::Fetched(number, answer) => {
                match self.following.on_fetched(connection, number, answer, now_ms) {
                    Err(()) => self.outputs.push_back(Output::Close(connection)),
                    Ok(None) => {}
                    Ok(Some((leader, appends))) => {
                        let tps = appends.iter().map(|append| append.partition).collect();
                        let answer = Token::Fetcher(leader, tps);
                        if let Some(shard) = &self.shard {
                            shard.command(Command::ReplicaAppend { appends, answer });
                        }
                    }
                }
            }
            Packet::CheckPartitions(number, request) => {
                self.on_partition_check(to, number, request);
            }
            Packet::WriteMarkers(number, request) => self.on_write_markers(to, number, request),
            answer => self.on_answer(answer),
        }
    }

    fn on_fetch(
        &mut self,
        connection: ConnectionId,
        from: BrokerId,
        number: u64,
        request: ReplicaFetchRequest,
    ) {
        let code = self.check_epoch(from, request.broker_epoch);
        if code != ErrorCode::None {
            let refused = ReplicaFetchResponse { error_code: code.code(), partitions: Vec::new() };
            self.outputs.push_back(Output::Send(connection, Packet::Fetched(number, refused)));
        } else if self.shard.is_none() {
            self.early.push((connection, from, Packet::Fetch(number, request)));
        } else {
            self.sessions.on_fetch(connection, number, request);
        }
    }

    fn on_progress(&mut self, from: BrokerId, request: ReplicaProgressRequest) {
        let ReplicaProgressRequest { broker_epoch, partitions, .. } = request;
        let Some(shard) = &self.shard else { return };
        if self.check_epoch(from, broker_epoch) != ErrorCode::None {
            return;
        }
        let progress = partitions.into_iter().map(|reported| FollowerProgress {
            partition: TopicIdPartition {
                topic_id: reported.topic_id,
                partition: PartitionIndex(reported.partition),
            },
            leader_epoch: LeaderEpoch(reported.leader_epoch),
            log_end: Offset(reported.log_end),
            durable_end: Offset(reported.durable_end),
            log_start: Offset(reported.log_start),
            compacted_end: Offset(reported.compacted_end),
        });
        let progress = progress.collect();
        shard.command(Command::FollowerProgress { follower: from, broker_epoch, progress });
    }

    pub(super) fn on_answer(&mut self, answer: Packet) {
        let now_ms = self.now.monotonic_ms;
        match answer {
            Packet::Registered(number, _) => {
                // The broker's own metadata shows whether it is registered.
                self.register.on_answer(number);
            }
            Packet::HeartbeatResponse(number, answer) => {
                self.metadata.clock().on_response(time_in_message(answer.cluster_time_ms), now_ms);
                self.heartbeats.on_answer(number);
            }
            Packet::Altered(number, answer) => {
                let answers = self.isr_proposer.on_answer(number, answer, now_ms);
                if let Some(shard) = self.shard.as_ref().filter(|_| !answers.is_empty()) {
                    shard.command(Command::IsrResponses { answers });
                }
            }
            Packet::PartitionCodes(number, codes) => self.tasks.on_response(number, codes),
            other => unreachable!("{} is not a response", other.name()),
        }
    }

    /// Checks whether a broker is registered with this epoch.
    fn check_epoch(&self, broker: BrokerId, epoch: i64) -> ErrorCode {
        match self.image.broker(broker) {
            Some(registered) if registered.epoch == epoch => ErrorCode::None,
            Some(_) => ErrorCode::StaleBrokerEpoch,
            None => ErrorCode::BrokerIdNotRegistered,
        }
    }
}
