//! How long a broker may be silent, and how long its lease lasts.
//!
//! A lease must end before its broker is fenced, also while the setting changes and the controller
//! does too. So the metadata stores a second value. A lease rests on the smaller of the two, and a
//! fencing waits for the larger. The stored value falls only after the longer leases have ended.

use varve_metadata::MetadataImage;
use varve_metadata::topic_config::{SESSION_TIMEOUT, StaticConfig};

/// The default of the setting, and its minimum. Kafka's default is 9 s.
pub const SESSION_TIMEOUT_MS_MIN: i64 = 1_000;
/// With the default, a heartbeat is sent every 200 ms and confirmed with a heartbeat of the quorum
/// (100 ms). That leaves 150 ms for the network.
const LEASE_PERCENT: i64 = 45;
/// A refused connection ends a broker's session at once, although a firewall can cause it too. So
/// leases stay short, whatever the timeout.
const LEASE_MS_MAX: i64 = 2_000;
/// For the differences between clocks.
const LEASE_MARGIN_MS: i64 = 50;

/// The setting `broker.session.timeout.ms`, and the stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionTimeout {
    pub(crate) setting_ms: i64,
    pub(crate) stored_ms: i64,
}

impl SessionTimeout {
    #[must_use]
    pub fn of(image: &MetadataImage, fixed: &StaticConfig) -> Self {
        Self {
            setting_ms: image.config_layers(None, fixed).broker_integer(SESSION_TIMEOUT),
            stored_ms: stored_ms(image),
        }
    }

    /// A broker that is silent for longer is fenced.
    #[must_use]
    pub fn silence_ms_max(self) -> i64 {
        self.setting_ms.max(self.stored_ms)
    }

    /// All leases have ended after this time.
    pub(crate) fn withheld_ms(self) -> i64 {
        lease_ms(self.stored_ms) + LEASE_MARGIN_MS
    }

    /// The duration of a new lease. The next controller may know only the `committed` metadata.
    #[must_use]
    pub fn lease_ms(self, committed: &MetadataImage) -> i64 {
        lease_ms(self.setting_ms.min(self.stored_ms).min(stored_ms(committed)))
    }
}

fn lease_ms(timeout_ms: i64) -> i64 {
    (timeout_ms * LEASE_PERCENT / 100).min(LEASE_MS_MAX)
}

fn stored_ms(image: &MetadataImage) -> i64 {
    image.session_timeout_ms().unwrap_or(SESSION_TIMEOUT_MS_MIN)
}
