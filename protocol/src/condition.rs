//! What a varve broker reports about itself to operators.
//!
//! Health, `varve doctor` and the filter for restricted users decide on these values. Only
//! `Display` turns them into sentences.

use std::fmt;

use crate::acl::Resource;
use crate::codec::{NEVER, Text, coded, message, variants};
use crate::mirror::HaltReason;
use crate::vocabulary::{Offset, PartitionIndex};

variants! {
    /// A state of a broker that needs attention.
    ///
    /// Invariant: it contains no name of a topic or group except that of [`Self::resource`].
    Condition {
        0 => DiskFault { fault: BrokerFault },
        1 => SetAside { items: u64, bytes: u64, data_dir: Text },
        2 => UnreadableLogs { count: u64 },
        3 => RiskySetup { risk: SetupRisk },
        /// The broker has the only replica of a partition of `topic`, and of `other_count` more topics.
        4 => OnlyReplica { topic: String, other_count: u64 },
        5 => CertificateExpired { file: Text },
        6 => CertificateExpires { file: Text, hours_left: i64 },
        7 => CertificateUnreadable { file: Text },
        8 => TokenKeysUnavailable { error: Text },
        9 => AuditLogUnwritable { error: Text },
        /// The cluster does not own the bucket. Only the controller reports it.
        10 => BucketUnusable { reason: Text },
        /// The bucket lacks offsets of this partition. `damaged_count` includes all such partitions.
        13 => BucketDamage { topic: String, partition: PartitionIndex, start: Offset, last: Offset, damaged_count: u64 },
        /// Replaces `BucketDamage` for a user who may not describe the topic.
        14 => HiddenBucketDamage,
        /// The user may not describe some topic or its settings, so a client cannot check all partitions.
        15 => HiddenTopics,
        /// `broker` is fenced or not connected, and the last lookup of its name has failed.
        16 => LookupFailure { broker: i32, error: Text },
        /// The last round of compaction has failed for this many partitions.
        17 => FailedCompactions { count: u64 },
        /// The largest owner will soon reach the limit that the configuration key `key` sets, or has
        /// reached it. `owners` has the largest first, and is empty for a client that may not see users.
        18 => BudgetNearlyFull { state: StateKind, key: String, held: u64, limit: u64, owners: Vec<OwnerUsage> },
        /// The budgets together allow more than `memory.bytes_max`.
        19 => MemoryOvercommitted { budget_bytes: u64, bytes_max: u64 },
        /// A background job has work, and makes no progress. `activity` follows "cannot". Unless `is_fault`
        /// is set, a user may have caused it, and the cluster stays healthy.
        20 => FailedJob { activity: Text, error: Text, is_fault: bool },
        /// The same for this partition, and for `other_count` more.
        21 => FailedPartitionJob { activity: Text, topic: String, partition: PartitionIndex, other_count: u64, error: Text, is_fault: bool },
        /// The cluster has a bucket, but uploads no records of `topic` and of `other_count` more topics.
        30 => NotBackedUp { topic: String, other_count: u64 },
        /// The next cut is `late_ms` overdue. It waits for this partition, and for `other_count` more.
        /// `deleted_by` is the operation that has deleted the topic, or 0.
        31 => BackupHeldBack { topic: String, partition: PartitionIndex, other_count: u64, late_ms: i64, deleted_by: u64 },
        /// This partition has lost uploaded records. The backup with this number is the last one before that.
        32 => LostRecordsInBackup { topic: String, partition: PartitionIndex, number: u64 },
        /// This mirror has halted by itself, and so have `other_count` more. Only the controller reports it.
        40 => MirrorHalted { topic: String, reason: HaltReason, other_count: u64 },
        /// The source of this promoted mirror has records after the cut. Only the controller reports it.
        41 => MirrorSplit { topic: String, other_count: u64 },
        /// The offsets that were copied from this source are too old. Only the controller reports it.
        42 => MirrorOffsetsOld { source: String, age_ms: i64 },
        /// Replaces `MirrorHalted` for a user who may not describe the topic.
        43 => HiddenMirrorHalted,
        /// `topic` and `other_count` more topics have `retention.paused`.
        44 => RetentionPaused { topic: String, other_count: u64 },
        /// This share group keeps the offsets of failed records. Only its coordinator reports it.
        50 => DeadLetters { group: String },
        /// Clients cannot use these partitions, or some of their records. `error` is that of the
        /// first partition, and may be empty.
        60 => UnavailablePartitions { fault: PartitionFault, topic: String, partitions: Vec<PartitionIndex>, error: Text },
        /// Replaces `UnavailablePartitions` for a user who may not describe the topic.
        61 => HiddenUnavailablePartitions { fault: PartitionFault },
        /// Of the whole cluster. The controller reports them with `HiddenTopics`.
        62 => PartitionCounts { leaderless: u64, under_min_isr: u64, under_replicated: u64 },
        /// The broker is not fenced, but has not responded to the request for its conditions.
        63 => NoReport,
    }
}

message! {
    /// What one user or address holds of a budget.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct OwnerUsage, versions 0..=0, flexible NEVER {
        /// A principal, or the address of a client without a login.
        owner: Text = Text::default(), 0..;
        /// In bytes or in entries, like the limit.
        amount: u64 = 0, 0..;
    }
}

impl BrokerFault {
    /// The real fault if the kernel throttles the broker. Each duration that it measures then
    /// includes time without a processor. That does not explain a sync that never ends.
    #[must_use]
    pub fn while_throttled(self) -> Self {
        match self {
            Self::SlowDisk | Self::SlowLink => Self::ProcessorLimit,
            other => other,
        }
    }
}

impl OwnerUsage {
    /// Cuts a name that is too long to be encoded.
    pub fn new(owner: impl ToString, amount: u64) -> Self {
        Self { owner: Text::new(owner), amount }
    }
}

coded! {
    /// What clients leave on a broker, within a budget.
    StateKind {
        Groups = 0 => "groups",
        Transactions = 1 => "transactions",
        Sessions = 2 => "sessions of consumers",
        Producers = 3 => "producers",
    }

    /// Why a broker that is alive cannot serve its partitions well. The metadata log stores the codes.
    BrokerFault {
        /// A write or sync has failed.
        FailedDisk = 0 => "failed disk",
        /// A sync does not finish.
        HungDisk = 1 => "hung disk",
        FullDisk = 2 => "full disk",
        /// Syncs take many times as long as on other brokers.
        SlowDisk = 3 => "slow disk",
        /// Messages to or from other brokers are late or lost.
        SlowLink = 4 => "slow link to other brokers",
        /// Its disk or its links look slow while the kernel throttles it.
        ProcessorLimit = 5 => "processor limit that is too low",
    }

    /// Why clients cannot use a partition, although the metadata names its leader.
    PartitionFault {
        /// No replica has repaired the records, and the bucket lacks them.
        CorruptRecords = 0 => "records are corrupt",
        FailedDiskReads = 1 => "reads from the disk fail",
        FailedBucketReads = 2 => "reads from the bucket fail",
        MissingLog = 3 => "it has failed to create or open the log",
        Loading = 4 => "it has not finished loading the log from the bucket",
        FailedCoordinator = 5 => "the coordinator fails to load the log",
    }

    /// A risk in the settings or the machine of a broker.
    SetupRisk {
        WrongClock = 0 => "has paused compaction and expiry, because its clock does not agree with a \
            majority of the brokers; synchronize the clocks",
        RestoredSettings = 1 => "has paused retention and compaction, because its settings are from a \
            backup; correct the settings of the cluster and its topics, then restart it",
        CleanupPaused = 2 => "has paused retention and compaction; check the settings of all topics, \
            then run `varve cluster config reset log.cleanup.paused`",
        ListsNoVoter = 3 => "lists no current voter in cluster.voters, so brokers with empty disks could \
            create a second cluster; put the voters of `varve cluster quorum` in its file, and restart it",
        OnlyVoter = 4 => "is the only voter, so the loss of its disk stops the cluster and can lose \
            committed offsets; set quorum.auto.voters.enable and wait for balancer.delay.ms, or run \
            `varve cluster quorum add-voter`",
        ListsOnlyItself = 5 => "would create a new cluster if it started with an empty disk; add the \
            other voters to cluster.voters in its file, and restart it",
        NoLogin = 6 => "has no listener with a login, although the cluster has users or ACLs",
        AclsOnlyReported = 7 => "allows its clients everything, because security.mode is \"report\"",
        ResetsAdmin = 8 => "resets the password of admin at each start; remove security.reset_admin",
        NoAdministrator = 9 => "has no administrator; set security.admin_password_file or security.super_users",
        ShortLease = 10 => "is too far from the other brokers to keep its lease, so its consumers wait for \
            offsets; raise broker.session.timeout.ms with `varve cluster config set`",
    }
}

impl Condition {
    /// What the condition names.
    #[must_use]
    pub fn resource(&self) -> Resource<'_> {
        match self {
            Self::OnlyReplica { topic, .. }
            | Self::FailedPartitionJob { topic, .. }
            | Self::NotBackedUp { topic, .. }
            | Self::RetentionPaused { topic, .. }
            | Self::BackupHeldBack { topic, .. }
            | Self::LostRecordsInBackup { topic, .. }
            | Self::MirrorHalted { topic, .. }
            | Self::MirrorSplit { topic, .. }
            | Self::UnavailablePartitions { topic, .. }
            | Self::BucketDamage { topic, .. } => Resource::topic(topic),
            Self::DeadLetters { group } => Resource::group(group),
            Self::DiskFault { .. }
            | Self::SetAside { .. }
            | Self::UnreadableLogs { .. }
            | Self::FailedCompactions { .. }
            | Self::RiskySetup { .. }
            | Self::CertificateExpired { .. }
            | Self::CertificateExpires { .. }
            | Self::CertificateUnreadable { .. }
            | Self::TokenKeysUnavailable { .. }
            | Self::AuditLogUnwritable { .. }
            | Self::BucketUnusable { .. }
            | Self::FailedJob { .. }
            | Self::HiddenBucketDamage
            | Self::HiddenMirrorHalted
            | Self::HiddenTopics
            | Self::HiddenUnavailablePartitions { .. }
            | Self::PartitionCounts { .. }
            | Self::NoReport
            | Self::LookupFailure { .. }
            | Self::BudgetNearlyFull { .. }
            | Self::MemoryOvercommitted { .. }
            | Self::MirrorOffsetsOld { .. }
            | Self::Other => Resource::CLUSTER,
        }
    }

    /// The conditions for a user who may see those of the cluster, but only some other resources.
    /// Problems stay without their names, so all users get the same health.
    pub fn visible(conditions: Vec<Self>, sees: impl Fn(Resource<'_>) -> bool) -> Vec<Self> {
        let mut visible = Vec::new();
        for condition in conditions {
            let resource = condition.resource();
            let is_seen = resource == Resource::CLUSTER || sees(resource);
            visible.extend(if is_seen { Some(condition) } else { condition.without_name() });
        }
        visible.dedup();
        visible
    }

    /// Removes the names and addresses of clients.
    pub fn hide_owners(&mut self) {
        if let Self::BudgetNearlyFull { owners, .. } = self {
            owners.clear();
        }
    }

    fn without_name(&self) -> Option<Self> {
        match *self {
            Self::FailedPartitionJob { ref activity, is_fault, .. } => {
                let error = Text::new("the error concerns a topic that you may not describe");
                Some(Self::FailedJob { activity: activity.clone(), error, is_fault })
            }
            Self::MirrorHalted { reason, .. } => {
                reason.is_problem().then_some(Self::HiddenMirrorHalted)
            }
            Self::BucketDamage { .. } => Some(Self::HiddenBucketDamage),
            Self::UnavailablePartitions { fault, .. } => {
                Some(Self::HiddenUnavailablePartitions { fault })
            }
            Self::BackupHeldBack { .. } => {
                let error = Text::new("it waits for a topic that you may not describe");
                Some(Self::FailedJob {
                    activity: Text::new("write a backup"),
                    error,
                    is_fault: false,
                })
            }
            _ => None,
        }
    }
}

/// A sentence without its subject, which is the broker.
impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = |count: &u64| if *count == 1 { "" } else { "s" };
        match self {
            Self::DiskFault { fault } => write!(f, "has a {fault}"),
            Self::SetAside { items, bytes, data_dir } => write!(
                f,
                "has set aside {items} item{} of {bytes} bytes; see `varve storage set-aside {data_dir}`",
                plural(items)
            ),
            Self::UnreadableLogs { count } => write!(
                f,
                "has unreadable records in {count} partition{}; if other replicas do not repair \
                 them, see docs/tasks/recovery/corrupt-data.md",
                plural(count)
            ),
            Self::FailedCompactions { count } => write!(
                f,
                "cannot compact {count} partition{}; see \"failed to compact a log\" in its log",
                plural(count)
            ),
            Self::RiskySetup { risk } => risk.fmt(f),
            Self::OnlyReplica { topic, other_count } => {
                write!(f, "has the only replica of partitions of topic {topic}")?;
                if *other_count > 0 {
                    write!(f, " and {other_count} more")?;
                }
                write!(
                    f,
                    ", so the loss of its disk loses their records; add replicas with `varve topic \
                     alter {topic} --replication-factor 3`"
                )
            }
            Self::CertificateExpired { file } => {
                write!(f, "has the expired certificate {file}; replace the file")
            }
            Self::CertificateExpires { file, hours_left } => write!(
                f,
                "has the certificate {file}, which expires in {hours_left} h; replace the file"
            ),
            Self::CertificateUnreadable { file } => write!(
                f,
                "cannot load {file} or its key or CA, and would not start again; see its log"
            ),
            Self::TokenKeysUnavailable { error } => {
                write!(f, "cannot fetch the keys for tokens: {error}")
            }
            Self::AuditLogUnwritable { error } => write!(f, "cannot write its audit log: {error}"),
            Self::BucketUnusable { reason } => write!(f, "cannot use the bucket: {reason}"),
            Self::FailedJob { activity, error, .. } => write!(f, "cannot {activity}: {error}"),
            Self::FailedPartitionJob { activity, topic, partition, other_count, error, .. } => {
                write!(f, "cannot {activity}: {topic}/{partition}")?;
                if *other_count > 0 {
                    write!(f, " and {other_count} more")?;
                }
                write!(f, ": {error}")
            }
            Self::BucketDamage { topic, partition, start, last, damaged_count } => write!(
                f,
                "has found that the bucket lacks offsets between {start} and {last} of \
                 {topic}/{partition} (damaged partitions: {damaged_count}); check the endpoint or \
                 the mount, and then run `varve cluster backup repair`"
            ),
            Self::RetentionPaused { topic, other_count } => {
                write!(f, "has paused the retention of topic {topic}")?;
                if *other_count > 0 {
                    write!(f, " and {other_count} more")?;
                }
                write!(
                    f,
                    "; when you no longer need its old records, run `varve topic alter-config {topic} --delete retention.paused`"
                )
            }
            Self::NotBackedUp { topic, other_count } => {
                write!(f, "does not back up the records of topic {topic}")?;
                if *other_count > 0 {
                    write!(f, " and {other_count} more")?;
                }
                f.write_str("; `varve cluster backup describe` shows why")
            }
            Self::BackupHeldBack { topic, partition, other_count, late_ms, deleted_by } => {
                write!(f, "has backups that are {} min too old, ", late_ms / 60_000)?;
                write!(f, "because it waits for the upload of {topic}/{partition}")?;
                if *other_count > 0 {
                    write!(f, " and {other_count} more")?;
                }
                match deleted_by {
                    0 => write!(f, "; see `varve why partition {topic}/{partition}`"),
                    id => write!(
                        f,
                        "; that topic is deleted; if `varve txn list` shows no open transaction, `varve purge {id}` gives it up"
                    ),
                }
            }
            Self::LostRecordsInBackup { topic, partition, number } => {
                write!(
                    f,
                    "keeps backup {number}, because it may have records that {topic}/{partition} has lost"
                )?;
                write!(
                    f,
                    "; before undo.retention.ms has passed, run `varve cluster restore --topic {topic} --backup {number} --as NAME`"
                )
            }
            Self::MirrorHalted { topic, reason, other_count } => {
                write!(f, "reports that the mirror {topic} has halted, because {reason}")?;
                if *other_count > 0 {
                    write!(f, ", and {other_count} more")?;
                }
                f.write_str("; `varve mirror status` names the remedy")
            }
            Self::MirrorSplit { topic, other_count } => {
                write!(f, "reports that the source has records after the cut of topic {topic}")?;
                if *other_count > 0 {
                    write!(f, " and {other_count} more")?;
                }
                f.write_str("; `varve mirror status` names their offsets")
            }
            Self::MirrorOffsetsOld { source, age_ms } => write!(
                f,
                "has copied no offsets of groups from source {source} for {} min; `varve mirror \
                 status` shows why",
                age_ms / 60_000
            ),
            Self::DeadLetters { group } => {
                // A client chooses the name, and an operator may paste the command.
                let is_plain = group.starts_with(char::is_alphanumeric)
                    && group
                        .chars()
                        .all(|letter| letter.is_alphanumeric() || "._-".contains(letter));
                write!(
                    f,
                    "reports that share group {} has given up on records; `varve group dead-letters {}` \
                     lists, retries or discards them",
                    group.escape_debug(),
                    if is_plain { group.as_str() } else { "GROUP" }
                )
            }
            Self::UnavailablePartitions { fault, topic, partitions, error } => {
                let first = partitions.first().map_or(0, |first| first.0);
                write!(f, "cannot serve {topic}/{first}")?;
                if partitions.len() > 1 {
                    write!(f, " and {} more", partitions.len() - 1)?;
                }
                write!(f, ", because {fault}")?;
                if *error != Text::default() {
                    write!(f, ": {error}")?;
                }
                write!(f, "; see `varve why partition {topic}/{first}`")
            }
            Self::HiddenUnavailablePartitions { fault } => {
                write!(f, "cannot serve a topic that you may not describe, because {fault}")
            }
            Self::PartitionCounts { leaderless, under_min_isr, under_replicated } => write!(
                f,
                "counts {leaderless} partitions without a leader, {under_min_isr} with too few \
                 in-sync replicas, and {under_replicated} that are under-replicated"
            ),
            Self::NoReport => f.write_str("has not reported its state"),
            Self::HiddenBucketDamage => f.write_str(
                "has found that the bucket lacks offsets of a topic that you may not describe",
            ),
            Self::HiddenMirrorHalted => {
                f.write_str("reports that a mirror that you may not describe has halted")
            }
            Self::HiddenTopics => f.write_str("has topics that you may not describe"),
            Self::LookupFailure { broker, error } => {
                write!(f, "cannot reach broker {broker}, and has {error}")
            }
            Self::BudgetNearlyFull { state, key, .. } => {
                write!(
                    f,
                    "is close to its limit for {state}, {key}; `varve why slow` names the largest owners"
                )?;
                let noun = match state {
                    StateKind::Groups => "group",
                    StateKind::Transactions => "txn",
                    _ => return Ok(()),
                };
                write!(
                    f,
                    ", and `varve {noun} delete --owner OWNER --dry-run` lists what one has left"
                )
            }
            Self::MemoryOvercommitted { budget_bytes, bytes_max } => write!(
                f,
                "has memory budgets of {} MiB, but memory.bytes_max is {} MiB; lower or remove the \
                 keys that override the budgets, or give it more memory",
                budget_bytes.div_ceil(1 << 20),
                bytes_max >> 20
            ),
            Self::Other => f.write_str("has a condition that only its own release can print"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Field, Reader, Writer};

    #[test]
    fn the_owners_of_a_budget_are_encoded_unless_they_are_hidden() {
        let with_owners = |owners| Condition::BudgetNearlyFull {
            state: StateKind::Groups,
            key: "groups.groups_max".to_owned(),
            held: 8,
            limit: 10,
            owners,
        };
        let mut condition = with_owners(vec![OwnerUsage::new("User:ann", 7)]);
        let mut writer = Writer::new();
        condition.encode(&mut writer, 4, true).unwrap();
        let mut reader = Reader::new(writer.into_bytes());
        assert_eq!(Condition::decode(&mut reader, 4, true).unwrap(), condition);
        condition.hide_owners();
        assert_eq!(condition, with_owners(Vec::new()));
    }

    #[test]
    fn conditions_of_a_newer_release_do_not_hide_the_others() {
        let known = Condition::OnlyReplica { topic: "t".to_owned(), other_count: 2 };
        let unknown_tag = [1, 99, 2, 0, 0];
        let unknown_fault = [1, 0, 1, 99];
        let mut writer = Writer::new();
        writer.put(&unknown_tag);
        writer.put(&unknown_fault);
        known.encode(&mut writer, 0, true).unwrap();
        let mut reader = Reader::new(writer.into_bytes());
        for expected in [Condition::Other, Condition::Other, known] {
            assert_eq!(Condition::decode(&mut reader, 0, true).unwrap(), expected);
        }
        assert_eq!(reader.remaining(), 0);
    }
}
