//! Records about partitions.

use varve_protocol::vocabulary::{
    BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicIdPartition,
};
use varve_replication::{LogEnd, Recovery};

use super::fields::{MalformedField, Reader, put_brokers, put_count, put_i32, put_i64, put_u128};
use super::kind::RecordKind;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};
use crate::topic_image::PartitionImage;

/// A new partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionRecord {
    /// The topic.
    pub topic_id: TopicId,
    /// Its number, the next one of the topic.
    pub partition: PartitionIndex,
    /// The replicas; the first one is the preferred leader.
    pub replicas: Vec<BrokerId>,
    /// The directory of each replica, in the order of `replicas`.
    pub directories: Vec<u128>,
    /// The replicas in sync.
    pub isr: Vec<BrokerId>,
    /// The leader; none while no eligible replica is alive.
    pub leader: Option<BrokerId>,
    /// The leader's epoch.
    pub leader_epoch: LeaderEpoch,
    /// Grows with every change of this partition.
    pub partition_epoch: i32,
    /// Replicas that are out of sync and still hold all that is committed (KIP-966).
    pub elr: Vec<BrokerId>,
    /// Those of `replicas` that a reassignment is adding.
    pub adding: Vec<BrokerId>,
    /// Those of `replicas` that a reassignment will remove.
    pub removing: Vec<BrokerId>,
    /// The last election of a leader that may lack committed records; only in snapshots.
    pub recovery: Option<Recovery>,
}

impl RecordKind for PartitionRecord {
    const KIND: u16 = 4;
    const VERSION: u8 = 2;

    fn encode(&self, into: &mut Vec<u8>) {
        put_u128(into, self.topic_id.0);
        put_i32(into, self.partition.0);
        put_brokers(into, &self.replicas);
        put_count(into, self.directories.len());
        for directory in &self.directories {
            put_u128(into, *directory);
        }
        put_brokers(into, &self.isr);
        put_leader(into, self.leader);
        put_i32(into, self.leader_epoch.0);
        put_i32(into, self.partition_epoch);
        put_brokers(into, &self.elr);
        put_brokers(into, &self.adding);
        put_brokers(into, &self.removing);
        into.push(u8::from(self.recovery.is_some()));
        if let Some(recovery) = self.recovery {
            put_recovery(into, recovery);
        }
    }

    fn decode(reader: &mut Reader<'_>, version: u8) -> Result<Self, MalformedField> {
        let mut partition = Self {
            topic_id: reader.topic_id()?,
            partition: PartitionIndex(reader.i32("partition")?),
            replicas: reader.brokers("replicas")?,
            directories: reader.list("directories", |reader| reader.u128("directory"))?,
            isr: reader.brokers("in-sync replicas")?,
            leader: read_leader(reader)?,
            leader_epoch: LeaderEpoch(reader.i32("leader epoch")?),
            partition_epoch: reader.i32("partition epoch")?,
            elr: Vec::new(),
            adding: Vec::new(),
            removing: Vec::new(),
            recovery: None,
        };
        if version >= 1 {
            partition.elr = reader.brokers("eligible leader replicas")?;
            partition.adding = reader.brokers("adding replicas")?;
            partition.removing = reader.brokers("removing replicas")?;
        }
        if version >= 2 && reader.flag("recovery")? {
            partition.recovery = Some(read_recovery(reader)?);
        }
        Ok(partition)
    }

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let name = TopicIdPartition { topic_id: self.topic_id, partition: self.partition };
        let topic = image.topic_mut(self.topic_id, "partition")?;
        let partition_count = topic.partitions.len();
        if self.partition != PartitionIndex(topic.partition_count()) {
            return Err(ApplyError::PartitionOutOfOrder { found: name, partition_count });
        }
        topic.partitions.push(PartitionImage {
            replicas: self.replicas.clone(),
            directories: self.directories.clone(),
            isr: self.isr.clone(),
            leader: self.leader,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.partition_epoch,
            elr: self.elr.clone(),
            adding: self.adding.clone(),
            removing: self.removing.clone(),
            recovery: self.recovery,
        });
        image.partition_count += 1;
        delta.partitions_created.insert(name);
        Ok(())
    }
}

/// A partition has changed. Fields that are `None` stay the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionChangeRecord {
    /// The topic.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: PartitionIndex,
    /// The new leader, which also starts a new leader epoch; `Some(None)` for no leader.
    pub leader: Option<Option<BrokerId>>,
    /// The new in-sync replicas.
    pub isr: Option<Vec<BrokerId>>,
    /// The new replicas with the directory of each.
    pub replicas: Option<Vec<(BrokerId, u128)>>,
    /// The new eligible leader replicas.
    pub elr: Option<Vec<BrokerId>>,
    /// The replicas that a reassignment is adding.
    pub adding: Option<Vec<BrokerId>>,
    /// The replicas that a reassignment will remove.
    pub removing: Option<Vec<BrokerId>>,
    /// The last election of a leader that may lack committed records.
    pub recovery: Option<Recovery>,
}

impl PartitionChangeRecord {
    /// A record that changes nothing yet.
    #[must_use]
    pub fn new(topic_id: TopicId, partition: PartitionIndex) -> Self {
        Self {
            topic_id,
            partition,
            leader: None,
            isr: None,
            replicas: None,
            elr: None,
            adding: None,
            removing: None,
            recovery: None,
        }
    }

    /// Whether it changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::new(self.topic_id, self.partition)
    }
}

const HAS_LEADER: u8 = 1;
const HAS_ISR: u8 = 2;
const HAS_REPLICAS: u8 = 4;
const HAS_ELR: u8 = 8;
const HAS_ADDING: u8 = 16;
const HAS_REMOVING: u8 = 32;
const HAS_RECOVERY: u8 = 64;

impl RecordKind for PartitionChangeRecord {
    const KIND: u16 = 5;
    const VERSION: u8 = 2;

    fn encode(&self, into: &mut Vec<u8>) {
        put_u128(into, self.topic_id.0);
        put_i32(into, self.partition.0);
        let present = [
            (self.leader.is_some(), HAS_LEADER),
            (self.isr.is_some(), HAS_ISR),
            (self.replicas.is_some(), HAS_REPLICAS),
            (self.elr.is_some(), HAS_ELR),
            (self.adding.is_some(), HAS_ADDING),
            (self.removing.is_some(), HAS_REMOVING),
            (self.recovery.is_some(), HAS_RECOVERY),
        ];
        into.push(present.iter().filter(|(is, _)| *is).fold(0, |bits, (_, bit)| bits | bit));
        if let Some(leader) = self.leader {
            put_leader(into, leader);
        }
        if let Some(isr) = &self.isr {
            put_brokers(into, isr);
        }
        if let Some(replicas) = &self.replicas {
            put_count(into, replicas.len());
            for (broker, directory) in replicas {
                put_i32(into, broker.0);
                put_u128(into, *directory);
            }
        }
        for brokers in [&self.elr, &self.adding, &self.removing].into_iter().flatten() {
            put_brokers(into, brokers);
        }
        if let Some(recovery) = self.recovery {
            put_recovery(into, recovery);
        }
    }

    fn decode(reader: &mut Reader<'_>, version: u8) -> Result<Self, MalformedField> {
        let topic_id = reader.topic_id()?;
        let partition = PartitionIndex(reader.i32("partition")?);
        let present = reader.u8("presence bits")?;
        let known = match version {
            0 => HAS_ELR - 1,
            1 => HAS_RECOVERY - 1,
            _ => (HAS_RECOVERY << 1) - 1,
        };
        if present & !known != 0 {
            return Err(reader.malformed("presence bits"));
        }
        let has = |bit: u8| present & bit != 0;
        let replica = |reader: &mut Reader<'_>| {
            Ok((BrokerId(reader.i32("replica")?), reader.u128("directory")?))
        };
        let brokers = |reader: &mut Reader<'_>, bit, field| {
            has(bit).then(|| reader.brokers(field)).transpose()
        };
        Ok(Self {
            topic_id,
            partition,
            leader: has(HAS_LEADER).then(|| read_leader(reader)).transpose()?,
            isr: brokers(reader, HAS_ISR, "isr")?,
            replicas: has(HAS_REPLICAS).then(|| reader.list("replicas", replica)).transpose()?,
            elr: brokers(reader, HAS_ELR, "eligible leader replicas")?,
            adding: brokers(reader, HAS_ADDING, "adding replicas")?,
            removing: brokers(reader, HAS_REMOVING, "removing replicas")?,
            recovery: has(HAS_RECOVERY).then(|| read_recovery(reader)).transpose()?,
        })
    }

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let name = TopicIdPartition { topic_id: self.topic_id, partition: self.partition };
        let topic = image.topic_mut(self.topic_id, "partition change")?;
        let index = usize::try_from(self.partition.0).ok();
        let Some(partition) = index.and_then(|index| topic.partitions.get_mut(index)) else {
            return Err(ApplyError::UnknownPartition(name));
        };
        if let Some(leader) = self.leader {
            partition.leader = leader;
            partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
        }
        if let Some(replicas) = &self.replicas {
            (partition.replicas, partition.directories) = replicas.iter().copied().unzip();
        }
        for (known, new) in [
            (&mut partition.isr, &self.isr),
            (&mut partition.elr, &self.elr),
            (&mut partition.adding, &self.adding),
            (&mut partition.removing, &self.removing),
        ] {
            if let Some(new) = new {
                known.clone_from(new);
            }
        }
        partition.recovery = self.recovery.or(partition.recovery);
        partition.partition_epoch += 1;
        if !delta.partitions_created.contains(&name) {
            delta.partitions_changed.insert(name);
        }
        Ok(())
    }
}

/// −1 is no leader.
fn put_leader(into: &mut Vec<u8>, leader: Option<BrokerId>) {
    put_i32(into, leader.map_or(-1, |leader| leader.0));
}

fn read_leader(reader: &mut Reader<'_>) -> Result<Option<BrokerId>, MalformedField> {
    let leader = reader.i32("leader")?;
    Ok((leader >= 0).then_some(BrokerId(leader)))
}

/// −1 is no epoch.
fn put_recovery(into: &mut Vec<u8>, recovery: Recovery) {
    put_i32(into, recovery.epoch.0);
    into.push(u8::from(recovery.log_end.is_some()));
    if let Some(LogEnd { epoch, offset }) = recovery.log_end {
        put_i32(into, epoch.map_or(-1, |epoch| epoch.0));
        put_i64(into, offset.0);
    }
}

fn read_recovery(reader: &mut Reader<'_>) -> Result<Recovery, MalformedField> {
    let mut recovery =
        Recovery { epoch: LeaderEpoch(reader.i32("recovery epoch")?), log_end: None };
    if reader.flag("elected log")? {
        let epoch = Some(LeaderEpoch(reader.i32("last epoch")?)).filter(|epoch| epoch.0 >= 0);
        recovery.log_end = Some(LogEnd { epoch, offset: Offset(reader.i64("log end")?) });
    }
    Ok(recovery)
}
