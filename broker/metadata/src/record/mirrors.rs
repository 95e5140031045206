//! Records about mirror topics.

use std::sync::Arc;

use varve_protocol::codec::message;
use varve_protocol::mirror::{MirrorSource, MirrorState};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};

use super::kind::RecordKind;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};

message! {
    /// A topic follows a source.
    #[derive(Eq)]
    pub struct MirrorSourceRecord, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        source: MirrorSource = MirrorSource::default(), 0..;
    }

    /// The state of a mirror's partition has changed.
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

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.topic_mut(self.topic_id, "mirror source")?.source =
            Some(Arc::new(self.source.clone()));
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
        partition.ok_or(ApplyError::UnknownPartition(name))?.mirror = Some(self.state);
        delta.on_partition_changed(name);
        Ok(())
    }
}
