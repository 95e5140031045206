//! Records and bytes by topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI16, Ordering};

use parking_lot::RwLock;
use varve_protocol::ErrorCode;

use super::requests::error_name;
use super::{Counter, Exposition, Kind};

/// Error codes of produce requests with their own counter. All others share one counter.
const ERRORS_MAX: usize = 136;

/// The metrics of one topic. Partitions keep the `Arc`.
#[derive(Debug)]
pub struct TopicMetrics {
    /// Bytes of record batches appended.
    pub bytes_in: Counter,
    /// Bytes of record batches sent to consumers.
    pub bytes_out: Counter,
    pub records_in: Counter,
    /// Record batches appended.
    pub batches_in: Counter,
    /// Record batches rejected.
    pub rejections: Counter,
    last_error: AtomicI16,
    produce_errors: Box<[Counter]>,
}

impl Default for TopicMetrics {
    fn default() -> Self {
        Self {
            bytes_in: Counter::default(),
            bytes_out: Counter::default(),
            records_in: Counter::default(),
            batches_in: Counter::default(),
            rejections: Counter::default(),
            last_error: AtomicI16::new(0),
            produce_errors: (0..=ERRORS_MAX).map(|_| Counter::default()).collect(),
        }
    }
}

impl TopicMetrics {
    /// Counts a batch that was appended.
    pub fn appended(&self, bytes: u64, records: u64) {
        self.bytes_in.add(bytes);
        self.records_in.add(records);
        self.batches_in.increment();
    }

    /// Counts a batch that was rejected.
    pub fn rejected(&self, error: i16) {
        let slot = usize::try_from(i32::from(error) + 1).unwrap_or(0).min(ERRORS_MAX);
        self.produce_errors[slot].increment();
        self.last_error.store(error, Ordering::Relaxed);
        self.rejections.increment();
    }

    /// Why the last rejected batch was rejected.
    #[must_use]
    pub fn last_error(&self) -> ErrorCode {
        ErrorCode::from_code(self.last_error.load(Ordering::Relaxed))
    }
}

/// The metrics of all topics. Their number is limited by the number of topics: they exist only for
/// existing topics, and are removed with them.
#[derive(Debug, Default)]
pub struct TopicRegistry {
    // Protects only the map. Held for a lookup or a copy, never across an await.
    topics: RwLock<BTreeMap<String, Arc<TopicMetrics>>>,
}

impl TopicRegistry {
    /// Returns the metrics of an existing topic.
    #[must_use]
    pub fn topic(&self, name: &str) -> Arc<TopicMetrics> {
        if let Some(found) = self.topics.read().get(name) {
            return Arc::clone(found);
        }
        Arc::clone(self.topics.write().entry(name.to_owned()).or_default())
    }

    /// Removes the metrics of a deleted topic.
    pub fn remove(&self, name: &str) {
        self.topics.write().remove(name);
    }

    /// The series of a topic, if it has any.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<Arc<TopicMetrics>> {
        self.topics.read().get(name).cloned()
    }

    /// Exports the series of a deleted topic again. Its partitions still count in them.
    pub fn restore(&self, name: &str, series: Arc<TopicMetrics>) {
        self.topics.write().insert(name.to_owned(), series);
    }

    /// Removes the metrics of all topics for which `exists` returns false.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.topics.write().retain(|name, _| exists(name));
    }

    /// The metrics of all topics, sorted by name.
    #[must_use]
    pub fn all(&self) -> Vec<(String, Arc<TopicMetrics>)> {
        self.topics.read().iter().map(|(name, series)| (name.clone(), Arc::clone(series))).collect()
    }

    pub(super) fn write(&self, out: &mut Exposition) {
        let topics = self.all();
        type Read = fn(&TopicMetrics) -> u64;
        let families: [(&str, &str, Read); 4] = [
            ("varve_topic_bytes_in_total", "Record bytes appended.", |series| {
                series.bytes_in.value()
            }),
            ("varve_topic_bytes_out_total", "Record bytes sent to consumers.", |series| {
                series.bytes_out.value()
            }),
            ("varve_topic_records_in_total", "Records appended.", |series| {
                series.records_in.value()
            }),
            ("varve_topic_batches_in_total", "Record batches appended.", |series| {
                series.batches_in.value()
            }),
        ];
        for (name, help, read) in families {
            out.family(name, Kind::Counter, help);
            for (topic, series) in &topics {
                out.count(name, &[("topic", topic)], read(series));
            }
        }
        let name = "varve_produce_errors_total";
        out.family(name, Kind::Counter, "Rejected record batches by the name of the error.");
        for (topic, series) in topics.iter().filter(|(_, series)| series.rejections.value() > 0) {
            for (slot, count) in series.produce_errors.iter().enumerate() {
                if count.value() > 0 {
                    out.count(
                        name,
                        &[("topic", topic), ("error", error_name(slot))],
                        count.value(),
                    );
                }
            }
        }
    }
}
