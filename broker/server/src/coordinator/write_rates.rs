//! Limits how fast coordinators write for each owner.
//!
//! A small request can cause a large record: a static member that joins again stores its whole group.

use std::collections::BTreeMap;

use varve_budget::Owner;
use varve_metadata::MetadataImage;
use varve_protocol::acl::USER_PREFIX;
use varve_protocol::quota::{QuotaEntity, QuotaKey};
use varve_protocol::vocabulary::MonotonicMs;

use crate::token_bucket::TokenBucket;

/// The bytes a second for one owner on one broker. That is about 200,000 committed offsets. Kafka has no limit.
const WRITE_RATE_MAX: f64 = (32 << 20) as f64;
/// A user's `producer_byte_rate` lowers the rate, but not below this. Its consumers must keep working.
const WRITE_RATE_MIN: f64 = (1 << 20) as f64;
/// After a pause, an owner may write at once what its rate allows in this time, up to this size.
const WRITE_BURST_SECONDS: f64 = 4.0;
const WRITE_BURST_BYTES: f64 = (16 << 20) as f64;
/// How often the owners without a debt are removed.
const SWEEP_INTERVAL_MS: i64 = 1_000;

/// A token bucket for each owner that has written recently.
#[derive(Debug, Default)]
pub(super) struct WriteRates {
    by_owner: BTreeMap<Owner, TokenBucket>,
    swept_at: MonotonicMs,
    /// Invariant: no owner waits beyond this.
    blocked_until: MonotonicMs,
}

impl WriteRates {
    /// Counts an append. `rate` is in bytes a second.
    pub(super) fn on_written(&mut self, owner: Owner, bytes: usize, rate: f64, now: MonotonicMs) {
        if now - self.swept_at >= SWEEP_INTERVAL_MS {
            self.by_owner.retain(|_, bucket| !bucket.is_full(now));
            self.swept_at = now;
        }
        let bucket = self.by_owner.entry(owner).or_default();
        bucket.take(bytes as f64, rate, now);
        self.blocked_until = self.blocked_until.max(now.after(wait_ms_of(bucket, now)));
    }

    /// Whether any owner must wait.
    pub(super) fn is_blocking(&self, now: MonotonicMs) -> bool {
        now < self.blocked_until
    }

    /// How long the next request of this owner waits.
    pub(super) fn wait_ms(&self, owner: &Owner, now: MonotonicMs) -> i64 {
        self.by_owner.get(owner).map_or(0, |bucket| wait_ms_of(bucket, now))
    }
}

fn wait_ms_of(bucket: &TokenBucket, now: MonotonicMs) -> i64 {
    let burst = (bucket.rate_per_second() * WRITE_BURST_SECONDS).min(WRITE_BURST_BYTES);
    bucket.wait_ms(burst, now).ceil() as i64
}

/// The bytes a second for an owner.
pub(super) fn rate_of(owner: &Owner, image: &MetadataImage) -> f64 {
    let key = QuotaKey::ProducerByteRate;
    let quota = match owner {
        Owner::Principal(principal) if image.security().has_quota(key) => {
            let user = principal.strip_prefix(USER_PREFIX).unwrap_or(principal);
            image.security().quota(key, &QuotaEntity::user(user))
        }
        _ => None,
    };
    quota.map_or(WRITE_RATE_MAX, |(rate, _)| rate.clamp(WRITE_RATE_MIN, WRITE_RATE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_of_large_records_waits() {
        let user = |name: &str| Owner::Principal(name.into());
        let mut rates = WriteRates::default();
        rates.on_written(user("User:small"), 1 << 20, 1_024_000.0, MonotonicMs(0));
        assert!(!rates.is_blocking(MonotonicMs(0)));
        rates.on_written(user("User:large"), 4_096_000 + (1 << 20), 1_024_000.0, MonotonicMs(0));
        assert_eq!(rates.wait_ms(&user("User:small"), MonotonicMs(24)), 0);
        assert_eq!(rates.wait_ms(&user("User:large"), MonotonicMs(24)), 1_000);
        assert!(rates.is_blocking(MonotonicMs(1_023)));
        assert!(!rates.is_blocking(MonotonicMs(1_024)));
    }
}
