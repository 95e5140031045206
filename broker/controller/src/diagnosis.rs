//! Finds sick brokers by comparing the reports of all brokers. A fault that most brokers share
//! belongs to none of them, because no other broker would do better.

use std::collections::{BTreeMap, BTreeSet};

use varve_metadata::BrokerFault;
use varve_protocol::messages::broker_heartbeat::HealthReport;
use varve_protocol::vocabulary::BrokerId;

/// A sync that has run for this long may hang.
const HUNG_SYNC_MS_MIN: i64 = 800;
/// The same, while its volume is at the limit.
const HUNG_AT_LIMIT_MS_MIN: i64 = 4_000;
/// A disk is slow if its syncs take this many times as long as those of its peers.
const SLOW_FACTOR: i64 = 8;
/// A broker that appends this many times as much as another is expected to sync more slowly.
const BUSY_FACTOR: i64 = 2;
/// Lower rates do not slow a disk down.
const BUSY_BYTES_PER_SECOND_MIN: i64 = 2 << 20;

/// The latest reports of the brokers that are alive.
pub(crate) type Reports<'a> = BTreeMap<BrokerId, &'a HealthReport>;

/// The fault that a report shows without a comparison.
#[must_use]
pub fn disk_fault(report: &HealthReport) -> Option<BrokerFault> {
    let hung_ms_min =
        if report.is_volume_at_limit { HUNG_AT_LIMIT_MS_MIN } else { HUNG_SYNC_MS_MIN };
    if report.has_failed {
        Some(BrokerFault::FailedDisk)
    } else if report.unfinished_sync_ms >= hung_ms_min {
        Some(BrokerFault::HungDisk)
    } else {
        report.is_full.then_some(BrokerFault::FullDisk)
    }
}

/// The fault of each sick broker. A slow link has two ends; the one with the higher `blame` is sick.
pub(crate) fn diagnose<K: Ord>(
    reports: &Reports<'_>,
    slow_sync_ms_min: i64,
    blame: impl Fn(BrokerId) -> K,
) -> BTreeMap<BrokerId, BrokerFault> {
    let of_disk = |id: &BrokerId| Some((*id, diagnose_disk(*id, reports, slow_sync_ms_min)?));
    let mut faults: BTreeMap<_, _> = reports.keys().filter_map(of_disk).collect();
    let others = reports.iter().filter(|(id, _)| !faults.contains_key(id));
    let behind_slow_links =
        diagnose_links(&others.map(|(id, report)| (*id, *report)).collect(), blame);
    if 2 * (faults.len() + behind_slow_links.len()) < reports.len() {
        faults.extend(behind_slow_links.into_iter().map(|id| (id, BrokerFault::SlowLink)));
    }
    for (id, fault) in &mut faults {
        if reports[id].is_throttled {
            *fault = fault.while_throttled();
        }
    }
    faults
}

fn diagnose_disk(
    id: BrokerId,
    reports: &Reports<'_>,
    slow_sync_ms_min: i64,
) -> Option<BrokerFault> {
    let own = reports[&id];
    let peers = reports
        .iter()
        .filter(|(peer, report)| **peer != id && !report.has_failed && !report.is_full);
    let peers: Vec<_> = peers.map(|(_, report)| *report).collect();
    match disk_fault(own) {
        Some(BrokerFault::HungDisk) if !is_slower(own.unfinished_sync_ms, &peers) => None,
        Some(fault) => (!peers.is_empty()).then_some(fault),
        // Another broker would reach the same limit with its load.
        None if own.sync_ms < slow_sync_ms_min || own.is_volume_at_limit => None,
        None => {
            let load = |report: &HealthReport| {
                report.appended_bytes_per_second.max(BUSY_BYTES_PER_SECOND_MIN)
            };
            let is_as_busy = |peer: &&HealthReport| load(peer) >= load(own) / BUSY_FACTOR;
            let as_busy: Vec<_> = peers.into_iter().filter(is_as_busy).collect();
            is_slower(own.sync_ms, &as_busy).then_some(BrokerFault::SlowDisk)
        }
    }
}

/// Whether more than half of the peers need a small fraction of this time for a sync.
fn is_slower(sync_ms: i64, peers: &[&HealthReport]) -> bool {
    let is_fast = |report: &&&HealthReport| {
        report.sync_ms.max(report.unfinished_sync_ms) <= sync_ms / SLOW_FACTOR
    };
    2 * peers.iter().filter(is_fast).count() > peers.len()
}

/// Few brokers without which no slow link is left. Those with the most slow links come first. A
/// single report may be chance, so it takes two: from both ends of a link, or about two links.
fn diagnose_links<K: Ord>(reports: &Reports<'_>, blame: impl Fn(BrokerId) -> K) -> Vec<BrokerId> {
    // By broker: the other end of its slow links, once for each report.
    let mut slow_links: BTreeMap<BrokerId, Vec<BrokerId>> = BTreeMap::new();
    for (id, report) in reports {
        let peers: BTreeSet<_> = report.slow_peers.iter().collect();
        for peer in peers.into_iter().filter(|peer| reports.contains_key(peer) && *peer != id) {
            slow_links.entry(*id).or_default().push(*peer);
            slow_links.entry(*peer).or_default().push(*id);
        }
    }
    let mut sick = Vec::new();
    loop {
        slow_links.retain(|_, peers| peers.len() >= 2);
        let worst = slow_links.iter().max_by_key(|(id, peers)| (peers.len(), blame(**id)));
        let Some((&worst, _)) = worst else { return sick };
        slow_links.remove(&worst);
        slow_links.values_mut().for_each(|peers| peers.retain(|peer| *peer != worst));
        sick.push(worst);
    }
}

#[cfg(test)]
mod tests {
    use BrokerFault::{FailedDisk, FullDisk, HungDisk, ProcessorLimit, SlowDisk, SlowLink};

    use super::*;

    /// The brokers are numbered from 1. Of two ends of a link, the higher one is blamed.
    #[track_caller]
    fn check(reports: &[HealthReport], expected: &[(i32, BrokerFault)]) {
        let reports = (1..).map(BrokerId).zip(reports).collect();
        let faults = diagnose(&reports, 50, |id| id);
        assert_eq!(Vec::from_iter(faults.into_iter().map(|(id, fault)| (id.0, fault))), expected);
    }

    fn healthy() -> HealthReport {
        syncs(1)
    }

    fn syncs(sync_ms: i64) -> HealthReport {
        HealthReport { sync_ms, ..HealthReport::default() }
    }

    fn waits(unfinished_sync_ms: i64) -> HealthReport {
        HealthReport { unfinished_sync_ms, ..healthy() }
    }

    fn misses(peers: &[i32]) -> HealthReport {
        HealthReport { slow_peers: peers.iter().copied().map(BrokerId).collect(), ..healthy() }
    }

    #[test]
    fn a_disk_is_slow_only_beside_much_faster_ones() {
        check(&[healthy(), syncs(500), syncs(60)], &[(2, SlowDisk)]);
        check(&[healthy(), healthy(), syncs(49)], &[]);
        check(&[syncs(100), syncs(100), syncs(500)], &[]);
        check(&[healthy(), syncs(500), syncs(500)], &[]);
        let two_of_five = [healthy(), syncs(500), syncs(500), healthy(), healthy()];
        check(&two_of_five, &[(2, SlowDisk), (3, SlowDisk)]);
        check(&[syncs(500)], &[]);
    }

    #[test]
    fn busy_brokers_are_not_compared_with_idle_ones() {
        let busy = |ms| HealthReport { appended_bytes_per_second: 200 << 20, ..syncs(ms) };
        check(&[busy(90), busy(90), healthy(), healthy(), healthy()], &[]);
        check(&[busy(900), busy(90), healthy(), healthy(), healthy()], &[(1, SlowDisk)]);
    }

    /// Regression: the first broker that reached the limit of its volume was ejected.
    #[test]
    fn a_broker_at_the_limit_of_its_volume_is_not_sick() {
        let at_limit = |report| HealthReport { is_volume_at_limit: true, ..report };
        check(&[at_limit(syncs(500)), healthy(), healthy()], &[]);
        check(&[at_limit(waits(900)), healthy(), healthy()], &[]);
        check(&[at_limit(waits(4_000)), healthy(), healthy()], &[(1, HungDisk)]);
    }

    /// Regression: the disk was blamed.
    #[test]
    fn a_throttled_broker_that_is_slow_lacks_processor_time() {
        let throttled = |report| HealthReport { is_throttled: true, ..report };
        check(&[throttled(syncs(500)), healthy(), healthy()], &[(1, ProcessorLimit)]);
        check(&[throttled(misses(&[2, 3])), healthy(), healthy()], &[(1, ProcessorLimit)]);
        check(&[throttled(healthy()), healthy(), healthy()], &[]);
    }

    #[test]
    fn a_stall_of_shared_storage_is_the_fault_of_no_broker() {
        check(&[waits(800), healthy(), waits(20)], &[(1, HungDisk)]);
        check(&[waits(799), healthy(), healthy()], &[]);
        check(&[waits(900), waits(400), waits(200)], &[]);
    }

    #[test]
    fn full_and_failed_disks_count_while_one_other_disk_works() {
        let full = || HealthReport { is_full: true, ..healthy() };
        let failed = || HealthReport { has_failed: true, ..healthy() };
        check(&[full(), failed(), healthy()], &[(1, FullDisk), (2, FailedDisk)]);
        check(&[full(), full(), full()], &[]);
    }

    #[test]
    fn slow_links_are_blamed_on_a_minority_or_on_no_broker() {
        check(&[misses(&[2, 3]), misses(&[1]), misses(&[1])], &[(1, SlowLink)]);
        check(&[misses(&[2]), misses(&[1]), healthy()], &[(2, SlowLink)]);
        check(&[misses(&[2]), healthy(), misses(&[2])], &[(2, SlowLink)]);
        check(&[misses(&[2]), healthy(), healthy()], &[]);
        check(&[misses(&[2, 3]), misses(&[1, 3]), misses(&[1, 2])], &[]);
        check(&[misses(&[2]), misses(&[1])], &[]);
        // Broker 4 is dead, and a broker with a hung disk may not respond either.
        check(&[misses(&[3, 4]), misses(&[3, 4]), waits(900)], &[(3, HungDisk)]);
    }
}
