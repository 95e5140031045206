//! Time limits of calls while a broker does not respond, or while the client has lost its network.

use std::time::Duration;

use varve_client::{
    Client, CommitPolicy, ConsumeError, Consumer, ConsumerBuilder, ErrorCode, Event,
    IsolationLevel, NewTopic, OffsetReset, OffsetSpec, ProducerRecord, TopicPartition,
};
use varve_test::{BrokerId, TestCluster};

use crate::{for_each_seed, reader, seeds, send};

/// After that a call counts as one that never returns.
const PATIENCE: Duration = Duration::from_secs(600);
/// Tokio's timers have a resolution of a millisecond, and a call may wait for several.
const TIMER_TOLERANCE: Duration = Duration::from_millis(10);

/// How a broker becomes silent.
#[derive(Clone, Copy, Debug)]
enum Silence {
    /// Its packets are dropped, so that no connection can be opened.
    Isolated,
    /// Its process is stopped, so that connections are opened and requests get no response.
    Stopped,
}

impl Silence {
    fn begin(self, cluster: &TestCluster, broker: BrokerId) {
        match self {
            Self::Isolated => cluster.isolate(broker),
            Self::Stopped => cluster.stop(broker),
        }
    }
}

/// A cluster, and the broker that becomes silent in it.
struct Case {
    cluster: TestCluster,
    broker: BrokerId,
    silence: Silence,
}

impl Case {
    fn begin_silence(&self) {
        self.silence.begin(&self.cluster, self.broker);
    }

    /// A group that the broker coordinates.
    async fn coordinated_group(&self, client: &Client) -> String {
        // The first request for a coordinator creates the topic that stores the groups.
        client.admin().list_group_offsets("any", None).await.unwrap();
        let mut groups = (0..1_000).map(|number| format!("billing-{number}"));
        let group = groups.find(|group| self.cluster.coordinator_of(group) == Some(self.broker));
        group.expect("every broker coordinates some groups")
    }
}

/// Runs a test for each seed and each broker. The kinds of silence take turns.
fn for_each_broker<F: Future<Output = ()>>(test: impl Fn(Case) -> F) {
    for seed in seeds() {
        let silence = if seed % 2 == 0 { Silence::Stopped } else { Silence::Isolated };
        for broker in (1..=3).map(BrokerId) {
            println!("seed {seed}, broker {broker}, {silence:?}");
            varve_test::run(async {
                let cluster = TestCluster::start(seed).await;
                test(Case { cluster, broker, silence }).await;
            });
        }
    }
}

#[test]
fn a_client_connects_within_a_second() {
    for_each_broker(|case| async move {
        case.begin_silence();
        let connecting = case.cluster.try_client();
        within(&case.cluster, Duration::from_secs(1), connecting).await.unwrap();
    });
}

#[test]
fn a_producer_starts_within_a_second() {
    for_each_broker(|case| async move {
        let client = connected_client(&case.cluster).await;
        case.begin_silence();
        // The controller allocates producer ids.
        let electing = async {
            while case.cluster.controller().is_none_or(|controller| controller == case.broker) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        within(&case.cluster, Duration::from_secs(10), electing).await;
        let starting = client.producer().build();
        within(&case.cluster, Duration::from_secs(1), starting).await.unwrap();
    });
}

#[test]
fn a_member_joins_while_the_coordinator_is_silent() {
    for_each_broker(|case| async move {
        let client = connected_client(&case.cluster).await;
        let producer = client.producer().build().await.unwrap();
        for partition in 0..3 {
            let record = ProducerRecord::new("orders", "1").partition(partition);
            producer.send(record).await.unwrap();
        }
        let group = case.coordinated_group(&client).await;
        let session_timeout = Duration::from_secs(10);
        // Nothing is committed, so each member begins with the first record of its partitions.
        let member = || {
            let member = client.consumer(&group).subscribe(["orders"]).commit(CommitPolicy::Manual);
            let member = member.auto_offset_reset(OffsetReset::Earliest);
            member.session_timeout(session_timeout).build()
        };
        let mut first = member().await.unwrap();
        first.recv().await.unwrap().unwrap();
        case.begin_silence();
        let joining = async {
            let mut second = member().await.unwrap();
            second.recv().await.unwrap().unwrap();
        };
        let joining = while_receiving(&mut first, joining);
        within(&case.cluster, session_timeout + Duration::from_secs(3), joining).await;
    });
}

#[test]
fn a_topic_is_created_while_the_controller_is_silent() {
    for_each_broker(|case| async move {
        let client = connected_client(&case.cluster).await;
        case.begin_silence();
        let admin = client.admin();
        let creating = admin.create_topic(NewTopic::new("payments"));
        within(&case.cluster, Duration::from_secs(3), creating).await.unwrap();
    });
}

/// The first request may be processed when the broker responds again. By then the name can belong to a new topic.
#[test]
fn a_late_deletion_does_not_affect_a_new_topic() {
    for_each_broker(|case| async move {
        let client = connected_client(&case.cluster).await;
        let admin = client.admin();
        case.begin_silence();
        let deleting = admin.delete_topic("orders");
        within(&case.cluster, Duration::from_secs(10), deleting).await.unwrap();
        admin.create_topic(NewTopic::new("orders").replication_factor(2)).await.unwrap();
        match case.silence {
            Silence::Isolated => case.cluster.heal(),
            Silence::Stopped => case.cluster.resume(case.broker),
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        admin.describe_topic("orders").await.unwrap();
    });
}

#[test]
fn a_consumer_closes_within_five_seconds() {
    for_each_broker(|case| async move {
        let client = connected_client(&case.cluster).await;
        let producer = client.producer().build().await.unwrap();
        send(&producer, 0..1).await;
        let group = case.coordinated_group(&client).await;
        let policy = CommitPolicy::default();
        let mut one = reader(&client, &group, policy).await;
        let mut other = reader(&client, "audit", policy).await;
        for consumer in [&mut one, &mut other] {
            let record = consumer.recv().await.unwrap().unwrap();
            consumer.mark(&record);
        }
        let limit = Duration::from_secs(5);
        case.begin_silence();
        // The last commit may fail, because the time is limited.
        let _ = within(&case.cluster, limit, one.close()).await;
        for broker in case.cluster.brokers() {
            case.silence.begin(&case.cluster, broker);
        }
        let _ = within(&case.cluster, limit, other.close()).await;
    });
}

#[test]
fn a_closing_producer_sends_its_batch_to_the_new_leader() {
    for_each_broker(|case| async move {
        let client = connected_client(&case.cluster).await;
        let producer = client.producer().build().await.unwrap();
        let partition = case.broker.0 - 1;
        let record = || ProducerRecord::new("orders", "1").partition(partition);
        producer.send(record()).await.unwrap();
        assert_eq!(case.cluster.leader_of("orders", partition), Some(case.broker));
        case.begin_silence();
        let delivery = producer.enqueue(record()).await.unwrap();
        within(&case.cluster, Duration::from_secs(15), producer.close()).await.unwrap();
        assert_eq!(delivery.await.unwrap().offset, 1);
    });
}

#[test]
fn offsets_of_a_missing_topic_are_rejected() {
    for_each_broker(|case| async move {
        let client = connected_client(&case.cluster).await;
        case.begin_silence();
        let missing = [(TopicPartition::new("payments", 0), OffsetSpec::Latest)];
        let admin = client.admin();
        let listing = admin.list_offsets(&missing, IsolationLevel::ReadUncommitted);
        if let Ok(listed) = within(&case.cluster, Duration::from_secs(10), listing).await {
            assert!(listed[0].1.is_err(), "{listed:?}");
        }
    });
}

#[test]
fn a_new_topic_is_read_within_five_seconds() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let producer = client.producer().build().await.unwrap();
        let consumer = client.consumer("billing").subscribe(["payments"]);
        let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
        let consumer = consumer.property("allow.auto.create.topics", "false");
        let mut consumer = consumer.build().await.unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
        let reading = async {
            client.admin().create_topic(NewTopic::new("payments")).await.unwrap();
            producer.send(ProducerRecord::new("payments", "1")).await.unwrap();
            consumer.recv().await.unwrap().unwrap();
        };
        within(&cluster, Duration::from_secs(5), reading).await;
    });
}

#[test]
fn missing_topics_and_partitions_are_reported() {
    for_each_seed(async |cluster| {
        let client = connected_client(&cluster).await;
        let report = |consumer: ConsumerBuilder| {
            let consumer = consumer.property("allow.auto.create.topics", "false");
            within(&cluster, Duration::from_secs(10), first_report(consumer))
        };
        let reported = report(client.consumer("").assign([("orders", 7)])).await;
        assert!(
            matches!(reported, Err(ConsumeError::PartitionMissing { partition_count: 3, .. })),
            "{reported:?}"
        );
        let consumers = [
            client.consumer("").assign([("payments", 0)]),
            client.consumer("billing").subscribe(["payments"]),
        ];
        for consumer in consumers {
            let reported = report(consumer).await;
            let Ok(Event::TopicMissing { topic, code }) = &reported else {
                panic!("{reported:?}");
            };
            assert_eq!((&**topic, *code), ("payments", ErrorCode::UnknownTopicOrPartition));
        }
    });
}

/// The first error of `recv`, or the first event that is not about the consumer's assignment.
async fn first_report(consumer: ConsumerBuilder) -> Result<Event, ConsumeError> {
    let mut consumer = consumer.build().await.unwrap();
    let mut events = consumer.events();
    loop {
        tokio::select! {
            biased;
            received = consumer.recv() => return Err(received.unwrap_err()),
            event = events.next() => match event.unwrap() {
                Event::Assigned(_) => {}
                event => return Ok(event),
            },
        }
    }
}

#[test]
fn a_consumer_continues_after_it_was_offline() {
    for seed in seeds() {
        let events = varve_test::run(read_through_outage(seed, TestCluster::isolate_clients));
        // The session timeout is shorter than the outage, so the group removed the member.
        let is_removal =
            |event: &Event| matches!(event, Event::Retrying(ConsumeError::Fenced { .. }));
        assert!(events.iter().any(is_removal), "{events:?}");
    }
}

#[test]
fn a_consumer_continues_after_all_brokers_were_isolated() {
    for seed in seeds() {
        varve_test::run(read_through_outage(seed, |cluster| {
            cluster.brokers().into_iter().for_each(|broker| cluster.isolate(broker));
        }));
    }
}

/// Reads before and after an outage that is longer than the client's timeouts. Returns the consumer's events.
async fn read_through_outage(seed: u64, begin_outage: impl Fn(&TestCluster)) -> Vec<Event> {
    let cluster = TestCluster::start(seed).await;
    let client = cluster.client_builder().request_timeout(Duration::from_secs(5));
    let client = client.api_timeout(Duration::from_secs(10)).build().await.unwrap();
    let producer = client.producer().build().await.unwrap();
    let commit = CommitPolicy::Marked { every: Duration::from_secs(1) };
    let consumer = client.consumer("billing").subscribe(["orders"]).commit(commit);
    let consumer = consumer.auto_offset_reset(OffsetReset::Earliest);
    let mut consumer = consumer.session_timeout(Duration::from_secs(10)).build().await.unwrap();
    let mut events = consumer.events();
    let sending = async {
        send(&producer, 0..5).await;
        // The consumer commits every second.
        tokio::time::sleep(Duration::from_secs(5)).await;
        begin_outage(&cluster);
        tokio::time::sleep(Duration::from_secs(20)).await;
        cluster.heal();
        send(&producer, 5..6).await;
    };
    let receiving = async {
        let mut values = Vec::new();
        while let Some(record) = consumer.recv().await? {
            consumer.mark(&record);
            values.push(record.value_str().unwrap().to_owned());
            if values.len() == 6 {
                break;
            }
        }
        Ok::<_, ConsumeError>(values)
    };
    let both = async { tokio::join!(receiving, sending) };
    let (received, ()) = within(&cluster, Duration::from_secs(55), both).await;
    assert_eq!(received.unwrap(), ["0", "1", "2", "3", "4", "5"]);
    // The next heartbeat reports whether the group removed the member.
    tokio::time::sleep(Duration::from_secs(5)).await;
    std::iter::from_fn(|| events.try_next()).collect()
}

/// A client with a connection to each broker. Broker 1 leads partition 0 of `orders`, and so on.
async fn connected_client(cluster: &TestCluster) -> Client {
    let client = cluster.client().await;
    let topic = NewTopic::new("orders")
        .assignment(0, vec![1, 2, 3])
        .assignment(1, vec![2, 3, 1])
        .assignment(2, vec![3, 1, 2]);
    let admin = client.admin();
    admin.create_topic(topic).await.unwrap();
    let partitions = (0..3).map(|partition| TopicPartition::new("orders", partition));
    let partitions: Vec<_> = partitions.map(|at| (at, OffsetSpec::Earliest)).collect();
    // Each leader is asked.
    let listed = admin.list_offsets(&partitions, IsolationLevel::ReadUncommitted).await.unwrap();
    assert!(listed.iter().all(|(_, offset)| offset.is_ok()), "{listed:?}");
    client
}

/// Awaits a call that must take at most `limit` of the cluster's time.
async fn within<T>(cluster: &TestCluster, limit: Duration, call: impl Future<Output = T>) -> T {
    let start = cluster.now();
    let result = tokio::time::timeout(PATIENCE, call).await.expect("the call returns");
    let took = cluster.now() - start;
    assert!(took <= limit + TIMER_TOLERANCE, "took {took:?}, longer than {limit:?}");
    result
}

/// Awaits a call while `consumer` receives records, which keeps it in its group.
async fn while_receiving<T>(consumer: &mut Consumer, call: impl Future<Output = T>) -> T {
    let receiving = async { while consumer.recv().await.unwrap().is_some() {} };
    tokio::select! {
        biased;
        result = call => result,
        () = receiving => panic!("nobody stops the consumer"),
    }
}
