//! Why a partition is unavailable, rejects records, or holds up its consumers.

use std::collections::BTreeMap;
use std::time::Duration;

use varve_client::acl::Resource;
use varve_client::activity::IncidentKind;
use varve_client::condition::{Condition, PartitionFault};
use varve_client::{
    Admin, Client, ErrorCode, IsolationLevel, OffsetSpec, Subject, Text, TopicPartition,
    TransactionDescription, Transition,
};
use varve_controller::overview::{PartitionOverview, PartitionState};
use varve_metadata::{CONSUMER_OFFSETS, TRANSACTION_STATE};

use crate::bucket::bucket_causes;
use crate::facts::{Facts, RECENT_MS};
use crate::finding::{Finding, quote, some_of};
use crate::hot_key::{self, Skew};
use crate::units::{count, plural, size, span};

/// Transactions are normal. One counts as a cause when it has been open for this long.
const TRANSACTION_AGE_MS_MIN: i64 = 10_000;
/// The load of partitions is compared over this time.
const LOAD_WINDOW_MS: i64 = 300_000;
const LASTING_LOAD_MS_MIN: i64 = 30_000;
/// For each check that needs a leader or a coordinator.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The causes of problems with a partition. Empty if there is none.
pub async fn why_partition(
    client: &Client,
    facts: &Facts,
    at: &TopicPartition,
    partition_count: i32,
) -> Vec<Finding> {
    let mut findings = replica_causes(facts, at);
    findings.extend(facts.mirror_delay(at));
    findings.extend(facts.mirror_state(at));
    // A mirror rejects every batch.
    if facts.source_of(&at.topic).is_none() {
        findings.extend(read_only(&client.admin(), facts, at).await);
        findings.extend(rejections(facts, &at.topic));
    }
    if facts.partition(at).is_none_or(|partition| partition.leader.is_some()) {
        let admin = client.admin();
        let (bucket, transaction, load) = tokio::join!(
            tokio::time::timeout(CHECK_TIMEOUT, bucket_causes(&admin, facts, at)),
            open_transaction(&admin, facts, at),
            tokio::time::timeout(
                CHECK_TIMEOUT,
                uneven_load(client, at, partition_count, facts.now_ms)
            ),
        );
        findings.extend(bucket.unwrap_or_default());
        findings.extend(transaction.into_iter().chain(load.ok().flatten()));
    }
    // Anybody can cause a denial, and it affects nobody else.
    findings.extend(facts.denials_on(Resource::topic(&at.topic), |_| true));
    findings
}

impl Facts {
    pub(crate) fn partition(&self, at: &TopicPartition) -> Option<&PartitionOverview> {
        let is_wanted = |partition: &&PartitionOverview| {
            partition.partition == at.partition && *partition.topic == *at.topic
        };
        self.overview.partitions.iter().find(is_wanted)
    }

    /// The wanted partitions whose leader cannot read some records.
    pub(crate) fn corruptions(
        &self,
        is_wanted: impl Fn(&TopicPartition) -> bool,
    ) -> BTreeMap<TopicPartition, Finding> {
        let mut found = BTreeMap::new();
        for &id in self.activity.keys() {
            for incident in self.lasting_incidents(id) {
                let IncidentKind::Unreadable { topic, partition } = &incident.kind else {
                    continue;
                };
                let at = TopicPartition::new(topic, *partition);
                let leader = self.partition(&at).and_then(|known| known.leader);
                if leader == Some(id) && is_wanted(&at) {
                    found.insert(
                        at.clone(),
                        corrupt_records(self, &at, id).since(incident.since_ms),
                    );
                }
            }
        }
        for UnavailablePartition { at, broker, fault, .. } in self.unavailable_partitions() {
            if fault == PartitionFault::CorruptRecords && is_wanted(&at) {
                found.entry(at).or_insert_with_key(|at| corrupt_records(self, at, broker));
            }
        }
        found
    }

    /// Why brokers cannot serve the wanted partitions, apart from [`Self::corruptions`].
    pub(crate) fn partition_faults(
        &self,
        is_wanted: impl Fn(&TopicPartition) -> bool,
    ) -> Vec<Finding> {
        let wanted = self.unavailable_partitions().filter(|partition| is_wanted(&partition.at));
        wanted.filter_map(UnavailablePartition::finding).collect()
    }

    fn unavailable_partitions(&self) -> impl Iterator<Item = UnavailablePartition> {
        let mut found = Vec::new();
        for broker in &self.overview.brokers {
            for condition in &broker.conditions {
                let Condition::UnavailablePartitions { fault, topic, partitions, error } =
                    condition
                else {
                    continue;
                };
                found.extend(partitions.iter().map(|partition| UnavailablePartition {
                    at: TopicPartition::new(topic, partition.0),
                    broker: broker.id,
                    fault: *fault,
                    error: error.clone(),
                }));
            }
        }
        found.into_iter()
    }
}

struct UnavailablePartition {
    at: TopicPartition,
    broker: i32,
    fault: PartitionFault,
    /// Of one partition of the same topic.
    error: Text,
}

impl UnavailablePartition {
    fn finding(self) -> Option<Finding> {
        const WATCH: &str = "varve cluster health --watch";
        let Self { at, broker, fault, error } = self;
        let (kind, advice, command) = match fault {
            PartitionFault::CorruptRecords => return None,
            PartitionFault::FailedDiskReads => (
                "unreadable-disk",
                "check the disk and the permissions of the data directory",
                WATCH,
            ),
            PartitionFault::FailedBucketReads => (
                "unreadable-bucket",
                "check the store, its credentials and its lifecycle rules; see docs/tasks/recovery/damaged-bucket.md",
                "varve doctor",
            ),
            PartitionFault::MissingLog => (
                "missing-log",
                "see the error in the broker's log, and check its data directory; the broker keeps trying",
                WATCH,
            ),
            PartitionFault::Loading => ("loading", "wait until the log is loaded", WATCH),
            PartitionFault::FailedCoordinator => (
                "failed-coordinator",
                "the broker keeps trying; if this stays, see docs/tasks/recovery/corrupt-data.md",
                WATCH,
            ),
        };
        let name = format!("{}/{}", at.topic, at.partition);
        let cause = format!("broker {broker} cannot serve {name}, because {fault}");
        let error = (error != Text::default()).then(|| error.to_string());
        Some(Finding::new(kind, cause).evidence(error).next(advice, command))
    }
}

/// What is wrong with the replicas of a partition, and with their brokers.
pub(crate) fn replica_causes(facts: &Facts, at: &TopicPartition) -> Vec<Finding> {
    let Some(partition) = facts.partition(at) else { return Vec::new() };
    let name = partition.name();
    let topic = &partition.topic;
    let state = format!(
        "{name} has the leader {}, the replicas {} and the in-sync replicas {}; min.insync.replicas is {}",
        some_of(partition.leader),
        some_of(&partition.replicas),
        some_of(&partition.isr),
        partition.min_insync_replicas
    );
    let effect = match () {
        () if partition.is(PartitionState::Leaderless) => Some("has no leader"),
        () if partition.is(PartitionState::UnderMinIsr) => Some("rejects records with acks=all"),
        () => partition.is(PartitionState::UnderReplicated).then_some("lacks a replica"),
    };
    let subject = Subject::Partition { topic: topic.clone(), index: at.partition };
    let changed_ms = facts
        .last_event(&subject, |transition| matches!(transition, Transition::Replicas { .. }))
        .map(|event| event.time_ms);
    let effect = effect.map(|effect| format!(", so {name} {effect}")).unwrap_or_default();
    let mut findings = facts.broker_causes_with(&effect, |id| partition.replicas.contains(&id));
    if partition.lacks_domains && partition.isr.len() >= partition.min_insync_replicas {
        findings.insert(0, missing_rack(facts, partition).since(changed_ms));
    }
    let corruptions = facts.corruptions(|corrupt| corrupt == at);
    let faults = facts.partition_faults(|unavailable| unavailable == at);
    // Followers cannot copy what the leader cannot serve.
    let can_copy = partition.leader.is_some() && corruptions.is_empty() && faults.is_empty();
    findings.extend(corruptions.into_values().chain(faults));
    let is_explained = |id: i32| !facts.broker_causes(|broker| broker == id).is_empty();
    let behind =
        partition.replicas.iter().filter(|id| !partition.isr.contains(id) && !is_explained(**id));
    let behind = behind.filter(|_| can_copy);
    findings.extend(behind.map(|id| follower(facts, partition, *id).since(changed_ms)));
    if findings.is_empty() && partition.leader.is_none() {
        let finding = Finding::new(
            "no-eligible-leader",
            format!(
                "{name} has no leader, because no running replica is known to have all its records"
            ),
        );
        let advice = "see docs/tasks/recovery/leaderless-partition.md";
        findings.push(
            finding.since(changed_ms).next(advice, format!("varve cluster events --topic {topic}")),
        );
    }
    if partition.min_insync_replicas > partition.replicas.len() {
        let finding = Finding::new(
            "too-few-replicas",
            format!(
                "{name} has fewer replicas than min.insync.replicas, so it rejects records with acks=all"
            ),
        );
        let command = format!(
            "varve topic alter-config {topic} --set min.insync.replicas={}",
            partition.replicas.len() / 2 + 1
        );
        findings.push(
            finding.next("lower the setting, or add replicas with varve topic alter", command),
        );
    }
    findings.into_iter().map(|finding| finding.evidence(state.clone())).collect()
}

fn corrupt_records(facts: &Facts, at: &TopicPartition, leader: i32) -> Finding {
    let TopicPartition { topic, partition } = at;
    let effect = match &**topic {
        CONSUMER_OFFSETS => "its groups have no coordinator after a restart or an election",
        TRANSACTION_STATE => {
            "its transactional IDs have no coordinator after a restart or an election"
        }
        _ => "consumers stop at these records",
    };
    let command = match facts.source_of(topic) {
        Some(_) => format!("varve mirror status {topic}"),
        None => format!("varve topic discard-corrupt {topic} -p {partition} --dry-run"),
    };
    Finding::new("corrupt-records", format!("{topic}/{partition} has corrupt records"))
        .evidence(format!("its leader, broker {leader}, cannot read them, so {effect}"))
        .next(
            "start its other replicas; if this stays, see docs/tasks/recovery/corrupt-data.md",
            command,
        )
}

fn missing_rack(facts: &Facts, partition: &PartitionOverview) -> Finding {
    let brokers =
        facts.overview.brokers.iter().filter(|broker| partition.replicas.contains(&broker.id));
    let places = brokers.map(|broker| {
        format!(
            "{} in {} is {}",
            broker.id,
            broker.rack.as_deref().unwrap_or("no rack"),
            broker.status().name()
        )
    });
    let cause = format!(
        "a rack is missing: the in-sync replicas of {} are in fewer than {} racks, so it rejects records with acks=all",
        partition.name(),
        partition.min_insync_domains
    );
    Finding::new("missing-rack", cause).evidence(format!("broker {}", some_of(places))).next(
        "start the brokers of another rack, or lower min.insync.domains of the topic",
        "varve cluster brokers",
    )
}

/// A running replica that is not in sync.
fn follower(facts: &Facts, partition: &PartitionOverview, id: i32) -> Finding {
    let leader = partition.leader.and_then(|leader| facts.activity.get(&leader));
    let mut lags = leader.iter().flat_map(|activity| &activity.followers);
    let lag = lags.find(|lag| {
        (lag.partition, lag.follower) == (partition.partition, id) && lag.topic == partition.topic
    });
    let lag = lag.map(|lag| format!("it is {} behind the leader", plural(lag.records, "record")));
    let name = partition.name();
    if partition.adding.contains(&id) {
        return Finding::new("move", format!("{name} is moving to broker {id}"))
            .evidence(lag)
            .evidence(leader.filter(|activity| activity.move_bytes_left > 0).map(|activity| {
                format!("its leader has {} left to copy", size(activity.move_bytes_left))
            }))
            .next("wait for the move, or cancel it", "varve cluster partitions move-status");
    }
    Finding::new("slow-follower", format!("broker {id} is a slow follower of {name}, and is not in sync")).evidence(lag).next(
        "after a restart it catches up by itself; otherwise check its network, its disk and follower.replication.throttled.rate",
        "varve cluster partitions --under-replicated",
    )
}

/// The promotion of a mirror fences its source in this way.
async fn read_only(admin: &Admin, facts: &Facts, at: &TopicPartition) -> Option<Finding> {
    // Otherwise the user lacks rights, and the request could cause a denial.
    let topic = facts.partition(at)?.topic.as_str();
    let names = [topic];
    let described = admin.describe_topic_setting(&names, "read.only");
    let (_, value) = tokio::time::timeout(CHECK_TIMEOUT, described).await.ok()?.ok()?.pop()?;
    let cause = format!("{topic} has read.only=true, so it rejects producers");
    let advice = "if a mirror of it was promoted, move the producers to that cluster; otherwise delete the setting";
    (value.ok()?? == "true").then(|| Finding::new("read-only", cause).next(advice, "varve history"))
}

/// Batches that a producer cannot send again as they are.
fn rejections(facts: &Facts, topic: &str) -> Vec<Finding> {
    let finding = facts.incidents(RECENT_MS).filter_map(|(id, incident)| {
        let error = match &incident.kind {
            IncidentKind::RejectedBatch { topic: name, error } if name == topic => error,
            _ => return None,
        };
        let (problem, advice) = match error {
            ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge => ("too large", "raise max.message.bytes of the topic, or send smaller batches"),
            ErrorCode::InvalidTimestamp => ("outside the allowed timestamps", "correct the clock of the producer, or message.timestamp.after.max.ms and message.timestamp.before.max.ms"),
            ErrorCode::InvalidRecord => ("invalid", "see the producer's error; a compacted topic needs a key in each record"),
            ErrorCode::CorruptMessage => ("corrupt", "check the producer's library and its network"),
            _ => return None,
        };
        let finding = Finding::new("rejected-batch", format!("{topic} rejects batches that are {problem}"))
            .since(incident.since_ms)
            .evidence(format!("broker {id} has returned {} {}", error.name(), plural(incident.count, "time")));
        Some(finding.next(advice, format!("varve topic describe {topic} -c")))
    });
    finding.collect()
}

/// The oldest open transaction in a partition, unless it is young.
pub(crate) async fn open_transaction(
    admin: &Admin,
    facts: &Facts,
    at: &TopicPartition,
) -> Option<Finding> {
    let producers =
        tokio::time::timeout(CHECK_TIMEOUT, admin.describe_producers(at)).await.ok()?.ok()?;
    let (start, producer) = producers
        .iter()
        .filter_map(|producer| Some((producer.transaction_start?, producer)))
        .min_by_key(|(start, _)| *start)?;
    let transaction = transaction_of(admin, producer.producer_id)
        .await
        .filter(|transaction| transaction.partitions.contains(at));
    let since_ms = transaction
        .as_ref()
        .and_then(|transaction| transaction.start_ms)
        .unwrap_or(producer.last_timestamp_ms);
    if facts.now_ms.saturating_sub(since_ms) < TRANSACTION_AGE_MS_MIN {
        return None;
    }
    let owner = transaction.as_ref().map_or_else(
        || format!("producer {}", producer.producer_id),
        |transaction| transaction.transactional_id.clone(),
    );
    let cause = format!(
        "an open transaction of {owner} blocks read_committed consumers of {}/{}",
        at.topic, at.partition
    );
    let finding = Finding::new("open-transaction", cause).since(since_ms).evidence(format!(
        "they cannot read beyond offset {start}, and uploads to a bucket stop there too"
    ));
    Some(match (facts.source_of(&at.topic), transaction) {
        (Some(source), _) => finding.next(
            format!(
                "only the source {source} can end it, and the mirror must then copy its marker"
            ),
            format!("varve mirror status {}", at.topic),
        ),
        (None, Some(transaction)) => advise_abort(finding, &transaction),
        (None, None) => finding.next(
            "check whether a coordinator will end it",
            format!("varve txn find-hanging {} --before=-10s", at.topic),
        ),
    })
}

/// An open transaction with offsets of a group, unless it is young. New members wait for its end.
pub(crate) async fn pending_offsets(
    admin: &Admin,
    producer_id: i64,
    now_ms: i64,
) -> Option<Finding> {
    let transaction = transaction_of(admin, producer_id).await?;
    let since_ms = transaction
        .start_ms
        .filter(|start_ms| now_ms.saturating_sub(*start_ms) >= TRANSACTION_AGE_MS_MIN)?;
    let cause = format!(
        "an open transaction of {} holds offsets of the group",
        transaction.transactional_id
    );
    let finding = Finding::new("open-transaction", cause)
        .since(since_ms)
        .evidence("they are not committed, and a new member waits for them".to_owned());
    Some(advise_abort(finding, &transaction))
}

async fn transaction_of(admin: &Admin, producer_id: i64) -> Option<TransactionDescription> {
    let described = tokio::time::timeout(CHECK_TIMEOUT, async {
        let listed = admin.list_transactions(&[], &[producer_id]).await.ok()?.pop()?;
        admin.describe_transaction(&listed.transactional_id).await.ok()
    });
    described.await.ok()?
}

fn advise_abort(finding: Finding, transaction: &TransactionDescription) -> Finding {
    let timeout = span(transaction.timeout_ms.into());
    finding
        .evidence(format!(
            "its state is {}, and its coordinator aborts it after {timeout}",
            transaction.state
        ))
        .next(
            "let the producer commit; if it is gone, abort its transaction, which fences it",
            format!("varve txn abort {}", quote(&transaction.transactional_id)),
        )
}

/// Whether this partition has recently received much more than the others.
async fn uneven_load(
    client: &Client,
    at: &TopicPartition,
    partitions: i32,
    now_ms: i64,
) -> Option<Finding> {
    let admin = client.admin();
    let list = async |spec| {
        let asked: Vec<_> = (0..partitions)
            .map(|partition| (TopicPartition::new(&at.topic, partition), spec))
            .collect();
        admin.list_offsets(&asked, IsolationLevel::ReadUncommitted).await.ok()
    };
    let starts = list(OffsetSpec::Timestamp(now_ms - LOAD_WINDOW_MS)).await?;
    let ends = list(OffsetSpec::Latest).await?;
    let ranges = starts
        .into_iter()
        .zip(ends)
        .map(|((_, start), (_, end))| Some((start.ok()?, end.ok()?.offset)));
    let ranges: Vec<_> = ranges.collect::<Option<_>>()?;
    let records = |(start, end): &(varve_client::ListedOffset, i64)| {
        if start.offset < 0 { 0 } else { end - start.offset }
    };
    let range = ranges.get(usize::try_from(at.partition).ok()?)?;
    let own = records(range);
    let all = ranges.iter().map(records).sum::<i64>();
    let mean = (all - own).checked_div(i64::from(partitions) - 1)?;
    if own < hot_key::RECORDS_MIN.max(hot_key::FACTOR_MIN * mean) {
        return None;
    }
    // One burst is no overload.
    let recent = [(at.clone(), OffsetSpec::Timestamp(now_ms - LASTING_LOAD_MS_MIN / 2))];
    let (_, recent) =
        admin.list_offsets(&recent, IsolationLevel::ReadUncommitted).await.ok()?.pop()?;
    if recent.ok()?.offset < 0 || now_ms.saturating_sub(range.0.timestamp_ms) < LASTING_LOAD_MS_MIN
    {
        return None;
    }
    let (Skew::Key(finding) | Skew::Partitioner(finding)) =
        hot_key::explain(client, at, range.0.offset.max(range.1 - 10 * hot_key::RECORDS_MIN))
            .await?;
    let load = format!(
        "it has received {} of the topic's {} records in the last {}",
        count(own),
        count(all),
        span(LOAD_WINDOW_MS)
    );
    Some(finding.since(range.0.timestamp_ms).evidence(load))
}
