//! Decides when a sick broker is ejected, and when it returns. Runs on the controller.
//!
//! ```text
//! healthy ── fault ─► without a lease ── fault lasts ─► ejected ── quiet period ─► healthy
//!    ▲                       │
//!    └───── fault ends ──────┘
//! ```
//!
//! A sick broker may apply its ejection late or never. So its lease ends before it loses a
//! leadership, and it gets a new one only while it keeps up with the metadata.

use std::collections::BTreeMap;

use varve_metadata::record::EjectionRecord;
use varve_metadata::topic_config::{EJECTION_ENABLE, EJECTION_SYNC, StaticConfig};
use varve_metadata::{BrokerFault, BrokerImage, MetadataImage};
use varve_protocol::messages::broker_heartbeat::HealthReport;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, MonotonicMs};
use varve_sabotage::{self as sabotage, Sabotage};

use crate::diagnosis::diagnose;
use crate::liveness::{Heartbeat, HeartbeatOutcome};
use crate::plan::plan_ejection;
use crate::session_timeout::SessionTimeout;

/// An older report of a broker says nothing about its health.
const REPORT_AGE_MS_MAX: i64 = 1_000;
/// An ejected broker that is behind in the metadata for longer is still sick. A distant one is often behind for one heartbeat.
const BEHIND_MS_MAX: i64 = 1_000;
/// How often the partitions of an ejected broker are checked for one that can do without it.
const SCAN_INTERVAL_MS: i64 = 1_000;
/// An ejected broker returns after this time without a fault. Each further ejection doubles it.
const QUIET_MS_MIN: i64 = 5_000;
/// The quiet period of a broker that could take the place of a sick one.
const NEEDED_QUIET_MS: i64 = 1_000;
/// The limit for the doubling. A broker that is healthy for twice as long starts again at the minimum.
pub const QUIET_MS_MAX: i64 = 160_000;

/// What the controller knows about the health of the brokers.
#[derive(Debug, Default)]
pub struct Ejections {
    brokers: BTreeMap<BrokerId, Observed>,
    /// The result of the last tick.
    faults: BTreeMap<BrokerId, BrokerFault>,
}

/// One process of a broker.
#[derive(Debug)]
struct Observed {
    epoch: BrokerEpoch,
    /// The last report, with the time of its arrival.
    report: Option<(HealthReport, MonotonicMs)>,
    /// Set while an ejection waits for the end of the lease.
    withheld_since: Option<MonotonicMs>,
    /// The log entry that the broker must apply for its next lease while it is ejected. `None`
    /// stands for the last entry at the time of the next heartbeat.
    must_apply: Option<u64>,
    caught_up_at: MonotonicMs,
    /// When the broker last had a fault, or was ejected and had been behind for [`BEHIND_MS_MAX`].
    sick_at: MonotonicMs,
    scanned_at: MonotonicMs,
    /// `None` if it was not ejected recently.
    quiet_ms: Option<i64>,
}

impl Ejections {
    /// This broker has become the controller, or was held up. Other controllers may have granted
    /// leases and ejected brokers since the last call.
    pub fn on_elected(&mut self, now: MonotonicMs) {
        self.faults.clear();
        for observed in self.brokers.values_mut() {
            *observed =
                Observed { quiet_ms: observed.quiet_ms, ..Observed::new(observed.epoch, now) };
        }
    }

    /// Takes the report of an accepted heartbeat, and completes the response. `last` is the last
    /// entry of the log.
    pub fn on_heartbeat(
        &mut self,
        heartbeat: Heartbeat,
        outcome: &mut HeartbeatOutcome,
        last: u64,
        now: MonotonicMs,
        image: &MetadataImage,
    ) {
        let broker = image.broker(heartbeat.broker).expect("the heartbeat was accepted");
        let observed = self.brokers.entry(broker.id).or_insert(Observed::new(broker.epoch, now));
        if observed.epoch != broker.epoch {
            *observed = Observed::new(broker.epoch, now);
        }
        observed.report = Some((heartbeat.health, now));
        if broker.ejected_for.is_some() {
            if heartbeat.applied >= *observed.must_apply.get_or_insert(last) {
                observed.must_apply = Some(last);
            } else {
                outcome.is_caught_up = false;
            }
        }
        if outcome.is_caught_up || broker.ejected_for.is_none() {
            observed.caught_up_at = now;
        } else if now - observed.caught_up_at > BEHIND_MS_MAX {
            observed.sick_at = now;
        }
        let may_lose_leadership = observed.withheld_since.is_some() || !outcome.is_caught_up;
        outcome.withholds_lease = may_lose_leadership && !sabotage::is_on(Sabotage::EjectWithLease);
    }

    /// Returns the ejections and the returns that are due. They must be planned before the next
    /// heartbeat.
    pub fn on_tick(
        &mut self,
        controller: BrokerId,
        now: MonotonicMs,
        image: &MetadataImage,
        fixed: &StaticConfig,
    ) -> Vec<EjectionRecord> {
        self.brokers
            .retain(|id, state| image.broker(*id).is_some_and(|known| known.epoch == state.epoch));
        let layers = image.config_layers(None, fixed);
        let is_enabled = layers.broker_boolean(EJECTION_ENABLE);
        let reports = self.brokers.iter().filter_map(|(id, observed)| {
            let (report, at) = observed.report.as_ref().filter(|_| is_enabled)?;
            (now - *at <= REPORT_AGE_MS_MAX).then_some((*id, report))
        });
        let is_ejected = |id| image.broker(id).is_some_and(|broker| broker.ejected_for.is_some());
        let blame = |id| (is_ejected(id), id != controller, id);
        self.faults = diagnose(&reports.collect(), layers.broker_integer(EJECTION_SYNC), blame);

        let withheld_ms = SessionTimeout::of(image, fixed).withheld_ms();
        let mut due = Vec::new();
        for (id, observed) in &mut self.brokers {
            let broker = image.broker(*id).expect("others were removed above");
            let found = self.faults.get(id).copied();
            observed.on_diagnosis(found, now);
            let record = |fault| EjectionRecord { id: *id, epoch: broker.epoch, fault };
            let fault = found.or(broker.ejected_for);
            let has_work = || !plan_ejection(image, fixed, record(fault)).is_empty();
            let is_needed = || could_replace_a_sick_broker(image, *id, &self.faults);
            if broker.ejected_for.is_some() && (!is_enabled || observed.may_return(now, is_needed))
            {
                observed.withheld_since = None;
                due.push(record(None));
            } else if observed
                .withhold_lease(broker, fault, has_work, now)
                .is_some_and(|ms| ms >= withheld_ms)
            {
                observed.on_ejected(broker);
                due.push(record(fault));
            }
        }
        due
    }

    /// Whether a broker is ejected, or about to be. It should not be the controller then.
    #[must_use]
    pub fn is_sick(&self, broker: &BrokerImage) -> bool {
        broker.ejected_for.is_some() || self.faults.contains_key(&broker.id)
    }
}

/// Whether a partition waits for a sick broker, while the replica on broker `id` is out of sync.
fn could_replace_a_sick_broker(
    image: &MetadataImage,
    id: BrokerId,
    faults: &BTreeMap<BrokerId, BrokerFault>,
) -> bool {
    let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
    !faults.is_empty()
        && partitions.any(|partition| {
            partition.replicas.contains(&id)
                && !partition.isr.contains(&id)
                && partition.isr.iter().any(|member| faults.contains_key(member))
        })
}

impl Observed {
    fn new(epoch: BrokerEpoch, now: MonotonicMs) -> Self {
        Self {
            epoch,
            report: None,
            withheld_since: None,
            must_apply: None,
            caught_up_at: now,
            sick_at: now,
            scanned_at: now,
            quiet_ms: None,
        }
    }

    fn on_diagnosis(&mut self, fault: Option<BrokerFault>, now: MonotonicMs) {
        let is_silent = self.report.as_ref().is_none_or(|(_, at)| now - *at > REPORT_AGE_MS_MAX);
        if fault.is_some() || is_silent {
            self.sick_at = now;
        } else if now - self.sick_at > 2 * QUIET_MS_MAX {
            self.quiet_ms = None;
        }
    }

    fn may_return(&self, now: MonotonicMs, is_needed: impl FnOnce() -> bool) -> bool {
        let healthy_ms = now - self.sick_at;
        let has_waited = healthy_ms >= self.quiet_ms.unwrap_or(QUIET_MS_MIN)
            || (healthy_ms >= NEEDED_QUIET_MS && is_needed());
        has_waited && !sabotage::is_on(Sabotage::NeverReadmit)
    }

    /// Withholds the lease while an ejection has something to change, and returns for how long it
    /// has done so. `has_work` reads all partitions.
    fn withhold_lease(
        &mut self,
        broker: &BrokerImage,
        fault: Option<BrokerFault>,
        has_work: impl FnOnce() -> bool,
        now: MonotonicMs,
    ) -> Option<i64> {
        let is_wanted = match broker.ejected_for {
            None => fault.is_some(),
            Some(_) if self.withheld_since.is_some() => true,
            Some(_) if now - self.scanned_at < SCAN_INTERVAL_MS => false,
            Some(_) => {
                self.scanned_at = now;
                has_work()
            }
        };
        self.withheld_since = is_wanted.then(|| self.withheld_since.unwrap_or(now));
        self.withheld_since.map(|since| now - since)
    }

    fn on_ejected(&mut self, broker: &BrokerImage) {
        self.withheld_since = None;
        self.must_apply = None;
        if broker.ejected_for.is_none() {
            let doubled = self.quiet_ms.map(|quiet_ms| (2 * quiet_ms).min(QUIET_MS_MAX));
            self.quiet_ms = doubled.or(Some(QUIET_MS_MIN));
        }
    }
}
