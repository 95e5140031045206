//! The problems and warnings of a cluster.

use std::fmt;

use varve_protocol::codec::Text;
use varve_protocol::condition::{BrokerFault, Condition, PartitionFault};

/// Makes a cluster unhealthy. It names no topic, so all users get the same problems. They are
/// printed in the order of the variants.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Problem {
    NoController,
    NoHealthyMajority,
    SickBroker {
        broker: i32,
        fault: BrokerFault,
        is_ejected: bool,
    },
    /// What the broker would report is unknown.
    SilentBroker(i32),
    /// The broker's clients or peers fail in the TLS handshake.
    ExpiredCertificate(i32),
    UnavailablePartitions {
        fault: PartitionFault,
        broker: i32,
    },
    UnusableBucket,
    DamagedBucket,
    BrokersDown(usize),
    Leaderless(usize),
    UnderMinIsr(usize),
    UnderReplicated(usize),
    HaltedMirror,
    FailedJob {
        activity: Text,
        broker: i32,
    },
}

/// Needs attention, or explains a [`Problem`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Warning {
    Broker {
        id: i32,
        condition: Condition,
    },
    HiddenTopics,
    /// No state of the brokers could meet the minimum of this partition, and of `other_count` more.
    /// A tenant can choose such settings, so they are no problem of the cluster.
    UnattainableMinimum {
        partition: String,
        other_count: usize,
    },
    /// The loss of one rack stops the quorum, although the brokers allow better voters.
    VotersInOneRack {
        rack: String,
        count: usize,
        total: usize,
    },
}

impl Problem {
    /// `None` if the cluster is healthy despite the condition.
    pub(super) fn of(broker: i32, condition: &Condition) -> Option<Self> {
        match *condition {
            Condition::DiskFault { fault } => {
                Some(Self::SickBroker { broker, fault, is_ejected: false })
            }
            Condition::NoReport => Some(Self::SilentBroker(broker)),
            Condition::CertificateExpired { .. } => Some(Self::ExpiredCertificate(broker)),
            Condition::UnavailablePartitions { fault, .. }
            | Condition::HiddenUnavailablePartitions { fault } => {
                Some(Self::UnavailablePartitions { fault, broker })
            }
            Condition::FailedJob { ref activity, is_fault, .. }
            | Condition::FailedPartitionJob { ref activity, is_fault, .. } => {
                is_fault.then(|| Self::FailedJob { activity: activity.clone(), broker })
            }
            Condition::MirrorHalted { reason, .. } => {
                reason.is_problem().then_some(Self::HaltedMirror)
            }
            Condition::HiddenMirrorHalted => Some(Self::HaltedMirror),
            Condition::BucketUnusable { .. } => Some(Self::UnusableBucket),
            Condition::BucketDamage { .. } | Condition::HiddenBucketDamage => {
                Some(Self::DamagedBucket)
            }
            Condition::SetAside { .. }
            | Condition::UnreadableLogs { .. }
            | Condition::FailedCompactions { .. }
            | Condition::RiskySetup { .. }
            | Condition::OnlyReplica { .. }
            | Condition::NotBackedUp { .. }
            | Condition::RetentionPaused { .. }
            | Condition::BackupHeldBack { .. }
            | Condition::LostRecordsInBackup { .. }
            | Condition::MirrorSplit { .. }
            | Condition::MirrorOffsetsOld { .. }
            | Condition::DeadLetters { .. }
            | Condition::CertificateExpires { .. }
            | Condition::CertificateUnreadable { .. }
            | Condition::TokenKeysUnavailable { .. }
            | Condition::AuditLogUnwritable { .. }
            | Condition::HiddenTopics
            | Condition::PartitionCounts { .. }
            | Condition::LookupFailure { .. }
            | Condition::BudgetNearlyFull { .. }
            | Condition::MemoryOvercommitted { .. }
            | Condition::Other => None,
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoController => write!(f, "no active controller"),
            Self::NoHealthyMajority => write!(f, "the quorum has no healthy majority"),
            Self::SickBroker { broker, fault, is_ejected: true } => {
                write!(f, "broker {broker} is ejected because of a {fault}")
            }
            Self::SickBroker { broker, fault, .. } => write!(f, "broker {broker} has a {fault}"),
            Self::SilentBroker(broker) => write!(f, "broker {broker} has not reported its state"),
            Self::ExpiredCertificate(broker) => {
                write!(f, "broker {broker} has an expired certificate")
            }
            Self::UnavailablePartitions { fault, broker } => {
                write!(f, "broker {broker} cannot serve a partition, because {fault}")
            }
            Self::HaltedMirror => write!(f, "a mirror has halted"),
            Self::FailedJob { activity, broker } => write!(f, "broker {broker} cannot {activity}"),
            Self::UnusableBucket => write!(f, "the cluster cannot use its bucket"),
            Self::DamagedBucket => write!(f, "objects in the bucket are missing or corrupt"),
            Self::BrokersDown(1) => write!(f, "1 broker is down"),
            Self::BrokersDown(count) => write!(f, "{count} brokers are down"),
            Self::Leaderless(1) => write!(f, "1 partition has no leader"),
            Self::Leaderless(count) => write!(f, "{count} partitions have no leader"),
            Self::UnderMinIsr(1) => {
                write!(f, "1 partition has too few in-sync replicas for acks=all")
            }
            Self::UnderMinIsr(count) => {
                write!(f, "{count} partitions have too few in-sync replicas for acks=all")
            }
            Self::UnderReplicated(1) => write!(f, "1 partition is under-replicated"),
            Self::UnderReplicated(count) => write!(f, "{count} partitions are under-replicated"),
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broker { id, condition } => write!(f, "broker {id} {condition}"),
            Self::HiddenTopics => f.write_str(
                "some topics are counted but not named, because you may not describe them or their \
                 settings",
            ),
            Self::UnattainableMinimum { partition, other_count } => {
                f.write_str("min.insync.replicas or min.insync.domains exceeds the replicas or ")?;
                write!(f, "the racks of {partition}")?;
                if *other_count > 0 {
                    write!(f, " and {other_count} more")?;
                }
                f.write_str(", so records with acks=all are rejected; change the topic")
            }
            Self::VotersInOneRack { rack, count, total } => write!(
                f,
                "{count} of {total} voters are in rack {rack}, so its loss stops the cluster; see \
                 docs/tasks/operations/change-quorum.md"
            ),
        }
    }
}
