//! Two brokers' links and listeners on loopback, without the brokers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use varve_config::{MemoryConfig, Voter};
use varve_metadata::BrokerImage;
use varve_metadata::MetadataImage;
use varve_metadata::record::{ClusterIdRecord, MetadataRecord};
use varve_net::listener::{self, FrameReader, Outgoing as _, ServerLimits};
use varve_net::peers::*;
use varve_protocol::messages::{
    ForwardRequest, PeerHelloRequest, PingRequest, QuorumMessagesRequest, ReplicaFetchRequest,
};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, DirectoryId, IncarnationId};
use varve_protocol::wire::{Request, RequestHeader, encode_request};
use varve_runtime::memory::{Memory, MemoryBudget};
use varve_runtime::metrics::{Counter, Metrics};
use varve_runtime::spawn;

use crate::membership::incoming::StartedParts;
use crate::membership::service::InternalService;

const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A stub of a broker with real connections.
#[derive(Debug)]
struct Host {
    image: Mutex<Arc<MetadataImage>>,
    log: Mutex<LogExtent>,
    seen: watch::Sender<Seen>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Seen {
    lost: Vec<i32>,
    messages: Vec<Bytes>,
}

impl Host {
    fn new(cluster_id: &str) -> Arc<Host> {
        let mut image = MetadataImage::default();
        if !cluster_id.is_empty() {
            let record = ClusterIdRecord { id: cluster_id.to_owned() }.into();
            image.apply_all(&[record]).unwrap();
        }
        let image = Mutex::new(Arc::new(image));
        Arc::new(Host { image, log: Mutex::default(), seen: watch::Sender::default() })
    }

    fn found(&self, cluster_id: &str) {
        let mut image = MetadataImage::default();
        image.apply_all(&[ClusterIdRecord { id: cluster_id.to_owned() }.into()]).unwrap();
        *self.image.lock() = Arc::new(image);
        *self.log.lock() = LogExtent { last: 1, commit: 1, ..LogExtent::default() };
    }

    async fn until(&self, reached: impl FnMut(&Seen) -> bool) {
        let mut seen = self.seen.subscribe();
        tokio::time::timeout(TEST_TIMEOUT, seen.wait_for(reached)).await.unwrap().unwrap();
    }
}

impl PeerHost for Host {
    fn image(&self) -> Arc<MetadataImage> {
        Arc::clone(&self.image.lock())
    }

    fn log(&self) -> LogExtent {
        self.log.lock().clone()
    }

    fn on_peer_lost(&self, broker: BrokerId, _: IncarnationId) {
        self.seen.send_modify(|seen| seen.lost.push(broker.0));
    }

    fn on_quorum_messages(&self, _: BrokerId, messages: Vec<Bytes>) {
        self.seen.send_modify(|seen| seen.messages.extend(messages));
    }
}

fn identity(broker: i32) -> LocalIdentity {
    LocalIdentity {
        broker: BrokerId(broker),
        incarnation: IncarnationId(broker as u128 + 100),
        directory_id: DirectoryId(broker as u128 + 200),
        cluster_id: None,
        address: String::new(),
    }
}

/// An empty metadata log of a new cluster with two voters.
fn new_log() -> LogExtent {
    LogExtent { first_voters: vec![BrokerId(1), BrokerId(2)], ..LogExtent::default() }
}

fn limits() -> ServerLimits {
    ServerLimits::BETWEEN_BROKERS
}

/// The internal listener of a broker; it ends when the sender is dropped.
async fn listen(broker: i32, host: &Arc<Host>) -> (SocketAddr, oneshot::Sender<()>) {
    listen_with(broker, host, Memory::new(&MemoryConfig::default())).await
}

async fn listen_with(
    broker: i32,
    host: &Arc<Host>,
    memory: Memory,
) -> (SocketAddr, oneshot::Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (starting, started) = watch::channel(None);
    let parts = StartedParts { partitions: watch::channel(None).1, broker: started };
    let service = InternalService::new(identity(broker), Arc::clone(host) as _, parts);
    let (stop, stopped) = oneshot::channel::<()>();
    let shutdown = async {
        drop(stopped.await);
        drop(starting);
    };
    let metrics = Arc::new(Metrics::new());
    spawn::noncritical("test", async move {
        listener::serve(
            listener::Listener::new(Box::new(listener)),
            service,
            listener::ServeOptions::between_brokers(&memory, &metrics, 64),
            shutdown,
        )
        .await
        .unwrap();
    });
    (address, stop)
}

/// The links of broker 1 to broker 2 at `address`.
fn links(host: &Arc<Host>, address: SocketAddr) -> Peers {
    let voters = [(1, "127.0.0.1:1".to_owned()), (2, address.to_string())];
    links_to(host, voters.map(|(id, address)| Voter { id, address }).into())
}

fn links_to(host: &Arc<Host>, voters: Vec<Voter>) -> Peers {
    let options = PeersOptions {
        identity: identity(1),
        transport: Default::default(),
        voters,
        limits: limits(),
        memory: MemoryBudget::new(64 << 20),
        addresses: Default::default(),
    };
    Peers::start(options, Arc::clone(host) as _)
}

async fn until(is_reached: impl Fn() -> bool) {
    let reached = async {
        while !is_reached() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, reached).await.unwrap();
}

#[tokio::test]
async fn quorum_messages_arrive_in_order() {
    let ours = Host::new("");
    let theirs = Host::new("cluster");
    let (address, _listening) = listen(2, &theirs).await;
    let peers = links(&ours, address);
    until(|| peers.is_connected(BrokerId(2))).await;
    let messages: Vec<Bytes> = (0..100_u8).map(|number| Bytes::from(vec![number; 9])).collect();
    for chunk in messages.chunks(3) {
        peers.send_quorum(BrokerId(2), chunk.to_vec());
    }
    // There is no such broker, so the messages are dropped.
    peers.send_quorum(BrokerId(7), messages.clone());
    theirs.until(|seen| seen.messages == messages).await;
    peers.stop();
}

/// Regression: requests to a deposed leader filled the budget, so it never received the metadata
/// that would have ended them.
#[tokio::test]
async fn quorum_messages_and_pings_do_not_wait_for_the_replication_budget() {
    let fill = |budget: &MemoryBudget| budget.try_take(budget.bytes_max()).unwrap();
    let memory = Memory::new(&MemoryConfig::default());
    let _requests = fill(&memory.replication);
    let theirs = Host::new("cluster");
    let (address, _listening) = listen_with(2, &theirs, memory).await;
    let peers = links(&Host::new(""), address);
    let _responses = fill(peers.dialer().shared.budget(Lane::Fetch));
    until(|| peers.is_connected(BrokerId(2))).await;
    // A snapshot can be larger than the budget of its lane.
    let size = usize::try_from(Lane::CONTROL_BYTES_MAX).unwrap() + 1;
    let messages = vec![Bytes::from(vec![0; size])];
    peers.send_quorum(BrokerId(2), messages.clone());
    theirs.until(|seen| seen.messages == messages).await;
    assert!(peers.ping(BrokerId(2), TEST_TIMEOUT).await);
    peers.stop();
}

#[tokio::test]
async fn a_stopped_peer_is_reported_lost_once_and_reconnects() {
    let ours = Host::new("cluster");
    let theirs = Host::new("cluster");
    let (address, listening) = listen(2, &theirs).await;
    let peers = links(&ours, address);
    until(|| peers.is_connected(BrokerId(2))).await;
    drop(listening);
    ours.until(|seen| seen.lost == [2]).await;
    let request = ForwardRequest::default();
    let timeout = Duration::from_millis(50);
    let failed = peers.request(BrokerId(2), &request, timeout).await;
    assert_eq!(failed.unwrap_err(), PeerError::TimedOut(BrokerId(2), timeout));
    let unknown = peers.request(BrokerId(9), &request, TEST_TIMEOUT).await;
    assert_eq!(unknown.unwrap_err(), PeerError::Unknown(BrokerId(9)));
    let listener = TcpListener::bind(address).await.unwrap();
    drop(listener.accept().await.unwrap());
    assert_eq!(ours.seen.borrow().lost, [2]);
}

/// A non-voter can connect before the voters have created the cluster. The hello then contains no
/// cluster ID, and each connection has only one hello. The non-voter reconnects until a hello
/// contains the ID.
#[tokio::test]
async fn a_non_voter_discovers_a_cluster_created_later() {
    let ours = Host::new("");
    let theirs = Host::new("");
    let (address, _listening) = listen(2, &theirs).await;
    let peers = links_to(&ours, vec![Voter { id: 2, address: address.to_string() }]);
    until(|| peers.is_connected(BrokerId(2))).await;
    assert_eq!(peers.reported_cluster_id(), None);
    theirs.found("cluster");
    until(|| peers.reported_cluster_id().is_some()).await;
    assert_eq!(peers.reported_cluster_id(), Some("cluster"));
    peers.stop();
}

#[tokio::test]
async fn another_cluster_is_rejected_by_both() {
    let ours = Host::new("one");
    let theirs = Host::new("two");
    let (address, _listening) = listen(2, &theirs).await;
    let peers = links_to(&ours, Vec::new());
    let rejected = rejection_at(&peers, address).await;
    assert!(rejected.contains("broker 1 belongs to cluster one"), "{rejected}");
}

async fn rejection_at(peers: &Peers, address: SocketAddr) -> String {
    let mut rejection = String::new();
    let on_failed = |failed: FailedDial<'_>| {
        assert!(!failed.error.is_refused());
        rejection = failed.error.to_string();
    };
    let addresses = [address.to_string()];
    assert!(peers.dialer().dial(BrokerId(2), &addresses, Lane::Control, on_failed).await.is_none());
    rejection
}

#[tokio::test]
async fn an_address_of_another_broker_is_reported() {
    let host = Host::new("one");
    let (address, _listening) = listen(3, &host).await;
    let peers = links(&host, address);
    let message = rejection_at(&peers, address).await;
    assert!(message.contains("the address of broker 2 leads to broker 3"), "{message}");
}

#[track_caller]
fn check_hello(change: impl FnOnce(&mut PeerHelloRequest), expected: &str) {
    let host = Host::new("one");
    let mut hello = identity(1).hello(&host.image(), &new_log(), Lane::Fetch);
    change(&mut hello);
    let rejected = identity(2).check_hello(&host.image(), &new_log(), &hello).unwrap_err();
    assert!(rejected.to_string().contains(expected), "{rejected}");
}

#[test]
fn a_hello_is_accepted_only_from_other_brokers_of_the_cluster() {
    let host = Host::new("one");
    let hello = identity(1).hello(&host.image(), &new_log(), Lane::Fetch);
    let peer = identity(2).check_hello(&host.image(), &new_log(), &hello).unwrap();
    assert_eq!((peer.broker, peer.lane, peer.epoch), (BrokerId(1), Lane::Fetch, None));
    check_hello(|hello| hello.cluster_id = "two".to_owned(), "belongs to cluster two");
    check_hello(|hello| hello.broker_id = 2, "two processes have the same node.id 2");
    check_hello(
        |hello| hello.directory_id = DirectoryId(202),
        "a copy of broker 2's data directory",
    );
    check_hello(|hello| hello.broker_id = -1, "invalid broker handshake");
    check_hello(
        |hello| hello.first_voters = vec![1, 3],
        "has the voters [1, 3], but this broker has [1, 2]",
    );
    check_hello(|hello| hello.lane = 9, "connection type 9");
}

/// An empty broker adopted the voters of a hello, and panicked on a negative ID.
#[test]
fn a_hello_with_a_negative_voter_is_rejected() {
    check_hello(
        |hello| {
            hello.log_commit = 9;
            hello.first_voters = vec![-1];
        },
        "invalid voter -1",
    );
}

/// A broker that joins an existing cluster adopts its voters, whatever its own file contains.
#[test]
fn a_newcomer_may_name_other_voters() {
    let host = Host::new("one");
    let log = LogExtent { last: 9, commit: 9, ..new_log() };
    let mut hello = identity(1).hello(&host.image(), &new_log(), Lane::Control);
    hello.first_voters = vec![1, 3];
    assert!(identity(2).check_hello(&host.image(), &log, &hello).is_ok());
}

/// If a broker has registered again, the old epoch belongs to an earlier process or a copy.
#[test]
fn a_stale_epoch_is_rejected() {
    let mut image = MetadataImage::default();
    let registered = BrokerImage {
        id: BrokerId(1),
        incarnation: identity(1).incarnation,
        epoch: BrokerEpoch(5),
        directory: DirectoryId(201),
        replaced_directories: vec![DirectoryId(9)],
        ..BrokerImage::default()
    };
    image.apply_all(&[MetadataRecord::RegisterBroker(registered)]).unwrap();
    let mut hello = identity(1).hello(&image, &new_log(), Lane::Control);
    assert!(identity(2).check_hello(&image, &new_log(), &hello).is_ok());
    hello.epoch = Some(BrokerEpoch(4));
    let rejected = identity(2).check_hello(&image, &new_log(), &hello).unwrap_err();
    assert!(rejected.to_string().contains("the stale broker epoch 4, the current one is 5"));
    // Without a leader, the epoch in this broker's metadata may be one that the cluster has lost.
    let leaderless = LogExtent { is_leaderless: true, ..new_log() };
    assert!(identity(2).check_hello(&image, &leaderless, &hello).is_ok());
    hello.directory_id = DirectoryId(9);
    assert!(identity(2).check_hello(&image, &leaderless, &hello).is_err(), "it was replaced");
}

/// Writes raw requests. Returns whether the listener responded to the last one.
async fn has_response<R: Request>(hello: Option<PeerHelloRequest>, request: &R) -> bool {
    let host = Host::new("one");
    let (address, _listening) = listen(2, &host).await;
    let stream = TcpStream::connect(address).await.unwrap();
    let budget = MemoryBudget::new(1 << 20);
    let counter = Counter::default();
    let mut reader = FrameReader::new(&stream, &budget, &limits(), &counter);
    if let Some(hello) = hello {
        (&stream).send(&PeerVersions::default().encode(7, &hello).unwrap(), &|_| ()).await.unwrap();
        let (id, response) = PeerVersions::default()
            .decode::<PeerHelloRequest>(reader.next().await.unwrap().bytes)
            .unwrap();
        assert_eq!((id, response.error_code), (7, 0));
    }
    let api_key = R::API.code();
    let api_version = *R::API.broker_versions().end();
    let header = RequestHeader { api_key, api_version, correlation_id: 8, client_id: None };
    (&stream).send(&encode_request(&header, request).unwrap(), &|_| ()).await.unwrap();
    reader.next().await.is_ok()
}

#[tokio::test]
async fn requests_need_a_hello_and_the_senders_own_id() {
    let hello = identity(1).hello(&Host::new("one").image(), &new_log(), Lane::Control);
    assert!(!has_response(None, &ReplicaFetchRequest::default()).await);
    assert!(!has_response(Some(hello.clone()), &hello).await);
    let forged = QuorumMessagesRequest { from: 3, messages: Vec::new() };
    assert!(!has_response(Some(hello.clone()), &forged).await);
    // The listener reads no requests of a broker that is not registered.
    assert!(has_response(Some(hello), &ReplicaFetchRequest::default()).await);
}

/// The internal listener does not serve client requests, so its port exposes no data to clients.
#[tokio::test]
async fn clients_requests_are_rejected() {
    let hello = identity(1).hello(&Host::new("one").image(), &new_log(), Lane::Control);
    let request = varve_protocol::messages::MetadataRequest::default();
    assert!(!has_response(Some(hello), &request).await);
}

#[test]
fn lanes_have_numbers() {
    let lanes: Vec<_> = (-1..9).filter_map(Lane::from_code).map(Lane::code).collect();
    assert_eq!(lanes, Vec::from_iter(0..8));
}

/// Regression: the first copy of a repeated request could undo a later change.
#[tokio::test]
async fn a_request_is_not_forwarded_on_an_older_connection() {
    assert!(second_ends_first([Lane::Forward, Lane::Forward]).await);
}

/// Regression: the request of one console user closed the connection of another one.
#[tokio::test]
async fn a_private_connection_replaces_no_other_one() {
    let ends = tokio::join!(
        second_ends_first([Lane::Private, Lane::Private]),
        second_ends_first([Lane::Private, Lane::Forward]),
        second_ends_first([Lane::Forward, Lane::Private]),
    );
    assert_eq!(ends, (false, false, false));
}

/// Regression: a replaced broker that was no voter sent no quorum messages, and never exited.
#[tokio::test]
async fn a_successor_ends_every_connection_of_the_replaced_process() {
    let host = Host::new("one");
    let (address, _listening) = listen(2, &host).await;
    let budget = MemoryBudget::new(1 << 20);
    let counter = Counter::default();
    let mut stream = &TcpStream::connect(address).await.unwrap();
    let mut reader = FrameReader::new(stream, &budget, &limits(), &counter);
    let hello = identity(1).hello(&host.image(), &new_log(), Lane::Pings);
    let versions = PeerVersions::default();
    stream.send(&versions.encode(7, &hello).unwrap(), &|_| ()).await.unwrap();
    reader.next().await.unwrap();
    let header = RequestHeader {
        api_key: PingRequest::API.code(),
        api_version: 0,
        correlation_id: 8,
        client_id: None,
    };
    let ping = encode_request(&header, &PingRequest {}).unwrap();
    stream.send(&ping, &|_| ()).await.unwrap();
    reader.next().await.unwrap();

    let successor = BrokerImage {
        id: BrokerId(1),
        epoch: BrokerEpoch(5),
        unfenced_epoch: Some(BrokerEpoch(5)),
        replaced_directories: vec![identity(1).directory_id],
        ..BrokerImage::default()
    };
    Arc::make_mut(&mut host.image.lock())
        .apply_all(&[MetadataRecord::RegisterBroker(successor)])
        .unwrap();
    stream.send(&ping, &|_| ()).await.unwrap();
    assert!(reader.next().await.is_err());
}

/// Opens two connections. Returns whether a forwarded request closes the first one.
async fn second_ends_first(lanes: [Lane; 2]) -> bool {
    let host = Host::new("one");
    let LocalIdentity { broker: id, incarnation, directory_id: directory, .. } = identity(1);
    let registered =
        BrokerImage { id, incarnation, directory, epoch: BrokerEpoch(5), ..BrokerImage::default() };
    Arc::make_mut(&mut host.image.lock())
        .apply_all(&[MetadataRecord::RegisterBroker(registered)])
        .unwrap();
    let (address, _listening) = listen(2, &host).await;
    let budget = MemoryBudget::new(1 << 20);
    let counter = Counter::default();
    let versions = PeerVersions::default();
    let streams =
        [TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap()];
    let mut readers =
        streams.each_ref().map(|stream| FrameReader::new(stream, &budget, &limits(), &counter));
    for ((mut stream, reader), lane) in streams.iter().zip(&mut readers).zip(lanes) {
        let hello = identity(1).hello(&host.image(), &new_log(), lane);
        stream.send(&versions.encode(7, &hello).unwrap(), &|_| ()).await.unwrap();
        let (_, response) =
            versions.decode::<PeerHelloRequest>(reader.next().await.unwrap().bytes).unwrap();
        assert_eq!(response.error_code, 0);
    }
    let header = RequestHeader {
        api_key: ForwardRequest::API.code(),
        api_version: 0,
        correlation_id: 8,
        client_id: None,
    };
    (&streams[0])
        .send(&encode_request(&header, &ForwardRequest::default()).unwrap(), &|_| ())
        .await
        .unwrap();
    // An accepted request would wait five seconds for the start of the broker.
    matches!(tokio::time::timeout(Duration::from_secs(2), readers[0].next()).await, Ok(Err(_)))
}
