//! What has recently gone wrong on this broker, and since when. `varve why` reads it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use varve_protocol::messages::describe_activity::Incident;
use varve_protocol::vocabulary::TimestampMs;

/// For each kind, so that a client that causes many incidents hides none of another kind.
const INCIDENTS_MAX: usize = 200;
/// An incident begins again after a longer pause.
const PAUSE_MS_MAX: i64 = 60_000;
const SUBJECT_BYTES_MAX: usize = 256;

/// The subject, the detail and the principal.
type Key = (String, &'static str, String);

#[derive(Debug, Default)]
pub(crate) struct Incidents {
    /// Locked to count one incident, and for a copy.
    by_kind: Mutex<BTreeMap<&'static str, BTreeMap<Key, Incident>>>,
}

/// One or several equal events. See [`Incident`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occurrence<'a> {
    pub(crate) kind: &'static str,
    pub(crate) subject: &'a str,
    pub(crate) detail: &'static str,
    pub(crate) principal: &'a str,
    pub(crate) count: u64,
}

impl<'a> Occurrence<'a> {
    pub(crate) fn of(kind: &'static str, subject: &'a str) -> Self {
        Self { kind, subject, detail: "", principal: "", count: 1 }
    }
}

impl Incidents {
    pub(crate) fn record(&self, occurrence: Occurrence<'_>, TimestampMs(now_ms): TimestampMs) {
        let Occurrence { kind, subject, detail, principal, count } = occurrence;
        let subject = &subject[..subject.floor_char_boundary(SUBJECT_BYTES_MAX)];
        let key = (subject.to_owned(), detail, principal.to_owned());
        let mut by_kind = self.by_kind.lock();
        let incidents = by_kind.entry(kind).or_default();
        if let Some(known) =
            incidents.get_mut(&key).filter(|incident| now_ms - incident.last_ms <= PAUSE_MS_MAX)
        {
            known.last_ms = now_ms;
            known.count += count;
            return;
        }
        if incidents.len() >= INCIDENTS_MAX
            && let Some((oldest, _)) = incidents.iter().min_by_key(|(_, incident)| incident.last_ms)
        {
            incidents.remove(&oldest.clone());
        }
        let incident = Incident {
            kind: kind.to_owned(),
            subject: subject.to_owned(),
            detail: detail.to_owned(),
            principal: principal.to_owned(),
            since_ms: now_ms,
            last_ms: now_ms,
            count,
        };
        incidents.insert(key, incident);
    }

    pub(crate) fn all(&self) -> Vec<Incident> {
        self.by_kind.lock().values().flat_map(BTreeMap::values).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_only_its_own_kind_and_a_pause_ends_an_incident() {
        let incidents = Incidents::default();
        let first = || incidents.all().first().map(|incident| (incident.since_ms, incident.count));
        incidents.record(Occurrence::of("a", ""), TimestampMs(1));
        incidents.record(Occurrence::of("a", ""), TimestampMs(PAUSE_MS_MAX));
        for number in 0..2 * INCIDENTS_MAX {
            incidents.record(Occurrence::of("b", &number.to_string()), TimestampMs(PAUSE_MS_MAX));
        }
        assert_eq!((first(), incidents.all().len()), (Some((1, 2)), INCIDENTS_MAX + 1));
        incidents.record(Occurrence::of("a", ""), TimestampMs(3 * PAUSE_MS_MAX));
        assert_eq!(first(), Some((3 * PAUSE_MS_MAX, 1)));
    }
}
