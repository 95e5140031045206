//! Registration and removal of brokers (KIP-631, KIP-903).

use varve_metadata::record::{
    ConfigRecord, ConfigTarget, LostDirectoriesRecord, MetadataRecord, PartitionChangeRecord,
    RemoveBrokerRecord,
};
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{BrokerImage, BrokerIntent};
use varve_metadata::{Endpoint, MetadataImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::release::{NewerVersion, Release};
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, DirectoryId, IncarnationId, PartitionIndex,
};
use varve_sabotage::{self as sabotage, Sabotage};

use super::partition_changes::{BrokerState, PartitionChangePlanner, change, for_each_partition};

/// What a broker reports when it registers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerRegistration {
    pub id: BrokerId,
    /// A unique id of this run of the broker's process.
    pub incarnation: IncarnationId,
    /// Its failure domain.
    pub rack: Option<String>,
    pub endpoints: Vec<Endpoint>,
    /// The id of its data directory.
    pub directory: DirectoryId,
    pub release: Release,
}

/// Plans a registration. All partitions that a restarted broker leads get a new leader epoch,
/// because records that were not durable may be lost. Clients then validate their positions
/// (KIP-320).
#[must_use]
pub fn plan_register_broker(
    image: &MetadataImage,
    registration: &BrokerRegistration,
) -> Vec<MetadataRecord> {
    let id = registration.id;
    let mut records = vec![register_record(image, registration, false)];
    for topic in image.stored_topics() {
        for (index, partition) in (0..).zip(&topic.partitions) {
            if partition.leader == Some(id) {
                records.push(MetadataRecord::PartitionChange(PartitionChangeRecord {
                    leader: Some(Some(id)),
                    ..PartitionChangeRecord::new(topic.id, PartitionIndex(index))
                }));
            }
        }
    }
    records
}

/// Plans the registration of one broker of several. The broker is fenced until it sends heartbeats.
/// Its disk may have changed since its former process, so it is in sync only where it has the only
/// replica (KIP-903). Maintenance and a drain outlive a process.
#[must_use]
pub fn plan_register_member(
    image: &MetadataImage,
    fixed: &StaticConfig,
    registration: &BrokerRegistration,
) -> Vec<MetadataRecord> {
    let id = registration.id;
    let known = image.broker(id);
    if known.is_some_and(|known| known.incarnation == registration.incarnation) {
        // The broker registers again, because it did not receive the response.
        return Vec::new();
    }
    let mut records = vec![register_record(image, registration, true)];
    if known.is_some() && !sabotage::is_on(Sabotage::StayInSyncOnRestart) {
        plan_lost_process(image, fixed, id, &mut records);
    }
    records
}

/// Plans the partition changes for a broker whose previous process has ended.
fn plan_lost_process(
    image: &MetadataImage,
    fixed: &StaticConfig,
    id: BrokerId,
    records: &mut Vec<MetadataRecord>,
) {
    let planner = PartitionChangePlanner::new(image, fixed).with(id, BrokerState::Unavailable);
    for_each_partition(image, &planner, |name, old, rule| {
        if !old.replicas.contains(&id) {
            return;
        }
        let mut next = old.clone();
        planner.remove_from_isr(&mut next, &[id], rule);
        if rule.is_cached {
            // Its records may have been only in the page cache of a machine that lost power.
            next.elr.retain(|eligible| *eligible != id);
        }
        if old.leader == Some(id) {
            planner.elect(&mut next);
        }
        records.extend(change(name, old, &next, false));
    });
}

fn register_record(
    image: &MetadataImage,
    registration: &BrokerRegistration,
    is_fenced: bool,
) -> MetadataRecord {
    let known = image.broker(registration.id);
    let directories = known
        .iter()
        .flat_map(|broker| broker.replaced_directories.iter().chain([&broker.directory]));
    MetadataRecord::RegisterBroker(BrokerImage {
        id: registration.id,
        incarnation: registration.incarnation,
        epoch: BrokerEpoch(image.broker_epoch_last().0 + 1),
        unfenced_epoch: known.and_then(|known| known.unfenced_epoch),
        rack: registration.rack.clone(),
        endpoints: registration.endpoints.clone(),
        directory: registration.directory,
        replaced_directories: directories
            .filter(|directory| **directory != registration.directory)
            .copied()
            .collect(),
        is_fenced,
        in_controlled_shutdown: false,
        in_maintenance: known.is_some_and(|known| known.in_maintenance),
        ejected_for: None,
        release: registration.release.name.clone(),
        newest_version: registration.release.newest_version,
        intent: known.map(|known| known.intent).unwrap_or_default(),
        stop_permit: None,
    })
}

/// Why a registration is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    #[error(
        "broker {0} is already registered and alive: another process has the same node.id, or the \
         previous process is still shutting down"
    )]
    IdInUse(BrokerId),
    /// Another broker has the same data directory.
    #[error(
        "broker {0} has the same data directory as broker {1}: one is a copy of the other; give \
         the new broker an empty data directory"
    )]
    CopiedDirectory(BrokerId, BrokerId),
    #[error(
        "broker {0} was decommissioned; to add it again, start it with an empty data directory"
    )]
    LostDirectory(BrokerId),
    #[error(transparent)]
    OldRelease(#[from] NewerVersion),
}

impl RegistrationError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::IdInUse(_) | Self::CopiedDirectory(..) => ErrorCode::DuplicateBrokerRegistration,
            Self::LostDirectory(_) => ErrorCode::LogDirNotFound,
            Self::OldRelease(_) => ErrorCode::UnsupportedVersion,
        }
    }
}

/// Whether a broker may register.
///
/// # Errors
/// [`RegistrationError`].
pub fn check_registration(
    image: &MetadataImage,
    registration: &BrokerRegistration,
) -> Result<(), RegistrationError> {
    let id = registration.id;
    if !sabotage::is_on(Sabotage::AcceptAnyRelease) {
        image.cluster_version().check(registration.release.newest_version)?;
    }
    if image.is_lost(registration.directory) {
        return Err(RegistrationError::LostDirectory(id));
    }
    for broker in image.brokers().filter(|broker| !broker.is_fenced) {
        // With the same directory, the broker has restarted before its previous process was fenced.
        if broker.id == id
            && broker.incarnation != registration.incarnation
            && broker.directory != registration.directory
        {
            return Err(RegistrationError::IdInUse(id));
        }
        if broker.id != id
            && broker.directory == registration.directory
            && broker.directory != DirectoryId::ZERO
        {
            return Err(RegistrationError::CopiedDirectory(id, broker.id));
        }
    }
    Ok(())
}

/// Plans the removal of a broker that does not return. A decommissioned one cannot use its data
/// directory again.
///
/// # Errors
/// [`RemovalError`] while it is alive, holds replicas that others could take over first, or is
/// one of the quorum's `voters`.
pub fn plan_remove_broker(
    image: &MetadataImage,
    voters: &[BrokerId],
    id: BrokerId,
) -> Result<Vec<MetadataRecord>, RemovalError> {
    let broker = image.broker(id).ok_or(RemovalError::Unknown(id))?;
    if !broker.is_fenced && !broker.has_left() {
        return Err(RemovalError::Alive(id));
    }
    let partitions = image.topics().flat_map(|topic| &topic.partitions);
    match partitions.filter(|partition| partition.replicas.contains(&id)).count() {
        0 if voters.contains(&id) => Err(RemovalError::Votes(id)),
        0 => {
            let configs = image.broker_configs(id).into_iter().flatten();
            let target = ConfigTarget::Broker(id);
            let unset =
                configs.map(|(name, _)| ConfigRecord { target, name: name.clone(), value: None });
            let mut records: Vec<_> = unset.map(MetadataRecord::Config).collect();
            if broker.intent == BrokerIntent::Decommission {
                let directories = [&broker.replaced_directories[..], &[broker.directory]].concat();
                records.push(LostDirectoriesRecord { directories }.into());
            }
            records.push(RemoveBrokerRecord { id }.into());
            Ok(records)
        }
        replicas => Err(RemovalError::HoldsReplicas { broker: id, replicas }),
    }
}

/// Why the removal of a broker is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemovalError {
    #[error("Broker ID {0} is not currently registered")]
    Unknown(BrokerId),
    #[error("broker {0} is alive; stop it first")]
    Alive(BrokerId),
    /// The broker still has replicas.
    #[error(
        "{replicas} partitions have a replica on broker {broker}; varve cluster brokers \
         decommission {broker} moves them, and then removes the broker"
    )]
    HoldsReplicas { broker: BrokerId, replicas: usize },
    #[error(
        "broker {0} is a voter of the metadata quorum; varve cluster brokers decommission {0} \
         replaces it there, and then removes it"
    )]
    Votes(BrokerId),
}

impl RemovalError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Unknown(_) => ErrorCode::BrokerIdNotRegistered,
            Self::Alive(_) | Self::HoldsReplicas { .. } | Self::Votes(_) => {
                ErrorCode::InvalidRequest
            }
        }
    }
}
