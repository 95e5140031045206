//! DescribeEvents (API key 31000, varve's own). Returns the latest changes of the metadata.

use std::fmt;

use crate::acl::Resource;
use crate::codec::{NEVER, Text, message, variants};
use crate::history::{Actor, OperationId, OperationState, PendingErasure, SettingChange};

variants! {
    /// What has changed.
    Subject {
        0 => Cluster,
        1 => Broker { id: i32 },
        2 => Topic { name: String },
        3 => Partition { topic: String, index: i32 },
        /// Subjects whose events are too many to list.
        4 => More { count: u64 },
        5 => Group { name: String },
        6 => Acls,
        7 => User { name: String },
        8 => TransactionalId { name: String },
        9 => Mirrors,
    }

    /// The changes that programs can tell apart.
    Transition {
        0 => Fenced,
        1 => Unfenced,
        2 => ShuttingDown { has_failed_disk: bool },
        3 => Ejected,
        /// A partition has another leader, other replicas, or other in-sync replicas.
        4 => Replicas { begins_move: bool },
        5 => TopicDeleted,
        6 => Trimmed,
    }
}

impl Subject {
    /// What the subject names.
    #[must_use]
    pub fn resource(&self) -> Resource<'_> {
        match self {
            Self::Topic { name } | Self::Partition { topic: name, .. } => Resource::topic(name),
            Self::Group { name } => Resource::group(name),
            Self::TransactionalId { name } => Resource::transactional_id(name),
            Self::Cluster
            | Self::Broker { .. }
            | Self::More { .. }
            | Self::Acls
            | Self::User { .. }
            | Self::Mirrors
            | Self::Other => Resource::CLUSTER,
        }
    }

    /// Whether it is this topic or one of its partitions, or may include them.
    #[must_use]
    pub fn concerns(&self, topic: &str) -> bool {
        match self {
            Self::Topic { name } | Self::Partition { topic: name, .. } => name == topic,
            Self::More { .. } | Self::Other => true,
            Self::Cluster
            | Self::Broker { .. }
            | Self::Group { .. }
            | Self::Acls
            | Self::User { .. }
            | Self::Mirrors
            | Self::TransactionalId { .. } => false,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => write!(f, "cluster"),
            Self::Broker { id } => write!(f, "broker {id}"),
            Self::Topic { name } => write!(f, "{name}"),
            Self::Partition { topic, index } => write!(f, "{topic}/{index}"),
            Self::More { count } => write!(f, "{count} more"),
            Self::Group { name } => write!(f, "group {}", name.escape_debug()),
            Self::Acls => write!(f, "ACLs"),
            Self::User { name } => write!(f, "user {}", name.escape_debug()),
            Self::TransactionalId { name } => write!(f, "transactional ID {}", name.escape_debug()),
            Self::Mirrors => write!(f, "mirrors"),
            Self::Other => write!(f, "other"),
        }
    }
}

message! {
    /// A change by a client that no other record of the metadata describes. The metadata log stores it.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct AdminEvent, versions 0..=0, flexible NEVER {
        subject: Subject = Subject::Other, 0..;
        /// It names no topic but `other_topic`, and no group.
        change: Text = Text::default(), 0..;
        /// Only users who may describe this topic see the event.
        other_topic: Option<String> = None, 0..;
    }
}

impl AdminEvent {
    /// An event whose `change` names no topic.
    pub fn new(subject: Subject, change: impl ToString) -> Self {
        Self { subject, change: Text::new(change), other_topic: None }
    }
}

message! {
    /// Returns the latest events that match all filters.
    pub struct DescribeEventsRequest, versions 0..=0, flexible 0 {
        /// Only events of this topic, and summaries that may include it.
        topic: Option<String> = None, 0..;
        /// Only events at this time or later, in milliseconds since 1970.
        since_ms: i64 = 0, 0..;
        count_max: i32 = 0, 0..;
    } tagged {
        // Only what clients have requested. Of routine operations, only the last one of each series.
        0 => is_history: bool = false, 0..;
    }

    /// The response to [`DescribeEventsRequest`].
    pub struct DescribeEventsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        /// The events in the order in which they happened.
        events: Vec<DescribedEvent> = Vec::new(), 0..;
    } tagged {
        0 => error_message: Option<String> = None::<String>, 0..;
    }

    /// Part of [`DescribeEventsResponse`].
    pub struct DescribedEvent, versions 0..=0, flexible 0 {
        /// By the controller's clock, in milliseconds since 1970.
        time_ms: i64 = 0, 0..;
        kind: String = String::new(), 0..;
        subject: Subject = Subject::Other, 0..;
        transition: Transition = Transition::Other, 0..;
        change: Text = Text::default(), 0..;
        reason: Text = Text::default(), 0..;
    } tagged {
        0 => actor: Actor = Actor::default(), 0..;
        1 => operation: Option<DescribedOperation> = None::<DescribedOperation>, 0..;
    }

    /// Part of [`DescribedEvent`], for an operation of a kind that can be undone.
    #[derive(Eq)]
    pub struct DescribedOperation, versions 0..=0, flexible 0 {
        id: OperationId = OperationId(0), 0..;
        state: OperationState = OperationState::Kept, 0..;
        /// How much longer it can be undone, if the disks have room.
        remaining_ms: i64 = 0, 0..;
        /// Whether its user does the same again and again.
        is_routine: bool = false, 0..;
        /// The operation whose undo has caused this one.
        undoes: Option<OperationId> = None, 0..;
        /// Whether an undo brings records back.
        keeps_records: bool = false, 0..;
        /// About the size of those records, for one replica.
        kept_bytes: u64 = 0, 0..;
        settings: Vec<SettingChange> = Vec::new(), 0..;
        /// After a purge: what may still have its records.
        erasure: PendingErasure = PendingErasure::default(), 0..;
    } tagged {
        // `kept_bytes` lacks partitions that no leader has reported to this controller.
        0 => is_size_unknown: bool = false, 0..;
    }
}
