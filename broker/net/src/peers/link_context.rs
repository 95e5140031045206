//! The state that all connections to other brokers share.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::watch;
use varve_config::Voter;
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::memory::MemoryBudget;
use varve_runtime::metrics::Counter;

use super::hello::HelloError;
use super::host::PeerHost;
use super::identity::{Lane, LocalIdentity, LogExtent};
use crate::listener::ServerLimits;

/// The state that all connections share.
#[derive(Debug)]
pub struct LinkContext {
    pub(super) identity: LocalIdentity,
    pub(super) host: Arc<dyn PeerHost>,
    pub(super) budget: MemoryBudget,
    pub(super) control_budget: MemoryBudget,
    pub(super) limits: ServerLimits,
    pub(super) sent: Counter,
    pub(super) received: Counter,
    /// The voters in the configuration file.
    pub(super) voters: Vec<Voter>,
    pub(super) stop: watch::Sender<bool>,
    /// The last rejection by or of each peer. Guarded for a lookup.
    pub(super) rejections: Mutex<BTreeMap<BrokerId, HelloError>>,
    /// The cluster id that another broker reported.
    pub(super) cluster: OnceLock<String>,
}

impl LinkContext {
    /// Whether this broker knows its cluster, or is one of the voters that create it.
    pub(super) fn has_cluster_id(&self) -> bool {
        let own = self.identity.broker.0;
        self.cluster.get().is_some()
            || self.voters.iter().any(|voter| voter.id == own)
            || !self.host.image().cluster_id().is_empty()
    }

    /// Another broker has passed the checks of its hello.
    pub(super) fn on_hello(&self, peer: BrokerId, lane: Lane, cluster: &str, log: LogExtent) {
        if lane != Lane::Control {
            return;
        }
        if log.commit > 0 && !cluster.is_empty() {
            // All accepted brokers report the same id.
            let _ = self.cluster.set(cluster.to_owned());
        }
        self.host.on_peer_log(peer, log);
    }

    /// The result of a connection attempt.
    pub(super) fn on_connect_result(&self, peer: BrokerId, rejected: Option<&HelloError>) {
        let mut rejections = self.rejections.lock();
        match rejected {
            Some(rejected) => drop(rejections.insert(peer, rejected.clone())),
            None => drop(rejections.remove(&peer)),
        }
    }

    /// The budget for the responses on a lane.
    pub fn budget(&self, lane: Lane) -> &MemoryBudget {
        if lane.uses_control_budget() { &self.control_budget } else { &self.budget }
    }

    pub fn limits(&self) -> &ServerLimits {
        &self.limits
    }

    pub fn sent(&self) -> &Counter {
        &self.sent
    }

    pub fn received(&self) -> &Counter {
        &self.received
    }

    pub fn stopped(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }
}
