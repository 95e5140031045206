//! The members of a consumer group, and its invariants. Source: KIP-848, KIP-1251.
//!
//! - A partition has one holder. If two members read it, one of them was removed, and cannot commit.
//! - No partition has two holders in one epoch, and a member's epoch does not fall.
//! - A correct member is not fenced, whatever responses it has lost. The exception is a request that arrives after
//!   the member's next one. It can raise the epoch, and a heartbeat without partitions is then fenced.
//! - Nobody commits a partition with an epoch from before its assignment.
//! - After the faults, the members read all partitions in equal shares.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;
use varve_client::{AssignmentStrategy, ConfigResource, GroupProtocol, TopicId};
use varve_protocol::ErrorCode;
use varve_protocol::messages::consumer_group_heartbeat::ConsumerTopicPartitions;
use varve_protocol::messages::offset_commit::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use varve_protocol::messages::{ConsumerGroupHeartbeatRequest, OffsetCommitRequest};
use varve_test::simulation::Random;

use crate::world::link::{Link, Run, SECOND, repeat};

pub(super) const GROUP: &str = "readers";
pub(super) const TOPIC: &str = "read";
pub(super) const PARTITIONS: i32 = 7;
const MEMBERS: usize = 3;

type Partitions = BTreeSet<i32>;

/// What the raw members believe. Held for one response.
#[derive(Clone, Default)]
pub(super) struct Beliefs(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    reads: [Partitions; MEMBERS],
    /// Another member has received one of its partitions since it joined.
    is_overtaken: [bool; MEMBERS],
    /// By partition and epoch.
    holders: BTreeMap<(i32, i32), usize>,
}

impl Beliefs {
    pub(super) fn why_not_converged(&self) -> Option<String> {
        let reads = &self.0.lock().reads;
        let mut all: Vec<i32> = reads.iter().flatten().copied().collect();
        all.sort_unstable();
        let is_balanced =
            reads.iter().all(|it| it.len().wrapping_sub(PARTITIONS as usize / MEMBERS) <= 1);
        (!is_balanced || !all.into_iter().eq(0..PARTITIONS))
            .then(|| format!("the members read {reads:?}"))
    }
}

pub(super) async fn start(run: &Run, topic_id: TopicId, random: &mut Random) -> Beliefs {
    run.configure(
        ConfigResource::Group(GROUP.to_owned()),
        &[("consumer.session.timeout.ms", "6000")],
    )
    .await;
    let beliefs = Beliefs::default();
    for index in 0..MEMBERS {
        let (link, beliefs) = (Link::new(run, random), beliefs.clone());
        let (process, epoch, revoked, abandoned_in) = (0, 0, None, None);
        let member =
            Member { link, beliefs, index, topic_id, process, epoch, revoked, abandoned_in };
        run.spawn(member.run());
    }
    run.spawn(come_and_go(Link::new(run, random)));
    beliefs
}

/// A consumer of the client crate, with either protocol. So the group changes its type.
async fn come_and_go(mut link: Link) {
    let round_trip = Duration::from_millis([0, 0, 30, 300][link.random.index(4)]);
    let client = repeat(|| link.run.cluster.distant_client(round_trip).build()).await;
    let strategy =
        [AssignmentStrategy::Range, AssignmentStrategy::CooperativeSticky][link.random.index(2)];
    while !link.run.is_healed() {
        let protocol =
            if link.random.one_in(3) { GroupProtocol::Consumer } else { GroupProtocol::Classic };
        let consumer = client
            .consumer(GROUP)
            .subscribe([TOPIC])
            .group_protocol(protocol)
            .assignment_strategies([strategy]);
        let consumer = consumer.session_timeout(6 * SECOND).heartbeat_interval(SECOND / 2);
        if let Ok(mut consumer) = consumer.build().await {
            let ended =
                timeout(Duration::from_millis(link.random.below(6_000)), consumer.recv()).await;
            link.run.check(ended.is_err(), "a consumer reports no error", || format!("{ended:?}"));
            drop(consumer.close().await);
        }
        link.pause(3_000).await;
    }
}

struct Member {
    link: Link,
    beliefs: Beliefs,
    index: usize,
    topic_id: TopicId,
    /// Rises when it restarts.
    process: u64,
    /// 0 until it has joined.
    epoch: i32,
    /// A partition that it has given up, and its last epoch with it.
    revoked: Option<(i32, i32)>,
    /// The epoch of its last heartbeat without a response, which may still arrive.
    abandoned_in: Option<i32>,
}

impl Member {
    async fn run(mut self) {
        let mut is_confirmed = false;
        loop {
            self.link.pause(300).await;
            if self.link.slips(150) {
                self.link.pause(10_000).await;
            }
            if self.link.slips(40) {
                self.restart().await;
            }
            is_confirmed = self.send_heartbeat(is_confirmed && self.epoch > 0).await;
            if let Some((partition, epoch)) = self.revoked.take_if(|(_, epoch)| *epoch < self.epoch)
            {
                let is_accepted = self.commit(partition, epoch).await;
                self.link.run.check(!is_accepted, "no commit is older than the assignment", || {
                    format!("{partition} in epoch {epoch}")
                });
            }
        }
    }

    fn id(&self) -> String {
        format!("member-{}-{}", self.index, self.process)
    }

    fn reads(&self) -> Partitions {
        self.beliefs.0.lock().reads[self.index].clone()
    }

    fn forget_partitions(&mut self) {
        (self.epoch, self.revoked) = (0, None);
        let mut state = self.beliefs.0.lock();
        (state.reads[self.index], state.is_overtaken[self.index]) = Default::default();
    }

    /// Leaves, or crashes.
    async fn restart(&mut self) {
        self.forget_partitions();
        if !self.link.random.one_in(3) {
            let leave = ConsumerGroupHeartbeatRequest { member_epoch: -1, ..self.short_request() };
            self.link.call(self.link.run.cluster.coordinator_of(GROUP), 1, &leave).await;
        }
        (self.link.open, self.process) = (None, self.process + 1);
        self.abandoned_in = None;
        self.link.pause(3_000).await;
    }

    fn short_request(&self) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest {
            group_id: GROUP.to_owned(),
            member_id: self.id(),
            member_epoch: self.epoch,
            ..Default::default()
        }
    }

    /// Returns whether the coordinator has all that this member could report.
    async fn send_heartbeat(&mut self, is_short: bool) -> bool {
        let mut request = self.short_request();
        if !is_short {
            let owned = ConsumerTopicPartitions {
                topic_id: self.topic_id,
                partitions: self.reads().into_iter().collect(),
            };
            request.topic_partitions = Some(Vec::from_iter((self.epoch > 0).then_some(owned)));
            (request.subscribed_topic_names, request.rebalance_timeout_ms) =
                (Some(vec![TOPIC.to_owned()]), 5_000);
        }
        let Some(response) =
            self.link.call(self.link.run.cluster.coordinator_of(GROUP), 1, &request).await
        else {
            self.abandoned_in = Some(self.epoch);
            return false;
        };
        tracing::info!(member = self.id(), epoch = self.epoch, reads = ?self.reads(), ?response, "sent heartbeat");
        let (code, run) = (ErrorCode::from_code(response.error_code), self.link.run.clone());
        let what = || format!("{request:?}: {response:?}");
        match code {
            ErrorCode::None => {}
            ErrorCode::UnknownMemberId => self.forget_partitions(),
            // A classic group has no memory of the members that it had before.
            ErrorCode::GroupIdNotFound if self.epoch > 0 => self.forget_partitions(),
            // A late request to join fits every epoch.
            ErrorCode::FencedMemberEpoch
                if is_short && [Some(0), Some(self.epoch)].contains(&self.abandoned_in) =>
            {
                self.restart().await;
            }
            _ => {
                run.check(code.is_retriable(), "a correct member is not fenced", what);
                self.link.open = None;
            }
        }
        if code != ErrorCode::None {
            return false;
        }
        run.check(response.member_epoch >= self.epoch, "the epoch of a member does not fall", what);
        self.epoch = response.member_epoch;
        let Some(assignment) = response.assignment else { return true };
        let assigned: Partitions =
            assignment.topic_partitions.into_iter().flat_map(|it| it.partitions).collect();
        let has_changed = assigned != self.reads();
        if let Some(lost) = self.reads().difference(&assigned).next().copied() {
            self.link.pause(1_000).await;
            self.commit_before_revoking(lost).await;
            self.revoked = Some((lost, self.epoch));
        }
        self.adopt(assigned);
        !has_changed
    }

    async fn commit_before_revoking(&mut self, partition: i32) {
        let was_overtaken = self.beliefs.0.lock().is_overtaken[self.index];
        let is_member = self.commit(partition, self.epoch).await;
        let what =
            || format!("{} still read {partition}: {:?}", self.id(), self.beliefs.0.lock().reads);
        self.link.run.check(!(was_overtaken && is_member), "a partition has one holder", what);
    }

    fn adopt(&self, assigned: Partitions) {
        let state = &mut *self.beliefs.0.lock();
        for partition in &assigned {
            let holder = *state.holders.entry((*partition, self.epoch)).or_insert(self.index);
            let what = || {
                format!(
                    "members {holder} and {} had {partition} in epoch {}",
                    self.index, self.epoch
                )
            };
            self.link.run.check(
                holder == self.index,
                "a partition has one holder in each epoch",
                what,
            );
        }
        // A late response is no sign of a second holder: this member may have been removed since.
        let is_newest =
            |it: &&i32| state.holders.range((**it, self.epoch + 1)..(**it + 1, 0)).next().is_none();
        let gained: Partitions =
            assigned.difference(&state.reads[self.index]).filter(is_newest).copied().collect();
        for other in (0..MEMBERS).filter(|other| !state.reads[*other].is_disjoint(&gained)) {
            state.is_overtaken[other] = true;
        }
        state.reads[self.index] = assigned;
    }

    /// Returns whether the commit has succeeded.
    async fn commit(&mut self, partition_index: i32, epoch: i32) -> bool {
        let partitions =
            vec![OffsetCommitRequestPartition { partition_index, ..Default::default() }];
        let request = OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            member_id: self.id(),
            generation_id_or_member_epoch: epoch,
            topics: vec![OffsetCommitRequestTopic {
                name: TOPIC.to_owned(),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        };
        let response =
            self.link.call(self.link.run.cluster.coordinator_of(GROUP), 9, &request).await;
        response.is_some_and(|it| it.topics[0].partitions[0].error_code == 0)
    }
}
