//! The job of a client under test, and its outcome. The comparison exchanges both with the client's process as JSON.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::brokers::Process;
use crate::latency::Latencies;
use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::Failure;

/// The time between the assignment and the measurement of an idle consumer.
pub(crate) const SETTLING: Duration = Duration::from_secs(3);
pub(crate) const IDLE: Duration = Duration::from_secs(10);

/// The number of different keys. They reach nearly all of 5,000 partitions.
const KEYS: usize = 20_000;
/// The number of different values. Together they are larger than the window of LZ4.
const VALUES: usize = 1_024;

/// What a client does.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Workload {
    /// Sends all records and waits for all acknowledgements.
    Produce,
    /// Subscribes and reads all records from the beginning.
    Consume,
    /// Sends one record after the other, and waits for the acknowledgement of each.
    Latency,
    /// Sends one record after the other, and waits until a consumer in the same process returns it.
    EndToEnd,
    /// Subscribes to an empty topic and waits.
    Idle,
}

/// The job of one process. `JavaClient.java` has the same fields.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Job {
    pub(crate) workload: Workload,
    pub(crate) topic: String,
    pub(crate) partitions: usize,
    /// The number of measured records.
    pub(crate) records: usize,
    /// The number of records before the measurement begins. The Java client continues until it is warm.
    pub(crate) warm_up: usize,
    pub(crate) record_bytes: usize,
    /// Whether the records have keys.
    pub(crate) keys: bool,
    /// The configuration of the client, by Kafka's property names.
    pub(crate) properties: BTreeMap<String, String>,
}

impl Job {
    /// A consumer group that no other process uses. `pass` distinguishes the groups of one process.
    pub(crate) fn group(&self, pass: &str) -> String {
        format!("{}-{}-{pass}", self.topic, std::process::id())
    }

    /// A key that no other process uses.
    pub(crate) fn unique_key(index: usize) -> String {
        format!("{}-{index}", std::process::id())
    }
}

/// What a process measured.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Outcome {
    pub(crate) seconds: f64,
    /// User and system time of all threads.
    pub(crate) cpu_seconds: f64,
    /// The share of the JIT compiler threads in that time. Only the Java client has them.
    pub(crate) compiler_percent: Option<f64>,
    /// The most resident memory that the process had, warm-up included.
    pub(crate) peak_mib: f64,
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
}

/// A measurement of this process.
pub(crate) struct Measurement {
    began: Instant,
    cpu_before: f64,
    /// The latencies of single records, if they are measured.
    pub(crate) latencies: Latencies,
}

impl Measurement {
    pub(crate) fn begin() -> Measurement {
        Measurement {
            began: Instant::now(),
            cpu_before: cpu_seconds(),
            latencies: Latencies::default(),
        }
    }

    pub(crate) fn end(mut self) -> Result<Outcome, Failure> {
        Ok(Outcome {
            seconds: self.began.elapsed().as_secs_f64(),
            cpu_seconds: cpu_seconds() - self.cpu_before,
            compiler_percent: None,
            peak_mib: Process { id: std::process::id() }.peak_resident_mib()?,
            p50_ms: self.latencies.percentile_ms(0.5),
            p99_ms: self.latencies.percentile_ms(0.99),
        })
    }
}

/// The processor time of this process. It is exact, unlike the times in /proc, which count in steps of 10 ms.
fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The keys and values to send. They exist before the measurement, so that it contains only the work of the client.
pub(crate) struct Payloads {
    keys: Vec<Bytes>,
    values: Vec<Bytes>,
}

impl Payloads {
    pub(crate) fn new(job: &Job) -> Payloads {
        let text = text(VALUES * job.record_bytes);
        let value = |index: usize| {
            let from = index * job.record_bytes;
            text.slice(from..from + job.record_bytes)
        };
        let keys = if job.keys { KEYS } else { 0 };
        Payloads {
            keys: (0..keys).map(|index| format!("{index:08}").into()).collect(),
            values: (0..VALUES).map(value).collect(),
        }
    }

    /// The key of the record at `index`, unless the records have none.
    pub(crate) fn key(&self, index: usize) -> Option<&Bytes> {
        index.checked_rem(self.keys.len()).map(|index| &self.keys[index])
    }

    /// The value of the record at `index`.
    pub(crate) fn value(&self, index: usize) -> &Bytes {
        &self.values[index % VALUES]
    }
}

/// Text of which two thirds repeat. LZ4 compresses it to about half its size.
fn text(bytes: usize) -> Bytes {
    let mut state = 88_172_645_463_325_252_u64;
    let mut text = Vec::with_capacity(bytes + 24);
    while text.len() < bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        text.extend_from_slice(b"measurement-key=");
        text.extend_from_slice(&state.to_le_bytes());
    }
    text.into()
}
