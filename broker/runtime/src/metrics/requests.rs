//! Requests by API: their number, errors, durations and sizes.

use std::sync::OnceLock;
use std::time::Duration;

use varve_protocol::{ApiKey, ErrorCode};

use super::{Counter, Durations, Exposition, Histogram, Kind, SizeHistogram};

/// API keys below this limit have their own metrics. It is above Kafka's highest key.
const APIS_MAX: usize = 128;
/// Error codes with their own counter: -1 (unknown) to 158.
const ERRORS_MAX: usize = 160;

/// The phases of a request, in this order (like Kafka's RequestMetrics). There is no phase for
/// throttling, because throttled responses are sent at once (KIP-219).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Waiting for earlier requests of the same connection or log shard.
    Queue,
    /// Processing on this broker.
    Local,
    /// Waiting for other replicas, the disk, new records, other group members or the controller,
    /// and for earlier responses of the same connection.
    Remote,
    /// Writing the response to the transport.
    Send,
}

impl Phase {
    const ALL: [(Self, &'static str); 4] = [
        (Self::Queue, "queue"),
        (Self::Local, "local"),
        (Self::Remote, "remote"),
        (Self::Send, "send"),
    ];
}

/// The metrics of one API. Created at its first request.
#[derive(Debug)]
struct ApiSeries {
    errors: Box<[Counter]>,
    duration: Histogram,
    phases: [Histogram; Phase::ALL.len()],
    size_bytes: SizeHistogram,
}

impl Default for ApiSeries {
    fn default() -> Self {
        Self {
            errors: (0..=ERRORS_MAX).map(|_| Counter::default()).collect(),
            duration: Histogram::default(),
            phases: Default::default(),
            size_bytes: SizeHistogram::default(),
        }
    }
}

#[derive(Debug)]
pub struct RequestMetrics {
    apis: Box<[OnceLock<ApiSeries>]>,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        Self { apis: (0..APIS_MAX).map(|_| OnceLock::new()).collect() }
    }
}

impl RequestMetrics {
    /// Counts one request that has a response. `error` is the first error code in the response.
    /// `duration` is the time from the last byte of the request to the first byte of the response.
    pub fn observe(&self, api: i16, error: i16, duration: Duration) {
        let Some(series) = self.series(api) else { return };
        let slot = usize::try_from(i32::from(error) + 1).unwrap_or(0).min(ERRORS_MAX);
        series.errors[slot].increment();
        series.duration.observe(duration);
    }

    /// Counts the size of a request.
    pub fn observe_size(&self, api: i16, bytes: usize) {
        if let Some(series) = self.series(api) {
            series.size_bytes.observe(bytes as u64);
        }
    }

    /// Counts how long a request was in a phase.
    pub fn observe_phase(&self, api: i16, phase: Phase, duration: Duration) {
        if let Some(series) = self.series(api) {
            series.phases[phase as usize].observe(duration);
        }
    }

    /// The durations of the requests of an API, or of one of their phases.
    #[must_use]
    pub fn durations(&self, api: ApiKey, phase: Option<Phase>) -> Durations {
        let series = self.apis.get(usize::from(api.code().unsigned_abs())).and_then(OnceLock::get);
        let histogram =
            series.map(|series| phase.map_or(&series.duration, |one| &series.phases[one as usize]));
        histogram.map(Histogram::durations).unwrap_or_default()
    }

    fn series(&self, api: i16) -> Option<&ApiSeries> {
        let slot = self.apis.get(usize::try_from(api).ok()?)?;
        Some(slot.get_or_init(ApiSeries::default))
    }

    fn seen(&self) -> impl Iterator<Item = (String, &ApiSeries)> {
        self.apis.iter().enumerate().filter_map(|(key, slot)| Some((api_name(key), slot.get()?)))
    }

    pub(super) fn write(&self, out: &mut Exposition) {
        let name = "varve_requests_total";
        out.family(name, Kind::Counter, "Requests by API and the name of their first error.");
        for (api, series) in self.seen() {
            for (slot, count) in series.errors.iter().enumerate() {
                let count = count.value();
                if count > 0 || slot == 1 {
                    let error = error_name(slot);
                    out.count(name, &[("api", &api), ("error", error)], count);
                }
            }
        }
        let name = "varve_request_duration_seconds";
        out.family(name, Kind::Histogram, "Time from the last byte of a request to its response.");
        for (api, series) in self.seen() {
            series.duration.write(out, name, &[("api", &api)]);
        }
        let name = "varve_request_phase_seconds";
        out.family(name, Kind::Histogram, "Time that requests spend in each phase.");
        for (api, series) in self.seen() {
            for (phase, label) in Phase::ALL {
                let labels = [("api", api.as_str()), ("phase", label)];
                series.phases[phase as usize].write(out, name, &labels);
            }
        }
        let name = "varve_request_size_bytes";
        out.family(name, Kind::Histogram, "Size of requests in bytes.");
        for (api, series) in self.seen() {
            series.size_bytes.write(out, name, &[("api", &api)]);
        }
    }
}

/// The name of the error whose code is `slot - 1`.
pub(super) fn error_name(slot: usize) -> &'static str {
    match ErrorCode::from_code(i16::try_from(slot).unwrap_or(i16::MAX) - 1) {
        ErrorCode::None => "none",
        code => code.name(),
    }
}

fn api_name(key: usize) -> String {
    match i16::try_from(key).ok().and_then(ApiKey::from_code) {
        Some(api) => api.name().to_owned(),
        None => format!("api_{key}"),
    }
}
