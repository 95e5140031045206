//! Passes the events of shards to the fetchers. There is one fetcher for each leader and own shard.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use varve_net::peers::Peers;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_runtime::{Executor, spawn};

use super::fetcher::Fetcher;
use super::fetcher_inbox::Inbox;
use super::isr_proposer::PendingProposals;
use crate::shard::{
    DurableProgress, FetchPosition, FollowerProgress, Partitions, ProposedIsr, ReplicaEvents,
};

/// Starts the fetchers of this broker and passes the events of its shards to them.
#[derive(Debug)]
pub struct ReplicaFetcherManager {
    peers: Peers,
    partitions: Partitions,
    /// Runs the fetchers that share a connection.
    workers: Arc<dyn Executor>,
    pending_proposals: Arc<PendingProposals>,
    /// Held for a lookup or a change.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Keyed by leader and own shard. A fetcher without partitions has no connection.
    fetchers: HashMap<(BrokerId, usize), Arc<Inbox>>,
    /// The leader from which each partition is fetched.
    leaders: HashMap<TopicIdPartition, BrokerId>,
}

impl ReplicaFetcherManager {
    /// Each fetcher runs on the thread of its shard. With QUIC, the fetchers run on the caller's executor. ISR
    /// proposals go to `pending_proposals`.
    pub fn new(
        peers: Peers,
        partitions: Partitions,

        pending_proposals: Arc<PendingProposals>,
    ) -> ReplicaFetcherManager {
        ReplicaFetcherManager {
            peers,
            partitions,
            workers: spawn::executor(),
            pending_proposals,
            state: Mutex::default(),
        }
    }

    fn inbox(&self, state: &mut State, leader: BrokerId, shard: usize) -> Arc<Inbox> {
        let inbox = state.fetchers.entry((leader, shard)).or_insert_with(|| {
            let inbox = Arc::new(Inbox::default());
            let dialer = Arc::clone(self.peers.dialer());
            let peers = self.peers.clone();
            let partitions = self.partitions.clone();
            let fetcher =
                Fetcher::new(dialer, peers, partitions, leader, shard, Arc::clone(&inbox));
            // A shared connection must not depend on the thread of one shard.
            let executor = match self.peers.dialer().shares_connections() {
                true => &self.workers,
                false => self.partitions.shard_executor(shard),
            };
            spawn::critical_on(&**executor, "fetcher", fetcher.run());
            inbox
        });
        Arc::clone(inbox)
    }
}

impl ReplicaEvents for ReplicaFetcherManager {
    fn on_follow(&self, shard: usize, positions: Vec<FetchPosition>) {
        let mut state = self.state.lock();
        for position in positions {
            let tp = position.partition;
            let leader = position.leader;
            let before = state.leaders.insert(tp, leader);
            if let Some(before) = before.filter(|before| *before != leader) {
                let inbox = self.inbox(&mut state, before, shard);
                inbox.add(|updates| updates.followed(tp, None));
            }
            let inbox = self.inbox(&mut state, leader, shard);
            inbox.add(|updates| updates.followed(tp, Some(position)));
        }
    }

    fn on_unfollow(&self, shard: usize, partitions: Vec<TopicIdPartition>) {
        let mut state = self.state.lock();
        for tp in partitions {
            if let Some(leader) = state.leaders.remove(&tp) {
                let inbox = self.inbox(&mut state, leader, shard);
                inbox.add(|updates| updates.followed(tp, None));
            }
        }
    }

    fn on_follower_durable(&self, shard: usize, progress: Vec<DurableProgress>) {
        let mut by_leader: BTreeMap<BrokerId, Vec<FollowerProgress>> = BTreeMap::new();
        for DurableProgress { leader, progress } in progress {
            by_leader.entry(leader).or_default().push(progress);
        }
        for (leader, progress) in by_leader {
            let inbox = self.inbox(&mut self.state.lock(), leader, shard);
            inbox.add(|updates| {
                updates.progress.extend(progress.into_iter().map(|one| (one.partition, one)));
            });
        }
    }

    fn on_isr_proposals(&self, proposals: Vec<ProposedIsr>) {
        self.pending_proposals.add(proposals);
    }
}
