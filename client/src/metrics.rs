//! Exports the statistics of producers and consumers through the `metrics` crate.
//!
//! The background task of each producer and consumer exports them once a second and when it ends.
//! Producers and consumers with the same labels are added up.

use crate::stats::{ConsumerStats, ProducerStats};
use ::metrics::{LabelSet, counter, gauge, histogram, labels};
use std::future::Future;
use std::pin::pin;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs a producer's background task to its end, and exports `stats` meanwhile.
pub(crate) async fn export_producer(
    task: impl Future<Output = ()>,
    client_id: String,
    stats: impl Fn() -> ProducerStats,
) {
    export_during(task, &labels!("client_id" => client_id), || producer_metrics(stats())).await;
}

/// Runs a consumer's background task to its end, and exports `stats` meanwhile.
pub(crate) async fn export_consumer(
    task: impl Future<Output = ()>,
    client_id: String,
    group: String,
    stats: impl Fn() -> ConsumerStats,
) {
    let labels = labels!("client_id" => client_id, "group" => group);
    export_during(task, &labels, || consumer_metrics(stats())).await;
}

/// Exports the time from sending a produce request to its response.
pub(crate) fn record_produce_request(client_id: String, duration: Duration) {
    histogram!("varve_producer_request_duration_seconds", "client_id" => client_id)
        .record(duration);
}

#[derive(Debug, Clone, Copy)]
enum Metric {
    Counter(&'static str, u64),
    Gauge(&'static str, u64),
}

fn producer_metrics(stats: ProducerStats) -> [Metric; 12] {
    use Metric::{Counter, Gauge};
    [
        Counter("varve_producer_records_enqueued_total", stats.records_enqueued),
        Counter("varve_producer_records_acknowledged_total", stats.records_acknowledged),
        Counter("varve_producer_records_failed_total", stats.records_failed),
        Gauge("varve_producer_records_outstanding", stats.records_outstanding),
        Gauge("varve_producer_buffer_bytes", stats.buffer_bytes as u64),
        Counter("varve_producer_batches_acknowledged_total", stats.batches_acknowledged),
        Counter("varve_producer_batches_retried_total", stats.batches_retried),
        Counter("varve_producer_batches_split_total", stats.batches_split),
        Counter("varve_producer_bytes_acknowledged_total", stats.bytes_acknowledged),
        Counter("varve_producer_requests_sent_total", stats.requests_sent),
        Gauge("varve_producer_requests_in_flight", stats.requests_in_flight),
        Counter("varve_producer_epoch_bumps_total", stats.epoch_bumps),
    ]
}

fn consumer_metrics(stats: ConsumerStats) -> [Metric; 7] {
    use Metric::{Counter, Gauge};
    [
        Counter("varve_consumer_records_received_total", stats.records_received),
        Counter("varve_consumer_bytes_fetched_total", stats.bytes_fetched),
        Gauge("varve_consumer_buffer_bytes", stats.buffer_bytes as u64),
        Gauge("varve_consumer_partitions", stats.partitions as u64),
        Gauge("varve_consumer_lag", stats.lag),
        Counter("varve_consumer_offsets_committed_total", stats.offsets_committed),
        Counter("varve_consumer_rebalances_total", stats.rebalances),
    ]
}

async fn export_during<const N: usize>(
    task: impl Future<Output = ()>,
    labels: &LabelSet,
    read: impl Fn() -> [Metric; N],
) {
    let mut task = pin!(task);
    let mut exporter = Exporter { labels, read, exported: [0; N] };
    while tokio::time::timeout(INTERVAL, task.as_mut()).await.is_err() {
        export((exporter.read)(), labels, &mut exporter.exported);
    }
}

/// Exports the last values when it is dropped: at the end of the task, or of the runtime.
struct Exporter<'a, const N: usize, F: Fn() -> [Metric; N]> {
    labels: &'a LabelSet,
    read: F,
    exported: [u64; N],
}

impl<const N: usize, F: Fn() -> [Metric; N]> Drop for Exporter<'_, N, F> {
    fn drop(&mut self) {
        // Gauges are sums over all with the same labels, and this one has ended.
        let last = (self.read)().map(|metric| match metric {
            Metric::Gauge(name, _) => Metric::Gauge(name, 0),
            Metric::Counter(..) => metric,
        });
        export(last, self.labels, &mut self.exported);
    }
}

/// Adds the changes since `exported`, and updates it.
fn export<const N: usize>(metrics: [Metric; N], labels: &LabelSet, exported: &mut [u64; N]) {
    for (metric, exported) in metrics.into_iter().zip(exported) {
        match metric {
            Metric::Counter(name, value) => {
                counter!(name, labels).increment(value.saturating_sub(*exported));
                *exported = value;
            }
            Metric::Gauge(name, value) => {
                gauge!(name, labels).increment(value as f64 - *exported as f64);
                *exported = value;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::metrics::{
        Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    };
    use parking_lot::Mutex;
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// Keeps one value for each name. Gauges are the bits of a float.
    #[derive(Default)]
    struct Values(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

    impl Values {
        fn value(&self, name: &str) -> Arc<AtomicU64> {
            Arc::clone(self.0.lock().entry(name.to_owned()).or_default())
        }
    }

    impl Recorder for Values {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
            Counter::from_arc(self.value(key.name()))
        }
        fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::from_arc(self.value(key.name()))
        }
        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::noop()
        }
    }

    #[test]
    fn two_producers_with_the_same_labels_add_up() {
        let values = Values::default();
        let labels = labels!("client_id" => "shop");
        let stats = |records, bytes| {
            let records_enqueued = records;
            let buffer_bytes = bytes;
            producer_metrics(ProducerStats { records_enqueued, buffer_bytes, ..Default::default() })
        };
        let mut first = [0; 12];
        let mut second = [0; 12];
        ::metrics::with_local_recorder(&values, || {
            export(stats(3, 100), &labels, &mut first);
            export(stats(4, 50), &labels, &mut second);
            export(stats(5, 10), &labels, &mut first);
        });
        let counter = values.value("varve_producer_records_enqueued_total");
        assert_eq!(counter.load(Ordering::Relaxed), 9);
        let gauge = values.value("varve_producer_buffer_bytes");
        assert_eq!(f64::from_bits(gauge.load(Ordering::Relaxed)), 60.0);
    }
}
