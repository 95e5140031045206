//! Records about mirror topics.

use std::sync::Arc;

use varve_protocol::acl::Acl;
use varve_protocol::codec::message;
use varve_protocol::mirror::{MirrorRule, MirrorSource, MirrorState};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};

use super::kind::RecordKind;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};

message! {
    /// The source of a topic.
    #[derive(Eq)]
    pub struct MirrorSourceRecord, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        /// Without one, the topic and its partitions become ordinary ones.
        source: Option<MirrorSource> = None, 0..;
    }

    /// A rule for future topics was added or removed.
    #[derive(Eq)]
    pub struct MirrorRuleRecord, versions 0..=0, flexible 0 {
        rule: MirrorRule = MirrorRule::default(), 0..;
        is_present: bool = true, 0..;
    }

    /// An ACL is a copy from a source, until the next [`AclRecord`](super::AclRecord) for it.
    #[derive(Eq)]
    pub struct MirrorAclRecord, versions 0..=0, flexible 0 {
        source: String = String::new(), 0..;
        acl: Acl = Acl::default(), 0..;
    }

    /// The state of a mirror's partition has changed. A lower leader epoch rises to its first one.
    #[derive(Copy, Eq)]
    pub struct MirrorStateRecord, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        state: MirrorState = MirrorState::default(), 0..;
    }
}

impl RecordKind for MirrorSourceRecord {
    const KIND: i16 = 48;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::MIRRORS];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let topic = image.topic_mut(self.topic_id, "mirror source")?;
        topic.source = self.source.clone().map(Arc::new);
        if self.source.is_none() {
            for (index, name) in Vec::from_iter(topic.topic_id_partitions()).into_iter().enumerate()
            {
                topic.partitions.get_mut(index).expect("the topic has it").mirror = None;
                delta.on_partition_changed(name);
            }
        }
        // Only a topic that does not follow has a retention.
        if !delta.topics_created.contains(&self.topic_id) {
            delta.topic_configs_changed.insert(self.topic_id);
        }
        Ok(())
    }
}

impl RecordKind for MirrorRuleRecord {
    const KIND: i16 = 50;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::MIRRORS];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        let rules = Arc::make_mut(&mut image.mirror_rules);
        match self.is_present {
            true => rules.insert(self.rule.clone()),
            false => rules.remove(&self.rule),
        };
        Ok(())
    }
}

impl RecordKind for MirrorAclRecord {
    const KIND: i16 = 51;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::MIRRORS];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.security.copied_acls.insert(self.acl.clone(), self.source.clone());
        Ok(())
    }
}

impl RecordKind for MirrorStateRecord {
    const KIND: i16 = 49;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::MIRRORS];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let name = TopicIdPartition { topic_id: self.topic_id, partition: self.partition };
        let topic = image.topic_mut(self.topic_id, "mirror state")?;
        let index = usize::try_from(self.partition.0).ok();
        let partition = index.and_then(|index| topic.partitions.get_mut(index));
        let partition = partition.ok_or(ApplyError::UnknownPartition(name))?;
        partition.mirror = Some(self.state);
        partition.leader_epoch = partition.leader_epoch.max(self.state.first_epoch);
        delta.on_partition_changed(name);
        Ok(())
    }
}
