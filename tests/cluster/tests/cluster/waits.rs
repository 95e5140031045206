//! Random calls of the client crate. None may take longer than `docs/tutorials/client.md` says.
//!
//! Each seed runs once with each kind of fault, so a third of all runs have a silent broker.

use std::cell::Cell;
use std::error::Error;
use std::time::Duration;

use varve_client::{
    Client, CommitPolicy, IsolationLevel, NewTopic, OffsetSpec, ProducerRecord, TopicPartition,
};
use varve_test::TestCluster;
use varve_test::simulation::Random;

use crate::{reader, seeds, send};

/// A row of the table in `docs/tutorials/client.md`, in seconds.
#[derive(Clone, Copy)]
struct Wait {
    call: &'static str,
    /// While one broker does not respond.
    one_silent: u64,
    /// The limit for all other faults.
    limit: u64,
}

const fn wait(call: &'static str, one_silent: u64, limit: u64) -> Wait {
    Wait { call, one_silent, limit }
}

/// By then, another broker has replaced a silent leader or coordinator.
const FAILOVER: u64 = 15;
/// For calls that wait until the cluster is available again. All outages are shorter.
const UNLIMITED: u64 = 600;

// The timeout of 10 s applies to each address. The client tries all three within half a second.
const CONNECT: Wait = wait("Client::connect", 1, 11);
// In a test cluster, the controller allocates each producer ID, and it may be the silent broker.
const BUILD_PRODUCER: Wait = wait("producer().build", 3, 60);
const ENQUEUE: Wait = wait("producer.enqueue", 1, 60);
const SEND: Wait = wait("producer.send", FAILOVER, 120);
const FLUSH: Wait = wait("producer.flush", FAILOVER, 120);
const CLOSE_PRODUCER: Wait = wait("producer.close", FAILOVER, 120);
const BUILD_CONSUMER: Wait = wait("consumer().build", 0, 0);
const FIRST_RECV: Wait = wait("the first consumer.recv", 45 + 3, UNLIMITED);
const RECV: Wait = wait("consumer.recv", FAILOVER, UNLIMITED);
const COMMIT: Wait = wait("consumer.commit", FAILOVER, 60);
const CLOSE_CONSUMER: Wait = wait("consumer.close", 5, 5);
const CREATE_TOPIC: Wait = wait("admin.create_topic", 3, 60);
const DESCRIBE_TOPIC: Wait = wait("admin.describe_topic", 3, 60);
const LIST_OFFSETS: Wait = wait("admin.list_offsets", 3, 60);
const LIST_GROUP_OFFSETS: Wait = wait("admin.list_group_offsets", 3, 60);
const DESCRIBE_GROUP: Wait = wait("admin.describe_group", 3, 60);
const DELETE_TOPIC: Wait = wait("admin.delete_topic", 3, 60);

/// Tokio's timers have a resolution of a millisecond, and a call may wait for several.
const TIMER_TOLERANCE: Duration = Duration::from_millis(10);
/// After that a call counts as one that never returns.
const PATIENCE: Duration = Duration::from_secs(2 * UNLIMITED);

#[test]
fn calls_end_in_time_while_a_broker_is_silent() {
    for_each_seed(Fault::SilentBroker);
}

#[test]
fn calls_end_in_time_while_a_broker_restarts() {
    for_each_seed(Fault::Restart);
}

#[test]
fn calls_end_in_time_while_the_client_is_offline() {
    for_each_seed(Fault::Outage);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A broker does not respond for up to a minute.
    SilentBroker,
    /// A broker crashes or loses its power, and starts again.
    Restart,
    /// No broker can be reached for longer than the longest limit.
    Outage,
}

impl Fault {
    async fn inject(self, cluster: &TestCluster, random: &mut Random) {
        sleep(random, 10).await;
        let brokers = cluster.brokers();
        let broker = brokers[random.index(brokers.len())];
        match self {
            Self::SilentBroker => {
                match random.one_in(2) {
                    true => cluster.stop(broker),
                    false => cluster.isolate(broker),
                }
                sleep(random, 60).await;
                cluster.resume(broker);
                cluster.heal();
            }
            Self::Restart => {
                match random.one_in(2) {
                    true => cluster.crash(broker),
                    false => cluster.power_cut(broker),
                }
                sleep(random, 30).await;
                cluster.restart(broker);
            }
            Self::Outage => {
                cluster.isolate_clients();
                tokio::time::sleep(Duration::from_secs(125)).await;
                cluster.heal();
            }
        }
    }
}

fn for_each_seed(fault: Fault) {
    for seed in seeds() {
        println!("seed {seed}, {fault:?}");
        varve_test::run(run_applications(seed, fault));
    }
}

/// Runs three applications at the same time, until the cluster has recovered from the fault.
async fn run_applications(seed: u64, fault: Fault) {
    let cluster = TestCluster::start(seed).await;
    let client = cluster.client().await;
    client.admin().create_topic(NewTopic::new("orders").partitions(3)).await.unwrap();
    // The first request for a coordinator creates the topic that stores the groups.
    client.admin().list_group_offsets("billing", None).await.unwrap();
    send(&client.producer().build().await.unwrap(), 0..30).await;
    let mut random = Random::new(seed);
    let mut application = || Application {
        cluster: cluster.clone(),
        client: client.clone(),
        fault,
        random: random.fork(),
    };
    let mut applications = [application(), application(), application()];
    let [first, second, third] = &mut applications;
    let is_over = Cell::new(false);
    let injecting = async {
        fault.inject(&cluster, &mut random).await;
        cluster.settled().await.unwrap();
        is_over.set(true);
    };
    tokio::join!(injecting, first.run(&is_over), second.run(&is_over), third.run(&is_over));
}

struct Application {
    cluster: TestCluster,
    client: Client,
    fault: Fault,
    random: Random,
}

impl Application {
    async fn run(&mut self, is_over: &Cell<bool>) {
        while !is_over.get() {
            // Calls may fail during the fault, but only in time.
            let _ = match self.random.index(5) {
                0 => self.connect().await,
                1 => self.produce().await,
                2 => self.consume().await,
                3 => self.change_topics().await,
                _ => self.inspect_cluster().await,
            };
            sleep(&mut self.random, 1).await;
        }
        self.connect().await.unwrap();
        self.produce().await.unwrap();
        self.consume().await.unwrap();
        self.change_topics().await.unwrap();
        self.inspect_cluster().await.unwrap();
    }

    async fn connect(&mut self) -> Result<(), Box<dyn Error>> {
        self.client = self.call(CONNECT, self.cluster.try_client()).await?;
        Ok(())
    }

    async fn produce(&mut self) -> Result<(), Box<dyn Error>> {
        let record = || ProducerRecord::new("orders", "1");
        let producer = self.call(BUILD_PRODUCER, self.client.producer().build()).await?;
        for _ in 0..self.random.between(1, 5) {
            let _delivery = self.call(ENQUEUE, producer.enqueue(record())).await?;
            self.call(FLUSH, producer.flush()).await?;
            self.call(SEND, producer.send(record())).await?;
            sleep(&mut self.random, 1).await;
        }
        let _delivery = self.call(ENQUEUE, producer.enqueue(record())).await?;
        self.call(CLOSE_PRODUCER, producer.close()).await?;
        Ok(())
    }

    /// Reads as the only member of a new group.
    async fn consume(&mut self) -> Result<(), Box<dyn Error>> {
        let group = format!("group-{}", self.random.draw());
        let building = reader(&self.client, &group, CommitPolicy::default());
        let mut consumer = self.call(BUILD_CONSUMER, building).await;
        let mut wait = FIRST_RECV;
        for _ in 0..self.random.between(1, 5) {
            let record = self.call(wait, consumer.recv()).await?;
            consumer.mark(&record.expect("nobody stops the consumer"));
            self.call(COMMIT, consumer.commit()).await?;
            sleep(&mut self.random, 1).await;
            wait = RECV;
        }
        self.call(CLOSE_CONSUMER, consumer.close()).await?;
        Ok(())
    }

    async fn change_topics(&mut self) -> Result<(), Box<dyn Error>> {
        let admin = self.client.admin();
        let topic = format!("topic-{}", self.random.draw());
        self.call(CREATE_TOPIC, admin.create_topic(NewTopic::new(&topic))).await?;
        sleep(&mut self.random, 1).await;
        self.call(DELETE_TOPIC, admin.delete_topic(&topic)).await?;
        Ok(())
    }

    async fn inspect_cluster(&mut self) -> Result<(), Box<dyn Error>> {
        let admin = self.client.admin();
        match self.random.index(4) {
            0 => {
                self.call(DESCRIBE_TOPIC, admin.describe_topic("orders")).await?;
            }
            1 => {
                let latest = |index| (TopicPartition::new("orders", index), OffsetSpec::Latest);
                let partitions: Vec<_> = (0..3).map(latest).collect();
                let listing = admin.list_offsets(&partitions, IsolationLevel::ReadUncommitted);
                self.call(LIST_OFFSETS, listing).await?;
            }
            2 => {
                self.call(LIST_GROUP_OFFSETS, admin.list_group_offsets("billing", None)).await?;
            }
            _ => {
                // Test clusters do not support this request, so it fails at the coordinator.
                let _ = self.call(DESCRIBE_GROUP, admin.describe_group("billing")).await;
            }
        }
        Ok(())
    }

    /// Awaits a call, and checks how long it takes.
    async fn call<T>(&self, wait: Wait, call: impl Future<Output = T>) -> T {
        let is_one_silent = self.fault == Fault::SilentBroker;
        let limit = Duration::from_secs(if is_one_silent { wait.one_silent } else { wait.limit });
        let start = self.cluster.now();
        let result = tokio::time::timeout(PATIENCE, call).await;
        let took = self.cluster.now() - start;
        let name = wait.call;
        assert!(
            took <= limit + TIMER_TOLERANCE,
            "{name} began at {start:?} and took {took:?}, longer than {limit:?}"
        );
        result.expect("the limit is shorter")
    }
}

/// Sleeps for a random time of up to `seconds_max`.
async fn sleep(random: &mut Random, seconds_max: u64) {
    tokio::time::sleep(Duration::from_millis(random.below(1_000 * seconds_max))).await;
}
