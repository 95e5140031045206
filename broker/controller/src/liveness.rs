//! Decides which brokers are alive. Runs on the controller.
//!
//! A broken connection shows that a broker's process has died. A broker that sends no heartbeat is
//! fenced after a timeout. This is a pure value: the caller passes the time.
//!
//! ```text
//! registered (fenced) ── heartbeat ─► alive ── silent for too long, or process gone ─► fenced
//!        ▲                              ▲ └─ wants to end ─► in controlled shutdown ─► ends
//!        └── registers anew ────────────┴──────── heartbeat ◄──────────────────────────┘
//! ```
//! Source: KIP-631 (heartbeats, fencing); Kafka's balancing of preferred leaders.

use std::collections::{BTreeMap, BTreeSet};

use varve_metadata::MetadataImage;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::broker_heartbeat::HealthReport;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, MonotonicMs};
use varve_sabotage::{self as sabotage, Sabotage};

use super::changes::{Fencing, LivenessChange};
use super::plan::{leads_nothing_movable, unbalanced};
use super::session_timeout::{SESSION_TIMEOUT_MS_MIN, SessionTimeout};

/// The timeout while all brokers are late, because the machine or the network is overloaded. To fence
/// them would only add work. It is Kafka's default.
const ALL_LATE_TIMEOUT_MS: i64 = 9_000;
/// Preferred leaders are restored once nothing has changed for this long. librdkafka waits up to 10
/// s before it reconnects to a broker that was away, and could not produce until then.
const BALANCE_AFTER_MS: i64 = 15_000;

/// The heartbeat that each broker sends regularly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    pub broker: BrokerId,
    /// The epoch of its registration.
    pub epoch: Option<BrokerEpoch>,
    /// The last metadata log entry that the sender has applied.
    pub applied: u64,
    /// The sender wants to shut down.
    pub wants_shutdown: bool,
    pub health: HealthReport,
}

/// The response to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatOutcome {
    /// Why the heartbeat was rejected, or none.
    pub code: ErrorCode,
    /// The broker has applied its registration, and the records that fenced or ejected it.
    pub is_caught_up: bool,
    /// The broker is fenced.
    pub is_fenced: bool,
    /// The broker leads no partition that another broker can lead, and may shut down.
    pub may_end: bool,
    /// The broker gets no lease, although it is not fenced.
    pub withholds_lease: bool,
    /// The duration of its lease.
    pub lease_ms: i64,
}

impl HeartbeatOutcome {
    /// The response to a rejected heartbeat.
    pub fn rejected(code: ErrorCode) -> Self {
        Self {
            code,
            is_caught_up: false,
            is_fenced: true,
            may_end: false,
            withholds_lease: false,
            lease_ms: 0,
        }
    }
}

/// When each broker sent its last heartbeat.
#[derive(Debug, Default)]
pub struct Liveness {
    /// Empty while another broker is the controller.
    last_heartbeat: BTreeMap<BrokerId, MonotonicMs>,
    /// Fenced brokers that send heartbeats, and the log entry that each must apply before it is
    /// unfenced. Once it has, it knows that it leads nothing.
    must_show: BTreeMap<BrokerId, u64>,
    /// Brokers that have sent no heartbeat since [`Self::on_elected_after_start`].
    unheard: BTreeSet<BrokerId>,
    /// When a broker's state last changed.
    stirred_at: MonotonicMs,
    /// The time of the last tick.
    ticked_at: MonotonicMs,
    /// When all brokers were last late.
    all_late_at: Option<MonotonicMs>,
    /// The setting of the session timeout, and since when this controller has granted leases by it.
    setting: Option<(i64, MonotonicMs)>,
}

impl Liveness {
    /// This broker becomes the controller. All timeouts start now.
    pub fn on_elected(&mut self, now: MonotonicMs, image: &MetadataImage) {
        self.last_heartbeat = image.brokers().map(|broker| (broker.id, now)).collect();
        self.must_show.clear();
        self.setting = None;
        self.stirred_at = now;
        self.ticked_at = now;
    }

    /// This broker has become the controller before its process was registered, so all brokers may
    /// have lost power. It fences none of them until it knows which ones are alive. If it fenced
    /// them one by one, the first would lose its eligibility to others that cannot commit either.
    pub fn on_elected_after_start(&mut self, image: &MetadataImage) {
        let unfenced = image.brokers().filter(|broker| !broker.is_fenced);
        self.unheard = unfenced.map(|broker| broker.id).collect();
    }

    /// Another broker is the controller.
    pub fn on_resigned(&mut self) {
        self.last_heartbeat.clear();
        self.unheard.clear();
        self.must_show.clear();
    }

    /// A broker sent a heartbeat. `last` is the last entry of the log.
    pub fn on_heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        last: u64,
        now: MonotonicMs,
        image: &MetadataImage,
    ) -> (HeartbeatOutcome, Option<LivenessChange>) {
        let Heartbeat { broker: id, epoch, applied, wants_shutdown, .. } = *heartbeat;
        let rejected = HeartbeatOutcome::rejected;
        let Some(broker) = image.broker(id) else {
            return (rejected(ErrorCode::BrokerIdNotRegistered), None);
        };
        let Some(epoch) = epoch.filter(|epoch| *epoch == broker.epoch) else {
            return (rejected(ErrorCode::StaleBrokerEpoch), None);
        };
        // A broker with a failed disk only reports that. It is soon fenced like a dead one.
        if !heartbeat.health.has_failed {
            self.last_heartbeat.insert(id, now);
        }
        self.unheard.remove(&id);
        let is_caught_up = if broker.is_fenced {
            applied >= *self.must_show.entry(id).or_insert(last)
        } else {
            self.must_show.remove(&id);
            true
        };
        let response = HeartbeatOutcome {
            code: ErrorCode::None,
            is_caught_up,
            is_fenced: broker.is_fenced,
            may_end: wants_shutdown
                && broker.in_controlled_shutdown
                && leads_nothing_movable(image, id),
            withholds_lease: false,
            lease_ms: 0,
        };
        let change = if wants_shutdown && !broker.in_controlled_shutdown {
            Some(LivenessChange::ShutDown {
                id,
                epoch,
                has_failed_disk: heartbeat.health.has_failed,
            })
        } else if broker.is_fenced && is_caught_up && !wants_shutdown {
            self.stirred_at = now;
            Some(LivenessChange::Unfence { id, epoch })
        } else {
            None
        };
        (response, change)
    }

    /// The processes that registered with these epochs have died. Other processes of the same
    /// brokers may already run. Leaves in `lost` those that are to be fenced later.
    pub fn on_peers_lost(
        &mut self,
        lost: &mut BTreeMap<BrokerId, BrokerEpoch>,
        now: MonotonicMs,
        image: &MetadataImage,
    ) -> Option<LivenessChange> {
        let unfenced = |id: &BrokerId| image.broker(*id).filter(|broker| !broker.is_fenced);
        self.unheard.retain(|id| unfenced(id).is_some());
        lost.retain(|id, epoch| unfenced(id).is_some_and(|broker| broker.epoch == *epoch));
        if lost.is_empty() || self.unheard.iter().any(|id| !lost.contains_key(id)) {
            return None;
        }
        self.stirred_at = now;
        let fencing = |(id, epoch)| {
            let silent_ms = self.last_heartbeat.get(&id).map_or(0, |last| now - *last);
            Fencing { id, epoch, why: "process exited", silent_ms }
        };
        Some(LivenessChange::Fence(std::mem::take(lost).into_iter().map(fencing).collect()))
    }

    /// Call this before each lease is granted. Returns for how long the setting has been the same.
    pub fn note_timeout(&mut self, timeout: SessionTimeout, now: MonotonicMs) -> i64 {
        self.setting.take_if(|(setting_ms, _)| *setting_ms != timeout.setting_ms);
        now - self.setting.get_or_insert((timeout.setting_ms, now)).1
    }

    pub fn on_tick(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        timeout: SessionTimeout,
    ) -> Vec<LivenessChange> {
        self.ignore_own_pause(now);
        let silence_ms_max = self.choose_silence_ms_max(now, image, timeout);
        let mut silent = Vec::new();
        for broker in image.brokers().filter(|broker| !broker.is_fenced) {
            let last_heartbeat = *self.last_heartbeat.entry(broker.id).or_insert(now);
            let silent_ms = now - last_heartbeat;
            if silent_ms > silence_ms_max {
                let id = broker.id;
                let epoch = broker.epoch;
                let why = "missed heartbeats";
                silent.push(Fencing { id, epoch, why, silent_ms });
                self.stirred_at = now;
            }
        }
        let mut changes =
            Vec::from_iter((!silent.is_empty()).then_some(LivenessChange::Fence(silent)));
        if changes.is_empty() && now - self.stirred_at > BALANCE_AFTER_MS {
            self.stirred_at = now;
            if !unbalanced(image, 1).is_empty() {
                changes.push(LivenessChange::PreferLeaders);
            }
        }
        changes.extend(self.follow_setting(now, timeout));
        changes
    }

    /// If all brokers are late, they get more time, and so does the last one to return.
    fn choose_silence_ms_max(
        &mut self,
        now: MonotonicMs,
        image: &MetadataImage,
        timeout: SessionTimeout,
    ) -> i64 {
        let usual_ms = timeout.silence_ms_max();
        let unfenced = || image.brokers().filter(|broker| !broker.is_fenced);
        let heard = unfenced().filter_map(|broker| self.last_heartbeat.get(&broker.id));
        let late_count = heard.filter(|at| now - **at > usual_ms / 2).count();
        // The controller's own heartbeats use no network. After a power failure, silence is no surprise.
        if late_count >= 2 && late_count + 1 >= unfenced().count() && self.unheard.is_empty() {
            self.all_late_at = Some(now);
        }
        let is_patient = self.all_late_at.is_some_and(|at| now - at < usual_ms);
        if is_patient { usual_ms.max(ALL_LATE_TIMEOUT_MS) } else { usual_ms }
    }

    fn follow_setting(
        &mut self,
        now: MonotonicMs,
        timeout: SessionTimeout,
    ) -> Option<LivenessChange> {
        let have_leases_ended = self.note_timeout(timeout, now) >= timeout.withheld_ms()
            || sabotage::is_on(Sabotage::ShortenTimeoutEarly);
        let SessionTimeout { setting_ms, stored_ms } = timeout;
        let is_due = setting_ms > stored_ms || (setting_ms < stored_ms && have_leases_ended);
        is_due.then_some(LivenessChange::StoreTimeout { timeout_ms: setting_ms })
    }

    /// If the controller itself was paused (by the scheduler or a slow disk), brokers are not
    /// fenced for that time.
    fn ignore_own_pause(&mut self, now: MonotonicMs) {
        let absent_ms = now - self.ticked_at;
        if absent_ms > SESSION_TIMEOUT_MS_MIN / 2 {
            self.last_heartbeat.values_mut().for_each(|last_heartbeat| {
                *last_heartbeat = now.min(last_heartbeat.after(absent_ms));
            });
        }
        self.ticked_at = now;
    }
}
