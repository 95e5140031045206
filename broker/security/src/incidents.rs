//! What has recently gone wrong on this broker, and since when. `varve why` reads it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use varve_protocol::messages::describe_activity::{Incident, IncidentKind};
use varve_protocol::vocabulary::TimestampMs;

/// For each variant, so that a client that causes many incidents hides none of another variant.
pub const INCIDENTS_MAX: usize = 200;
/// An incident begins again after a longer pause.
const PAUSE_MS_MAX: i64 = 60_000;

#[derive(Debug, Default)]
pub struct Incidents {
    /// Locked to count one incident, and for a copy.
    by_tag: Mutex<BTreeMap<Option<u32>, BTreeMap<IncidentKind, Incident>>>,
}

impl Incidents {
    pub fn record(&self, kind: IncidentKind, count: u64, TimestampMs(now_ms): TimestampMs) {
        let mut by_tag = self.by_tag.lock();
        let incidents = by_tag.entry(kind.tag()).or_default();
        if let Some(known) =
            incidents.get_mut(&kind).filter(|incident| now_ms - incident.last_ms <= PAUSE_MS_MAX)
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
        let incident = Incident { kind: kind.clone(), since_ms: now_ms, last_ms: now_ms, count };
        incidents.insert(kind, incident);
    }

    pub fn all(&self) -> Vec<Incident> {
        self.by_tag.lock().values().flat_map(BTreeMap::values).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_only_its_own_kind_and_a_pause_ends_an_incident() {
        let incidents = Incidents::default();
        let first = || incidents.all().first().map(|incident| (incident.since_ms, incident.count));
        incidents.record(IncidentKind::SlowSyncs, 1, TimestampMs(1));
        incidents.record(IncidentKind::SlowSyncs, 1, TimestampMs(PAUSE_MS_MAX));
        for number in 0..2 * INCIDENTS_MAX {
            incidents.record(
                IncidentKind::SlowLink { peer: number as i32 },
                1,
                TimestampMs(PAUSE_MS_MAX),
            );
        }
        assert_eq!((first(), incidents.all().len()), (Some((1, 2)), INCIDENTS_MAX + 1));
        incidents.record(IncidentKind::SlowSyncs, 1, TimestampMs(3 * PAUSE_MS_MAX));
        assert_eq!(first(), Some((3 * PAUSE_MS_MAX, 1)));
    }
}
