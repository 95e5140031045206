//! What all clients need: the addresses of the brokers, the recorder, and the signals to stop.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use varve_client::Client;

use crate::bed::recorder::HistoryRecorder;
use crate::checker::At;

/// How long the clients may take to end.
pub(super) const END_LIMIT: Duration = Duration::from_secs(30);
/// The pause between two checks of the flags.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long a client waits before it retries a failed operation.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a transaction may be open before the cluster aborts it.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The name of the client crate in a history.
pub const CRATE: &str = "crate";
/// The name of librdkafka in a history.
pub const LIBRDKAFKA: &str = "librdkafka";

/// What a client needs to connect and to record its history.
#[derive(Clone, Debug)]
pub struct ClientContext {
    /// The addresses of the brokers.
    pub bootstrap: String,
    /// The topic of producers without transactions.
    pub topic: String,
    /// The topic that transactions write to.
    pub transactional_topic: String,
    /// The number of partitions of each topic.
    pub partitions: i32,
    /// Records what the clients do and see.
    pub recorder: Arc<HistoryRecorder>,
    /// The folder for the logs of clients.
    pub folder: PathBuf,
}

impl ClientContext {
    /// All partitions of both topics.
    pub(super) fn places(&self) -> Vec<At> {
        self.topics().into_iter().flat_map(|topic| self.places_of(topic)).collect()
    }

    /// All partitions of a topic.
    pub(super) fn places_of(&self, topic: &str) -> Vec<At> {
        (0..self.partitions).map(|partition| At::new(topic, partition)).collect()
    }

    pub(super) fn topics(&self) -> [&str; 2] {
        [&self.topic, &self.transactional_topic]
    }

    /// Where value number `count` of a process is sent in this topic: its partitions take turns.
    pub(super) fn place(&self, topic: &str, count: u64) -> At {
        let partition = i32::try_from(count % self.partitions as u64).unwrap_or_default();
        At::new(topic, partition)
    }
}

/// Flags that control the clients.
#[derive(Debug)]
pub(super) struct ClientControl {
    /// Whether producers may send.
    pub(super) is_open: AtomicBool,
    pub(super) is_over: AtomicBool,
}

impl ClientControl {
    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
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
        tokio::time::sleep(END_LIMIT / 2).await;
    }
}

/// Connects a client of the crate, and retries until a broker answers or the run ends.
pub(super) async fn connect(context: &ClientContext, control: &ClientControl) -> Option<Client> {
    while !control.is_over() {
        if let Ok(client) = Client::connect(&context.bootstrap).await {
            return Some(client);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    None
}
