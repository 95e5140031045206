//! Limits how fast coordinators write for each owner.
//!
//! A small request can cause a large record: a static member that joins again stores its whole group.
//!
//! An open transaction stops compaction. An owner with a large [`WriteDebt`] therefore gets the lowest
//! rate. Markers have no owner and never wait, so the transaction can always end.

use std::collections::BTreeMap;

use varve_budget::Owner;
use varve_metadata::MetadataImage;
use varve_protocol::acl::USER_PREFIX;
use varve_protocol::quota::{QuotaEntity, QuotaKey};
use varve_protocol::vocabulary::{MonotonicMs, Offset, TopicIdPartition};
use varve_runtime::token_bucket::TokenBucket;

use super::write_debt::{QueuedWrite, WriteDebt};

/// The bytes a second for one owner on one broker. That is about 200,000 committed offsets. Kafka has no limit.
const WRITE_RATE_MAX: f64 = (32 << 20) as f64;
/// A user's `producer_byte_rate` or its debt lowers the rate, but not below this. Its consumers must
/// keep working, because another user can keep a transaction open. That is about 10,000 offsets.
const WRITE_RATE_MIN: f64 = (1 << 20) as f64;
/// A quota does not count this much of each record. It covers a committed offset with long names.
const ORDINARY_RECORD_BYTES: u64 = 512;
/// After a pause, an owner may write at once what its rate allows in this time, up to this size.
const WRITE_BURST_SECONDS: f64 = 4.0;
const WRITE_BURST_BYTES: f64 = (16 << 20) as f64;
/// Above this debt, an owner gets the lowest rate. 5,000 offsets a second take 430 MiB in 15 minutes,
/// which is the longest transaction that Kafka allows by default.
const DEBT_BYTES_MAX: u64 = 1 << 30;
/// A sweep forgets a smaller debt, so that small owners hold no memory. The lowest rate allows as much
/// between two sweeps.
const DEBT_BYTES_MIN: u64 = 1 << 20;
/// How often debts are released, and the owners without one are removed.
pub(super) const SWEEP_INTERVAL_MS: i64 = 1_000;

/// The rate and the debt of each owner that has written recently.
#[derive(Debug, Default)]
pub(super) struct WriteRates {
    by_owner: BTreeMap<Owner, Account>,
    swept_at: MonotonicMs,
    /// Invariant: no owner waits beyond this.
    blocked_until: MonotonicMs,
}

#[derive(Debug, Default)]
struct Account {
    bucket: TokenBucket,
    debt: WriteDebt,
}

impl WriteRates {
    /// Releases debts and removes idle owners, if that is due. Call it before each append.
    pub(super) fn sweep(
        &mut self,
        now: MonotonicMs,
        last_stable: impl Fn(&TopicIdPartition) -> Option<Offset>,
    ) {
        if now - self.swept_at < SWEEP_INTERVAL_MS {
            return;
        }
        self.by_owner.retain(|_, account| {
            account.debt.release(&last_stable);
            account.debt.bytes() >= DEBT_BYTES_MIN || !account.bucket.is_full(now)
        });
        self.swept_at = now;
    }

    /// Counts an append. `rate` is in bytes a second.
    pub(super) fn on_written(
        &mut self,
        owner: Owner,
        write: QueuedWrite,
        rate: f64,
        now: MonotonicMs,
    ) {
        let Account { bucket, debt } = self.by_owner.entry(owner).or_default();
        debt.add(write);
        if debt.bytes() > DEBT_BYTES_MAX {
            bucket.take(write.bytes as f64, WRITE_RATE_MIN, now);
        } else {
            bucket.take(weighted_bytes(write, rate), rate, now);
        }
        self.blocked_until = self.blocked_until.max(now.after(wait_ms_of(bucket, now)));
    }

    /// Whether any owner must wait.
    pub(super) fn is_blocking(&self, now: MonotonicMs) -> bool {
        now < self.blocked_until
    }

    /// How long the next request of this owner waits.
    pub(super) fn wait_ms(&self, owner: &Owner, now: MonotonicMs) -> i64 {
        self.by_owner.get(owner).map_or(0, |account| wait_ms_of(&account.bucket, now))
    }
}

/// What a write takes from a bucket with this rate. Ordinary bytes pass at the highest rate.
fn weighted_bytes(write: QueuedWrite, rate: f64) -> f64 {
    let ordinary = write.bytes.min(write.record_count * ORDINARY_RECORD_BYTES);
    (write.bytes - ordinary) as f64 + ordinary as f64 * rate / WRITE_RATE_MAX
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
    use std::ops::Range;

    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;

    const MIB: u64 = 1 << 20;

    fn user(name: &str) -> Owner {
        Owner::Principal(name.into())
    }

    fn queued(partition: i32, log_end: i64, bytes: u64) -> QueuedWrite {
        let partition =
            TopicIdPartition { topic_id: TopicId(7), partition: PartitionIndex(partition) };
        QueuedWrite { partition, log_end: Offset(log_end), bytes, record_count: 0 }
    }

    /// Every 100 ms, the user writes `bytes` to one of 50 partitions, unless it must wait. The offsets
    /// of all logs are the time in milliseconds. Returns the bytes that it has written.
    fn write_during(
        rates: &mut WriteRates,
        seconds: Range<i64>,
        bytes: u64,
        last_stable_at: impl Fn(i64) -> i64,
    ) -> u64 {
        let mut written = 0;
        let times = (seconds.start * 1_000..seconds.end * 1_000).step_by(100);
        for (ms, partition) in times.zip((0..50).cycle()) {
            let now = MonotonicMs(ms);
            if rates.wait_ms(&user("User:ann"), now) == 0 {
                rates.sweep(now, |_| Some(Offset(last_stable_at(ms))));
                rates.on_written(
                    user("User:ann"),
                    queued(partition, ms, bytes),
                    WRITE_RATE_MAX,
                    now,
                );
                written += bytes;
            }
        }
        written
    }

    /// Regression: one open transaction let an owner write 110 GiB that compaction could not remove.
    #[test]
    fn an_owner_is_slow_until_the_transaction_ends() {
        let mut rates = WriteRates::default();
        let written = write_during(&mut rates, 0..3_600, 3 * MIB, |_| 0);
        assert!((4_500 * MIB..4_700 * MIB).contains(&written), "{written}");

        let now = MonotonicMs(3_600_000);
        rates.on_written(user("User:bob"), queued(0, now.0, 8 * MIB), WRITE_RATE_MAX, now);
        assert_eq!(rates.wait_ms(&user("User:bob"), now), 0);

        write_during(&mut rates, 3_600..3_610, 3 * MIB, |ms| ms);
        assert_eq!(write_during(&mut rates, 3_610..3_710, 3 * MIB, |ms| ms), 3_000 * MIB);
    }

    #[test]
    fn only_the_oldest_of_overlapping_transactions_counts() {
        let mut rates = WriteRates::default();
        assert_eq!(write_during(&mut rates, 0..600, 3 * MIB, |ms| ms - 10_000), 18_000 * MIB);

        // Each transaction lasts ten minutes, and one begins every five.
        let last_stable_at = |ms: i64| (ms / 300_000 - 1) * 300_000;
        let mut rates = WriteRates::default();
        let written = write_during(&mut rates, 0..900, 3 * MIB, last_stable_at);
        assert!((2_500 * MIB..2_700 * MIB).contains(&written), "{written}");
    }

    #[test]
    fn no_transaction_delays_10_000_offsets_a_second() {
        let mut rates = WriteRates::default();
        assert_eq!(write_during(&mut rates, 0..3_600, 100_000, |_| 0), 36_000 * 100_000);
    }

    #[test]
    fn a_small_debt_and_that_of_a_deleted_log_hold_no_memory() {
        let mut rates = WriteRates::default();
        rates.on_written(user("User:small"), queued(0, 0, 100), WRITE_RATE_MAX, MonotonicMs(0));
        rates.on_written(user("User:large"), queued(0, 0, MIB), WRITE_RATE_MAX, MonotonicMs(0));
        rates.sweep(MonotonicMs(1_000), |_| Some(Offset(0)));
        assert_eq!(rates.by_owner.len(), 1);
        rates.sweep(MonotonicMs(2_000), |_| None);
        assert!(rates.by_owner.is_empty());
    }

    /// Regression: a produce quota delayed commits for a minute, and the member lost its partitions.
    #[test]
    fn a_quota_delays_only_large_records() {
        let is_blocking_after = |record_count| {
            let mut rates = WriteRates::default();
            let write = QueuedWrite { record_count, ..queued(0, 0, 60_000) };
            for ms in (0..10_000).step_by(10) {
                rates.on_written(user("User:ann"), write, WRITE_RATE_MIN, MonotonicMs(ms));
            }
            rates.is_blocking(MonotonicMs(10_000))
        };
        assert!(!is_blocking_after(200));
        assert!(is_blocking_after(1));
    }

    #[test]
    fn only_the_owner_of_large_records_waits() {
        let mut rates = WriteRates::default();
        rates.on_written(user("User:small"), queued(0, 0, MIB), 1_024_000.0, MonotonicMs(0));
        assert!(!rates.is_blocking(MonotonicMs(0)));
        rates.on_written(
            user("User:large"),
            queued(0, 0, 4_096_000 + MIB),
            1_024_000.0,
            MonotonicMs(0),
        );
        assert_eq!(rates.wait_ms(&user("User:small"), MonotonicMs(24)), 0);
        assert_eq!(rates.wait_ms(&user("User:large"), MonotonicMs(24)), 1_000);
        assert!(rates.is_blocking(MonotonicMs(1_023)));
        assert!(!rates.is_blocking(MonotonicMs(1_024)));
    }
}
