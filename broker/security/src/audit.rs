//! The audit log in memory: logins, denials and administrative changes until they are written.
//!
//! Recording never waits for a disk. Equal events are counted, and a full log counts what it drops.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde_json::json;
use varve_cluster::metadata_log::EventAudit;
use varve_metadata::events::EventKind;
pub(super) use varve_protocol::messages::describe_security::AuditOutcome as Outcome;
use varve_protocol::messages::describe_security::{DeniedAccess, DescribedDenial};
use varve_protocol::vocabulary::TimestampMs;
use varve_runtime::clock;
use varve_runtime::metrics::{Exposition, Kind};

/// The events with one outcome that wait to be written, for a user who is alone. Each user gets half
/// of what the others leave of twice this number. So a flood displaces no event of another user.
const PENDING_MAX: usize = 10_000;
/// The denials that are kept after they are written.
const RECENT_MAX: usize = 1_000;
const TEXT_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Event {
    pub(super) outcome: Outcome,
    pub(super) principal: String,
    pub(super) host: IpAddr,
    pub(super) listener: Arc<str>,
    /// The API, or the method of a login.
    pub(super) api: &'static str,
    pub(super) action: String,
    /// The action as a value, if ACLs deny it.
    pub(super) denied: Option<DeniedAccess>,
    /// The deciding ACL, or why a login has failed.
    pub(super) reason: String,
}

impl Event {
    /// Limits a text that contains names from a client.
    pub(super) fn cut(text: &str) -> String {
        text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
    }

    fn is_change(&self) -> bool {
        // Any client can change its own groups and transactions, as often as it likes.
        let is_own = [EventKind::Group.name(), EventKind::Transaction.name()].contains(&self.api);
        self.outcome == Outcome::Allowed || (self.outcome == Outcome::Changed && !is_own)
    }

    fn is_denial(&self) -> bool {
        matches!(self.outcome, Outcome::Failed | Outcome::Denied | Outcome::Reported)
    }
}

#[derive(Clone, Copy, Debug)]
struct Tally {
    /// Orders events by their last occurrence.
    number: u64,
    time: TimestampMs,
    count: i64,
}

#[derive(Debug, Default)]
pub struct Audit {
    /// Held while an event is counted, or the events are taken.
    state: Mutex<State>,
    /// The events that the log lacks.
    dropped: AtomicU64,
    /// Those of `dropped` that are administrative operations.
    dropped_changes: AtomicU64,
    /// The size of the old files that newer ones have replaced.
    overwritten_bytes: AtomicU64,
}

/// Events to write, as lines of JSON.
#[derive(Debug)]
pub struct Lines {
    pub all: Vec<String>,
    /// Those of `all` that are administrative operations.
    pub changes: Vec<String>,
    /// A line can stand for many events.
    event_count: u64,
    /// The events of `changes`.
    change_count: u64,
}

#[derive(Debug, Default)]
struct State {
    /// By outcome.
    pending: [BTreeMap<Event, Tally>; Outcome::ALL.len()],
    /// How many of `pending` each user has. Failed logins count as one user.
    pending_counts: [BTreeMap<String, usize>; Outcome::ALL.len()],
    totals: [u64; Outcome::ALL.len()],
    recent: Vec<(Event, Tally)>,
    /// How many of the dropped events the log has reported.
    reported: u64,
    /// Why the last write has failed.
    error: Option<String>,
}

impl State {
    fn take_pending(&mut self) -> [BTreeMap<Event, Tally>; Outcome::ALL.len()] {
        self.pending_counts = Default::default();
        std::mem::take(&mut self.pending)
    }
}

impl Audit {
    pub(super) fn record(&self, event: Event) {
        let time = clock::wall();
        let index = event.outcome as usize;
        let mut state = self.state.lock();
        state.totals[index] += 1;
        let number = state.totals.iter().sum();
        if let Some(tally) = state.pending[index].get_mut(&event) {
            *tally = Tally { number, time, count: tally.count + 1 };
            return;
        }
        let user = if event.outcome == Outcome::Failed { "" } else { event.principal.as_str() };
        let own = state.pending_counts[index].get(user).copied().unwrap_or(0);
        if state.pending[index].len() + own >= 2 * PENDING_MAX {
            self.dropped_changes.fetch_add(event.is_change().into(), Ordering::Relaxed);
            return self.on_dropped(1);
        }
        match state.pending_counts[index].get_mut(user) {
            Some(count) => *count += 1,
            None => _ = state.pending_counts[index].insert(user.to_owned(), 1),
        }
        state.pending[index].insert(event, Tally { number, time, count: 1 });
    }

    pub(super) fn on_dropped(&self, count: u64) {
        self.dropped.fetch_add(count, Ordering::Relaxed);
    }

    pub fn on_overwritten(&self, bytes: u64) {
        self.overwritten_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn discard_pending(&self) {
        self.state.lock().take_pending();
    }

    /// Takes the waiting events.
    pub fn take_lines(&self) -> Lines {
        let mut state = self.state.lock();
        let pending = state.take_pending();
        let dropped = self.dropped.load(Ordering::Relaxed);
        let dropped = dropped - std::mem::replace(&mut state.reported, dropped);
        drop(state);
        let mut events: Vec<_> = pending.into_iter().flatten().collect();
        events.sort_unstable_by_key(|(_, tally)| tally.number);
        let mut lines: Vec<_> = events.iter().map(|(event, tally)| line(event, tally)).collect();
        if dropped > 0 {
            lines.push(
                json!({"time_ms": clock::wall().0, "result": "dropped", "count": dropped})
                    .to_string(),
            );
        }
        let changes = events.iter().filter(|(event, _)| event.is_change());
        let change_count = changes.clone().map(|(_, tally)| tally.count.unsigned_abs()).sum();
        let changes = changes.map(|(event, tally)| line(event, tally)).collect();
        let event_count = events.iter().map(|(_, tally)| tally.count.unsigned_abs()).sum();
        events.retain(|(event, _)| event.is_denial());
        let recent = &mut self.state.lock().recent;
        recent.extend(events);
        trim_fairly(recent);
        Lines { all: lines, changes, event_count, change_count }
    }

    /// Notes the result of writing `lines`. Returns the error if it is a new one.
    pub fn on_written(&self, lines: &Lines, error: Option<String>) -> Option<String> {
        if error.is_some() {
            self.on_dropped(lines.event_count);
            self.dropped_changes.fetch_add(lines.change_count, Ordering::Relaxed);
        }
        let mut state = self.state.lock();
        let previous = std::mem::replace(&mut state.error, error.clone());
        error.filter(|_| previous.is_none())
    }

    pub(super) fn error(&self) -> Option<String> {
        self.state.lock().error.clone()
    }

    /// The latest denials and failed logins. The same one may be listed several times.
    pub fn denials(&self) -> Vec<DescribedDenial> {
        let state = self.state.lock();
        let pending = state.pending.iter().flatten().filter(|(event, _)| event.is_denial());
        let all = state
            .recent
            .iter()
            .map(|(event, tally)| (event, tally))
            .chain(pending.take(RECENT_MAX));
        let describe = |(event, tally): (&Event, &Tally)| DescribedDenial {
            time_ms: tally.time.0,
            count: tally.count,
            principal: event.principal.clone(),
            host: event.host.to_string(),
            api: event.api.to_owned(),
            access: event.denied.clone(),
            result: event.outcome,
            reason: event.reason.clone(),
        };
        all.map(describe).collect()
    }

    pub fn write_metrics(&self, out: &mut Exposition) {
        let state = self.state.lock();
        let name = "varve_audit_events_total";
        out.family(name, Kind::Counter, "Logins, denials and administrative changes, by result.");
        for (result, count) in Outcome::ALL.iter().zip(state.totals) {
            out.count(name, &[("result", result.name())], count);
        }
        let name = "varve_audit_dropped_total";
        out.family(
            name,
            Kind::Counter,
            "Events that the audit log lacks, because there were too many or its file failed.",
        );
        out.count(name, &[], self.dropped.load(Ordering::Relaxed));
        let name = "varve_audit_dropped_changes_total";
        out.family(name, Kind::Counter, "Administrative operations among the dropped events.");
        out.count(name, &[], self.dropped_changes.load(Ordering::Relaxed));
        let name = "varve_audit_overwritten_bytes_total";
        out.family(name, Kind::Counter, "Bytes of old audit files that newer ones have replaced.");
        out.count(name, &[], self.overwritten_bytes.load(Ordering::Relaxed));
    }
}

impl EventAudit for Audit {
    /// Records a change with its old and new values, if a client has requested it.
    fn on_committed(&self, event: &varve_metadata::events::Event) {
        let Ok(host) = event.actor.address.parse() else { return };
        let operation = event.operation.map(|id| format!("operation {id}"));
        self.record(Event {
            outcome: Outcome::Changed,
            principal: event.actor.principal.clone(),
            host,
            listener: Arc::default(),
            api: event.kind.name(),
            action: format!("{}: {}", Event::cut(&event.subject.to_string()), event.change),
            denied: None,
            reason: operation.unwrap_or_else(|| event.reason.to_string()),
        });
    }
}

/// Drops the oldest denials of the users that have the most, so that nobody can displace those of
/// others. Failed logins count as one user, because clients choose their names.
fn trim_fairly(denials: &mut Vec<(Event, Tally)>) {
    if denials.len() <= RECENT_MAX {
        return;
    }
    let mut counts: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let ranks = denials.iter().rev().map(|(event, tally)| {
        let user = (event.outcome != Outcome::Failed).then_some(event.principal.as_str());
        (*counts.entry(user).and_modify(|count| *count += 1).or_default(), Reverse(tally.number))
    });
    let mut ranks: Vec<_> = ranks.collect();
    let limit = *ranks.clone().select_nth_unstable(RECENT_MAX).1;
    denials.retain(|_| ranks.pop().is_some_and(|rank| rank < limit));
}

fn line(event: &Event, tally: &Tally) -> String {
    let line = json!({
        "time_ms": tally.time.0,
        "principal": event.principal,
        "address": event.host.to_string(),
        "listener": *event.listener,
        "api": event.api,
        "action": event.action,
        "result": event.outcome.name(),
        "reason": event.reason,
        "count": tally.count,
    });
    line.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_cannot_displace_the_denials_of_another() {
        let audit = Audit::default();
        let floods = (0..2 * RECENT_MAX).map(|index| ("nobody", index));
        for (user, index) in std::iter::once(("writer", 0)).chain(floods) {
            audit.record(Event {
                outcome: Outcome::Denied,
                principal: user.to_owned(),
                host: [10, 0, 0, 1].into(),
                listener: "kafka".into(),
                api: "",
                action: String::new(),
                denied: None,
                reason: index.to_string(),
            });
        }
        audit.take_lines();
        let denials = audit.denials();
        assert_eq!((denials.len(), &*denials[0].principal), (RECENT_MAX, "writer"));
        assert_eq!(denials[RECENT_MAX - 1].reason, (2 * RECENT_MAX - 1).to_string());
    }

    /// Regression: the deletion of many unknown groups kept the operations of others out of the log.
    #[test]
    fn a_user_cannot_displace_the_operations_of_another() {
        let audit = Audit::default();
        let floods = (0..2 * PENDING_MAX).map(|index| ("guest", index));
        for (user, index) in floods.chain([("admin", 0)]) {
            audit.record(Event {
                outcome: Outcome::Allowed,
                principal: user.to_owned(),
                host: [10, 0, 0, 1].into(),
                listener: "kafka".into(),
                api: "",
                action: index.to_string(),
                denied: None,
                reason: String::new(),
            });
        }
        let changes = audit.take_lines().changes;
        assert_eq!(changes.len(), PENDING_MAX + 1);
        assert!(changes[PENDING_MAX].contains("admin"));
        assert_eq!(audit.dropped_changes.load(Ordering::Relaxed), PENDING_MAX as u64);
    }

    #[test]
    fn a_flood_of_denials_is_counted_and_displaces_no_change() {
        let audit = Audit::default();
        let record = |outcome, action: String| {
            let principal = String::new();
            let reason = String::new();
            let host = [10, 0, 0, 1].into();
            audit.record(Event {
                outcome,
                principal,
                host,
                listener: "kafka".into(),
                api: "",
                action,
                denied: None,
                reason,
            });
        };
        (0..PENDING_MAX + 5).for_each(|index| record(Outcome::Denied, format!("{index}\n")));
        record(Outcome::Denied, "0\n".to_owned());
        record(Outcome::Changed, "user".to_owned());
        let lines = audit.take_lines();
        let [.., repeated, change, dropped] = &lines.all[..] else { panic!("too few lines") };
        assert!(
            repeated.contains(r#""action":"0\n""#) && repeated.contains(r#""count":2"#),
            "{repeated}"
        );
        assert!(
            change.contains("changed") && dropped.contains(r#""count":5"#),
            "{change} {dropped}"
        );
        assert_eq!(lines.changes, std::slice::from_ref(change));
        assert_eq!((audit.denials().len(), audit.take_lines().all.len()), (RECENT_MAX, 0));
        assert_eq!(audit.dropped_changes.load(Ordering::Relaxed), 0);
        audit.on_written(&lines, Some("the disk is full".to_owned()));
        assert_eq!(audit.dropped_changes.load(Ordering::Relaxed), 1);
        assert_eq!(audit.dropped.load(Ordering::Relaxed), PENDING_MAX as u64 + 7);
    }
}
