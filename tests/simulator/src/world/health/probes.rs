//! Tries to write and to read every partition.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use varve_metadata::TopicImage;
use varve_protocol::ErrorCode;
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use varve_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use varve_protocol::messages::{FetchRequest, ProduceRequest};
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::{BrokerId, TimestampMs};
use varve_test::simulation::Random;

use crate::world::link::{Link, Run};

/// Less than the patience of a [`Link`].
const WAIT_MS: i32 = 1_000;
/// The errors that follow from the settings of a topic or the rights of a client.
const TENANT_ERRORS: [ErrorCode; 4] = [
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::InvalidTimestamp,
    ErrorCode::MessageTooLarge,
    ErrorCode::RecordListTooLarge,
];

/// Returns the partitions that have failed through a fault of the cluster, and how.
pub(super) async fn find_failures(run: &Run) -> BTreeMap<(String, i32), String> {
    let image = run.cluster.newest_image().unwrap_or_default();
    let partitions = image.topics().flat_map(|topic| {
        (0..).zip(&topic.partitions).map(move |(index, partition)| (topic, index, partition.leader))
    });
    let probes = partitions.map(async |(topic, index, leader)| {
        let error = match leader {
            None => "no leader".to_owned(),
            Some(leader) => {
                let link = Link::new(run, &mut Random::new(0));
                Probe { link, topic, index, leader }.write_and_read().await.err()?
            }
        };
        Some(((topic.name.to_string(), index), error))
    });
    join_all(probes).await.into_iter().flatten().collect()
}

struct Probe<'a> {
    link: Link,
    topic: &'a TopicImage,
    index: i32,
    leader: BrokerId,
}

impl Probe<'_> {
    async fn write_and_read(mut self) -> Result<(), String> {
        if !self.topic.is_internal && !self.topic.is_mirror() {
            self.write().await?;
        }
        let mut from = 0;
        let mut data = self.fetch(from).await?;
        while data.log_start_offset > from {
            from = data.log_start_offset;
            data = self.fetch(from).await?;
        }
        judge("read", data.error_code)?;
        let is_empty = data.records.is_empty();
        match data.error_code == 0 && is_empty && data.high_watermark > from {
            true => Err(format!("no records at offset {from}")),
            false => Ok(()),
        }
    }

    async fn write(&mut self) -> Result<(), String> {
        let mut batch = BatchBuilder::new(Compression::None);
        let timestamp = TimestampMs(self.link.run.cluster.wall_ms());
        let record =
            NewRecord { timestamp, key: Some(b"probe"), value: Some(b""), ..Default::default() };
        batch.push(record).expect("it fits");
        let partition = PartitionProduceData { index: self.index, records: batch.build().ok() };
        let topic = TopicProduceData {
            name: self.topic.name.to_string(),
            partition_data: vec![partition],
            ..Default::default()
        };
        let topic_data = vec![topic];
        let request =
            ProduceRequest { acks: -1, timeout_ms: WAIT_MS, topic_data, ..Default::default() };
        let response = self.link.call(Some(self.leader), 9, &request).await;
        let response = response.ok_or("no response to a write")?;
        judge("write", response.responses[0].partition_responses[0].error_code)
    }

    async fn fetch(&mut self, fetch_offset: i64) -> Result<PartitionData, String> {
        let partitions = vec![FetchPartition {
            partition: self.index,
            fetch_offset,
            partition_max_bytes: 1,
            ..Default::default()
        }];
        let topic = self.topic.name.to_string();
        let topics = vec![FetchTopic { topic, partitions, ..Default::default() }];
        let request =
            FetchRequest { max_wait_ms: WAIT_MS, min_bytes: 1, topics, ..Default::default() };
        let response = self.link.call(Some(self.leader), 11, &request).await;
        let data = response.and_then(|mut response| response.responses.pop()?.partitions.pop());
        Ok(data.ok_or("no response to a read")?)
    }
}

fn judge(operation: &str, code: i16) -> Result<(), String> {
    match code == 0 || TENANT_ERRORS.iter().any(|error| error.code() == code) {
        true => Ok(()),
        false => Err(format!("error {code} for a {operation}")),
    }
}
