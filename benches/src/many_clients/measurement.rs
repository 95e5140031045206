//! The usage of the brokers before clients start, while they start, and while they are idle.

use std::time::Duration;

use super::cost::{Cost, IdleUsage};
use super::producer::FixedRateProducer;
use varve_harness::clock::{now, sleep};
use varve_harness::cluster::Cluster;

/// The wait before each idle period. Background work after the creation of topics and clients is
/// complete by then.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// One measurement on a cluster without clients.
pub(super) struct Measurement<'a> {
    pub(super) cluster: &'a Cluster,
    /// The length of each idle period.
    pub(super) idle_time: Duration,
    /// Sends records during the idle periods.
    pub(super) producer: Option<FixedRateProducer>,
}

impl Measurement<'_> {
    /// Measures an idle period, then `start`, which starts `count` clients and returns when all of
    /// them are served, and then an idle period with the clients.
    pub(super) fn run<C>(mut self, count: u32, start: impl FnOnce() -> C) -> (Cost, C) {
        let without_clients = self.idle_usage();
        let (cpu_before, memory_before) = (cpu(self.cluster), memory_bytes(self.cluster));
        let began = now();
        let clients = start();
        let started_in = now() - began;
        let start_cpu = cpu(self.cluster) - cpu_before;
        let with_clients = self.idle_usage();
        let cost = Cost {
            count,
            started_in,
            start_cpu,
            memory_bytes: memory_bytes(self.cluster).saturating_sub(memory_before),
            without_clients,
            with_clients,
            reassigned_in: None,
        };
        (cost, clients)
    }

    fn idle_usage(&mut self) -> IdleUsage {
        sleep(SETTLE_TIME);
        let (cpu_before, began) = (cpu(self.cluster), now());
        let acknowledgements = self.producer.as_mut().map(|producer| producer.run(self.idle_time));
        if acknowledgements.is_none() {
            sleep(self.idle_time);
        }
        let cpu_time = cpu(self.cluster) - cpu_before;
        let cpu_share = cpu_time.as_secs_f64() / (now() - began).as_secs_f64();
        IdleUsage { cpu_share, acknowledgements }
    }
}

/// The processor time that all brokers have used.
fn cpu(cluster: &Cluster) -> Duration {
    cluster.brokers().iter().map(|broker| broker.figures().cpu).sum()
}

/// The resident memory of all brokers that belongs to no file, in bytes.
fn memory_bytes(cluster: &Cluster) -> u64 {
    cluster.brokers().iter().map(|broker| broker.figures().anonymous_bytes).sum()
}
