//! Refreshes the metadata of the consumer's topics, and reports topics and partitions that do not
//! exist.

use super::ConsumerInner;
use super::events::Event;
use super::partition::Phase;
use super::state::State;
use crate::clock::{self, Instant};
use crate::error::{ConsumeError, ErrorContext};
use crate::net::MetadataCache;
use crate::record::TopicPartition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::backoff::Backoff;
use varve_protocol::error_code::ErrorCode;

/// The wait between two metadata requests while a leader is unknown.
const LEADER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
/// The wait between two metadata requests while a topic does not exist. It starts short because
/// brokers create topics automatically within milliseconds.
const MISSING_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How long a topic or partition has to be missing before it is reported. New ones reach the brokers
/// at different times.
const MISSING_GRACE: Duration = Duration::from_secs(1);

/// Refreshes metadata regularly, when a leader is wrong, and while a topic is missing. Never ends.
pub(super) async fn refresh(shared: Arc<ConsumerInner>) {
    let max_age = shared.cluster.config().metadata_max_age;
    let mut changes = shared.changes.subscribe();
    let mut backoff = LEADER_BACKOFF;
    let mut missing_backoff = MISSING_BACKOFF;
    let mut reports = Reports::default();
    let mut due_at = clock::now();
    let mut missing_due_at = due_at;
    let mut is_refreshed = false;
    loop {
        changes.mark_seen();
        let (must_refresh, topics, missing) = {
            let metadata = shared.cluster.metadata();
            let mut state = shared.state.lock();
            let topics: BTreeSet<Arc<str>> =
                state.topics.iter().cloned().chain(shared.subscription()).collect();
            let missing = Missing::find(&state, &topics, &metadata);
            let must_refresh = std::mem::take(&mut state.must_refresh) || missing.has_leaderless;
            (must_refresh, topics, missing)
        };
        let now = clock::now();
        if std::mem::take(&mut is_refreshed) {
            reports.send(&shared, &missing, now);
        }
        if missing.is_empty() {
            missing_backoff.reset();
        }
        let names: BTreeSet<&str> = if must_refresh || due_at <= now {
            topics.iter().map(|name| &**name).collect()
        } else if missing_due_at <= now {
            missing.names()
        } else {
            BTreeSet::new()
        };
        if names.is_empty() {
            let changed = changes.changed();
            if topics.is_empty() {
                let _ = changed.await;
            } else {
                let at = if missing.is_empty() { due_at } else { due_at.min(missing_due_at) };
                let _ = tokio::time::timeout_at(at, changed).await;
            }
            backoff.reset();
            continue;
        }
        let allow = shared.config.allow_auto_create_topics;
        match shared.cluster.refresh(Some(&names), allow).await {
            Ok(_) => {
                is_refreshed = true;
                let now = clock::now();
                missing_due_at = now + missing_backoff.next(shared.cluster.jitter());
                if names.len() == topics.len() {
                    due_at = now + max_age;
                }
            }
            Err(error) if error.is_refused() => {
                shared.report_transport_error(error, ErrorContext::default());
            }
            Err(error) => tracing::debug!(%error, "failed to refresh metadata"),
        }
        shared.bump();
        // This limits the rate of requests, however often leaders change.
        tokio::time::sleep(backoff.next(shared.cluster.jitter())).await;
    }
}

/// Topics and partitions of the consumer that the metadata does not contain.
#[derive(Debug, Default)]
struct Missing {
    /// An assigned partition exists, but its leader is unknown.
    has_leaderless: bool,
    topics: BTreeMap<Arc<str>, ErrorCode>,
    /// Assigned partitions of existing topics, with the number of partitions that the topic has.
    partitions: BTreeMap<TopicPartition, i32>,
}

impl Missing {
    fn find(state: &State, topics: &BTreeSet<Arc<str>>, metadata: &MetadataCache) -> Self {
        let mut missing = Missing::default();
        for name in topics {
            let known = metadata.topic(name);
            if known.is_none_or(|topic| topic.partitions.is_empty()) {
                let code = known.and_then(|topic| topic.error);
                let code = code.unwrap_or(ErrorCode::UnknownTopicOrPartition);
                missing.topics.insert(Arc::clone(name), code);
            }
        }
        if !state.has_leaderless(metadata) {
            return missing;
        }
        for (at, partition) in &state.partitions {
            if partition.phase == Phase::Failed || missing.topics.contains_key(&at.topic) {
                continue;
            }
            let count = metadata.topic(&at.topic).map_or(0, |topic| topic.partition_count());
            if (0..count).contains(&at.partition) {
                missing.has_leaderless |= metadata.leader(&at.topic, at.partition).is_none();
            } else {
                missing.partitions.insert(at.clone(), count);
            }
        }
        missing
    }

    fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.partitions.is_empty()
    }

    /// The topics to request again.
    fn names(&self) -> BTreeSet<&str> {
        let of_partitions = self.partitions.keys().map(|at| &*at.topic);
        self.topics.keys().map(|name| &**name).chain(of_partitions).collect()
    }
}

/// Since when a topic or partition has been missing, and whether that was reported.
#[derive(Debug)]
struct Report {
    since: Instant,
    is_sent: bool,
}

/// Reports each missing topic and partition once.
#[derive(Debug, Default)]
struct Reports {
    topics: BTreeMap<Arc<str>, Report>,
    partitions: BTreeMap<TopicPartition, Report>,
}

impl Reports {
    /// Reports what the latest metadata response did not contain.
    fn send(&mut self, shared: &ConsumerInner, missing: &Missing, now: Instant) {
        let subscription = shared.subscription();
        for (topic, code) in take_due(&mut self.topics, &missing.topics, now) {
            // The leader of a group also refreshes the topics of the other members.
            if subscription.is_empty() || subscription.contains(&topic) {
                report_topic(shared, topic, code);
            }
        }
        for (at, partition_count) in take_due(&mut self.partitions, &missing.partitions, now) {
            // In a group, the next rebalance corrects the assignment.
            if subscription.is_empty() {
                report_partition(shared, &at, partition_count);
            }
        }
    }
}

fn report_topic(shared: &ConsumerInner, topic: Arc<str>, code: ErrorCode) {
    let context = Box::new(ErrorContext::topic(&topic));
    match code {
        ErrorCode::InvalidTopicException => {
            shared.report_error(ConsumeError::Topic { code, context });
        }
        ErrorCode::TopicAuthorizationFailed => {
            shared.report_error(ConsumeError::Unauthorised { code, context });
        }
        code => {
            tracing::warn!(%topic, error = %code, "topic not found, waiting for its creation");
            shared.events.emit(Event::TopicMissing { topic, code });
        }
    }
}

fn report_partition(shared: &ConsumerInner, at: &TopicPartition, partition_count: i32) {
    let mut state = shared.state.lock();
    let Some(token) = state.partitions.get(at).map(|partition| partition.token) else { return };
    let context = Box::new(ErrorContext::partition(&at.topic, at.partition));
    state.fail(at, token, ConsumeError::PartitionMissing { partition_count, context });
    drop(state);
    // Dropped records make room for the fetchers.
    shared.bump();
    shared.wake();
}

/// Returns the keys that have been missing for [`MISSING_GRACE`], each once. A key that has existed in between is
/// returned again.
fn take_due<K: Ord + Clone, V: Copy>(
    reports: &mut BTreeMap<K, Report>,
    missing: &BTreeMap<K, V>,
    now: Instant,
) -> Vec<(K, V)> {
    reports.retain(|key, _| missing.contains_key(key));
    let mut due = Vec::new();
    for (key, value) in missing {
        let report = reports.entry(key.clone()).or_insert(Report { since: now, is_sent: false });
        if !report.is_sent && now >= report.since + MISSING_GRACE {
            report.is_sent = true;
            due.push((key.clone(), *value));
        }
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ConsumerConfig;
    use crate::net::test_topic;

    #[test]
    fn a_missing_partition_is_not_a_partition_without_leader() {
        let mut state = State::new(&ConsumerConfig::default(), false, clock::now());
        let metadata = MetadataCache::of(test_topic("t", &[None]));
        let topics: BTreeSet<Arc<str>> = BTreeSet::from(["t".into(), "u".into()]);
        let mut find = |at: TopicPartition| {
            state.add(&[at], clock::now());
            Missing::find(&state, &topics, &metadata)
        };
        let missing = find(TopicPartition::new("u", 0));
        assert!(!missing.has_leaderless);
        assert_eq!(missing.names(), BTreeSet::from(["u"]));
        let missing = find(TopicPartition::new("t", 1));
        assert!(!missing.has_leaderless);
        assert_eq!(missing.partitions, BTreeMap::from([(TopicPartition::new("t", 1), 1)]));
        assert!(find(TopicPartition::new("t", 0)).has_leaderless);
    }

    #[test]
    fn what_stays_missing_is_reported_once() {
        let mut reports = BTreeMap::new();
        let start = clock::now();
        let mut is_due = |missing: &[(&'static str, i32)], graces: u32| {
            let missing = missing.iter().copied().collect();
            !take_due(&mut reports, &missing, start + MISSING_GRACE * graces).is_empty()
        };
        assert!(!is_due(&[("t", 3)], 0));
        assert!(is_due(&[("t", 3)], 1));
        assert!(!is_due(&[("t", 3)], 2));
        assert!(!is_due(&[], 3), "it exists");
        assert!(!is_due(&[("t", 3)], 4));
        assert!(is_due(&[("t", 3)], 5));
    }
}
