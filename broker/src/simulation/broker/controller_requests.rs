//! Requests of a stepped broker to the controller.

use varve_protocol::messages::BrokerHeartbeatRequest;

use super::super::membership::Phase;
use super::super::wire::{Output, Packet};
use super::SimulatedBroker;
use super::pending_call::CallFor;
use crate::cluster::decide;
use crate::cluster::registration_request;
use crate::shard::{Command, ProposedIsr};

impl SimulatedBroker {
    /// Sends the requests that are due.
    pub(super) fn ask(&mut self) {
        let now_ms = self.now.monotonic_ms;
        let number = self.next_number;
        let has_cluster_id = self.has_cluster_id();
        if !has_cluster_id && !self.is_voter() {
            for connection in self.links.redial(now_ms) {
                self.outputs.push_back(Output::Close(connection));
            }
        }
        // A registration of an earlier run may arrive late and replace this one. Then register
        // again.
        let is_registered = self.phase != Phase::Joining && self.epoch() >= 0;
        if !is_registered && has_cluster_id && self.register.is_due(number, now_ms) {
            let request = registration_request(&self.registration, &self.cluster_id());
            if !self.ask_controller(Packet::Register(number, request)) {
                self.register.on_unasked(now_ms);
            }
        }
        let number = self.next_number;
        if self.phase == Phase::Serving && self.heartbeats.is_due(number, now_ms) {
            let request = BrokerHeartbeatRequest {
                broker_id: self.options.id.0,
                broker_epoch: self.epoch(),
                current_metadata_offset: i64::try_from(self.metadata.applied_index())
                    .unwrap_or(i64::MAX),
                wall_ms: self.now.wall.0,
                ..BrokerHeartbeatRequest::default()
            };
            if !self.ask_controller(Packet::Heartbeat(number, request)) {
                self.heartbeats.on_unasked(now_ms);
            }
        }
        let Some(shard) = self.shard.clone() else { return };
        let number = self.next_number;
        let registration = (self.options.id, self.epoch());
        let image = &self.image;
        let is_over = |proposal: &ProposedIsr| {
            let name = &proposal.partition;
            let partition = image.partition(name);
            partition.is_some_and(|it| proposal.is_before(it.leader_epoch, it.partition_epoch))
                || shard.with(|core| core.role(name).is_none())
        };
        let (request, answers) = self.isr_proposer.ask(number, registration, is_over, now_ms);
        if !answers.is_empty() {
            shard.command(Command::IsrResponses { answers });
        }
        if let Some(request) = request
            && !self.ask_controller(Packet::AlterPartition(number, request))
        {
            self.isr_proposer.on_unasked(now_ms);
        }
    }

    /// Sends a request to the controller. Returns whether there is a broker to send it to.
    fn ask_controller(&mut self, packet: Packet) -> bool {
        // A broker that registers may not know the controller. It then sends the request to any
        // other broker, which responds whether it is the controller.
        let anybody = || match &packet {
            Packet::Register(number, _) => self.links.any(*number),
            _ => None,
        };
        let Some(controller) = self.metadata.controller().or_else(anybody) else { return false };
        self.next_number += 1;
        if controller == self.options.id {
            let (metadata, now_ms) = (self.metadata.clone(), self.now.monotonic_ms);
            match packet {
                Packet::Register(number, request) => self.call(CallFor::Itself, async move {
                    Packet::Registered(number, decide::register(&metadata, request).await)
                }),
                Packet::Heartbeat(number, request) => self.call(CallFor::Itself, async move {
                    Packet::HeartbeatResponse(
                        number,
                        decide::heartbeat(&metadata, &request, now_ms).await,
                    )
                }),
                Packet::AlterPartition(number, request) => {
                    self.call(CallFor::Itself, async move {
                        Packet::Altered(number, decide::alter_partition(&metadata, request).await)
                    });
                }
                other => unreachable!("{} is not a request", other.name()),
            }
            return true;
        }
        let Some(connection) = self.links.to(controller) else { return false };
        self.outputs.push_back(Output::Send(connection, packet));
        true
    }
}
