//! A running broker with the settings under test, and what all observations need: requests,
//! records, and conditions with a time limit.

use std::time::Duration;

use bytes::Bytes;
use varve_harness::certificates::Certificates;
use varve_harness::clock::{now, sleep, wall_ms};
use varve_harness::connection::Connection;
use varve_harness::process::BrokerProcess;
use varve_protocol::messages::MetadataRequest;
use varve_protocol::messages::metadata::MetadataResponse;
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::TimestampMs;
use varve_protocol::wire::Request;

/// How long to wait for an event that should not happen.
pub(super) const QUIET: Duration = Duration::from_millis(1_500);
/// How long to wait for an event that should happen. A busy machine may need this time.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// Settings with their values. `{folder}` is the folder of the broker, `{certs}` that of the
/// certificates, and `{port}` and `{other}` are free ports.
pub(super) type Settings = &'static [(&'static str, &'static str)];

/// The settings of all brokers, unless an effect changes them. With these, brokers start faster and
/// use less disk space.
pub(super) const COMMON: Settings = &[
    ("shards", "1"),
    ("workers", "2"),
    ("groups.offsets_partitions", "2"),
    ("transactions.state_partitions", "2"),
];

/// A broker that is being observed.
pub(super) struct Trial<'a> {
    pub(super) broker: &'a BrokerProcess,
    /// The name for a topic or group that only this observation uses.
    pub(super) name: String,
    pub(super) topic: &'a [(&'a str, &'a str)],
    pub(super) port: u16,
    pub(super) certificates: &'a Certificates,
    /// The expected result. It affects only how long an observation waits.
    pub(super) expected: &'static str,
}

pub(super) fn word(is_so: bool, yes: &str, no: &str) -> String {
    if is_so { yes.to_owned() } else { no.to_owned() }
}

/// How long to wait for `event`: longer than `limit` if the trial expects it.
pub(super) fn limit_for(trial: &Trial<'_>, event: &str, limit: Duration) -> Duration {
    if trial.expected == event { PATIENCE } else { limit }
}

/// Returns `yes` when the condition is true, or `no` if it is not within `limit`.
pub(super) fn outcome(
    trial: &Trial<'_>,
    limit: Duration,
    yes: &str,
    no: &str,
    condition: impl FnMut() -> bool,
) -> String {
    word(within(limit_for(trial, yes, limit), condition), yes, no)
}

/// Whether the condition becomes true within `limit`.
pub(super) fn within(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let until = now() + limit;
    while now() < until {
        if condition() {
            return true;
        }
        sleep(Duration::from_millis(50));
    }
    false
}

/// Sends a request on a new connection.
pub(super) fn call<R: Request>(trial: &Trial<'_>, version: i16, request: &R) -> R::Response {
    trial.broker.connect().call(version, request).unwrap()
}

/// Requests the metadata of the cluster, without topics.
pub(super) fn describe(trial: &Trial<'_>) -> MetadataResponse {
    call(trial, 8, &MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() })
}

/// Opens a connection and creates a topic of one partition with the name of the trial.
pub(super) fn topic(trial: &Trial<'_>) -> Connection {
    let mut connection = trial.broker.connect();
    connection.create_topic(&trial.name, 1, trial.topic).unwrap();
    connection
}

/// As [`topic`], and appends `count` records with this size.
pub(super) fn filled_topic(trial: &Trial<'_>, count: usize, record_bytes: usize) -> Connection {
    let mut connection = topic(trial);
    for _ in 0..count {
        assert_eq!(append(&mut connection, trial, sized(record_bytes)), 0);
    }
    connection
}

/// Appends a batch and returns the error code.
pub(super) fn append(connection: &mut Connection, trial: &Trial<'_>, batch: Bytes) -> i16 {
    connection.produce(&trial.name, 0, batch).unwrap().error_code
}

/// A batch of one record. Its timestamp is `age_ms` in the past.
pub(super) fn batch(key: Option<&[u8]>, value: Option<&[u8]>, age_ms: i64) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    let timestamp = TimestampMs(wall_ms() - age_ms);
    builder.push(NewRecord { timestamp, key, value, ..NewRecord::default() }).unwrap();
    builder.build().unwrap()
}

/// A batch of one record with this size.
pub(super) fn sized(bytes: usize) -> Bytes {
    batch(None, Some(&vec![b'v'; bytes]), 0)
}
