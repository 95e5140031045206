//! Administration: topics, partitions, configuration, records, offsets, groups, transactions,
//! users, ACLs, quotas, cluster.
//!
//! Calls for several subjects return one result for each ([`PerSubject`]). Retriable errors are
//! retried within `api_timeout`. If an attempt to change something got no response, the next one
//! accepts that the change has been made.

mod acls;
mod backups;
mod call;
mod cluster;
mod configs;
mod dead_letters;
mod delete_topics;
mod events;
mod group_offsets;
mod groups;
mod mirrors;
mod monitoring;
mod new_topic;
mod offsets;
mod placement;
mod purge;
mod quorum;
mod quotas;
mod records;
mod repeated;
mod replicas;
mod share_offsets;
mod topic_description;
mod topics;
mod transactions;
mod undo;
mod unused;
mod users;
mod voters;

pub use backups::{BackupSource, RestoreOptions};
pub use cluster::{BrokerDescription, ClusterDescription, LogDirDescription, LogDirPartition};
pub use configs::{
    ConfigChange, ConfigEntry, ConfigOperation, ConfigResource, ConfigSource, ConfigSynonym,
    ConfigType,
};
pub use events::ClusterEvent;
pub use group_offsets::CommittedOffset;
pub use groups::{GroupDescription, GroupListing, MemberDescription};
pub use new_topic::{CreatedTopic, NewPartitions, NewTopic};
pub use offsets::{ListedOffset, OffsetSpec};
pub use placement::{PlacementChange, PlacementPlan, PlannedMove};
pub use purge::{PurgeState, PurgeTarget};
pub use quorum::{QuorumDescription, QuorumMember};
pub use quotas::Quota;
pub use replicas::{ElectionType, Reassignment};
pub use share_offsets::ShareOffset;
pub use topic_description::{PartitionDescription, TopicDescription};
pub use topics::TopicListing;
pub use transactions::{ProducerDescription, TransactionDescription, TransactionListing};
pub use undo::{Undo, UndoOutcome};
pub use unused::{UnusedFilter, UnusedKind, UnusedListing};
pub use users::{SecurityDescription, UserDescription};

pub(crate) use call::{ResponseOutcome, again_or, check, is_target_unavailable};
pub(crate) use group_offsets::{FetchedOffsets, fetch_request};

use crate::client::Client;
use crate::error::AdminError;

/// One result for each subject of a call, in the order of the request.
pub type PerSubject<K, T> = Vec<(K, Result<T, AdminError>)>;

/// Administrative calls. Cheap to clone; made by [`Client::admin`].
#[derive(Debug, Clone)]
pub struct Admin {
    client: Client,
}

impl Client {
    /// Returns a handle for administrative calls.
    pub fn admin(&self) -> Admin {
        Admin { client: self.clone() }
    }
}

/// The only result of a call about one subject.
fn only<K, T>(what: &'static str, mut results: PerSubject<K, T>) -> Result<T, AdminError> {
    match results.pop() {
        Some((_, result)) => result,
        None => Err(AdminError::Missing { what, subject: "its subject".to_owned() }),
    }
}
