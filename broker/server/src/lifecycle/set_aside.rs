//! Watches the data that is set aside: logs new items, removes expired ones, and measures the
//! others.

use std::collections::BTreeSet;
use std::io;

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::TimestampMs;
use varve_runtime::vitals::{SetAsideSize, Vitals};
use varve_storage::{Disk, SetAsideItem, SetAsideReason, expire_set_aside, list_set_aside};

/// An item may have been incomplete when it was measured, so it is measured again after this time.
const MEASURE_AGAIN_MS: i64 = 10_000;
/// An `uploaded` item is normally removed within seconds, so it is reported only after this time.
const UPLOADED_DELAY_MS: i64 = 30_000;

#[derive(Debug)]
pub(super) struct SetAsideMonitor {
    retention_ms: i64,
    /// The names of the items that were logged.
    known: BTreeSet<String>,
    measured: TimestampMs,
    has_failed: bool,
}

impl SetAsideMonitor {
    pub(super) fn new(retention_ms: u64) -> Self {
        Self {
            retention_ms: i64::try_from(retention_ms).unwrap_or(i64::MAX),
            known: BTreeSet::new(),
            measured: TimestampMs(0),
            has_failed: false,
        }
    }

    /// Blocks on the disk.
    pub(super) fn check(
        &mut self,
        disk: &impl Disk,
        image: &MetadataImage,
        vitals: &Vitals,
        now: TimestampMs,
    ) {
        let checked = self.try_check(disk, image, vitals, now);
        if let Some(error) = checked.as_ref().err().filter(|_| !self.has_failed) {
            tracing::warn!(%error, "failed to check the data that is set aside");
        }
        self.has_failed = checked.is_err();
    }

    fn try_check(
        &mut self,
        disk: &impl Disk,
        image: &MetadataImage,
        vitals: &Vitals,
        now: TimestampMs,
    ) -> io::Result<()> {
        let (removed, count) =
            expire_set_aside(disk, self.retention_ms, |item| waits_for_bucket(item, image), now)?;
        for item in &removed {
            let age_ms = now.0.saturating_sub(item.time.0);
            tracing::info!(item = item.name, age_ms, "removed data that was set aside");
        }
        let is_recent = (0..MEASURE_AGAIN_MS).contains(&(now.0 - self.measured.0));
        if removed.is_empty() && count == self.known.len() && is_recent {
            return Ok(());
        }
        let mut items = list_set_aside(disk)?;
        items.retain(|item| {
            item.reason != SetAsideReason::Uploaded || now.0 - item.time.0 >= UPLOADED_DELAY_MS
        });
        for item in items.iter().filter(|item| !self.known.contains(&item.name)) {
            if item.reason == SetAsideReason::Torn {
                tracing::info!(item = item.name, bytes = item.bytes, "set aside a torn end");
                continue;
            }
            tracing::warn!(
                item = item.name, reason = %item.reason, bytes = item.bytes,
                "data set aside; inspect it with `varve storage set-aside`"
            );
        }
        self.known = items.iter().map(|item| item.name.clone()).collect();
        // An ordinary power failure needs no operator.
        items.retain(|item| item.reason != SetAsideReason::Torn);
        let bytes = items.iter().map(|item| item.bytes).sum();
        vitals.on_set_aside_measured(SetAsideSize { items: items.len() as u64, bytes });
        self.measured = now;
        Ok(())
    }
}

/// Whether the item may be the last copy of tiered records. Only local retention removes such an item.
fn waits_for_bucket(item: &SetAsideItem, image: &MetadataImage) -> bool {
    let topic = item.partition().and_then(|partition| image.stored_topic(partition.topic_id));
    item.reason == SetAsideReason::Uploaded && topic.is_some_and(|topic| topic.is_tiered())
}

#[cfg(test)]
mod tests {
    use varve_storage::{SetAside, SimDisk};

    use super::*;

    #[test]
    fn a_torn_end_causes_no_warning() {
        for (reason, reported) in [(SetAsideReason::Torn, 0), (SetAsideReason::Corrupt, 1)] {
            let disk = SimDisk::new(1);
            let now = TimestampMs(1);
            SetAside::create(&disk, reason, "log", now).unwrap().finish().unwrap();
            let vitals = Vitals::default();
            let mut monitor = SetAsideMonitor::new(1_000);
            monitor.check(&disk, &MetadataImage::default(), &vitals, now);
            assert_eq!((monitor.known.len(), vitals.disk().set_aside.items), (1, reported));
        }
    }
}
