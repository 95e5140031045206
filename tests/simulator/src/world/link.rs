//! The connections of raw clients, and the run that they report to.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use varve_client::{ConfigChange, ConfigResource, Stream};
use varve_protocol::vocabulary::BrokerId;
use varve_protocol::wire::Request;
use varve_test::TestCluster;
use varve_test::invariants::{CheckResult, Violation};
use varve_test::simulation::{Random, call};

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// A raw client closes its connection after this time without a response.
const PATIENCE: Duration = Duration::from_millis(1_500);
pub(super) const NO_FAULT: &str = "no fault has occurred";

/// What all clients share.
#[derive(Clone)]
pub(super) struct Run {
    pub(super) cluster: TestCluster,
    /// Held for one change.
    state: Arc<Mutex<RunState>>,
}

#[derive(Default)]
struct RunState {
    violation: Option<Violation>,
    is_healed: bool,
}

impl Run {
    pub(super) fn new(cluster: &TestCluster) -> Self {
        Self { cluster: cluster.clone(), state: Arc::default() }
    }

    pub(super) fn end_faults(&self) {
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
        self.cluster
            .client()
            .await
            .admin()
            .alter_config(&resource, &changes, false)
            .await
            .expect(NO_FAULT);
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
