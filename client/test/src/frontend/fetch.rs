//! Fetch: records as soon as there are enough of them. There are no sessions, so that every request names all partitions.

use varve_broker::metadata::MetadataImage;
use varve_broker::simulation::{SimulatedBroker, StableRecords};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::fetch::{
    AbortedTransaction, EpochEndOffset, FetchPartition, FetchableTopicResponse, PartitionData,
};
use varve_protocol::messages::{FetchRequest, FetchResponse};
use varve_protocol::vocabulary::{IsolationLevel, LeaderEpoch, Offset, TopicId};

use super::{Kind, topics};
use crate::world::World;

impl World {
    pub(super) fn fetch(&mut self, number: u64, request: FetchRequest) {
        let wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0);
        self.overdue_after(number, wait_ms * 1_000);
        self.try_fetch(number, request, wait_ms == 0);
    }

    pub(super) fn try_fetch(&mut self, number: u64, request: FetchRequest, is_overdue: bool) {
        let Some(broker) = self.broker(number) else { return };
        let mut pass = Pass { bytes: 0, is_urgent: false };
        let image = broker.metadata().image;
        let response = pass.run(broker, &image, &request);
        let bytes_min = usize::try_from(request.min_bytes).unwrap_or(0);
        if is_overdue || pass.is_urgent || pass.bytes >= bytes_min {
            self.answer(number, &response);
        } else {
            self.wait_for(number, Kind::Fetch(request));
        }
    }
}

/// One pass over all partitions of a request.
struct Pass {
    bytes: usize,
    /// An error or a diverging epoch, which is returned at once.
    is_urgent: bool,
}

impl Pass {
    fn run(
        &mut self,
        broker: &SimulatedBroker,
        image: &MetadataImage,
        request: &FetchRequest,
    ) -> FetchResponse {
        let bytes_max = usize::try_from(request.max_bytes).unwrap_or(0);
        let isolation = IsolationLevel::from_wire(request.isolation_level).unwrap_or_default();
        let mut response = FetchResponse::default();
        for topic in &request.topics {
            let partitions = topic.partitions.iter().map(|wanted| {
                let room = bytes_max.saturating_sub(self.bytes);
                let name = (topic.topic.as_str(), topic.topic_id);
                let data = read(broker, image, name, wanted, (isolation, room));
                let data = data.unwrap_or_else(|code| PartitionData {
                    partition_index: wanted.partition,
                    error_code: code.code(),
                    high_watermark: -1,
                    ..Default::default()
                });
                self.bytes += data.records.len();
                self.is_urgent |= data.error_code != 0 || data.diverging_epoch.epoch >= 0;
                data
            });
            response.responses.push(FetchableTopicResponse {
                partitions: partitions.collect(),
                topic: topic.topic.clone(),
                topic_id: topic.topic_id,
            });
        }
        response
    }
}

fn read(
    broker: &SimulatedBroker,
    image: &MetadataImage,
    (name, id): (&str, TopicId),
    wanted: &FetchPartition,
    (isolation, room): (IsolationLevel, usize),
) -> Result<PartitionData, ErrorCode> {
    let topic = topics::topic(image, name, id)?;
    let tp = topics::partition(topic, wanted.partition)?;
    let replica = broker.led(&tp, wanted.current_leader_epoch)?;
    let at = &replica.positions;
    let mut data = PartitionData {
        partition_index: wanted.partition,
        high_watermark: at.high_watermark.0,
        last_stable_offset: at.last_stable.0,
        log_start_offset: at.log_start.0,
        ..Default::default()
    };
    let from = Offset(wanted.fetch_offset);
    if wanted.last_fetched_epoch >= 0 {
        let known = broker.epoch_end(&tp, LeaderEpoch(wanted.last_fetched_epoch));
        let (epoch, end) = known.unwrap_or((LeaderEpoch(-1), Offset(-1)));
        if epoch.0 < wanted.last_fetched_epoch || end < from {
            // KIP-595: the last record that the client read is not in this log.
            data.diverging_epoch = EpochEndOffset { epoch: epoch.0, end_offset: end.0 };
            return Ok(data);
        }
    }
    let bytes_max = usize::try_from(wanted.partition_max_bytes).unwrap_or(0).min(room);
    if isolation == IsolationLevel::ReadUncommitted {
        let served = broker.serve(&tp, wanted.current_leader_epoch, from, bytes_max)?;
        data.records = served.records.into();
        return Ok(data);
    }
    // With no bytes, this only checks the offset.
    broker.serve(&tp, wanted.current_leader_epoch, from, 0)?;
    let stable = match bytes_max {
        0 => StableRecords::default(),
        _ => broker.fetch_stable(&tp, from, bytes_max).ok_or(ErrorCode::KafkaStorageError)?,
    };
    let aborted = stable.aborted.iter().map(|aborted| AbortedTransaction {
        producer_id: aborted.producer_id.0,
        first_offset: aborted.first_offset.0,
    });
    data.aborted_transactions = Some(aborted.collect());
    data.records = stable.records.into();
    Ok(data)
}
