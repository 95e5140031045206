//! Passes the events of shards to the fetchers. There is one fetcher for each leader and own shard.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use varve_net::peers::Peers;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_runtime::{Executor, spawn};

use super::copies::CopyFetcher;
use super::fetcher::Fetcher;
use super::fetcher_inbox::Inbox;
use super::isr_proposer::PendingProposals;
use crate::shard::{FollowerProgress, Partitions, PeerEvent, ReplicaEvents};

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
    /// Keyed by the broker that they ask.
    copy_fetchers: HashMap<BrokerId, Arc<CopyFetcher>>,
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
    fn on_events(&self, shard: usize, events: Vec<(TopicIdPartition, PeerEvent)>) {
        let state = &mut *self.state.lock();
        // A fetcher on another thread wakes only once for all of them.
        let mut progress: BTreeMap<BrokerId, Vec<_>> = BTreeMap::new();
        for (partition, event) in events {
            match event {
                PeerEvent::Follow(leader, position) => {
                    let before = state.leaders.insert(partition, leader);
                    assert_eq!(before, None, "a replica follows one leader at a time");
                    self.inbox(state, leader, shard)
                        .add(|updates| updates.followed(partition, Some(position)));
                }
                PeerEvent::Unfollow => {
                    if let Some(leader) = state.leaders.remove(&partition) {
                        self.inbox(state, leader, shard)
                            .add(|updates| updates.followed(partition, None));
                    }
                }
                PeerEvent::Progress(leader, report) => progress
                    .entry(leader)
                    .or_default()
                    .push((partition, FollowerProgress { partition, report })),
                PeerEvent::Proposal(proposal) => self.pending_proposals.add(partition, proposal),
                PeerEvent::LogReport(epoch, report) => {
                    self.pending_proposals.add_report(partition, epoch, &report)
                }
                PeerEvent::FetchCopies(request) => {
                    let start = || {
                        CopyFetcher::start(
                            request.source,
                            &self.peers,
                            &self.partitions,
                            &*self.workers,
                        )
                    };
                    state
                        .copy_fetchers
                        .entry(request.source)
                        .or_insert_with(start)
                        .add(partition, request.offset);
                }
            }
        }
        for (leader, progress) in progress {
            self.inbox(state, leader, shard).add(|updates| updates.progress.extend(progress));
        }
    }
}
