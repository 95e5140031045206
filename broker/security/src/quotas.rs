//! Counts what clients use, with a token bucket for each entity that shares a quota.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use varve_metadata::SecurityImage;
use varve_protocol::quota::{EntityName, QuotaEntity, QuotaKey};
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::token_bucket::TokenBucket;

/// After a pause, a client may use its quota of this many seconds at once. Kafka's 11 windows of a
/// second behave alike.
const BURST_SECONDS: f64 = 10.0;
/// Clients choose their IDs freely. Beyond this many buckets, the new IDs of a user share one.
const BUCKETS_MAX: usize = 20_000;
/// How often full buckets may be removed to make room.
const SWEEP_INTERVAL_MS: i64 = 1_000;
/// As in Kafka, processor time and new connections are throttled for at most this long.
pub const SHORT_THROTTLE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Quotas {
    /// Held while one bucket changes.
    state: Mutex<Buckets>,
}

#[derive(Debug, Default)]
struct Buckets {
    by_entity: BTreeMap<(QuotaKey, QuotaEntity), TokenBucket>,
    swept_at: MonotonicMs,
}

impl Quotas {
    /// Counts `amount` for a client. Returns how long it is over its quota afterwards.
    pub fn charge(
        &self,
        image: &SecurityImage,
        (key, client): (QuotaKey, &QuotaEntity),
        amount: f64,
        now: MonotonicMs,
    ) -> Duration {
        let Some((rate, entity)) = image.quota(key, client) else { return Duration::ZERO };
        let mut state = self.state.lock();
        let name = state.with_room((key, entity), now);
        let bucket = state.by_entity.entry(name).or_default();
        bucket.take(amount, rate, now);
        // A short throttle cannot repay a long debt.
        if key == QuotaKey::RequestPercentage {
            bucket.limit_debt(BURST_SECONDS + SHORT_THROTTLE_MAX.as_secs_f64());
        }
        let over_ms = bucket.wait_ms(rate * BURST_SECONDS, now);
        Duration::from_millis(over_ms.round().clamp(0.0, i32::MAX.into()) as u64)
    }
}

impl Buckets {
    /// The name of the bucket to use.
    fn with_room(
        &mut self,
        name: (QuotaKey, QuotaEntity),
        now: MonotonicMs,
    ) -> (QuotaKey, QuotaEntity) {
        if self.by_entity.len() >= BUCKETS_MAX && now - self.swept_at >= SWEEP_INTERVAL_MS {
            self.by_entity.retain(|_, bucket| !bucket.is_full(now));
            self.swept_at = now;
        }
        if self.by_entity.len() < BUCKETS_MAX || self.by_entity.contains_key(&name) {
            return name;
        }
        let (key, QuotaEntity { user, client_id, ip }) = name;
        let shared = |name| if name == EntityName::Absent { name } else { EntityName::Default };
        (key, QuotaEntity { user, client_id: shared(client_id), ip: shared(ip) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const KEY: QuotaKey = QuotaKey::ProducerByteRate;

    /// Each client ID may send 1,000 bytes a second. Returns the throttle time in seconds.
    fn limited() -> impl Fn(&str, f64, i64) -> u64 {
        let mut image = SecurityImage::default();
        let quotas = Quotas::default();
        let any = QuotaEntity { client_id: EntityName::Default, ..QuotaEntity::default() };
        Arc::make_mut(&mut image.quotas).insert((KEY, any), 1_000.0.into());
        move |id, amount, now_ms| {
            let client =
                QuotaEntity { client_id: EntityName::Named(id.into()), ..QuotaEntity::user("u") };
            quotas.charge(&image, (KEY, &client), amount, MonotonicMs(now_ms)).as_secs()
        }
    }

    #[test]
    fn a_client_waits_until_its_rate_is_the_quota() {
        let charge = limited();
        assert_eq!([charge("a", 100_000.0, 0), charge("", 10_000.0, 0)], [90, 0]);
        assert_eq!([charge("a", 0.0, 30_000), charge("a", 5_000.0, 90_000)], [60, 5]);
        assert_eq!(charge("a", 12_000.0, 9_000_000), 2);
    }

    #[test]
    fn new_client_ids_share_a_bucket_when_there_are_too_many() {
        let charge = limited();
        (0..BUCKETS_MAX).for_each(|id| assert_eq!(charge(&id.to_string(), 10_000.0, 0), 0));
        assert_eq!([charge("a", 10_000.0, 0), charge("b", 10_000.0, 0)], [0, 10]);
        assert_eq!([charge("c", 10_000.0, 10_000), charge("d", 10_000.0, 10_000)], [0, 0]);
    }
}
