//! The parts of a response that are compared: the fields that clients use, and that do not depend
//! on the machine, the time or the number of brokers.

use std::fmt::{Debug, Write as _};

use bytes::Bytes;
use varve_harness::responses::{MEANINGLESS_WITH_ERROR, Value};
use varve_protocol::messages::metadata::MetadataResponseTopic;
use varve_protocol::messages::*;
use varve_protocol::records::{Batches, RecordBatch};
use varve_protocol::wire::{ApiKey, Message, Reader, RequestHeader, ResponseHeader};

/// The result of a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// A response with its compared fields, sorted.
    Response(Vec<String>),
    /// One result for each frame of the request.
    Several(Vec<Outcome>),
    /// Bytes that are not a valid response to the request.
    Unreadable(String),
    /// The connection was closed.
    Closed,
    /// There was no response.
    Silence,
}

impl Outcome {
    /// Describes the difference to `expected`.
    pub(super) fn against(&self, expected: &Outcome) -> String {
        match (self, expected) {
            (Outcome::Several(found), Outcome::Several(expected)) => {
                let pairs = found.iter().zip(expected);
                pairs.map(|(found, expected)| found.against(expected)).collect()
            }
            (Outcome::Response(found), Outcome::Response(expected)) => {
                let mut text = String::new();
                for fact in expected.iter().filter(|fact| !found.contains(fact)) {
                    let _ = writeln!(text, "  Kafka: {fact}");
                }
                for fact in found.iter().filter(|fact| !expected.contains(fact)) {
                    let _ = writeln!(text, "  here:  {fact}");
                }
                if text.is_empty() {
                    let _ = writeln!(text, "  {} facts, {} expected", found.len(), expected.len());
                }
                text
            }
            (found, expected) => format!("  Kafka: {expected:?}\n  here:  {found:?}\n"),
        }
    }
}

/// The compared fields of each API. `error_code` is always compared.
fn compared(api: ApiKey) -> &'static [&'static str] {
    match api {
        ApiKey::Produce => &["index", "base_offset", "log_start_offset", "batch_index"],
        ApiKey::Fetch => &[
            "topic",
            "partition_index",
            "high_watermark",
            "last_stable_offset",
            "log_start_offset",
            "preferred_read_replica",
            "aborted_transactions",
            "epoch",
            "end_offset",
        ],
        ApiKey::ListOffsets => &["partition_index", "timestamp", "offset", "leader_epoch"],
        ApiKey::Metadata => &[
            "name",
            "is_internal",
            "topic_authorized_operations",
            "partition_index",
            "leader_id",
            "leader_epoch",
        ],
        ApiKey::OffsetCommit => &["name", "partition_index"],
        ApiKey::OffsetFetch => &[
            "group_id",
            "name",
            "partition_index",
            "committed_offset",
            "committed_leader_epoch",
            "metadata",
        ],
        ApiKey::FindCoordinator => &["key"],
        ApiKey::JoinGroup => {
            &["generation_id", "protocol_type", "protocol_name", "skip_assignment"]
        }
        ApiKey::SyncGroup => &["protocol_type", "protocol_name", "assignment"],
        ApiKey::DescribeGroups => {
            &["group_id", "group_state", "protocol_type", "protocol_data", "client_id"]
        }
        ApiKey::CreateTopics => &["num_partitions", "topic_config_error_code"],
        ApiKey::DeleteTopics | ApiKey::CreatePartitions => &["name"],
        ApiKey::DeleteRecords => &["partition_index", "low_watermark"],
        ApiKey::InitProducerId => &["producer_epoch"],
        ApiKey::OffsetForLeaderEpoch => &["partition", "leader_epoch", "end_offset"],
        ApiKey::DescribeConfigs => &["resource_type", "resource_name"],
        ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs => &["resource_name"],
        ApiKey::DeleteGroups => &["group_id"],
        ApiKey::OffsetDelete => &["partition_index"],
        ApiKey::DescribeCluster => &["endpoint_type"],
        ApiKey::DescribeUserScramCredentials => &["user"],
        ApiKey::ElectLeaders => &["topic", "partition_id"],
        ApiKey::AlterPartitionReassignments | ApiKey::ListPartitionReassignments => {
            &["name", "partition_index"]
        }
        ApiKey::DescribeQuorum => &["topic_name", "partition_index"],
        ApiKey::DescribeTopicPartitions => &[
            "name",
            "topic_name",
            "is_internal",
            "topic_authorized_operations",
            "partition_index",
            "leader_id",
            "leader_epoch",
        ],
        _ => &[],
    }
}

/// The compared fields of `frame`, which is the response to `request`.
pub(super) fn facts(request: &Bytes, frame: &Bytes) -> Outcome {
    match try_facts(request, frame) {
        Ok(facts) => Outcome::Response(facts),
        Err(reason) => Outcome::Unreadable(reason),
    }
}

fn try_facts(request: &Bytes, frame: &Bytes) -> Result<Vec<String>, String> {
    let mut request = Reader::new(request.clone());
    let header = RequestHeader::decode(&mut request)
        .map_err(|error| format!("the request's header: {error}"))?;
    let api = ApiKey::from_code(header.api_key).ok_or("a response of an unknown API")?;
    // The response to an ApiVersions request with an unsupported version has version 0 and error
    // 35.
    let version = match api {
        ApiKey::ApiVersions if frame.get(4..6) == Some(&[0, 35]) => 0,
        _ => header.api_version,
    };
    let mut reader = Reader::new(frame.clone());
    let response_header = ResponseHeader::decode(&mut reader, api, version)
        .map_err(|error| format!("the response's header: {error}"))?;
    if response_header.correlation_id != header.correlation_id {
        return Err(format!("the response to {}", response_header.correlation_id));
    }
    match api {
        ApiKey::Fetch => fetch_facts(read(version, &mut reader)?),
        ApiKey::Metadata => metadata_facts(version, &mut request, read(version, &mut reader)?),
        _ => response_facts(api, version, &mut reader),
    }
}

macro_rules! response_facts {
    ($($section:ident {
        $($api:ident = $key:literal, $versions:expr, $module:ident::{$request:ident, $response:ident};)*
    })*) => {
        fn response_facts(
            api: ApiKey,
            version: i16,
            reader: &mut Reader,
        ) -> Result<Vec<String>, String> {
            match api {
                $($(ApiKey::$api => Ok(message_facts(api, &read::<$response>(version, reader)?)),)*)*
            }
        }
    };
}

varve_protocol::with_apis!(response_facts);

fn read<M: Message>(version: i16, reader: &mut Reader) -> Result<M, String> {
    let message = <M as Message>::decode(reader, version).map_err(|error| error.to_string())?;
    match reader.remaining() {
        0 => Ok(message),
        count => Err(format!("{count} bytes after the last field")),
    }
}

/// The batches in a fetch response, which is one frame with its length prefix.
pub(super) fn fetched_batches(request: &Bytes, received: &Bytes) -> Vec<RecordBatch> {
    let header = RequestHeader::decode(&mut Reader::new(request.slice(4..))).unwrap();
    let mut reader = Reader::new(received.slice(4..));
    ResponseHeader::decode(&mut reader, ApiKey::Fetch, header.api_version).unwrap();
    let response: FetchResponse = read(header.api_version, &mut reader).unwrap();
    let partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
    let bytes = partitions.map(|partition| partition.records.to_bytes().unwrap());
    bytes.flat_map(Batches::new).map(Result::unwrap).collect()
}

/// Records are compared batch by batch, without the fields that a leader may change.
fn fetch_facts(mut response: FetchResponse) -> Result<Vec<String>, String> {
    let mut batches = Vec::new();
    for topic in &mut response.responses {
        for partition in &mut topic.partitions {
            let records = std::mem::take(&mut partition.records);
            let bytes = records.to_bytes().map_err(|error| error.to_string())?;
            for batch in Batches::new(bytes) {
                let batch = batch.map_err(|error| error.to_string())?;
                let header = batch.header();
                batches.push(format!(
                    "batch at {} of {} records, {} bytes, CRC {:08x}",
                    header.base_offset,
                    header.record_count,
                    header.size(),
                    header.crc
                ));
            }
        }
    }
    let mut facts = message_facts(ApiKey::Fetch, &response);
    facts.extend(batches);
    facts.sort();
    Ok(facts)
}

/// A response with all topics is reduced to those of the test, because brokers also have others.
fn metadata_facts(
    version: i16,
    request: &mut Reader,
    mut response: MetadataResponse,
) -> Result<Vec<String>, String> {
    let topics = read::<MetadataRequest>(version, request).ok().and_then(|request| request.topics);
    if topics.is_none_or(|topics| topics.is_empty()) {
        let name = |topic: &MetadataResponseTopic| topic.name.clone().unwrap_or_default();
        response.topics.retain(|topic| name(topic).starts_with("odd-"));
    }
    Ok(message_facts(ApiKey::Metadata, &response))
}

/// One line for each struct of a message that has compared fields. The lines are sorted, because
/// the order in a broker's response has no meaning.
fn message_facts(api: ApiKey, message: &impl Debug) -> Vec<String> {
    let wanted = compared(api);
    let mut facts = Vec::new();
    for (name, fields) in Value::of(message).structs() {
        let code = fields.iter().find(|(name, _)| name == "error_code");
        let is_error = code.is_some_and(|(_, code)| *code != Value::Word("0".to_owned()));
        let is_compared = |name: &str| {
            // Numbers in a struct with an error have no meaning.
            name == "error_code"
                || wanted.contains(&name) && !(is_error && MEANINGLESS_WITH_ERROR.contains(&name))
        };
        let fields = fields.iter().filter(|(name, _)| is_compared(name));
        let fields: Vec<String> =
            fields.map(|(name, value)| format!("{name}: {}", brief(value))).collect();
        if !fields.is_empty() {
            facts.push(format!("{name} {{ {} }}", fields.join(", ")));
        }
    }
    facts.sort();
    facts
}

/// A value in one word. The structs in a list have their own lines.
fn brief(value: &Value) -> &str {
    match value {
        Value::Word(word) => word,
        Value::Struct(name, _) => name,
        Value::List(values) if values.is_empty() => "[]",
        Value::List(_) => "[…]",
    }
}
