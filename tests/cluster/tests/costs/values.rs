//! Chooses the fields of a request by their names: all are plausible, except for the inflated one.
//!
//! The parts of record batches, subscriptions and assignments count as fields too.

use std::fmt;

use bytes::Bytes;
use varve_protocol::ApiKey;
use varve_protocol::consumer_protocol::{self, Assignment, Subscription, TopicPartition};
use varve_protocol::records::{BatchBuilder, Compression, Header, NewRecord};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};
use varve_protocol::wire::{FieldName, FieldValues};
use varve_test::simulation::WALL_MS;

use crate::client::ClientState;
use crate::scripts::{Sender, Step};

pub(crate) const REBALANCE_TIMEOUT_MS: u64 = 2_000;

/// The fields that all requests of a client must agree on.
const NAMES: [&str; 4] = ["group_id", "transactional_id", "group_instance_id", "client_id"];

/// An unusual value for one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Inflation {
    pub(crate) field: FieldName,
    pub(crate) value: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Number(i128),
    /// This many further bytes.
    Longer(usize),
    EqualItems(usize),
    DistinctItems(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldType {
    Number,
    Text,
    Bytes,
    Array,
}

pub(crate) struct Values<'a> {
    step: Step,
    client: &'a ClientState,
    inflations: &'a [Inflation],
    /// Set from the start of an array with distinct items.
    items: Option<Items>,
    /// Lists the fields of the request, if it is set.
    pub(crate) visited: Option<Vec<(FieldName, FieldType)>>,
}

/// The position in an array. [`FieldValues`] does not report where an item starts.
struct Items {
    array: FieldName,
    /// The first field of each item.
    first: Option<FieldName>,
    index: usize,
}

impl Inflation {
    /// Whether the field has this value in all requests of a client.
    pub(crate) fn is_name(self) -> bool {
        NAMES.contains(&base_name(self.field))
    }

    /// `None` if the value has no size, or the smallest one.
    pub(crate) fn halved(self) -> Option<Self> {
        let value = match self.value {
            Value::Longer(size @ 2..) => Value::Longer(size / 2),
            Value::EqualItems(count @ 2..) => Value::EqualItems(count / 2),
            Value::DistinctItems(count @ 2..) => Value::DistinctItems(count / 2),
            _ => return None,
        };
        Some(Self { value, ..self })
    }
}

impl fmt::Display for Inflation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{} ", self.field.0, self.field.1)?;
        match self.value {
            Value::Number(number) => write!(f, "= {number}"),
            Value::Longer(size) => write!(f, "of {size} bytes"),
            Value::EqualItems(count) => write!(f, "with {count} equal items"),
            Value::DistinctItems(count) => write!(f, "with {count} distinct items"),
        }
    }
}

impl<'a> Values<'a> {
    pub(crate) fn new(step: Step, client: &'a ClientState, inflations: &'a [Inflation]) -> Self {
        Self { step, client, inflations, items: None, visited: None }
    }

    /// Notes the field, and returns its unusual value.
    fn visit(&mut self, name: FieldName, field_type: FieldType) -> Option<Value> {
        if let Some(visited) = &mut self.visited
            && !visited.contains(&(name, field_type))
        {
            visited.push((name, field_type));
        }
        if let Some(items) = &mut self.items {
            match items.first {
                None => items.first = Some(name),
                Some(first) if first == name => items.index += 1,
                Some(_) => {}
            }
        }
        let applies = |inflation: &&Inflation| {
            let has_type = match inflation.value {
                Value::Number(_) => field_type == FieldType::Number,
                Value::Longer(_) => matches!(field_type, FieldType::Text | FieldType::Bytes),
                Value::EqualItems(_) | Value::DistinctItems(_) => field_type == FieldType::Array,
            };
            has_type
                && (inflation.field == name
                    || inflation.is_name() && base_name(inflation.field) == base_name(name))
        };
        self.inflations.iter().find(applies).map(|inflation| inflation.value)
    }

    /// The index of the distinct item that has this field. Otherwise 0.
    fn item_index(&self, name: FieldName) -> usize {
        match self.items {
            Some(Items { array, first: Some(first), index })
                if name == first || first != array && name.0 == first.0 =>
            {
                index
            }
            _ => 0,
        }
    }

    fn plain_number(&self, field: &str) -> i128 {
        let client = self.client;
        let member = client.member(self.step.sender);
        match field {
            "topic_id" if self.step.api == ApiKey::Metadata => 0,
            "topic_id" => client.topic_id().0.cast_signed(),
            "producer_id" => client.producer_id.into(),
            "producer_epoch" => client.producer_epoch.into(),
            "member_epoch" if self.step.sender == Sender::Leaving => -1,
            "member_epoch" => member.epoch.unwrap_or(0).into(),
            "generation_id" | "generation_id_or_member_epoch" => member.epoch.unwrap_or(-1).into(),
            "session_id" => client.fetch_session_id.into(),
            "session_epoch" => client.fetch_epoch.into(),
            "share_session_epoch" => client.share_epoch.into(),
            "replica_id" | "current_leader_epoch" | "last_fetched_epoch" | "node_id" => -1,
            "duration_filter" | "acks" => -1,
            "resource_type" | "resource_types" => 2,
            "endpoint_type" | "committed" | "acknowledge_types" | "min_bytes" => 1,
            "max_records" | "batch_size" | "response_partition_limit" => 100,
            "rebalance_timeout_ms" => REBALANCE_TIMEOUT_MS.into(),
            "max_wait_ms" => 0,
            _ if field.ends_with("_ms") => 60_000,
            _ if field.ends_with("max_bytes") => 10_000,
            _ => field.starts_with("include_").into(),
        }
    }

    fn plain_string(&self, name: FieldName) -> Option<String> {
        let client = self.client;
        let member = client.member(self.step.sender);
        let chooses_member_id = self.step.api == ApiKey::ConsumerGroupHeartbeat
            || self.step.api.name().starts_with("Share");
        let text = match base_name(name) {
            "transactional_id" if !client.script.is_transactional => return None,
            "group_instance_id" if !client.script.is_static => return None,
            "cluster_id" | "subscribed_topic_regex" | "server_assignor" => return None,
            "transactional_id" | "transactional_ids" | "group_id" | "group_ids" | "groups"
            | "groups_names" | "coordinator_keys" => &client.name,
            "group_instance_id" => &member.name,
            "member_id" if member.id.is_empty() && chooses_member_id => &member.name,
            "member_id" => &member.id,
            "protocol_type" => consumer_protocol::PROTOCOL_TYPE,
            "protocol_name" => "range",
            "name" if name.0.ends_with("Protocol") => "range",
            "name" if name.0.ends_with("Config") => "consumer.session.timeout.ms",
            "value" => "50000",
            "key" if name.0 == "Header" => "",
            "key" => return Some(format!("{}-{}", client.name, client.sequence)),
            _ => client.topic(),
        };
        Some(text.to_owned())
    }

    /// Generates the items of an array inside a field of bytes.
    fn array<T: Clone>(&mut self, name: FieldName, item: fn(&mut Self) -> T) -> Vec<T> {
        if let Some(Value::EqualItems(count)) = self.visit(name, FieldType::Array) {
            return vec![item(self); count];
        }
        (0..self.length(name).unwrap_or(0)).map(|_| item(self)).collect()
    }

    fn text(&mut self, name: FieldName) -> String {
        self.string(name).unwrap_or_default()
    }

    fn batch(&mut self) -> Bytes {
        let client = self.client;
        let is_compressed = client.script.is_compacted;
        let mut builder =
            BatchBuilder::new(if is_compressed { Compression::Gzip } else { Compression::None });
        let records = self.array(("Batch", "records"), |values| {
            let key = values.text(("Record", "key"));
            let value = values.bytes(("Record", "value"));
            let headers = values.array(("Record", "headers"), |values| Header {
                key: values.text(("Header", "key")).into(),
                value: values.bytes(("Header", "value")),
            });
            (key, value, headers)
        });
        let timestamp = TimestampMs(WALL_MS + client.now_ms);
        for (key, value, headers) in &records {
            let key = Some(key.as_bytes());
            builder.push(NewRecord { timestamp, key, value: value.as_deref(), headers }).unwrap();
        }
        if client.script.is_compacted {
            // The next batch replaces this record, so compaction must rewrite this batch.
            builder
                .push(NewRecord { timestamp, key: Some(b"shared"), ..NewRecord::default() })
                .unwrap();
        }
        if client.producer_id >= 0 {
            let epoch = ProducerEpoch(client.producer_epoch);
            builder.set_producer(ProducerId(client.producer_id), epoch, client.sequence);
            builder.set_transactional(client.script.is_transactional);
        }
        builder.build().unwrap()
    }

    fn subscription(&mut self) -> Bytes {
        let subscription = Subscription {
            topics: self.array(("Subscription", "topics"), |values| {
                values.text(("Subscription", "topics"))
            }),
            user_data: self.bytes(("Subscription", "user_data")),
            owned: self.array(("Subscription", "owned"), Self::partition),
            generation: -1,
            rack: self.string(("Subscription", "rack")),
        };
        subscription.encode()
    }

    fn assignment(&mut self) -> Bytes {
        let assignment = Assignment {
            partitions: self.array(("Assignment", "partitions"), Self::partition),
            user_data: self.bytes(("Assignment", "user_data")),
        };
        assignment.encode(consumer_protocol::VERSION)
    }

    fn partition(&mut self) -> TopicPartition {
        let index = self.number(("Partition", "index")).unwrap_or(0);
        TopicPartition::new(self.text(("Topic", "name")), index as i32)
    }
}

impl FieldValues for Values<'_> {
    fn number(&mut self, name: FieldName) -> Option<i128> {
        if let Some(Value::Number(number)) = self.visit(name, FieldType::Number) {
            return Some(number);
        }
        let field = base_name(name);
        let identifies = field.starts_with("partition")
            || field.ends_with("_offset")
            || matches!(field, "index" | "topic_id" | "producer_id_filters");
        let index = if identifies { self.item_index(name) } else { 0 };
        Some(self.plain_number(field).wrapping_add(index as i128))
    }

    fn string(&mut self, name: FieldName) -> Option<String> {
        let value = self.visit(name, FieldType::Text);
        let mut text = self.plain_string(name);
        if let Some(Value::Longer(size)) = value {
            let text = text.get_or_insert_with(|| self.client.name.clone());
            // A name from the broker can be long already.
            text.push_str(&"x".repeat(size.saturating_sub(text.len())));
        }
        let mut index = self.item_index(name);
        while index > 0 {
            text.get_or_insert_default().push(char::from_digit(index as u32 % 36, 36).unwrap());
            index /= 36;
        }
        text
    }

    fn bytes(&mut self, name: FieldName) -> Option<Bytes> {
        if let Some(Value::Longer(size)) = self.visit(name, FieldType::Bytes) {
            return Some(vec![0; size].into());
        }
        Some(match name.1 {
            "records" => self.batch(),
            "metadata" => self.subscription(),
            "assignment" => self.assignment(),
            _ => Bytes::new(),
        })
    }

    fn length(&mut self, name: FieldName) -> Option<usize> {
        match self.visit(name, FieldType::Array) {
            Some(Value::EqualItems(count)) => return Some(count),
            Some(Value::DistinctItems(count)) => {
                self.items = Some(Items { array: name, first: None, index: 0 });
                return Some(count);
            }
            _ => {}
        }
        let is_joining = self.client.member(self.step.sender).epoch.is_none();
        match name.1 {
            "configuration_keys" | "forgotten_topics_data" => None,
            "acknowledgement_batches" if self.step.api == ApiKey::ShareFetch => None,
            "topic_partitions" if is_joining => Some(0),
            field if field.ends_with("filter") || field.ends_with("_filters") => None,
            _ => Some(1),
        }
    }
}

fn base_name(name: FieldName) -> &'static str {
    name.1.strip_prefix("v3_and_below_").unwrap_or(name.1)
}
