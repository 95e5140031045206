//! The connections on which this broker passes produced batches on to their leaders.
//!
//! All clients share one connection to each leader, which opens with its first batch. The leader
//! responds in order, and only after replication. So users take turns, and no other requests use it.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use varve_budget::Owner;
use varve_net::peers::{Peers, PrivateLink};
use varve_protocol::messages::{ForwardRequest, ForwardResponse};
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::fair_semaphore::{FairSemaphore, Permit};
use varve_runtime::spawn;

/// The requests on one connection: of all users, and of one of them. A broker reads 64 ahead.
const REQUESTS_MAX: usize = 64;
const USER_REQUESTS_MAX: usize = 48;
/// A handshake with TLS needs four round trips, also between continents.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Relays {
    pub(crate) batches: RelayLinks,
    /// For the parts of split batches. A split blocks the connection on which its batch has arrived,
    /// so two brokers would otherwise wait for each other.
    pub(crate) parts: RelayLinks,
}

impl Relays {
    pub(crate) fn new(peers: &Peers) -> Self {
        let links = || RelayLinks { peers: peers.clone(), open: Arc::default() };
        Self { batches: links(), parts: links() }
    }
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RelayLinks {
    peers: Peers,
    /// Held for one lookup or change.
    open: Arc<Mutex<BTreeMap<BrokerId, Arc<RelayLink>>>>,
}

#[derive(Debug)]
struct RelayLink {
    link: PrivateLink,
    turns: FairSemaphore,
}

/// The response to a request that was sent. `None` if the outcome is unknown.
pub(crate) type SentRequest = Pin<Box<dyn Future<Output = Option<ForwardResponse>> + Send + Sync>>;

impl RelayLinks {
    /// Sends a request at once, if the connection is open and has room. `None` if it is not sent.
    pub(crate) fn try_send(
        &self,
        leader: BrokerId,
        owner: &Owner,
        request: &ForwardRequest,
        timeout: Duration,
    ) -> Option<SentRequest> {
        let relay = Arc::clone(self.open.lock().get(&leader)?);
        let turn = relay.turns.try_acquire(owner)?;
        self.start(relay, turn, request, timeout)
    }

    /// Like [`Self::try_send`], but waits for a turn and for the connection.
    pub(crate) async fn send(
        &self,
        leader: BrokerId,
        owner: &Owner,
        request: &ForwardRequest,
        timeout: Duration,
    ) -> Option<SentRequest> {
        let relay = self.link(leader)?;
        let turn = tokio::time::timeout(timeout, relay.turns.acquire(owner)).await.ok()?;
        if !relay.link.connects(CONNECT_TIMEOUT).await {
            self.close(&relay);
            return None;
        }
        self.start(relay, turn, request, timeout)
    }

    /// The turn ends with the response, even if the client's earlier requests keep that waiting.
    fn start(
        &self,
        relay: Arc<RelayLink>,
        turn: Permit,
        request: &ForwardRequest,
        timeout: Duration,
    ) -> Option<SentRequest> {
        let responded = relay.link.start(request)?;
        let links = self.clone();
        let task = spawn::started(async move {
            let response = tokio::time::timeout(timeout, responded).await.ok().and_then(Result::ok);
            if response.is_none() {
                links.close(&relay);
            }
            drop(relay);
            drop(turn);
            response
        });
        Some(Box::pin(async move { task.await.flatten() }))
    }

    /// `None` while the leader is not connected.
    fn link(&self, leader: BrokerId) -> Option<Arc<RelayLink>> {
        let mut open = self.open.lock();
        open.retain(|broker, _| self.peers.is_connected(*broker));
        if let Some(known) = open.get(&leader) {
            return Some(Arc::clone(known));
        }
        let link = self.peers.private_link(leader)?;
        let turns = FairSemaphore::with_owner_limit(REQUESTS_MAX, USER_REQUESTS_MAX);
        Some(Arc::clone(open.entry(leader).or_insert(Arc::new(RelayLink { link, turns }))))
    }

    /// The next request opens a new connection, to the leader's current address.
    fn close(&self, failed: &Arc<RelayLink>) {
        self.open.lock().retain(|_, relay| !Arc::ptr_eq(relay, failed));
    }
}
