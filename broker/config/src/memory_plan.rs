//! Divides `memory.bytes_max` between everything that uses memory.
//!
//! Each part has a size for a broker with 2 GiB, and shrinks in proportion on a smaller one. On a
//! larger one, stored state grows in proportion. The other parts stop growing at 4 GiB, because larger
//! buffers make nothing faster. docs/internals/memory.md says what each part covers.

use crate::schema::{BrokerConfig, LimitsConfig, MemoryConfig};
use crate::value::ByteSize;

/// A smaller broker gets the budgets of this size, and reports that they do not fit.
const SMALLEST_MIB: u64 = 512;
const REFERENCE_MIB: u64 = 2_048;
const LARGE_MIB: u64 = 4_096;
/// The program and its threads (64 MiB), and the control messages between brokers (16 MiB).
const FIXED_MIB: u64 = 80;

const PLAIN_CONNECTION: ByteSize = ByteSize::kib(8);
const TLS_CONNECTION: ByteSize = ByteSize::kib(40);
/// A QUIC connection and each of its streams count as a connection. The first covers the smallest
/// send window, and a stream the smallest receive window.
const QUIC_CONNECTION: ByteSize = ByteSize(TLS_CONNECTION.0 + MemoryConfig::QUIC_WINDOW_MIN.0);
/// A TLS connection with the largest frame before a login.
const LOGIN: ByteSize = ByteSize::kib(104);
/// One partition of one group in a measurement of the lag.
const LAG_ENTRY_BYTES: usize = 100;
/// So that buffers for decompression take about a sixteenth of the memory.
const MEMORY_PER_VALIDATION: ByteSize = ByteSize::mib(512);

macro_rules! setting {
    ($section:ident.$key:ident, $size:expr, $cost_percent:literal) => {
        Setting {
            key: concat!(stringify!($section), ".", stringify!($key)),
            size: $size,
            cost_percent: $cost_percent,
            read: |config| config.$section.$key,
            write: |config, value| config.$section.$key = value,
        }
    };
}

const SETTINGS: &[Setting] = &[
    // The shares of users add as much again, decoding a half, and waiting buffers an eighth.
    setting!(memory.request_bytes_max, Size::Transient(112, 128), 263),
    // Responses that are being built may fill it twice.
    setting!(memory.response_bytes_max, Size::Transient(64, 64), 200),
    // Waiting buffers add an eighth.
    setting!(memory.replication_bytes_max, Size::Transient(64, 64), 113),
    setting!(memory.fetch_session_bytes_max, Size::Transient(32, 32), 100),
    // It grows with the memory, because a QUIC connection keeps its windows until it closes.
    setting!(memory.window_bytes_max, Size::Stored(32), 100),
    // It grows with the memory, because it limits what a batch may expand to.
    setting!(storage.compaction_bytes_max, Size::Stored(64), 100),
    setting!(memory.group_bytes_max, Size::Stored(224), 100),
    setting!(memory.share_session_bytes_max, Size::Stored(32), 100),
    setting!(memory.producer_bytes_max, Size::Stored(200), 100),
    // The last commits of evicted IDs add as much again.
    setting!(memory.transaction_bytes_max, Size::Stored(64), 200),
    // These two limit requests, which hold their memory until their batches are written.
    setting!(memory.connection_bytes_max, Size::Transient(16, 16), 0),
    setting!(memory.shard_queue_bytes_max, Size::Transient(64, 64), 0),
];

const CONNECTIONS: Size = Size::Transient(208, 400);
const LOGINS: Size = Size::Transient(128, 416);
const UNREAD_HTTP: Size = Size::Transient(16, 128);
const TIERING: Size = Size::Transient(64, 128);
const MIRROR: Size = Size::Transient(32, 32);
const DECODED: Size = Size::Transient(32, 32);
const HISTORY: Size = Size::Transient(16, 16);
const LAG: Size = Size::Transient(20, 48);
/// Stays free for topics and partitions, and for what the allocator keeps.
const RESERVE: Size = Size::Stored(88);

/// The parts without a key. The console and the other HTTP paths have one `UNREAD_HTTP` each, and
/// uploads and downloads one `TIERING` each.
const OTHER_PARTS: &[Size] =
    &[LOGINS, UNREAD_HTTP, UNREAD_HTTP, TIERING, TIERING, HISTORY, LAG, RESERVE];

/// A key that follows from `memory.bytes_max` unless it is set.
struct Setting {
    key: &'static str,
    size: Size,
    /// The memory that the key allows, in percent of its value.
    cost_percent: u64,
    read: fn(&BrokerConfig) -> ByteSize,
    write: fn(&mut BrokerConfig, ByteSize),
}

#[derive(Clone, Copy)]
enum Size {
    /// The mebibytes with [`REFERENCE_MIB`], and from [`LARGE_MIB`] on.
    Transient(u64, u64),
    /// The mebibytes with [`REFERENCE_MIB`].
    Stored(u64),
}

impl Size {
    /// A `total` of 0 is unknown, and counts as large.
    fn within(self, total: ByteSize) -> ByteSize {
        let total_mib = if total.0 == 0 { LARGE_MIB } else { (total.0 >> 20).max(SMALLEST_MIB) };
        ByteSize::mib(match self {
            Self::Transient(reference, large) if total_mib > REFERENCE_MIB => {
                let above = total_mib.min(LARGE_MIB) - REFERENCE_MIB;
                reference + (large - reference) * above / (LARGE_MIB - REFERENCE_MIB)
            }
            Self::Transient(reference, _) | Self::Stored(reference) => {
                reference * (total_mib - FIXED_MIB) / (REFERENCE_MIB - FIXED_MIB)
            }
        })
    }
}

impl BrokerConfig {
    /// The memory that all budgets together allow, if that is more than `memory.bytes_max`.
    #[must_use]
    pub fn overcommitted_memory(&self) -> Option<ByteSize> {
        let total = self.memory.bytes_max.0;
        let sum = self.bytes_without_page_cache();
        let sum = sum.saturating_add(self.memory.page_cache_bytes_max.0);
        (total > 0 && sum > total).then_some(ByteSize(sum))
    }

    /// Computes the keys that are not set. Changes nothing if `memory.bytes_max` is 0.
    pub(crate) fn divide_memory(&mut self, is_set: impl Fn(&str) -> bool) {
        let total = self.memory.bytes_max;
        if total.0 == 0 {
            return;
        }
        for setting in SETTINGS.iter().filter(|setting| !is_set(setting.key)) {
            (setting.write)(self, setting.size.within(total));
        }
        // The largest request must fit into the memory for requests.
        let largest_request = self.limits.request_bytes_max;
        if !is_set("limits.request_bytes_max") {
            self.limits.request_bytes_max = largest_request.min(self.memory.request_bytes_max);
        } else if !is_set("memory.request_bytes_max") {
            self.memory.request_bytes_max = largest_request.max(self.memory.request_bytes_max);
        }
        if !is_set("limits.connections_max") {
            let fitting = CONNECTIONS.within(total).0 / self.connection_size().0;
            let fitting = u32::try_from(fitting).unwrap_or(u32::MAX);
            self.limits.connections_max = fitting.min(LimitsConfig::default().connections_max);
        }
        if !is_set("memory.page_cache_bytes_max") {
            let left = total.0.saturating_sub(self.bytes_without_page_cache());
            // Never 0, which would remove the limit.
            let share = ByteSize::mib((left.clamp(total.0 / 16, total.0 / 4) >> 20).max(1));
            self.memory.page_cache_bytes_max =
                share.min(MemoryConfig::default().page_cache_bytes_max);
        }
    }

    fn bytes_without_page_cache(&self) -> u64 {
        let settings = SETTINGS
            .iter()
            .map(|setting| (setting.read)(self).0.saturating_mul(setting.cost_percent) / 100);
        let others = OTHER_PARTS.iter().map(|size| size.within(self.memory.bytes_max).0);
        let connections = u64::from(self.limits.connections_max) * self.connection_size().0;
        settings.chain(others).fold(ByteSize::mib(FIXED_MIB).0 + connections, u64::saturating_add)
    }

    fn connection_size(&self) -> ByteSize {
        let listeners = || self.listeners.for_clients().map(|(_, listener)| listener);
        if listeners().any(|listener| listener.quic) {
            QUIC_CONNECTION
        } else if listeners().any(|listener| listener.tls.cert.is_some()) {
            TLS_CONNECTION
        } else {
            PLAIN_CONNECTION
        }
    }
}

impl MemoryConfig {
    /// What a QUIC connection may buffer in each direction without `memory.window_bytes_max`.
    pub const QUIC_WINDOW_MIN: ByteSize = ByteSize::kib(64);

    /// How many connections without a login fit, on all ports together.
    #[must_use]
    pub fn logins_max(&self) -> usize {
        LOGINS.within(self.bytes_max).as_usize() / LOGIN.as_usize()
    }

    /// How many Produce requests may expand unusually at once. Each can use twice what a batch
    /// expands to.
    #[must_use]
    pub fn validations_max(&self) -> usize {
        match self.bytes_max.as_usize() {
            0 => usize::MAX,
            total => (total / MEMORY_PER_VALIDATION.as_usize()).max(2),
        }
    }

    /// The limit for the decoded arrays of one request, and for its items. From 2 GiB on, that is half a
    /// million items, and more than a hundred thousand partitions.
    #[must_use]
    pub fn decoded_bytes_max(&self) -> usize {
        DECODED.within(self.bytes_max).as_usize()
    }

    /// The memory for unread responses of the HTTP port. The console gets as much again.
    #[must_use]
    pub fn unread_http_bytes_max(&self) -> ByteSize {
        UNREAD_HTTP.within(self.bytes_max)
    }

    /// The memory for uploads to the bucket. Downloads get as much again.
    #[must_use]
    pub fn tiering_bytes_max(&self) -> ByteSize {
        TIERING.within(self.bytes_max)
    }

    /// The memory for the fetches from all sources of mirrors. Their verification gets as much again.
    #[must_use]
    pub fn mirror_bytes_max(&self) -> ByteSize {
        MIRROR.within(self.bytes_max)
    }

    /// The memory for the traffic and the lag of the last hour.
    #[must_use]
    pub fn history_bytes_max(&self) -> ByteSize {
        HISTORY.within(self.bytes_max)
    }

    /// How many partitions of all groups a measurement of the lag lists.
    #[must_use]
    pub fn lag_partitions_max(&self) -> usize {
        LAG.within(self.bytes_max).as_usize() / LAG_ENTRY_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Machine, Sources};

    fn load(available_mib: u64, text: &str) -> BrokerConfig {
        let sources = Sources::builder()
            .machine(Machine { memory_bytes: Some(available_mib << 20), ..Machine::default() });
        sources.text("varve.toml", text).build().load().unwrap().config
    }

    #[test]
    fn the_sum_of_all_budgets_fits() {
        for total_mib in (SMALLEST_MIB..5_000).chain([24 << 10, 1 << 20]) {
            for (has_tls, has_quic) in [(false, false), (true, false), (true, true)] {
                let mut config = BrokerConfig::default();
                config.listeners.kafka.tls.cert = has_tls.then(|| "broker.pem".into());
                config.listeners.kafka.quic = has_quic;
                config.memory.bytes_max = ByteSize::mib(total_mib);
                config.divide_memory(|_| false);
                assert_eq!(config.overcommitted_memory(), None, "{total_mib} MiB");
                assert!(config.limits.request_bytes_max <= config.memory.request_bytes_max);
            }
        }
    }

    #[test]
    fn only_stored_state_grows_on_a_large_machine() {
        let large = load(64 << 10, "");
        let default = BrokerConfig::default();
        for setting in SETTINGS {
            let value = (setting.read)(&large);
            match setting.size {
                Size::Transient(..) => assert_eq!(value, (setting.read)(&default)),
                Size::Stored(_) => assert!(value > (setting.read)(&default)),
            }
        }
        assert_eq!(large.limits, default.limits);
        assert_eq!(large.memory.page_cache_bytes_max, default.memory.page_cache_bytes_max);
    }

    /// Regression: one request of 2 MB could use a quarter of a small broker's memory.
    #[test]
    fn a_small_broker_decodes_smaller_requests() {
        let mib = |total_mib| load(total_mib, "").memory.decoded_bytes_max() >> 20;
        assert_eq!([512, 2_048, 65_536].map(mib), [7, 32, 32]);
    }

    /// Regression: on a machine with 64 processors, a small broker decompressed 64 batches at once.
    #[test]
    fn a_small_broker_decompresses_few_batches_at_once() {
        let count = |total_mib| load(total_mib, "").memory.validations_max();
        assert_eq!([512, 2_048, 16_384].map(count), [2, 4, 32]);
    }

    /// Regression: the lag of one user's offsets could use a tenth of a small broker's memory.
    #[test]
    fn a_small_broker_measures_the_lag_of_fewer_partitions() {
        let thousands = |total_mib| load(total_mib, "").memory.lag_partitions_max() / 1_000;
        assert_eq!([512, 2_048, 65_536].map(thousands), [41, 209, 503]);
    }

    #[test]
    fn keys_override_their_part() {
        let config = load(512, "memory = { bytes_max = '2GiB', group_bytes_max = '1MiB' }");
        assert_eq!(config.memory.group_bytes_max, ByteSize::mib(1));
        assert_eq!(config.memory.request_bytes_max, ByteSize::mib(112));
        assert_eq!(config.overcommitted_memory(), None);

        let config = load(512, "limits.request_bytes_max = '100MiB'");
        assert_eq!(config.memory.request_bytes_max, ByteSize::mib(100));
        assert!(config.overcommitted_memory().is_some());
    }

    #[test]
    fn a_broker_with_too_little_memory_starts_and_reports_it() {
        assert!(load(128, "").overcommitted_memory().is_some());
        assert_eq!(BrokerConfig::default().overcommitted_memory(), None);
    }
}
