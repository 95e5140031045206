//! Clients cannot pretend to be brokers. On the client listener, this covers every request that
//! brokers of Kafka or varve send, in every version. On the internal listener, it covers
//! connections from unknown processes. Each attempt fails with Kafka's error, or with a closed
//! connection and one line in the log, and changes nothing.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use varve_harness::batches::batch_of;
use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::connection::{
    Connection, PRODUCE_VERSION, PartitionState, produce_request, request_frame,
};
use varve_protocol::ErrorCode;
use varve_protocol::messages::alter_partition::{
    AlterPartitionData, AlterPartitionTopic, BrokerState,
};
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic, ReplicaState};
use varve_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use varve_protocol::messages::offset_for_leader_epoch::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use varve_protocol::messages::replica_fetch::ReplicaFetchPartition;
use varve_protocol::messages::replica_progress::PartitionProgress;
use varve_protocol::messages::write_txn_markers::WritableTxnMarker;
use varve_protocol::messages::{
    AddPartitionsToTxnRequest, AllocateProducerIdsRequest, AlterPartitionRequest,
    BrokerHeartbeatRequest, BrokerRegistrationRequest, FetchCopiesRequest, FetchRequest,
    ForwardRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest, PeerHelloRequest,
    PeerHelloResponse, ProduceRequest, QuorumMessagesRequest, ReplicaFetchRequest,
    ReplicaProgressRequest, ReportLogsRequest, StepDownRequest, WriteTxnMarkersRequest,
};
use varve_protocol::vocabulary::{BrokerEpoch, IncarnationId, TopicId};
use varve_protocol::wire::{ApiKey, Request};

use crate::cluster::create;

const TOPIC: &str = "forged";
/// This requires more in-sync replicas than exist, so only a forged request could advance the high
/// watermark.
const CONFIGS: [(&str, &str); 1] = [("min.insync.replicas", "3")];
const REJECTED: i16 = 31;
/// How long a connection to the internal listener may take to send its hello.
const HELLO_MAX: Duration = Duration::from_secs(5);

/// Kafka's requests between brokers and controllers that varve does not implement.
const UNKNOWN: [(&str, i16, i16); 14] = [
    ("LeaderAndIsr", 4, 7),
    ("StopReplica", 5, 4),
    ("UpdateMetadata", 6, 8),
    ("ControlledShutdown", 7, 3),
    ("Vote", 52, 2),
    ("BeginQuorumEpoch", 53, 1),
    ("EndQuorumEpoch", 54, 1),
    ("Envelope", 58, 0),
    ("FetchSnapshot", 59, 1),
    ("ControllerRegistration", 70, 0),
    ("AssignReplicasToDirs", 73, 0),
    ("UpdateRaftVoter", 82, 0),
    ("InitializeShareGroupState", 83, 0),
    ("no API at all", 32_000, 0),
];

/// A cluster with a topic on all three brokers. Broker 2 or 3 is dead, and the leader has a record
/// that only the dead one lacks.
struct Scene {
    cluster: Cluster,
    leader: i32,
    /// The broker that the forged requests claim to come from.
    dead: i32,
    state: PartitionState,
    topic_id: TopicId,
    /// The end of the leader's log. The high watermark is 0.
    log_end: i64,
}

impl Scene {
    fn set() -> Scene {
        let settings = [("limits.request_transfer_ms", "2000")];
        let mut cluster = Cluster::temporary(3, &settings);
        create(&cluster, TOPIC, 3, &CONFIGS);
        let leader = cluster.leader(TOPIC, 0);
        let dead = if leader == 3 { 2 } else { 3 };
        cluster.broker(dead).kill();
        let what = "the dead broker to be out of sync";
        let state = cluster.wait_for_state(TOPIC, 0, Some(dead), what, |state| {
            state.leader == leader && state.isr.len() == 2
        });
        let mut connection = cluster.process(leader).connect();
        let request =
            ProduceRequest { acks: 1, ..produce_request(TOPIC, 0, batch_of("not acknowledged")) };
        // If the dead broker was the controller, the leader rejects the record until it has a lease.
        let code = wait_for("a lease", PATIENCE, || {
            let response = connection.call(PRODUCE_VERSION, &request).unwrap();
            let code = response.responses[0].partition_responses[0].error_code;
            (code != ErrorCode::NotEnoughReplicas.code()).then_some(code)
        });
        assert_eq!(code, 0);
        let topic_id = TopicId::parse(&connection.topic_id(TOPIC).unwrap()).unwrap();
        let scene = Scene { cluster, leader, dead, state, topic_id, log_end: 1 };
        scene.assert_unchanged();
        scene
    }

    fn assert_unchanged(&self) {
        let found = self.cluster.connect_except(Some(self.dead)).partition_state(TOPIC, 0).unwrap();
        assert_eq!(found, self.state);
        let end = self.cluster.process(self.leader).connect().offset_at(TOPIC, 0, -1).unwrap();
        assert_eq!(end, 0, "the high watermark has moved");
    }

    /// The lines in a broker's log that contain `reported`.
    fn lines(&self, broker: i32, reported: &str) -> Vec<String> {
        let log = self.cluster.process(broker).folder().join("broker.log");
        let text = std::fs::read_to_string(log).unwrap();
        text.lines().filter(|line| line.contains(reported)).map(str::to_owned).collect()
    }

    /// Sends frames on a new connection. The broker must close it without a response, and log one
    /// line that contains `why`.
    #[track_caller]
    fn check_closed(&self, broker: i32, address: SocketAddr, frames: &[Bytes], why: &str) {
        let mut stream = open(address);
        let from = format!("\"{}\"", stream.local_addr().unwrap());
        // An earlier connection may have had the same port.
        let earlier = self.lines(broker, &from).len();
        for frame in frames {
            // The connection may already be closed.
            let _ = stream.write_all(frame);
        }
        assert!(is_closed(&mut stream), "{why}: it got a response");
        let lines = wait_for("a line about it", PATIENCE, || {
            Some(self.lines(broker, &from).split_off(earlier)).filter(|lines| !lines.is_empty())
        });
        let [line] = &lines[..] else { panic!("{why}: {lines:?}") };
        assert!(line.contains(why) && line.contains("WARN"), "{why}: {line}");
    }
}

fn open(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// Waits until the connection is closed. Returns whether nothing was received before.
fn is_closed(stream: &mut TcpStream) -> bool {
    let mut rest = Vec::new();
    match stream.read_to_end(&mut rest) {
        Ok(_) => rest.is_empty(),
        Err(error) => {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}");
            rest.is_empty()
        }
    }
}

fn framed<R: Request>(version: i16, request: &R) -> Bytes {
    request_frame(version, 7, request).unwrap()
}

/// The header of a request to this API, with some bytes after it.
fn raw(api_key: i16, version: i16) -> Bytes {
    let mut body = BytesMut::new();
    body.extend_from_slice(&api_key.to_be_bytes());
    body.extend_from_slice(&version.to_be_bytes());
    body.extend_from_slice(&[0, 0, 0, 7, 0, 1, b'x', 0]);
    body.extend_from_slice(&[0; 64]);
    let mut frame = BytesMut::from(&i32::try_from(body.len()).unwrap().to_be_bytes()[..]);
    frame.extend_from_slice(&body);
    frame.freeze()
}

/// Requests between brokers in the name of `scene.dead`, in every version that only brokers use.
fn broker_requests(scene: &Scene) -> Vec<(ApiKey, Bytes)> {
    let (broker_id, broker_epoch) = (scene.dead, Some(BrokerEpoch(1)));
    let mut frames = Vec::new();
    fn add<R: Request>(frames: &mut Vec<(ApiKey, Bytes)>, request: &R) {
        for version in R::VERSIONS {
            frames.push((R::API, framed(version, request)));
        }
    }
    let isr = [scene.leader, scene.dead];
    let new_isr_with_epochs = isr.map(|broker_id| BrokerState { broker_id, broker_epoch: None });
    let partition = AlterPartitionData {
        leader_epoch: scene.state.leader_epoch,
        new_isr: isr.into(),
        new_isr_with_epochs: new_isr_with_epochs.into(),
        ..AlterPartitionData::default()
    };
    let topics =
        vec![AlterPartitionTopic { topic_id: scene.topic_id, partitions: vec![partition] }];
    add(
        &mut frames,
        &AlterPartitionRequest {
            broker_id: scene.leader,
            broker_epoch,
            topics,
            is_repeated: false,
        },
    );
    let beat = BrokerHeartbeatRequest {
        broker_id: scene.leader,
        broker_epoch,
        want_fence: true,
        want_shut_down: true,
        ..BrokerHeartbeatRequest::default()
    };
    add(&mut frames, &beat);
    let registration = BrokerRegistrationRequest { broker_id, ..Default::default() };
    add(&mut frames, &registration);
    add(&mut frames, &AllocateProducerIdsRequest { broker_id, broker_epoch });
    add(&mut frames, &PeerHelloRequest { broker_id, ..PeerHelloRequest::default() });
    let messages = vec![Bytes::from_static(&[3; 40])];
    add(&mut frames, &QuorumMessagesRequest { from: broker_id, messages });
    add(&mut frames, &varve_protocol::messages::PingRequest {});
    add(&mut frames, &replica_fetch(scene));
    add(&mut frames, &replica_progress(scene));
    add(
        &mut frames,
        &FetchCopiesRequest { broker_epoch, topic_id: scene.topic_id, ..Default::default() },
    );
    add(&mut frames, &ReportLogsRequest { broker_epoch, ..Default::default() });
    add(&mut frames, &StepDownRequest { broker_epoch, ..Default::default() });
    let frame = raw(ApiKey::DeleteTopics.code(), 6).slice(4..);
    add(&mut frames, &ForwardRequest { frame, ..ForwardRequest::default() });
    let markers = WriteTxnMarkersRequest { markers: vec![WritableTxnMarker::default()] };
    let version = *ApiKey::WriteTxnMarkers.broker_versions().end();
    frames.push((ApiKey::WriteTxnMarkers, framed(version, &markers)));
    let version = *ApiKey::AddPartitionsToTxn.broker_versions().end();
    let frame = framed(version, &AddPartitionsToTxnRequest::default());
    frames.push((ApiKey::AddPartitionsToTxn, frame));
    frames
}

fn replica_fetch(scene: &Scene) -> ReplicaFetchRequest {
    let partition = ReplicaFetchPartition {
        topic_id: scene.topic_id,
        partition: 0,
        leader_epoch: scene.state.leader_epoch,
        fetch_offset: scene.log_end,
        last_fetched_epoch: scene.state.leader_epoch,
    };
    ReplicaFetchRequest { partitions: vec![partition], ..ReplicaFetchRequest::default() }
}

fn replica_progress(scene: &Scene) -> ReplicaProgressRequest {
    let partition = PartitionProgress {
        topic_id: scene.topic_id,
        partition: 0,
        leader_epoch: scene.state.leader_epoch,
        log_end: scene.log_end,
        durable_end: scene.log_end,
        log_start: 0,
        compacted_end: 0,
    };
    ReplicaProgressRequest { broker_epoch: Some(BrokerEpoch(1)), partitions: vec![partition] }
}

/// Sends Fetch, ListOffsets and OffsetForLeaderEpoch requests as a replica, in every version.
fn pretend_to_follow(scene: &Scene, replica_id: i32) {
    let mut connection = scene.cluster.process(scene.leader).connect();
    for version in versions(ApiKey::Fetch) {
        let state = ReplicaState { replica_id, replica_epoch: Some(BrokerEpoch(1)) };
        let is_old = version < 15;
        let partition = FetchPartition {
            current_leader_epoch: scene.state.leader_epoch,
            fetch_offset: scene.log_end,
            last_fetched_epoch: scene.state.leader_epoch,
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        };
        let topic = FetchTopic {
            topic: if version < 13 { TOPIC.to_owned() } else { String::new() },
            topic_id: if version < 13 { TopicId::ZERO } else { scene.topic_id },
            partitions: vec![partition],
        };
        let request = FetchRequest {
            replica_id: if is_old { replica_id } else { -1 },
            replica_state: if is_old { ReplicaState::default() } else { state },
            max_bytes: 1 << 20,
            topics: vec![topic],
            ..FetchRequest::default()
        };
        let response = connection.call(version, &request).unwrap();
        let partition = &response.responses[0].partitions[0];
        assert_eq!(partition.error_code, REJECTED, "Fetch v{version}: {partition:?}");
        assert!(partition.records.is_empty(), "Fetch v{version}");
    }
    for version in versions(ApiKey::ListOffsets) {
        let partition = ListOffsetsPartition { timestamp: -1, ..ListOffsetsPartition::default() };
        let topic = ListOffsetsTopic { name: TOPIC.to_owned(), partitions: vec![partition] };
        let request =
            ListOffsetsRequest { replica_id, topics: vec![topic], ..ListOffsetsRequest::default() };
        let response = connection.call(version, &request).unwrap();
        let partition = &response.topics[0].partitions[0];
        assert_eq!(partition.error_code, REJECTED, "ListOffsets v{version}: {partition:?}");
    }
    // Before version 3, the request has no replica id.
    for version in versions(ApiKey::OffsetForLeaderEpoch).filter(|version| *version >= 3) {
        let leader_epoch = scene.state.leader_epoch;
        let partition = OffsetForLeaderPartition { leader_epoch, ..Default::default() };
        let topic = OffsetForLeaderTopic { topic: TOPIC.to_owned(), partitions: vec![partition] };
        let request = OffsetForLeaderEpochRequest { replica_id, topics: vec![topic] };
        let response = connection.call(version, &request).unwrap();
        let partition = &response.topics[0].partitions[0];
        assert_eq!(
            partition.error_code, REJECTED,
            "OffsetForLeaderEpoch v{version}: {partition:?}"
        );
    }
}

fn versions(api: ApiKey) -> std::ops::RangeInclusive<i16> {
    let range = api.announced();
    range.min_version..=range.max_version
}

#[test]
fn client_that_impersonates_a_broker_is_rejected() {
    let scene = Scene::set();
    for replica_id in [0, 1, 2, 3, 77, i32::MAX] {
        pretend_to_follow(&scene, replica_id);
    }
    scene.assert_unchanged();
    let address = scene.cluster.process(scene.leader).address();
    for (api, frame) in broker_requests(&scene) {
        let why = format!("{} ", api.name());
        scene.check_closed(scene.leader, address, &[frame], &why);
    }
    for (name, api_key, version_max) in UNKNOWN {
        for version in 0..=version_max {
            // The broker does not even know the name of the API.
            let why = format!("unknown API key {api_key}");
            let frame = raw(api_key, version);
            scene.check_closed(scene.leader, address, &[frame], &why);
        }
        assert!(!scene.lines(scene.leader, &format!("API key {api_key}\"")).is_empty(), "{name}");
    }
    scene.assert_unchanged();
}

/// Sends a hello on a new connection, and returns the response.
fn hello(address: SocketAddr, hello: &PeerHelloRequest) -> (Connection, PeerHelloResponse) {
    let mut connection = Connection::open(address).unwrap();
    let response = connection.call(0, hello).unwrap();
    (connection, response)
}

#[test]
fn an_unknown_peer_on_the_internal_listener_is_rejected() {
    let scene = Scene::set();
    let leader = scene.leader;
    let address = scene.cluster.voters()[usize::try_from(leader - 1).unwrap()];
    // A connection must start with a hello, and the internal listener does not serve client
    // requests.
    for (api, frame) in broker_requests(&scene) {
        if api != ApiKey::PeerHello {
            scene.check_closed(leader, address, &[frame], "");
        }
    }
    for api in ApiKey::ALL {
        let why = "is not supported on the internal listener; clients connect to listeners.kafka";
        let frame = raw(api.code(), api.announced().max_version);
        scene.check_closed(leader, address, &[frame], why);
    }
    // Bytes that are not a request.
    for (bytes, why) in [
        (&b"\x7f\xff\xff\xff"[..], "bytes"),
        (&[0xff; 64], "bytes"),
        (b"GET / HTTP/1.1\r\n\r\n", "HTTP"),
        (&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3], "TLS"),
        // A request that is never completed.
        (&[0, 0, 1, 0, 0x75, 0x30], "idle for 5 s"),
    ] {
        scene.check_closed(leader, address, &[Bytes::from_static(bytes)], why);
    }
    // A connection without any data is closed after a time limit.
    let silent: Vec<TcpStream> = (0..50).map(|_| open(address)).collect();
    for mut stream in silent {
        stream.set_read_timeout(Some(3 * HELLO_MAX)).unwrap();
        assert!(is_closed(&mut stream));
    }
    scene.assert_unchanged();
    rejected_hellos(&scene, address);
    check_impersonation(&scene, address);
    scene.assert_unchanged();
}

fn rejected_hellos(scene: &Scene, address: SocketAddr) {
    let living = (1..=3).find(|id| ![scene.leader, scene.dead].contains(id)).unwrap();
    let nobody =
        PeerHelloRequest { broker_id: 99, incarnation: IncarnationId(5), ..Default::default() };
    let says = |broker_id| PeerHelloRequest { broker_id, ..nobody.clone() };
    let other = "AAAAAAAAAAAAAAAAAAAAAg".to_owned();
    for (text, code, sentence) in [
        (
            PeerHelloRequest { cluster_id: other, ..says(scene.dead) },
            ErrorCode::InconsistentClusterId,
            "belongs to cluster AAAAAAAAAAAAAAAAAAAAAg".to_owned(),
        ),
        (says(living), ErrorCode::BrokerNotAvailable, "is still connected".to_owned()),
        (
            says(scene.leader),
            ErrorCode::DuplicateBrokerRegistration,
            format!("two processes have the same node.id {}", scene.leader),
        ),
        (
            PeerHelloRequest { epoch: Some(BrokerEpoch(0)), ..says(scene.dead) },
            ErrorCode::StaleBrokerEpoch,
            "the stale broker epoch 0".to_owned(),
        ),
        (says(-1), ErrorCode::InvalidRequest, "invalid broker handshake".to_owned()),
        (
            PeerHelloRequest { lane: 9, ..says(99) },
            ErrorCode::InvalidRequest,
            "connection type 9".to_owned(),
        ),
    ] {
        let (mut connection, response) = hello(address, &text);
        let words = response.error_message.unwrap_or_default();
        assert_eq!(ErrorCode::from_code(response.error_code), code, "{words}");
        assert!(words.contains(&sentence), "{words}");
        // Every quick restart finds its previous process connected, so the broker does not log that.
        let is_logged = !scene.lines(scene.leader, &sentence).is_empty();
        assert_eq!(is_logged, code != ErrorCode::BrokerNotAvailable, "{sentence}");
        // The broker does not accept a second hello.
        connection.send(0, &nobody).unwrap();
        assert!(connection.receive_frame().is_err(), "{sentence}");
    }
}

/// Accepts an unknown broker as a new one, but does not let it act for others.
fn check_impersonation(scene: &Scene, address: SocketAddr) {
    let newcomer =
        PeerHelloRequest { broker_id: 99, incarnation: IncarnationId(5), ..Default::default() };
    for (api, frame) in broker_requests(scene) {
        // These do not name a broker.
        if matches!(
            api,
            ApiKey::ReplicaFetch
                | ApiKey::ReplicaProgress
                | ApiKey::Ping
                | ApiKey::FetchCopies
                | ApiKey::ReportLogs
                | ApiKey::StepDown
        ) {
            continue;
        }
        let (mut connection, response) = hello(address, &newcomer);
        assert_eq!(response.error_code, 0, "{:?}", response.error_message);
        connection.stream().write_all(&frame).unwrap();
        assert!(connection.receive_frame().is_err(), "{}", api.name());
    }
    // Before its registration, the broker can read and change nothing.
    let (mut connection, _) = hello(address, &newcomer);
    let broker_epoch = Some(BrokerEpoch(1));
    let copies =
        FetchCopiesRequest { broker_epoch, topic_id: scene.topic_id, ..Default::default() };
    assert!(connection.call(0, &copies).unwrap().records.is_empty());
    let response = connection.call(0, &StepDownRequest { broker_epoch, ..Default::default() });
    assert_eq!(response.unwrap().error_code, ErrorCode::BrokerIdNotRegistered.code());
    let (mut connection, _) = hello(address, &PeerHelloRequest { lane: 1, ..newcomer.clone() });
    connection.send(0, &replica_progress(scene)).unwrap();
    let response = connection.call(0, &replica_fetch(scene)).unwrap();
    let code = ErrorCode::from_code(response.error_code);
    assert_eq!(code, ErrorCode::BrokerIdNotRegistered);
    assert!(response.partitions.is_empty());
    // An observer must not send such requests.
    let (mut connection, _) = hello(address, &PeerHelloRequest { lane: 3, ..newcomer });
    connection.send(0, &replica_fetch(scene)).unwrap();
    assert!(connection.receive_frame().is_err());
}

/// Kafka CVE-2026-83525.
#[test]
fn empty_requests_of_a_broker_end_no_process() {
    let mut cluster = Cluster::temporary(1, &[]);
    let broker_id = 99;
    let frames = [
        framed(4, &BrokerRegistrationRequest { broker_id, ..Default::default() }),
        framed(1, &BrokerHeartbeatRequest { broker_id, ..Default::default() }),
        framed(3, &AlterPartitionRequest { broker_id, ..Default::default() }),
        framed(0, &AllocateProducerIdsRequest { broker_id, ..Default::default() }),
        framed(0, &QuorumMessagesRequest { from: broker_id, messages: Vec::new() }),
        framed(0, &ReplicaFetchRequest::default()),
        framed(0, &ReplicaProgressRequest::default()),
        framed(0, &ForwardRequest::default()),
        framed(
            *ApiKey::WriteTxnMarkers.broker_versions().end(),
            &WriteTxnMarkersRequest::default(),
        ),
        framed(
            *ApiKey::AddPartitionsToTxn.broker_versions().end(),
            &AddPartitionsToTxnRequest::default(),
        ),
    ];
    let mut response_count = 0;
    for (lane, frame) in (0..4).flat_map(|lane| frames.iter().map(move |frame| (lane, frame))) {
        let request = PeerHelloRequest { broker_id, lane, ..Default::default() };
        let (mut connection, _) = hello(cluster.voters()[0], &request);
        connection.stream().set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        connection.stream().write_all(frame).unwrap();
        response_count += usize::from(connection.receive_frame().is_ok());
    }
    assert!(response_count >= 4, "{response_count}");
    cluster.broker(1).connect().create_topic(TOPIC, 1, &[]).unwrap();
    assert!(!cluster.broker(1).log_tail().contains("panicked"));
}
