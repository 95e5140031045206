//! Executes the effects that the shard of a stepped broker requests.

use varve_storage::{MaintenanceJob, SimDisk};

use super::super::coordinator_set::coordinator_now;
use super::super::options::Work;
use super::super::shard::{ShardEffect, SteppedShard, Token};
use super::super::wire::{Output, Packet};
use super::{Maintenance, SimulatedBroker};
use crate::shard::{Effect, Outcome};

impl SimulatedBroker {
    /// Executes the effects of the shard, and starts the next commit.
    pub(super) fn step_shard(&mut self) {
        let Some(shard) = self.shard.clone() else { return };
        self.follow_shard(&shard);
        let now_ms = self.now.monotonic_ms;
        let version = shard.version();
        for (connection, number, answer) in self.sessions.serve(&shard, now_ms) {
            self.outputs.push_back(Output::Send(connection, Packet::Fetched(number, answer)));
        }
        if shard.version() != version {
            // The shard has found corruption.
            self.follow_shard(&shard);
        }
        let (book, image) = (&self.addresses, &self.image);
        let addresses = |leader| book.all(image).remove(&leader).unwrap_or_default();
        let outputs = self.following.poll_outputs(self.epoch(), addresses, now_ms);
        self.outputs.extend(outputs);
    }

    fn follow_shard(&mut self, shard: &SteppedShard) {
        loop {
            if self.commit.is_none()
                && let Some(job) = shard.poll_commit()
            {
                self.commit = Some(job);
                self.outputs.push_back(Output::Work(Work::Commit));
            }
            let effects = shard.take_effects();
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                self.carry(effect);
            }
        }
    }

    /// Lets the coordinators continue. Returns whether they appended to the shard.
    pub(super) fn coordinate(&mut self) -> bool {
        let Some(shard) = self.shard.clone() else { return false };
        let now = coordinator_now(self.now);
        let (answers, has_appended) = self.coordinators.pump(&shard, &self.image, now);
        for (number, answer) in answers {
            self.outputs.push_back(Output::Coordinated(number, answer));
        }
        let (ended, has_appended_transactions) = self.transactions.pump(&shard, &self.image, now);
        for work in ended {
            self.end_transaction(work);
        }
        has_appended || has_appended_transactions
    }

    fn carry(&mut self, effect: ShardEffect) {
        match effect {
            Effect::Answer { to: Token::Client(number), outcome: Outcome::Appended(results) } => {
                let result = results.into_iter().next().expect("a request had one batch");
                let result = result.map(|answer| answer.base_offset);
                self.outputs.push_back(Output::Produced(number, result));
            }
            Effect::Answer {
                to: Token::Fetcher(leader, tps),
                outcome: Outcome::ReplicaAppended(results),
            } => {
                let now_ms = self.now.monotonic_ms;
                self.following.on_appended(leader, &tps, results, now_ms);
            }
            Effect::Answer {
                to: Token::Coordinator(partition, ids),
                outcome: Outcome::Appended(results),
            } => {
                self.coordinators.on_appended(partition, &ids, &results, coordinator_now(self.now));
            }
            Effect::Answer {
                to: Token::Transactions(partition, ids),
                outcome: Outcome::Appended(results),
            } => {
                self.transactions.on_appended(partition, &ids, &results, coordinator_now(self.now));
            }
            Effect::Answer { to: Token::Task(number), outcome: Outcome::Appended(results) } => {
                let result = results.into_iter().next().expect("a request had one batch");
                self.tasks.on_appended(number, result);
            }
            Effect::Answer {
                to: Token::Deleter(number),
                outcome: Outcome::RecordsDeleted(result),
            } => self.outputs.push_back(Output::Deleted(number, result)),
            Effect::Answer { .. }
            | Effect::HighWatermark { .. }
            | Effect::Configured { .. }
            | Effect::CorruptionFound
            | Effect::CorruptionRepaired => {}
            Effect::Opened { partition }
            | Effect::Closed { partition }
            | Effect::RoleChanged { partition }
            | Effect::Appended { partition }
            | Effect::LogStartAdvanced { partition } => self.sessions.mark(&partition),
            Effect::Follow(position) => self.following.on_follow(position),
            Effect::Unfollow { partition } => self.following.on_unfollow(&partition),
            Effect::FollowerDurable(progress) => self.following.on_durable(progress),
            Effect::ProposeIsr(proposal) => self.isr_proposer.add(proposal),
        }
    }

    pub(super) fn maintain(&mut self, shard: &SteppedShard) {
        for job in shard.poll_maintenance(self.metadata.clock()) {
            self.start_maintenance(job);
        }
    }

    pub(super) fn start_maintenance(&mut self, job: MaintenanceJob<SimDisk>) {
        let number = self.next_number;
        self.next_number += 1;
        self.maintenance.insert(number, Maintenance::Job(Box::new(job)));
        self.outputs.push_back(Output::Work(Work::Maintain(number)));
    }
}
