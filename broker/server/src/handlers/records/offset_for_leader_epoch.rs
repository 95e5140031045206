//! OffsetForLeaderEpoch (API 23): returns the end offset of a leader epoch (KIP-101, KIP-279,
//! KIP-320).

use std::sync::Arc;

use varve_partition::leadership::leader_partition;
use varve_partition::reader::PartitionReader;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition, OffsetForLeaderTopicResult,
};
use varve_protocol::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TopicIdPartition};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for OffsetForLeaderEpochRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        // Followers use a separate listener, so a replica ID on this listener is not trusted.
        let is_replica = self.replica_id >= 0;
        let mut topics = Vec::with_capacity(self.topics.len());
        for topic in self.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for wanted in &topic.partitions {
                let found = match is_replica {
                    true => Err(ErrorCode::ClusterAuthorizationFailed),
                    false => find(broker, &topic.topic, wanted).await,
                };
                let partition = wanted.partition;
                partitions.push(match found {
                    Ok((epoch, end)) => EpochEndOffset {
                        partition,
                        leader_epoch: epoch.0,
                        end_offset: end.0,
                        ..EpochEndOffset::default()
                    },
                    Err(code) => {
                        context.note_error(code);
                        let error_code = code.code();
                        EpochEndOffset { partition, error_code, ..EpochEndOffset::default() }
                    }
                });
            }
            topics.push(OffsetForLeaderTopicResult { topic: topic.topic, partitions });
        }
        OffsetForLeaderEpochResponse { topics, ..OffsetForLeaderEpochResponse::default() }
    }
}

async fn find(
    broker: &Broker,
    topic: &str,
    wanted: &OffsetForLeaderPartition,
) -> Result<(LeaderEpoch, Offset), ErrorCode> {
    let unknown = ErrorCode::UnknownTopicOrPartition;
    let image = broker.metadata.image();
    let topic_id = image.topic_id(topic).ok_or(unknown)?;
    let partition = PartitionIndex(wanted.partition);
    let name = TopicIdPartition { topic_id, partition };
    let handle = leader_partition(&image, &broker.partitions, &name, wanted.current_leader_epoch)?;
    let epoch = LeaderEpoch(wanted.leader_epoch);
    if let Some(end) = handle.end_of_source_epoch(epoch)? {
        return Ok((epoch, end));
    }
    if epoch == handle.leader_epoch() {
        // The end of the current epoch is the high watermark, where consumers stop reading. It is
        // never before the start of the epoch.
        let end = handle.high_watermark().max(handle.role().epoch_start);
        // A successor may have committed more of this epoch. Its consumers must not move back.
        return Ok((epoch, if broker.has_latest(&handle) { end } else { handle.log_end() }));
    }
    let reader = PartitionReader::new(&handle, &*broker.remote);
    match reader.end_of_epoch(epoch).await {
        Ok(found) => Ok(found.unwrap_or((LeaderEpoch(-1), Offset(-1)))),
        Err(failure) => Err(reader.error_code(&failure, broker.has_latest(&handle))),
    }
}
