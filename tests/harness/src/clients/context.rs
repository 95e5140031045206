//! What all clients need: the addresses of the brokers, the recorder, and the signals to stop.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use varve_client::Client;

use crate::checker::PartitionName;
use crate::recorder::HistoryRecorder;

/// How long the clients may take to end.
pub(super) const END_LIMIT: Duration = Duration::from_secs(60);
/// The time between two checks of the flags.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long a client waits before it retries a failed operation.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// How long a transaction may be open before the cluster aborts it.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The name of the client crate in a history.
pub const CRATE: &str = "crate";
/// The name of librdkafka in a history.
pub const LIBRDKAFKA: &str = "librdkafka";

/// A topic of a history.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TestTopic {
    pub name: String,
    pub partition_count: i32,
}

impl TestTopic {
    pub fn new(name: impl Into<String>, partition_count: i32) -> Self {
        Self { name: name.into(), partition_count }
    }

    pub fn partitions(&self) -> Vec<PartitionName> {
        (0..self.partition_count)
            .map(|partition| PartitionName::new(&self.name, partition))
            .collect()
    }
}

/// What a client needs to connect and to record its history.
#[derive(Clone, Debug)]
pub struct ClientContext {
    /// The addresses of the brokers.
    pub bootstrap: String,
    /// The CA of the brokers' certificates, for clients that use QUIC.
    pub ca: Option<PathBuf>,
    /// The topic of producers without transactions.
    pub topic: TestTopic,
    /// The topic that transactions write to. If there is one, consumers read committed records only.
    pub transactional_topic: Option<TestTopic>,
    pub recorder: Arc<HistoryRecorder>,
    /// The folder for the history and the logs of clients.
    pub folder: PathBuf,
}

impl ClientContext {
    /// Starts a history without transactions in `folder`. `about` is its description.
    pub fn new(bootstrap: String, topic: TestTopic, folder: &Path, about: &str) -> Self {
        let path = folder.join(format!("history-{}.jsonl", topic.name));
        let recorder = Arc::new(HistoryRecorder::begin(&path, about));
        let folder = folder.to_owned();
        Self { bootstrap, ca: None, topic, transactional_topic: None, recorder, folder }
    }

    pub fn topics(&self) -> impl Iterator<Item = &TestTopic> {
        [&self.topic].into_iter().chain(&self.transactional_topic)
    }

    /// All partitions of all topics.
    pub fn partitions(&self) -> Vec<PartitionName> {
        self.topics().flat_map(TestTopic::partitions).collect()
    }

    /// Connects a client of the crate.
    pub(super) async fn connect(&self) -> Result<Client, String> {
        let mut builder = Client::builder(&self.bootstrap);
        if let Some(ca) = self.ca.as_ref().filter(|_| self.bootstrap.starts_with("quic://")) {
            builder = builder.ca_file(ca);
        }
        builder.build().await.map_err(|error| error.to_string())
    }
}

/// Flags that control the clients.
#[derive(Debug, Default)]
pub(super) struct ClientControl {
    /// Whether producers must not send.
    pub(super) is_held: AtomicBool,
    pub(super) is_over: AtomicBool,
}

impl ClientControl {
    pub(super) fn is_open(&self) -> bool {
        !self.is_held.load(Ordering::Acquire)
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    /// Waits until producers may send. Returns false if the run ends first.
    pub(super) async fn opened(&self) -> bool {
        while !self.is_open() && !self.is_over() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        !self.is_over()
    }

    /// Waits until producers may no longer send.
    pub(super) async fn closed(&self) {
        while self.is_open() && !self.is_over() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until a client should have ended by itself after the end of the run.
    pub(super) async fn expired(&self) {
        while !self.is_over() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        tokio::time::sleep(END_LIMIT / 4).await;
    }
}

/// Connects a client of the crate, and retries until a broker responds or the run ends.
pub(super) async fn connect(context: &ClientContext, control: &ClientControl) -> Option<Client> {
    while !control.is_over() {
        if let Ok(client) = context.connect().await {
            return Some(client);
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
    None
}
