//! How long brokers have been fenced. This decides which ones the Metadata response lists, and
//! which ones are replaced.

use std::collections::BTreeMap;

use varve_protocol::condition::BrokerFault;
use varve_protocol::vocabulary::{BrokerId, MonotonicMs};

use super::broker_image::BrokerImage;
use super::image::MetadataImage;

/// How long a broker stays in the list after it was fenced.
///
/// A client that receives new leaders must still find the former one: librdkafka (2.16) removes a
/// broker that is not listed, and notices only with its next scan, up to a second later, who leads
/// in its place. Once it has moved on, the broker must leave: clients that read from the nearest
/// replica (sarama) keep trying a dead one for as long as it is listed.
const LISTED_MS: i64 = 3_000;

/// Since when brokers are fenced, as this broker's metadata showed it. A broker whose disk hangs
/// counts as fenced, because it stores nothing either.
#[derive(Clone, Debug, Default)]
pub struct FencedSince {
    /// One entry for each fenced broker.
    since: BTreeMap<BrokerId, MonotonicMs>,
}

impl FencedSince {
    /// Takes note of the brokers of a new image.
    pub fn on_image(&mut self, image: &MetadataImage, now: MonotonicMs) {
        let mut fenced = BTreeMap::new();
        let is_hung = |broker: &BrokerImage| broker.ejected_for == Some(BrokerFault::HungDisk);
        for broker in image.brokers().filter(|broker| broker.is_fenced || is_hung(broker)) {
            let since = self.since.get(&broker.id).copied();
            fenced.insert(broker.id, since.unwrap_or(now));
        }
        self.since = fenced;
    }

    /// `None` if the broker is not fenced.
    #[must_use]
    pub fn fenced_ms(&self, id: BrokerId, now: MonotonicMs) -> Option<i64> {
        self.since.get(&id).map(|since| now - *since)
    }

    #[must_use]
    pub fn is_listed(&self, broker: &BrokerImage, now: MonotonicMs) -> bool {
        !broker.is_fenced || self.fenced_ms(broker.id, now).is_some_and(|ms| ms < LISTED_MS)
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{BrokerEpoch, DirectoryId, IncarnationId};

    use super::*;
    use crate::record::MetadataRecord;

    const ID: BrokerId = BrokerId(3);

    fn image(epoch: i64, is_fenced: bool) -> MetadataImage {
        let record = BrokerImage {
            id: ID,
            incarnation: IncarnationId(1),
            epoch: BrokerEpoch(epoch),
            directory: DirectoryId(1),
            is_fenced,
            ..BrokerImage::default()
        };
        let mut image = MetadataImage::default();
        image.apply_all(&[MetadataRecord::RegisterBroker(record)]).unwrap();
        image
    }

    #[track_caller]
    fn check(fenced_since: &FencedSince, image: &MetadataImage, now_ms: i64, is_listed: bool) {
        assert_eq!(
            fenced_since.is_listed(image.broker(ID).unwrap(), MonotonicMs(now_ms)),
            is_listed
        );
    }

    /// The time counted from the first question, so that a broker which had been dead for an hour
    /// was listed.
    #[test]
    fn a_dead_broker_is_soon_removed_from_the_list() {
        let mut fenced_since = FencedSince::default();
        let alive = image(1, false);
        let dead = image(1, true);
        fenced_since.on_image(&alive, MonotonicMs(0));
        check(&fenced_since, &alive, 0, true);
        fenced_since.on_image(&dead, MonotonicMs(1_000));
        check(&fenced_since, &dead, 1_000 + LISTED_MS - 1, true);
        check(&fenced_since, &dead, 1_000 + LISTED_MS, false);
        fenced_since.on_image(&dead, MonotonicMs(5_000));
        check(&fenced_since, &dead, 5_000, false);
    }

    /// A process that was started again registers before it serves.
    #[test]
    fn a_broker_that_starts_is_listed_again_once_it_serves() {
        let mut fenced_since = FencedSince::default();
        fenced_since.on_image(&image(1, true), MonotonicMs(0));
        fenced_since.on_image(&image(2, true), MonotonicMs(LISTED_MS));
        check(&fenced_since, &image(2, true), LISTED_MS, false);
        fenced_since.on_image(&image(2, false), MonotonicMs(LISTED_MS));
        check(&fenced_since, &image(2, false), LISTED_MS, true);
        fenced_since.on_image(&image(2, true), MonotonicMs(2 * LISTED_MS));
        check(&fenced_since, &image(2, true), 2 * LISTED_MS, true);
    }
}
