//! Summaries of mirror topics, and why one holds up its clients.

use std::collections::BTreeMap;

use varve_client::TopicPartition;
use varve_client::describe_mirrors::{MirrorDescription, MirrorHealth, MirrorPartition};

use crate::facts::Facts;
use crate::finding::Finding;
use crate::units::{plural, span};

/// A younger lag is no cause, because an election in either cluster can take seconds.
const LAG_MS_MIN: i64 = 15_000;

/// The worst state of its partitions.
#[must_use]
pub fn health(mirror: &MirrorDescription) -> Option<MirrorHealth> {
    mirror.partitions.iter().map(MirrorPartition::health).max()
}

/// The offsets that it lacks. `None` if that is unknown for any partition.
#[must_use]
pub fn total_lag(mirror: &MirrorDescription) -> Option<i64> {
    mirror.partitions.iter().try_fold(0_i64, |sum, partition| {
        Some(sum.saturating_add(partition.progress.as_ref()?.lag()?))
    })
}

/// It has all that its source had this long ago. `None` if that is unknown for any partition.
#[must_use]
pub fn longest_lag_ms(mirror: &MirrorDescription) -> Option<i64> {
    mirror.partitions.iter().try_fold(0, |longest, partition| {
        let lag_ms = partition.progress.as_ref()?.lag_ms;
        (lag_ms >= 0).then_some(lag_ms.max(longest))
    })
}

/// Each fault with its remedy, and the partitions that have it.
#[must_use]
pub fn faults(mirror: &MirrorDescription) -> BTreeMap<String, Vec<i32>> {
    let mut faults: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for (index, partition) in (0..).zip(&mirror.partitions) {
        if let Some(fault) = partition.fault(&mirror.source) {
            faults.entry(fault).or_default().push(index);
        }
    }
    faults
}

impl Facts {
    /// The name of the source, if the topic is a mirror that is not promoted.
    pub(crate) fn source_of(&self, topic: &str) -> Option<&str> {
        let source = &self.mirror(topic)?.source;
        source.promotion.is_none().then_some(&source.name)
    }

    /// For a finding that advises to change a topic.
    pub(crate) fn mirror_note(&self, topic: &str) -> Option<String> {
        let source = self.source_of(topic)?;
        Some(format!(
            "{topic} is a mirror, so change its retention and its partitions at the source {source}"
        ))
    }

    /// Why a mirror lacks records of its source.
    pub(crate) fn mirror_delay(&self, at: &TopicPartition) -> Option<Finding> {
        let (mirror, partition) = self.mirror_partition(at)?;
        let topic = &at.topic;
        let name = format!("the mirror {topic}/{}", at.partition);
        let source = &mirror.source.name;
        let status = format!("varve mirror status {topic} --partitions");
        let progress = partition.progress.as_ref();
        let lag = progress.and_then(|progress| progress.lag());
        let lag_ms = progress.map_or(-1, |progress| progress.lag_ms);
        let finding = match (partition.health(), partition.state.halt) {
            (MirrorHealth::Paused, _) => Finding::new("mirror-paused", format!("{name} is paused"))
                .next("let it continue", format!("varve mirror resume {topic}")),
            (MirrorHealth::Halted, Some(reason)) => {
                Finding::new("mirror-halted", format!("{name} has halted, because {reason}"))
                    .next(reason.remedy(), status)
            }
            (MirrorHealth::Retrying, _) => {
                let failure = progress?.failure.as_ref()?;
                Finding::new("mirror-retrying", format!("{name} cannot read its source {source}"))
                    .since(self.now_ms - failure.age_ms)
                    .evidence(failure.text.to_string())
                    .next(
                        "repair the source, the network or the file of the source; if the source is lost, fail over",
                        status,
                    )
            }
            (health, _)
                if lag_ms >= LAG_MS_MIN || (health == MirrorHealth::Copying && lag > Some(0)) =>
            {
                Finding::new("mirror-behind", format!("{name} is behind its source {source}"))
                    .evidence(lag.map(|lag| format!("it lacks {}", plural(lag, "offset"))))
                    .evidence((lag_ms >= 0).then(|| format!("it is {} behind", span(lag_ms))))
                    .next(
                        "wait for the copy; if the lag grows, check the rate limit, the network, and the quotas of the source",
                        status,
                    )
            }
            _ => return None,
        };
        Some(finding)
    }

    /// Why a mirror rejects producers, or lacks records after its promotion.
    pub(crate) fn mirror_state(&self, at: &TopicPartition) -> Option<Finding> {
        let (mirror, partition) = self.mirror_partition(at)?;
        let topic = &at.topic;
        let name = format!("{topic}/{}", at.partition);
        let source = &mirror.source.name;
        let status = format!("varve mirror status {topic} --partitions");
        let Some(cut) = partition.state.cut else {
            let cause =
                format!("{name} is a mirror of the source {source}, so it rejects producers");
            return Some(Finding::new("mirror", cause).next(
                "send records to the source, or promote the mirror",
                format!("varve mirror promote {topic} --dry-run"),
            ));
        };
        if cut.offset.is_none() {
            let cause = format!("{name} rejects producers until its promotion is complete");
            let advice =
                "it needs a leader and enough in-sync replicas, and then finishes by itself";
            return Some(Finding::new("mirror-promoting", cause).next(advice, status));
        }
        let cause = format!("{name} lacks records that its former source {source} has");
        let fault = partition.fault(&mirror.source)?;
        let finding = Finding::new("mirror-split", cause).evidence(fault);
        Some(finding.next("stop the producers that still use the source", status))
    }

    fn mirror(&self, topic: &str) -> Option<&MirrorDescription> {
        let index = self.mirrors.binary_search_by(|mirror| mirror.name.as_str().cmp(topic));
        self.mirrors.get(index.ok()?)
    }

    fn mirror_partition(
        &self,
        at: &TopicPartition,
    ) -> Option<(&MirrorDescription, &MirrorPartition)> {
        let mirror = self.mirror(&at.topic)?;
        Some((mirror, mirror.partitions.get(usize::try_from(at.partition).ok()?)?))
    }
}
