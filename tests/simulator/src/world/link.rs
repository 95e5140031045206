//! What the clients of a feature share, and the connections of the raw ones.

use std::fmt::Display;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use varve_client::{
    Admin, Client, ConfigChange, ConfigResource, NewTopic, Producer, Stream, TopicId,
};
use varve_protocol::vocabulary::BrokerId;
use varve_protocol::wire::Request;
use varve_test::invariants::{CheckResult, Violation};
use varve_test::simulation::{KAFKA_PORT, Random, call, panic_message};
use varve_test::{ClusterHandle, SimBucket};

use crate::spawn;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(5);
/// A raw client closes its connection after this time without a response.
const PATIENCE: Duration = Duration::from_millis(1_500);

/// What the clients of a feature share with each other and with the world.
#[derive(Clone)]
pub(super) struct Run {
    pub(super) cluster: ClusterHandle,
    /// Held for one change.
    state: Arc<Mutex<RunState>>,
}

#[derive(Default)]
struct RunState {
    violation: Option<Violation>,
    have_faults_ended: bool,
    /// Whether the clients make no more mistakes, and the writers end.
    is_healed: bool,
    is_done: bool,
    tasks: Vec<AbortHandle>,
    /// The markers of complete purges, until the world has searched for them.
    erased: Vec<String>,
    cluster_request: Option<(NewCluster, oneshot::Sender<Run>)>,
}

impl Run {
    pub(super) fn new(cluster: &ClusterHandle) -> Self {
        Self { cluster: cluster.clone(), state: Arc::default() }
    }

    /// Starts the main task of a feature.
    pub(super) fn start<F: Future<Output = CheckResult> + Send + 'static>(
        cluster: &ClusterHandle,
        body: impl FnOnce(Self) -> F,
    ) -> Self {
        let run = Self::new(cluster);
        run.spawn(run.clone().finish(body(run.clone())));
        run
    }

    /// The same for a task that is not `Send`.
    pub(super) fn start_local(
        cluster: &ClusterHandle,
        body: impl Future<Output = CheckResult> + 'static,
    ) -> Self {
        let run = Self::new(cluster);
        let task = spawn::local_task(run.clone().catch_panic(Box::pin(run.clone().finish(body))));
        run.state.lock().tasks.push(task);
        run
    }

    async fn finish(self, body: impl Future<Output = CheckResult>) {
        let result = body.await;
        let mut state = self.state.lock();
        state.violation = state.violation.take().or(result.err());
        state.is_done = true;
    }

    /// Starts a client. Its panic is a violation.
    pub(super) fn spawn(&self, client: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(client));
    }

    fn spawn_boxed(&self, client: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let task = spawn::task(self.clone().catch_panic(client));
        self.state.lock().tasks.push(task);
    }

    fn catch_panic(self, mut client: impl Future<Output = ()> + Unpin) -> impl Future<Output = ()> {
        poll_fn(move |context| {
            let polled = catch_unwind(AssertUnwindSafe(|| Pin::new(&mut client).poll(context)));
            polled.unwrap_or_else(|panic| {
                self.check(false, "assertions hold", || panic_message(&*panic));
                Poll::Ready(())
            })
        })
    }

    /// Whether the main task has ended.
    pub(super) fn is_done(&self) -> bool {
        self.state.lock().is_done
    }

    /// Ends all clients.
    pub(super) fn stop(&self) {
        self.state.lock().tasks.drain(..).for_each(|task| task.abort());
    }

    pub(super) fn on_faults_ended(&self) {
        self.state.lock().have_faults_ended = true;
    }

    pub(super) fn has_faults(&self) -> bool {
        !self.state.lock().have_faults_ended
    }

    pub(super) async fn wait_for_end_of_faults(&self) {
        while self.has_faults() {
            sleep(SECOND / 10).await;
        }
    }

    /// Starts an empty cluster with faults of its own.
    pub(super) async fn start_cluster(&self, cluster: NewCluster) -> Self {
        let (reply, started) = oneshot::channel();
        self.state.lock().cluster_request = Some((cluster, reply));
        started.await.expect("the world outlives its clients")
    }

    pub(super) fn take_cluster_request(&self) -> Option<(NewCluster, oneshot::Sender<Self>)> {
        self.state.lock().cluster_request.take()
    }

    pub(super) fn expect_erased(&self, marker: String) {
        self.state.lock().erased.push(marker);
    }

    pub(super) fn take_erased(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().erased)
    }

    pub(super) async fn client(&self) -> Client {
        repeat(|| self.cluster.client_at(KAFKA_PORT).build()).await
    }

    pub(super) async fn producer(&self, transactional_id: Option<&str>) -> Producer {
        let client = self.client().await;
        repeat(|| match transactional_id {
            Some(id) => client
                .producer()
                .transactional_id(id)
                .transaction_timeout(TRANSACTION_TIMEOUT)
                .build(),
            None => client.producer().build(),
        })
        .await
    }

    pub(super) async fn create_topic(&self, admin: &Admin, name: &str, topic: NewTopic) -> TopicId {
        repeat(|| async {
            let created = admin.create_topic(topic.clone()).await.map(|topic| topic.topic_id);
            created.or_else(|error| {
                self.cluster.newest_image().and_then(|image| image.topic_id(name)).ok_or(error)
            })
        })
        .await
    }

    pub(super) fn heal_clients(&self) {
        self.state.lock().is_healed = true;
    }

    pub(super) fn is_healed(&self) -> bool {
        self.state.lock().is_healed
    }

    pub(super) fn check(
        &self,
        holds: bool,
        invariant: &'static str,
        what: impl FnOnce() -> String,
    ) {
        if !holds {
            self.state
                .lock()
                .violation
                .get_or_insert_with(|| Violation { invariant, what: what() });
        }
    }

    pub(super) fn result(&self) -> CheckResult {
        self.state.lock().violation.take().map_or(Ok(()), Err)
    }

    pub(super) async fn configure(&self, resource: ConfigResource, settings: &[(&str, &str)]) {
        let changes: Vec<_> =
            settings.iter().map(|(key, value)| ConfigChange::set(*key, *value)).collect();
        let admin = self.client().await.admin();
        repeat(|| admin.alter_config(&resource, &changes, false)).await;
    }
}

/// The connection of a raw client.
pub(super) struct Link {
    pub(super) run: Run,
    pub(super) random: Random,
    pub(super) open: Option<(BrokerId, Box<dyn Stream>)>,
}

impl Link {
    pub(super) fn new(run: &Run, random: &mut Random) -> Self {
        Self { run: run.clone(), random: random.fork(), open: None }
    }

    /// Whether a rare mishap occurs now.
    pub(super) fn slips(&mut self, one_in: u64) -> bool {
        !self.run.is_healed() && self.random.one_in(one_in)
    }

    pub(super) async fn pause(&mut self, ms_max: u64) {
        sleep(Duration::from_millis(1 + self.random.below(ms_max))).await;
    }

    /// A new connection goes to `right`, or sometimes to a broker that may have had its role.
    /// Without a response, the connection is closed.
    pub(super) async fn call<R: Request>(
        &mut self,
        right: Option<BrokerId>,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        let brokers = self.run.cluster.brokers();
        let any = brokers[self.random.index(brokers.len())];
        let broker = right.filter(|_| !self.slips(4)).unwrap_or(any);
        let (open, cluster) = (self.open.take(), self.run.cluster.clone());
        let exchange = async {
            let (broker, mut stream) = match open {
                Some(open) => open,
                None => (broker, cluster.dial(broker).await.ok()?),
            };
            call(&mut stream, version, request).await.map(|response| ((broker, stream), response))
        };
        let (open, response) =
            timeout(PATIENCE, exchange).await.ok().flatten().filter(|_| !self.slips(25))?;
        self.open = Some(open);
        Some(response)
    }
}

/// Repeats a call until it succeeds. The world limits the time after the faults.
pub(super) async fn repeat<T, E: Display, F: Future<Output = Result<T, E>>>(
    call: impl Fn() -> F,
) -> T {
    loop {
        match call().await {
            Ok(result) => return result,
            Err(error) => tracing::info!(%error, "failed to prepare a client, retrying"),
        }
        sleep(SECOND / 5).await;
    }
}

/// A topic that accepts records although most clocks stay behind.
pub(super) fn for_any_clock(name: &str, partitions: i32) -> NewTopic {
    // docs/explanation/guarantees.md: "It uses its own clock until a majority has agreed on a time"
    NewTopic::new(name)
        .partitions(partitions)
        .replication_factor(3)
        .config("message.timestamp.after.max.ms", i64::MAX.to_string())
}

/// A cluster that restores a backup.
#[derive(Debug)]
pub(super) struct NewCluster {
    pub(super) bucket: SimBucket,
    /// The bucket with the backup, if that is another one.
    pub(super) source: Option<SimBucket>,
}
