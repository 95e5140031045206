//! Records about the bucket, and about the parts of partitions that are in it.

use varve_protocol::codec::message;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{PartitionIndex, TopicId, TopicIdPartition};

use super::kind::RecordKind;
use crate::bucket::BucketRecord;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};

message! {
    /// The pointer of a partition into the bucket has moved.
    #[derive(Copy, Eq)]
    pub struct RemoteLogRecord, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        log: RemoteLog = RemoteLog::default(), 0..;
    }
}

impl RecordKind for RemoteLogRecord {
    const KIND: i16 = 26;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        let name = TopicIdPartition { topic_id: self.topic_id, partition: self.partition };
        let topic = image.topic_mut(self.topic_id, "remote log")?;
        let index = usize::try_from(self.partition.0).ok();
        let partition = index.and_then(|index| topic.partitions.get_mut(index));
        partition.ok_or(ApplyError::UnknownPartition(name))?.remote = self.log;
        delta.on_partition_changed(name);
        Ok(())
    }
}

impl RecordKind for BucketRecord {
    const KIND: i16 = 27;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.bucket = self.clone();
        Ok(())
    }
}
