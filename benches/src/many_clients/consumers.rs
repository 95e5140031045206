//! Consumers of the client crate. Each has its own client, so they share no connections and no
//! metadata.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use varve_client::{Client, CommitPolicy, Consumer};

use super::client_thread::ClientThread;
use varve_harness::cluster::Cluster;

/// How long it may take until the consumers have the expected partitions.
const ASSIGNMENT_LIMIT: Duration = Duration::from_secs(180);
/// The interval of automatic commits.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The partitions that each open consumer reads. The key is the index of the consumer.
pub(super) type Assignments = BTreeMap<usize, Vec<i32>>;

/// Consumers that subscribe to one topic.
pub(super) struct Consumers {
    clients: ClientThread,
    shared: Arc<ConsumerState>,
}

struct ConsumerState {
    bootstrap: String,
    topic: &'static str,
    assignments: Mutex<Assignments>,
    /// The records that all consumers have received.
    received: AtomicU64,
    /// Closes one consumer for each notification.
    closing: Notify,
}

impl Consumers {
    /// Starts a consumer for each name in `groups`, as a member of that group.
    pub(super) fn start(cluster: &Cluster, topic: &'static str, groups: Vec<String>) -> Self {
        let shared = Arc::new(ConsumerState {
            bootstrap: cluster.bootstrap(),
            topic,
            assignments: Mutex::default(),
            received: AtomicU64::new(0),
            closing: Notify::new(),
        });
        let consumers = groups.into_iter().enumerate();
        let running = consumers.map(|(index, group)| consume(Arc::clone(&shared), index, group));
        let clients = ClientThread::start(running.collect());
        Self { clients, shared }
    }

    /// Waits until the assignments satisfy `condition`.
    ///
    /// # Panics
    /// If they do not in time, or if a consumer has failed. `what` is part of the message.
    #[track_caller]
    pub(super) fn wait_for_assignments(
        &self,
        what: &str,
        condition: impl Fn(&Assignments) -> bool,
    ) {
        self.clients
            .wait_until(what, ASSIGNMENT_LIMIT, || condition(&self.shared.assignments.lock()));
    }

    /// Starts to close one of the consumers. Its assignment is removed first.
    pub(super) fn close_one(&self) {
        self.shared.closing.notify_one();
    }

    /// Ends all consumers without closing them. Returns how many records they received.
    ///
    /// # Panics
    /// If a consumer has failed.
    pub(super) fn stop(self) -> u64 {
        self.clients.stop();
        self.shared.received.load(Ordering::Relaxed)
    }
}

/// Consumes until a notification closes this consumer.
async fn consume(shared: Arc<ConsumerState>, index: usize, group: String) {
    let client = Client::connect(&shared.bootstrap).await.expect("a broker accepts the client");
    let consumer = client
        .consumer(group)
        .subscribe([shared.topic])
        .commit(CommitPolicy::Polled { every: COMMIT_INTERVAL })
        .build();
    let mut consumer = consumer.await.expect("the configuration is valid");
    // Every change of the assignment after the first look causes an event.
    let mut events = consumer.events();
    loop {
        let partitions = consumer.assignment().iter().map(|at| at.partition).collect();
        shared.assignments.lock().insert(index, partitions);
        tokio::select! {
            _ = events.next() => {}
            () = receive(&mut consumer, &shared.received) => {}
            () = shared.closing.notified() => break,
        }
    }
    shared.assignments.lock().remove(&index);
    consumer.close().await.expect("the last commit succeeds");
}

/// Receives records until the future is dropped.
async fn receive(consumer: &mut Consumer, received: &AtomicU64) {
    loop {
        match consumer.recv().await {
            Ok(Some(_)) => {
                received.fetch_add(1, Ordering::Relaxed);
            }
            Ok(None) => panic!("a consumer stopped by itself"),
            Err(error) => assert!(!error.is_fatal(), "a consumer failed: {error}"),
        }
    }
}
