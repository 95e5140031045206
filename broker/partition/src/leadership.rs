//! Finds partitions for requests that need a replica or the leader. Also returns the current leader
//! to clients that asked the wrong broker (KIP-951).

use std::collections::BTreeSet;

use varve_metadata::{Endpoint, MetadataImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, TopicIdPartition};

use crate::consumer_fetch::read::check_leader_epoch;
use crate::shard::{PartitionHandle, Partitions, ReplicaRole};

/// Returns the partition if this broker has a replica of it.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION if the partition does not exist, NOT_LEADER_OR_FOLLOWER if only other
/// brokers have replicas of it.
pub fn hosted_partition(
    image: &MetadataImage,
    partitions: &Partitions,
    partition: &TopicIdPartition,
) -> Result<PartitionHandle, ErrorCode> {
    if let Some(handle) = partitions.get(partition) {
        return Ok(handle);
    }
    match image.partition(partition) {
        Some(_) => Err(ErrorCode::NotLeaderOrFollower),
        None => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

/// Returns the partition if this broker leads it in the requested epoch. −1 accepts any epoch.
///
/// # Errors
/// The errors of [`hosted_partition`], and FENCED_LEADER_EPOCH or UNKNOWN_LEADER_EPOCH (KIP-320).
pub fn leader_partition(
    image: &MetadataImage,
    partitions: &Partitions,
    partition: &TopicIdPartition,
    current_leader_epoch: i32,
) -> Result<PartitionHandle, ErrorCode> {
    let handle = hosted_partition(image, partitions, partition)?;
    check_leader_epoch(&handle, current_leader_epoch)?;
    if !handle.is_leader() {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    Ok(handle)
}

/// The leaders named in a response. The response also contains their addresses.
#[derive(Debug, Default)]
pub struct LeaderHints {
    leaders: BTreeSet<BrokerId>,
}

impl LeaderHints {
    /// Whether a response with this error code also names the leader.
    pub fn is_due(code: i16) -> bool {
        code == ErrorCode::NotLeaderOrFollower.code() || code == ErrorCode::FencedLeaderEpoch.code()
    }

    /// Returns the latest known leader of a partition, from the local replica or the metadata,
    /// whichever has the newer epoch. Adds its address to the response.
    pub fn note(
        &mut self,
        image: &MetadataImage,
        partitions: &Partitions,
        partition: &TopicIdPartition,
    ) -> Option<(BrokerId, LeaderEpoch)> {
        let of_image = image.partition(partition).map(|found| (found.leader_epoch, found.leader));
        let role = partitions.get(partition).map(|handle| handle.role());
        // A client would return to a loading leader without a backoff.
        let of_replica = role.map(|role| {
            (role.leader_epoch, role.leader.filter(|_| role.name != ReplicaRole::Loading))
        });
        let (epoch, leader) = of_image.into_iter().chain(of_replica).max_by_key(|found| found.0)?;
        let leader = leader?;
        self.leaders.insert(leader);
        Some((leader, epoch))
    }

    /// Returns the addresses of the leaders on this listener.
    pub fn endpoints<'a>(
        &'a self,
        image: &'a MetadataImage,
        listener: &'a str,
    ) -> impl Iterator<Item = (BrokerId, &'a Endpoint, Option<String>)> {
        let brokers = self.leaders.iter().filter_map(|id| image.broker(*id));
        brokers.filter_map(move |broker| {
            Some((broker.id, broker.endpoint(listener)?, broker.rack.clone()))
        })
    }
}
