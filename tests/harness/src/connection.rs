//! A simple blocking connection that uses varve's codec, with one request at a time or pipelined.
//! It does not retry, because the tests need to see every failure.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use varve_protocol::ErrorCode;
use varve_protocol::codec::Secret;
use varve_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use varve_protocol::messages::describe_quorum::{PartitionData, TopicData};
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic};
use varve_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use varve_protocol::messages::metadata::{MetadataRequestTopic, MetadataResponseTopic};
use varve_protocol::messages::offset_commit::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use varve_protocol::messages::offset_fetch::OffsetFetchRequestTopic;
use varve_protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, TopicProduceData,
};
use varve_protocol::messages::{
    CreateTopicsRequest, DescribeQuorumRequest, FetchRequest, ListOffsetsRequest,
    ListOffsetsResponse, MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
    ProduceResponse, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use varve_protocol::wire::{
    Message, Reader, Request, RequestHeader, ResponseHeader, encode_request,
};

/// The Produce version that the harness sends.
pub const PRODUCE_VERSION: i16 = 9;
/// The Fetch version that the harness sends: the last one without topic ids.
pub const FETCH_VERSION: i16 = 12;
/// The ListOffsets version that the harness sends.
pub const OFFSETS_VERSION: i16 = 5;

/// How long a response may take.
const RESPONSE_LIMIT: Duration = Duration::from_secs(20);

/// The metadata of a partition, as a broker reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionState {
    /// The leader, or −1 if there is none.
    pub leader: i32,
    pub leader_epoch: i32,
    pub isr: Vec<i32>,
}

/// A connection to a broker.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    next_correlation_id: i32,
}

impl Connection {
    /// Connects.
    ///
    /// # Errors
    /// The socket fails or times out.
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_LIMIT))?;
        stream.set_write_timeout(Some(RESPONSE_LIMIT))?;
        Ok(Self { stream, next_correlation_id: 1 })
    }

    /// The socket, for tests that write bytes that the codec would not produce.
    pub const fn stream(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    /// Sends a request and returns its correlation id.
    ///
    /// # Errors
    /// The socket fails or times out.
    pub fn send<R: Request>(&mut self, version: i16, request: &R) -> io::Result<i32> {
        let correlation_id = self.next_correlation_id;
        self.next_correlation_id += 1;
        self.stream.write_all(&request_frame(version, correlation_id, request)?)?;
        Ok(correlation_id)
    }

    /// Reads the next response, which must have this correlation id.
    ///
    /// # Errors
    /// Socket errors. `InvalidData` if the response cannot be decoded or has another correlation
    /// id.
    pub fn receive<R: Request>(&mut self, version: i16, id: i32) -> io::Result<R::Response> {
        let mut reader = Reader::new(self.receive_frame()?);
        let header = ResponseHeader::decode(&mut reader, R::API, version).map_err(invalid)?;
        if header.correlation_id != id {
            let found = header.correlation_id;
            return Err(invalid(format!("expected the response to {id}, got that to {found}")));
        }
        <R::Response as Message>::decode(&mut reader, version).map_err(invalid)
    }

    /// Reads the next frame and returns it without its length prefix.
    ///
    /// # Errors
    /// The socket fails or times out.
    pub fn receive_frame(&mut self) -> io::Result<Bytes> {
        read_frame(&mut self.stream)
    }

    /// Sends a request and reads its response.
    ///
    /// # Errors
    /// As [`Self::send`] and [`Self::receive`].
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        let id = self.send(version, request)?;
        self.receive::<R>(version, id)
    }

    /// Logs in with PLAIN. Returns the lifetime of the session in milliseconds.
    ///
    /// # Errors
    /// Socket errors. `Other` with the broker's error.
    pub fn log_in(&mut self, user: &str, password: &str) -> io::Result<i64> {
        self.call(1, &SaslHandshakeRequest { mechanism: "PLAIN".to_owned() })?;
        let auth_bytes = Secret::new(format!("\0{user}\0{password}"));
        match self.call(1, &SaslAuthenticateRequest { auth_bytes })? {
            response if response.error_code == 0 => Ok(response.session_lifetime_ms),
            response => Err(io::Error::other(response.error_message.unwrap_or_default())),
        }
    }

    /// Creates a topic. Succeeds if the topic already exists.
    ///
    /// # Errors
    /// Socket errors. `Other` with the broker's error.
    pub fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> io::Result<()> {
        self.create_replicated_topic(name, partitions, 1, configs)
    }

    /// As [`Self::create_topic`], with `replication_factor` replicas for each partition.
    ///
    /// # Errors
    /// Socket errors. `Other` with the broker's error.
    pub fn create_replicated_topic(
        &mut self,
        name: &str,
        partitions: i32,
        replication_factor: i16,
        configs: &[(&str, &str)],
    ) -> io::Result<()> {
        let mut request = create_topic_request(name, partitions, replication_factor);
        request.topics[0].configs.extend(configs.iter().map(|(name, value)| {
            CreatableTopicConfig { name: (*name).to_owned(), value: Some((*value).to_owned()) }
        }));
        let response = self.call(5, &request)?;
        for result in response.topics {
            match ErrorCode::from_code(result.error_code) {
                ErrorCode::None | ErrorCode::TopicAlreadyExists => {}
                code => {
                    let words = result.error_message.unwrap_or_default();
                    return Err(io::Error::other(format!("topic {name}: {code:?} {words}")));
                }
            }
        }
        Ok(())
    }

    /// Produces one batch with `acks=all`.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        batch: Bytes,
    ) -> io::Result<PartitionProduceResponse> {
        let response = self.call(PRODUCE_VERSION, &produce_request(topic, partition, batch))?;
        only_partition(response)
    }

    /// Fetches batches of one partition from `offset`. Returns the broker's error code, the high
    /// watermark, and the bytes.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn fetch(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        max_wait_ms: i32,
    ) -> io::Result<(ErrorCode, i64, Bytes)> {
        let request = fetch_request(topic, &[(partition, offset)], max_wait_ms);
        let response = self.call(FETCH_VERSION, &request)?;
        let found = response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .next()
            .ok_or_else(|| invalid("a fetch response without the partition"))?;
        let code = ErrorCode::from_code(found.error_code);
        Ok((code, found.high_watermark, found.records.to_bytes()?))
    }

    /// The metadata of a topic, as this broker reports it.
    ///
    /// # Errors
    /// As [`Self::call`]; `Other` with the broker's error.
    pub fn topic_metadata(&mut self, topic: &str) -> io::Result<MetadataResponseTopic> {
        let found = self.call(12, &metadata_request(topic))?.topics.pop();
        let found = found.filter(|found| found.error_code == 0);
        found.ok_or_else(|| io::Error::other(format!("{topic} is not known")))
    }

    /// The leader and the ISR of a partition, as this broker reports them.
    ///
    /// # Errors
    /// As [`Self::topic_metadata`].
    pub fn partition_state(&mut self, topic: &str, partition: i32) -> io::Result<PartitionState> {
        let mut partitions = self.topic_metadata(topic)?.partitions.into_iter();
        let found = partitions
            .find(|found| found.partition_index == partition)
            .ok_or_else(|| io::Error::other(format!("{topic}-{partition} is not known")))?;
        Ok(PartitionState {
            leader: found.leader_id,
            leader_epoch: found.leader_epoch,
            isr: found.isr_nodes,
        })
    }

    /// The id of a topic, in the format that storage uses for names.
    ///
    /// # Errors
    /// As [`Self::topic_metadata`].
    pub fn topic_id(&mut self, topic: &str) -> io::Result<String> {
        Ok(self.topic_metadata(topic)?.topic_id.to_string())
    }

    /// Requests the end offset (`timestamp` −1) or the start offset (−2) of a partition.
    ///
    /// # Errors
    /// As [`Self::call`]; `Other` with the broker's error.
    pub fn offset_at(&mut self, topic: &str, partition: i32, timestamp: i64) -> io::Result<i64> {
        offset_found(self.call(OFFSETS_VERSION, &offset_request(topic, partition, timestamp))?)
    }
}

/// Encodes a request, with its length prefix.
///
/// # Errors
/// If this version cannot express the request.
pub fn request_frame<R: Request>(version: i16, id: i32, request: &R) -> io::Result<Bytes> {
    let header = RequestHeader {
        api_key: R::API.code(),
        api_version: version,
        correlation_id: id,
        client_id: Some("varve-tests".to_owned()),
    };
    encode_request(&header, request).map_err(io::Error::other)?.to_bytes()
}

/// Reads the next frame and returns it without its length prefix.
///
/// # Errors
/// The socket fails or times out.
pub fn read_frame(stream: &mut impl Read) -> io::Result<Bytes> {
    let mut size = [0; 4];
    stream.read_exact(&mut size)?;
    let size = usize::try_from(i32::from_be_bytes(size)).map_err(invalid)?;
    let mut frame = Vec::new();
    stream.take(size as u64).read_to_end(&mut frame)?;
    if frame.len() < size {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Bytes::from(frame))
}

/// A CreateTopics request for one topic.
pub fn create_topic_request(name: &str, partitions: i32, replicas: i16) -> CreateTopicsRequest {
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: partitions,
        replication_factor: replicas,
        ..CreatableTopic::default()
    };
    CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, validate_only: false }
}

/// An OffsetCommit request for these pairs of partition and offset, without a member of the group.
pub fn commit_request(group: &str, topic: &str, offsets: &[(i32, i64)]) -> OffsetCommitRequest {
    let partitions = offsets.iter().map(|&(partition_index, committed_offset)| {
        OffsetCommitRequestPartition { partition_index, committed_offset, ..Default::default() }
    });
    let (name, partitions) = (topic.to_owned(), partitions.collect());
    let topics = vec![OffsetCommitRequestTopic { name, partitions, ..Default::default() }];
    OffsetCommitRequest { group_id: group.to_owned(), topics, ..Default::default() }
}

/// An OffsetFetch request up to version 7, for the first `partitions` of a topic.
pub fn offset_fetch_request(group: &str, topic: &str, partitions: i32) -> OffsetFetchRequest {
    let (name, partition_indexes) = (topic.to_owned(), (0..partitions).collect());
    let topics = Some(vec![OffsetFetchRequestTopic { name, partition_indexes }]);
    OffsetFetchRequest { group_id: group.to_owned(), topics, ..Default::default() }
}

/// A request for the metadata of a topic. It does not create the topic.
pub fn metadata_request(topic: &str) -> MetadataRequest {
    let wanted = MetadataRequestTopic { name: Some(topic.to_owned()), ..Default::default() };
    let topics = Some(vec![wanted]);
    MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() }
}

/// A DescribeQuorum request for the metadata log.
pub fn quorum_request() -> DescribeQuorumRequest {
    let topic_name = "__cluster_metadata".to_owned();
    let partitions = vec![PartitionData { partition_index: 0 }];
    DescribeQuorumRequest { topics: vec![TopicData { topic_name, partitions }] }
}

/// A ListOffsets request for the end offset (`timestamp` −1) or the start offset (−2) of one
/// partition.
pub fn offset_request(topic: &str, partition: i32, timestamp: i64) -> ListOffsetsRequest {
    let asked = ListOffsetsPartition {
        partition_index: partition,
        timestamp,
        ..ListOffsetsPartition::default()
    };
    let topic = ListOffsetsTopic { name: topic.to_owned(), partitions: vec![asked] };
    ListOffsetsRequest { replica_id: -1, topics: vec![topic], ..ListOffsetsRequest::default() }
}

/// Returns the offset in the response to [`offset_request`].
///
/// # Errors
/// `Other` with the broker's error. `InvalidData` if the partition is missing.
pub fn offset_found(response: ListOffsetsResponse) -> io::Result<i64> {
    let mut partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
    let found = partitions
        .next()
        .ok_or_else(|| invalid("a list offsets response without the partition"))?;
    match ErrorCode::from_code(found.error_code) {
        ErrorCode::None => Ok(found.offset),
        code => Err(io::Error::other(format!("list offsets: {code:?}"))),
    }
}

/// A Produce request for one batch, with `acks=all`.
pub fn produce_request(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    ProduceRequest {
        acks: -1,
        timeout_ms: 30_000,
        topic_data: vec![TopicProduceData {
            name: topic.to_owned(),
            partition_data: vec![PartitionProduceData { index: partition, records: Some(batch) }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    }
}

/// A Fetch request for these pairs of partition and offset.
pub fn fetch_request(topic: &str, positions: &[(i32, i64)], max_wait_ms: i32) -> FetchRequest {
    let partitions = positions
        .iter()
        .map(|&(partition, fetch_offset)| FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        })
        .collect();
    FetchRequest {
        max_wait_ms,
        min_bytes: 1,
        max_bytes: 16 << 20,
        topics: vec![FetchTopic { topic: topic.to_owned(), partitions, ..FetchTopic::default() }],
        ..FetchRequest::default()
    }
}

/// Returns the only partition in the response to [`produce_request`].
///
/// # Errors
/// `InvalidData` if there is none.
pub fn only_partition(response: ProduceResponse) -> io::Result<PartitionProduceResponse> {
    response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partition_responses)
        .next()
        .ok_or_else(|| invalid("a produce response without the partition"))
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
