//! The state of the bucket for operators: conditions and metrics.

use std::ops::Range;

use varve_metadata::topic_config::REMOTE_ENABLE;
use varve_metadata::{CONSUMER_OFFSETS, MetadataImage, TopicImage};
use varve_protocol::codec::Text;
use varve_protocol::condition::Condition;
use varve_protocol::vocabulary::{Offset, PartitionIndex};
use varve_runtime::clock;
use varve_runtime::metrics::{Exposition, Kind, seconds};
use varve_tier::TierMetrics;
use varve_tier::schedule::Schedule;

use super::backups::WriteBackups;
use super::scope::Tiering;
use crate::runner::Job;

/// The damaged partitions that get their own warning.
const NAMED_LOSSES_MAX: usize = 10;
/// The topics with a paused retention that get their own warning.
const NAMED_PAUSES_MAX: usize = 20;
/// The losses of records that health names. The logs of the leaders have all.
const LOSSES_MAX: usize = 100;

impl Tiering {
    /// The jobs that fail now, and why.
    #[must_use]
    pub fn failures(&self) -> Vec<Condition> {
        self.runner.failures.current()
    }

    /// All brokers have the same metadata, so only the controller reports what that shows.
    pub fn conditions(&self) -> Vec<Condition> {
        let failures = &self.runner.failures;
        if !self.metadata.is_controller() {
            return failures.lasting();
        }
        let image = self.metadata.committed();
        let problem = &image.bucket().problem;
        let mut conditions = Vec::new();
        if problem.is_empty() {
            conditions.extend(failures.lasting());
        } else {
            // Backups fail with the same text.
            conditions.push(Condition::BucketUnusable { reason: Text::new(problem) });
            conditions.extend(failures.lasting_except(WriteBackups::ACTIVITY, clock::monotonic()));
        }
        conditions.extend(self.backup_conditions());
        conditions.extend(paused_retentions(&image));
        let losses = self.losses();
        let damaged_count = losses.len() as u64;
        for (topic, partition, lost) in losses.into_iter().take(NAMED_LOSSES_MAX) {
            conditions.push(Condition::BucketDamage {
                topic,
                partition,
                start: lost.start,
                last: Offset(lost.end.0 - 1),
                damaged_count,
            });
        }
        conditions
    }

    /// The offsets that the bucket lacks, by topic and partition. Only the controller reports them.
    fn losses(&self) -> Vec<(String, PartitionIndex, Range<Offset>)> {
        let image = self.metadata.committed();
        let topics = image.topics().filter(|_| self.metadata.is_controller());
        let partitions =
            topics.flat_map(|topic| (0..).zip(&topic.partitions).map(move |entry| (topic, entry)));
        let damaged = partitions.filter(|(_, (_, partition))| !partition.remote.lost().is_empty());
        damaged
            .map(|(topic, (number, partition))| {
                (topic.name.to_string(), PartitionIndex(number), partition.remote.lost())
            })
            .collect()
    }

    /// The topics that backups leave out, the partitions that hold them back, and lost records.
    fn backup_conditions(&self) -> Vec<Condition> {
        let metadata = &self.metadata;
        let image = metadata.committed();
        if image.bucket().owned_url.is_empty() {
            return Vec::new();
        }
        // The offsets topic gets its setting with the next backup or cut.
        let has_records =
            |topic: &TopicImage| !topic.is_internal || is_offsets_topic_configured(topic);
        let mut left_out = image
            .topics()
            .filter(|topic| has_records(topic) && !image.is_uploaded(topic, metadata.fixed()));
        let first = left_out.next().map(|topic| topic.name.to_string());
        let other_count = left_out.count() as u64;
        let left_out = first.map(|topic| Condition::NotBackedUp { topic, other_count });
        let lost = image.bucket().held.iter().filter_map(|backup| {
            Some(Condition::LostRecordsInBackup {
                topic: image.topic_by_id(backup.topic_id)?.name.to_string(),
                partition: backup.partition,
                number: backup.number,
            })
        });
        left_out.into_iter().chain(self.delay(&image)).chain(lost.take(LOSSES_MAX)).collect()
    }

    fn delay(&self, image: &MetadataImage) -> Option<Condition> {
        let late_ms = self.cut_late_ms()?;
        let awaited = self.awaited_uploads();
        let (first, others) = awaited.split_first()?;
        let topic = image.stored_topic(first.topic_id)?;
        Some(Condition::BackupHeldBack {
            topic: topic.name.to_string(),
            partition: first.partition,
            other_count: others.len() as u64,
            late_ms,
            deleted_by: topic.deleted_by.map_or(0, |operation| operation.0),
        })
    }

    fn cut_late_ms(&self) -> Option<i64> {
        let image = self.metadata.committed();
        let url = self.remote.url().filter(|_| self.metadata.is_controller())?;
        let facts = self.facts(&image, &url);
        self.schedule().read(|schedule| schedule.cut_late_ms(&facts, clock::monotonic()))
    }

    #[expect(clippy::disallowed_methods, reason = "exports metrics")]
    pub fn write_metrics(&self, out: &mut Exposition) {
        let metrics = &self.remote.metrics;
        for (name, help, counters) in [
            ("varve_remote_requests_total", "Requests to the bucket.", &metrics.requests),
            (
                "varve_remote_request_failures_total",
                "Requests to the bucket that have failed or timed out.",
                &metrics.failures,
            ),
        ] {
            out.family(name, Kind::Counter, help);
            for (operation, counter) in TierMetrics::OPERATIONS.iter().zip(counters) {
                out.count(name, &[("operation", operation)], counter.value());
            }
        }
        let cached = self.remote.cached_bytes() as u64;
        for (name, kind, help, value) in [
            (
                "varve_remote_uploaded_bytes_total",
                Kind::Counter,
                "Bytes written to the bucket.",
                metrics.uploaded_bytes.value(),
            ),
            (
                "varve_remote_downloaded_bytes_total",
                Kind::Counter,
                "Bytes read from the bucket.",
                metrics.downloaded_bytes.value(),
            ),
            (
                "varve_remote_damaged_reads_total",
                Kind::Counter,
                "Reads that have found an object corrupt or missing.",
                metrics.damaged_reads.value(),
            ),
            ("varve_remote_cache_bytes", Kind::Gauge, "Memory used by downloaded records.", cached),
            (
                "varve_remote_upload_lag_bytes",
                Kind::Gauge,
                "Records of the partitions that this broker leads that wait for their upload.",
                self.state.lag_bytes.value(),
            ),
        ] {
            out.family(name, kind, help);
            out.count(name, &[], value);
        }
        let help = "The longest time for which an upload of this broker has been due.";
        out.one(
            "varve_remote_upload_overdue_seconds",
            Kind::Gauge,
            help,
            seconds(self.state.overdue_ms.value()),
        );
        self.write_controller_metrics(out);
    }

    /// The other brokers do not know these figures, so they have no samples.
    fn write_controller_metrics(&self, out: &mut Exposition) {
        let now = self.metadata.now().wall;
        let newest_at = self.schedule().read(Schedule::newest_at);
        for (name, help, value) in [
            (
                "varve_remote_damaged_partitions",
                "On the controller: partitions that have lost objects in the bucket.",
                Some(self.losses().len() as f64),
            ),
            (
                "varve_remote_backup_age_seconds",
                "On the controller: the time since the last backup of the metadata, once it has seen one.",
                newest_at.map(|at| seconds((now.0 - at.0).max(0).unsigned_abs())),
            ),
            (
                "varve_remote_backup_overdue_seconds",
                "On the controller: how long the next cut of the backups has been due; 0 until it \
                 is a whole remote.upload.interval.ms late.",
                Some(seconds(self.cut_late_ms().unwrap_or(0).unsigned_abs())),
            ),
        ] {
            out.family(name, Kind::Gauge, help);
            if let Some(value) = value.filter(|_| self.metadata.is_controller()) {
                out.sample(name, &[], value);
            }
        }
    }
}

/// The last condition stands for all further topics.
fn paused_retentions(image: &MetadataImage) -> Vec<Condition> {
    let paused = image.topics().filter(|topic| topic.is_retention_paused());
    let mut names: Vec<_> = paused.map(|topic| topic.name.to_string()).collect();
    names.sort();
    let other_count = names.drain(names.len().min(NAMED_PAUSES_MAX)..).count() as u64;
    let last = names.pop().map(|topic| Condition::RetentionPaused { topic, other_count });
    let named = names.into_iter().map(|topic| Condition::RetentionPaused { topic, other_count: 0 });
    named.chain(last).collect()
}

fn is_offsets_topic_configured(topic: &TopicImage) -> bool {
    &*topic.name == CONSUMER_OFFSETS && topic.configs.contains_key(REMOTE_ENABLE)
}
