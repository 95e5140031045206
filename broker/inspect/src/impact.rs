//! What a destructive operation would remove. The command line and the console show it before they
//! ask for confirmation.
//!
//! A description never fails and never waits long, because people also delete things during outages
//! and with few rights. It names what it could not find out.

mod logs;
mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use varve_client::{
    Admin, AdminError, ClusterEvent, ConfigChange, ConfigOperation, ConfigResource, ErrorCode,
    GroupListing, Subject, TopicPartition, Transition,
};
use varve_metadata::topic_config::{REMOTE_URL, UNDO_RETENTION};

use self::logs::Logs;
use self::retention::Retention;
pub use self::retention::is_retention_setting;
use crate::history::{describe, has_lost_room};
use crate::units::{plural, size};

/// The time for one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The time for the requests about all groups, or about the settings of all topics.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);
const REQUESTS_AT_ONCE_MAX: usize = 16;
/// The number of topics, and of groups, that a description names.
const NAMED_MAX: usize = 10;

/// An offset for each of some partitions.
pub type Offsets = BTreeMap<TopicPartition, i64>;

/// Finds the [`Impact`] of operations. It changes nothing.
#[derive(Clone, Copy, Debug)]
pub struct Preview<'a> {
    pub admin: &'a Admin,
    /// In milliseconds since 1970.
    pub now_ms: i64,
    /// False if the user is known to lack the right. A denied request would be in the audit log.
    pub may_describe_cluster: bool,
}

/// What an operation would remove. The default is nothing.
#[derive(Debug, Default)]
pub struct Impact {
    /// By topic.
    removed: BTreeMap<String, Amount>,
    /// The records of each topic for which compaction begins.
    compacted: BTreeMap<String, Amount>,
    /// The records of each topic whose backup is deleted.
    excluded: BTreeMap<String, Amount>,
    /// The operations whose kept records are destroyed, in words.
    expired: Vec<String>,
    /// Whether another topic takes the name of one that has records.
    replaces_topic: bool,
    /// Whether the cluster leaves its bucket.
    ends_backups: bool,
    /// The operations whose records only backups still have, and that a purge may erase there.
    erased: Vec<String>,
    /// The groups whose members would overwrite restored offsets.
    running: Vec<String>,
    /// By group and topic.
    groups: BTreeMap<(String, String, GroupEffect), Amount>,
    gaps: BTreeSet<Gap>,
}

/// A number of offsets, and an estimate of their size on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Amount {
    records: i64,
    bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum GroupEffect {
    /// Records that the group has not read are removed.
    Misses,
    Skips,
    Repeats,
    /// The amount is what the group has not read.
    LosesOffsets,
}

/// What a preview could not find out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Gap {
    Settings,
    Offsets,
    SizeLimit,
    Sizes,
    Groups,
}

impl Preview<'_> {
    /// The deletion of topics, or of all their records.
    pub async fn delete_topics(&self, topics: &[&str]) -> Impact {
        let mut impact = Impact::default();
        let logs = Logs::measure(self, topics, &mut impact.gaps).await;
        let ends = logs.iter().map(|(at, log)| (at.clone(), log.offsets.end)).collect();
        self.add_removal(&mut impact, &logs, &ends).await;
        impact
    }

    /// The undo of an operation. `replaced` is the topic that it deletes for its name.
    pub async fn undo(&self, event: &ClusterEvent, replaced: Option<&str>) -> Impact {
        if let Some(topic) = replaced {
            return self.replace_topic(topic).await;
        }
        let resource = match &event.subject {
            Subject::Topic { name } => ConfigResource::Topic(name.clone()),
            Subject::Broker { id } => ConfigResource::Broker(*id),
            Subject::Cluster => ConfigResource::Cluster,
            _ => return Impact::default(),
        };
        let Some(operation) = &event.operation else { return Impact::default() };
        // The undo of a shorter retention leaves a longer one that somebody has set since.
        let returns = |name: &str| !operation.keeps_records || !name.contains("retention.");
        let settings = operation.settings.iter().filter(|change| returns(&change.name));
        let changes = settings.map(|change| match &change.old {
            Some(old) => ConfigChange::set(&change.name, old),
            None => ConfigChange::delete(&change.name),
        });
        self.configure(&[resource], &Vec::from_iter(changes)).await
    }

    async fn replace_topic(&self, topic: &str) -> Impact {
        let mut impact = self.delete_topics(&[topic]).await;
        let mut groups = in_time(self.admin.list_groups(&[], &[])).await.unwrap_or_default();
        groups.retain(|listed| listed.state != "Empty");
        let ask = |listed: GroupListing| async move {
            let members = self.admin.describe_group(&listed.group).await.ok()?.members;
            let mut assigned = members.iter().flat_map(|member| &member.assignment);
            assigned.any(|at| &*at.topic == topic).then_some(listed.group)
        };
        impact.running = survey(groups.into_iter().map(ask).collect()).await;
        impact.running.sort();
        impact.replaces_topic = impact.may_lose_records();
        impact
    }

    /// Adds what a purge of these topics erases of earlier operations. It covers those that can still be undone only if `has_kept`.
    pub async fn add_purge(&self, impact: &mut Impact, topics: &[&str], has_kept: bool) {
        for topic in topics {
            let events =
                in_time(self.admin.history(Some(topic), 0, u32::MAX)).await.unwrap_or_default();
            for event in &events {
                let Some(operation) =
                    event.operation.as_ref().filter(|operation| !operation.is_routine)
                else {
                    continue;
                };
                let named = format!("{} ({})", operation.id, describe(event));
                if has_lost_room(operation) {
                    impact.erased.push(named);
                } else if has_kept
                    && operation.keeps_records
                    && event.transition == Transition::TopicDeleted
                {
                    impact.expired.push(named);
                }
            }
        }
    }

    /// The deletion of the records before these offsets.
    pub async fn trim(&self, starts: &Offsets) -> Impact {
        let mut impact = Impact::default();
        let logs = Logs::measure(self, &topics_of(starts.keys()), &mut impact.gaps).await;
        self.add_removal(&mut impact, &logs, starts).await;
        impact
    }

    /// The same changes of the settings of each resource.
    pub async fn configure(
        &self,
        resources: &[ConfigResource],
        changes: &[ConfigChange],
    ) -> Impact {
        let mut impact =
            Impact { expired: self.expired(resources, changes).await, ..Impact::default() };
        if changes
            .iter()
            .any(|change| change.name == REMOTE_URL && change.operation == ConfigOperation::Delete)
        {
            impact.ends_backups = self.may_have_bucket().await;
        }
        if !changes.iter().any(|change| is_retention_setting(&change.name)) {
            return impact;
        }
        let shortened = self.shortened_topics(resources, changes, &mut impact.gaps).await;
        let topics: Vec<&str> = shortened.keys().map(String::as_str).collect();
        let logs = Logs::measure(self, &topics, &mut impact.gaps).await;
        let mut starts = logs.starts_with(self, &shortened, &mut impact.gaps).await;
        starts.retain(|at, start| logs.amount(at, 0..*start).records > 0);
        let has_bucket =
            shortened.values().any(|stricter| stricter.is_excluded) && self.may_have_bucket().await;
        for (at, log) in logs.iter().filter(|(_, log)| !log.offsets.is_empty()) {
            let all = logs.amount(at, log.offsets.clone());
            if shortened[&*at.topic].compacts {
                impact.compacted.entry(at.topic.to_string()).or_default().add(all);
            }
            if shortened[&*at.topic].is_excluded && has_bucket {
                impact.excluded.entry(at.topic.to_string()).or_default().add(all);
            }
        }
        self.add_removal(&mut impact, &logs, &starts).await;
        impact
    }

    /// The change of a group's offsets from `old` to `new`.
    pub async fn seek(&self, group: &str, old: &Offsets, new: &Offsets) -> Impact {
        let mut impact = Impact::default();
        let moved = new.iter().filter_map(|(at, new)| Some((at, *old.get(at)?, *new)));
        let moved: Vec<_> = moved.filter(|(_, old, new)| old != new).collect();
        let topics = topics_of(moved.iter().map(|(at, ..)| *at));
        let logs = Logs::measure(self, &topics, &mut impact.gaps).await;
        for (at, old, new) in moved {
            let effect = if new > old { GroupEffect::Skips } else { GroupEffect::Repeats };
            let amount = logs.amount(at, old.min(new)..old.max(new));
            if amount.records > 0 {
                impact.add_group(group, at, effect, amount);
            }
        }
        impact
    }

    /// The deletion of the offsets that these groups have in the selected partitions.
    pub async fn delete_offsets(
        &self,
        groups: &[&str],
        is_selected: &(dyn Fn(&TopicPartition) -> bool + Sync),
    ) -> Impact {
        let mut impact = Impact::default();
        let mut positions = self.positions(Some(groups), &mut impact.gaps).await;
        positions.values_mut().for_each(|offsets| offsets.retain(|at, _| is_selected(at)));
        let topics = topics_of(positions.values().flat_map(Offsets::keys));
        let logs = Logs::measure(self, &topics, &mut impact.gaps).await;
        for (group, offsets) in &positions {
            for (at, offset) in offsets {
                let unread = logs.amount(at, *offset..i64::MAX);
                impact.add_group(group, at, GroupEffect::LosesOffsets, unread);
            }
        }
        impact
    }

    /// The operations that keep records, and are older than a new `undo.retention.ms`.
    async fn expired(&self, resources: &[ConfigResource], changes: &[ConfigChange]) -> Vec<String> {
        let limit_ms = changes.iter().find_map(|change| match &change.operation {
            ConfigOperation::Set(value) if change.name == UNDO_RETENTION => {
                value.trim().parse::<i64>().ok()
            }
            _ => None,
        });
        let Some(limit_ms) = limit_ms else { return Vec::new() };
        let is_affected = |subject: &Subject| {
            resources.iter().any(|resource| match resource {
                ConfigResource::Topic(own) => {
                    matches!(subject, Subject::Topic { name } if name == own)
                }
                _ => true,
            })
        };
        let events = in_time(self.admin.history(None, 0, u32::MAX)).await.unwrap_or_default();
        let expired = events.iter().rev().filter_map(|event| {
            let operation = event.operation.as_ref().filter(|operation| operation.keeps_records)?;
            let is_old = self.now_ms.saturating_sub(event.time_ms).max(0) >= limit_ms;
            (is_old && is_affected(&event.subject))
                .then(|| format!("{} ({})", operation.id, describe(event)))
        });
        expired.collect()
    }

    async fn may_have_bucket(&self) -> bool {
        !self.may_describe_cluster
            || in_time(self.admin.describe_tiering(None, None, false))
                .await
                .is_none_or(|tiering| tiering.url.is_some())
    }

    /// Adds the records before `starts`, and the groups that have not read them.
    async fn add_removal(&self, impact: &mut Impact, logs: &Logs, starts: &Offsets) {
        for (at, start) in starts {
            let removed = logs.amount(at, 0..*start);
            impact.removed.entry(at.topic.to_string()).or_default().add(removed);
        }
        if impact.removed.values().all(|amount| amount.records == 0) {
            return;
        }
        for (group, offsets) in self.positions(None, &mut impact.gaps).await {
            let topics = topics_of(offsets.keys());
            for (at, start) in starts.iter().filter(|(at, _)| topics.contains(&&*at.topic)) {
                // A group may not have reached every partition of its topics yet.
                let unread = logs.amount(at, offsets.get(at).copied().unwrap_or(0)..*start);
                if unread.records > 0 {
                    impact.add_group(&group, at, GroupEffect::Misses, unread);
                }
            }
        }
    }

    /// The topics that would keep fewer records, each with the limits that become stricter.
    async fn shortened_topics(
        &self,
        resources: &[ConfigResource],
        changes: &[ConfigChange],
        gaps: &mut BTreeSet<Gap>,
    ) -> BTreeMap<String, Retention> {
        let mut topics = Vec::new();
        for resource in resources {
            if let ConfigResource::Topic(name) = resource {
                topics.push((name.clone(), resource.clone()));
            } else if let Some(all) = in_time(self.admin.list_topics()).await {
                topics.extend(all.into_iter().map(|topic| (topic.name, resource.clone())));
            } else {
                gaps.insert(Gap::Settings);
            }
        }
        let count = topics.len();
        let compare = |(name, resource): (String, ConfigResource)| async move {
            match self.admin.describe_config(&ConfigResource::Topic(name.clone())).await {
                Ok(entries) => Some((name, Retention::stricter(&entries, &resource, changes))),
                Err(error) => is_unknown_topic(&error).then_some((name, Retention::default())),
            }
        };
        let mut compared =
            BTreeMap::from_iter(survey(topics.into_iter().map(compare).collect()).await);
        if compared.len() < count {
            gaps.insert(Gap::Settings);
        }
        compared.retain(|_, stricter| *stricter != Retention::default());
        compared
    }

    /// The offsets of these groups, or of all groups that the user may describe.
    async fn positions(
        &self,
        only: Option<&[&str]>,
        gaps: &mut BTreeSet<Gap>,
    ) -> BTreeMap<String, Offsets> {
        let Some(mut groups) = in_time(self.admin.list_groups(&[], &[])).await else {
            gaps.insert(Gap::Groups);
            return BTreeMap::new();
        };
        let only = only.map(|names| BTreeSet::from_iter(names.iter().copied()));
        groups.retain(|listed| only.as_ref().is_none_or(|only| only.contains(&*listed.group)));
        let count = groups.len();
        let ask = |listed: GroupListing| async move {
            let offsets = group_offsets(self.admin, &listed.group, listed.group_type == "share");
            let offsets = offsets.await.ok()?;
            Some((listed.group, offsets))
        };
        let found = survey(groups.into_iter().map(ask).collect()).await;
        if found.len() < count {
            gaps.insert(Gap::Groups);
        }
        found.into_iter().collect()
    }
}

impl Impact {
    /// Whether the operation removes or skips records, or the preview cannot exclude that.
    #[must_use]
    pub fn may_lose_records(&self) -> bool {
        self.removed.values().any(|amount| amount.records > 0)
            || !self.compacted.is_empty()
            || !self.excluded.is_empty()
            || !self.expired.is_empty()
            || self.ends_backups
            || self.groups.keys().any(|(.., effect)| *effect == GroupEffect::Skips)
            || [Gap::Settings, Gap::Offsets, Gap::SizeLimit]
                .iter()
                .any(|gap| self.gaps.contains(gap))
    }

    /// Whether it destroys the records of operations that the user has not named.
    #[must_use]
    pub fn affects_other_operations(&self) -> bool {
        !self.expired.is_empty() || !self.erased.is_empty()
    }

    /// Whether consumers would overwrite the offsets that an undo restores.
    #[must_use]
    pub fn has_running_consumers(&self) -> bool {
        !self.running.is_empty()
    }

    /// One sentence for each fact.
    #[must_use]
    pub fn sentences(&self) -> Vec<String> {
        let removed = self
            .removed
            .iter()
            .map(|(topic, amount)| (amount.records, format!("Topic {topic} loses {amount}.")));
        let compacted = self.compacted.iter().map(|(topic, amount)| {
            let sentence = format!(
                "Topic {topic} has {amount}, and will keep only the latest record of each key. \
                 Compaction cannot be undone."
            );
            (amount.records, sentence)
        });
        let groups = self.groups.iter().map(|((group, topic, effect), amount)| {
            let fact = match effect {
                GroupEffect::Misses => format!("has not read {amount} that {topic} loses"),
                GroupEffect::Skips => format!("skips {amount} of {topic}"),
                GroupEffect::Repeats => format!("reads {amount} of {topic} again"),
                GroupEffect::LosesOffsets => {
                    format!("loses its offsets in {topic}, where it has not read {amount}")
                }
            };
            (amount.records, format!("Group {} {fact}.", group.escape_debug()))
        });
        let excluded = self.excluded.iter().map(|(topic, amount)| {
            (amount.records, format!("Topic {topic} has {amount}, and loses its backup."))
        });
        let expired = self
            .expired
            .iter()
            .map(|operation| (0, format!("Operation {operation} can no longer be undone.")));
        let erased = self.erased.iter().map(|operation| {
 (0, format!("The backups may lose the last copy of what operation {operation} has removed. Restore it first."))});
        let running = self.running.iter().map(|group| {
            let group = group.escape_debug();
            (0, format!("Group {group} is running. Stop it first, or its commits overwrite the restored offsets."))
        });
        let gaps = self.gaps.iter().map(|gap| gap.sentence().to_owned());
        [
            largest(removed.collect()),
            largest(compacted.collect()),
            largest(excluded.collect()),
            largest(expired.collect()),
            largest(erased.collect()),
            largest(groups.collect()),
            largest(running.collect()),
        ]
        .into_iter()
        .flatten()
        .chain(
            self.ends_backups
                .then(|| "All backups end. The bucket keeps those that it has.".to_owned()),
        )
        .chain(self.replaces_topic.then(|| {
            "Idempotent producers that have written those records may fail, and need a restart."
                .to_owned()
        }))
        .chain(gaps)
        .collect()
    }

    fn add_group(&mut self, group: &str, at: &TopicPartition, effect: GroupEffect, amount: Amount) {
        let key = (group.to_owned(), at.topic.to_string(), effect);
        self.groups.entry(key).or_default().add(amount);
    }
}

impl Amount {
    fn add(&mut self, other: Self) {
        self.records = self.records.saturating_add(other.records);
        self.bytes = self.bytes.zip(other.bytes).map(|(own, other)| own.saturating_add(other));
    }
}

impl Default for Amount {
    fn default() -> Self {
        Self { records: 0, bytes: Some(0) }
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&plural(self.records, "record"))?;
        match self.bytes {
            Some(bytes) if self.records > 0 => write!(f, " (about {})", size(bytes)),
            _ => Ok(()),
        }
    }
}

impl Gap {
    fn sentence(self) -> &'static str {
        match self {
            Self::Settings => "More topics may lose records: their settings are not available.",
            Self::Offsets => {
                "Some partitions are not counted: they have no leader, or it has not responded."
            }
            Self::SizeLimit => {
                "Partitions of unknown size may exceed retention.bytes, and lose records."
            }
            Self::Sizes => {
                "Some sizes are unknown, and groups may be missing: the user may not describe the \
                 cluster, or a broker has not responded."
            }
            Self::Groups => "Groups may be missing: their offsets are not available.",
        }
    }
}

/// Names a cluster: `Cluster MkU3OEVBNTcwNTJENDM2Qg at localhost:9092`.
pub async fn cluster_name(admin: &Admin, address: &str) -> String {
    match in_time(admin.describe_cluster()).await.and_then(|cluster| cluster.cluster_id) {
        Some(id) => format!("Cluster {id} at {address}"),
        None => format!("Cluster at {address}"),
    }
}

/// The offset of each partition from which a group continues.
///
/// # Errors
/// The first rejection, or a failed request.
pub async fn group_offsets(
    admin: &Admin,
    group: &str,
    is_share: bool,
) -> Result<Offsets, AdminError> {
    let mut offsets = Offsets::new();
    if is_share {
        for (at, offset) in admin.list_share_offsets(group).await? {
            offsets.extend(offset?.start.map(|start| (at, start)));
        }
    } else {
        for (at, committed) in admin.list_group_offsets(group, None).await? {
            offsets.extend(committed?.map(|committed| (at, committed.offset)));
        }
    }
    Ok(offsets)
}

/// The sentences with the most records, and the sum of the rest.
fn largest(mut sentences: Vec<(i64, String)>) -> Vec<String> {
    sentences.sort_by_key(|(records, _)| std::cmp::Reverse(*records));
    let rest = sentences.split_off(sentences.len().min(NAMED_MAX));
    let records = rest.iter().fold(0_i64, |sum, (records, _)| sum.saturating_add(*records));
    let summary = (!rest.is_empty()).then(|| {
        format!("The same applies to {} more, with {}.", rest.len(), plural(records, "record"))
    });
    sentences.into_iter().map(|(_, sentence)| sentence).chain(summary).collect()
}

fn topics_of<'a>(partitions: impl Iterator<Item = &'a TopicPartition>) -> Vec<&'a str> {
    partitions.map(|at| &*at.topic).collect::<BTreeSet<_>>().into_iter().collect()
}

fn is_unknown_topic(error: &AdminError) -> bool {
    error.code() == Some(ErrorCode::UnknownTopicOrPartition)
}

/// `None` if the request fails or is late.
async fn in_time<T>(request: impl Future<Output = Result<T, AdminError>>) -> Option<T> {
    tokio::time::timeout(RESPONSE_TIMEOUT, request).await.ok()?.ok()
}

/// Sends many requests. Those that fail or are late are missing in the result.
async fn survey<T>(requests: Vec<impl Future<Output = Option<T>>>) -> Vec<T> {
    let responses = stream::iter(requests).buffer_unordered(REQUESTS_AT_ONCE_MAX);
    let responses: Vec<_> =
        responses.take_until(tokio::time::sleep(SURVEY_TIMEOUT)).collect().await;
    responses.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_description_names_the_largest_topics() {
        let amount = |records| (format!("t{records}"), Amount { records, bytes: None });
        let impact = Impact { removed: (1..=12).map(amount).collect(), ..Impact::default() };
        let sentences = impact.sentences();
        assert_eq!(sentences[0], "Topic t12 loses 12 records.");
        assert_eq!(sentences[NAMED_MAX..], ["The same applies to 2 more, with 3 records."]);
    }

    #[test]
    fn partitions_that_are_not_counted_may_have_records() {
        let with = |gap| Impact { gaps: BTreeSet::from([gap]), ..Impact::default() };
        assert!(with(Gap::Offsets).may_lose_records());
        assert!(!with(Gap::Groups).may_lose_records());
    }
}
