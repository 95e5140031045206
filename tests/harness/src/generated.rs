//! Requests of every API, with fields that are chosen by their names. A new API needs no code here.

use std::io;

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use varve_protocol::messages;
use varve_protocol::vocabulary::TopicId;
use varve_protocol::wire::{ApiKey, FieldName, FieldValues, Request};

use crate::batches::batch_of;
use crate::connection::{Connection, request_frame};

/// The topics, groups and transactional IDs in the requests. Lists have both.
pub const NAMES: [&str; 2] = ["open", "closed"];
const UNKNOWN_BROKER: i128 = 99;

/// Chooses the fields of one request.
#[derive(Debug)]
pub struct Values {
    api: ApiKey,
    /// Those of the topics [`NAMES`].
    topic_ids: [TopicId; 2],
    /// The index in [`NAMES`] of the next topic, group and transactional ID.
    turns: [usize; 3],
    /// Makes some values extreme. Without it, a request changes as little as its API allows.
    hostility: Option<Hostility>,
}

#[derive(Debug)]
struct Hostility {
    random: StdRng,
    /// One of this many values is extreme.
    one_in: u32,
    /// What further long texts and lists may add to the request, approximately.
    bytes_left: usize,
}

macro_rules! table {
    (clients {
        $($api:ident = $key:literal, $versions:expr, $module:ident::{$request:ident, $response:ident};)*
    } $($between_brokers:tt)*) => {
        impl Values {
            /// Sends the request, and returns the debug form of its response.
            ///
            /// # Errors
            /// As [`Connection::call`].
            pub fn call(self, connection: &mut Connection, version: i16) -> io::Result<String> {
                match self.api {
                    $(ApiKey::$api => connection.call(version, &self.request::<messages::$request>()).map(|it| format!("{it:?}")),)*
                    api => unreachable!("only brokers send {api:?}"),
                }
            }

            /// The request with its length prefix.
            ///
            /// # Errors
            /// The version cannot express the request.
            pub fn frame(self, version: i16) -> io::Result<Bytes> {
                match self.api {
                    $(ApiKey::$api => request_frame(version, 1, &self.request::<messages::$request>()),)*
                    api => unreachable!("only brokers send {api:?}"),
                }
            }
        }
    };
}

varve_protocol::with_apis!(table);

impl Values {
    /// Fields that are not in a list get the name with the index `first`.
    pub fn new(api: ApiKey, topic_ids: [TopicId; 2], first: usize) -> Self {
        Self { api, topic_ids, turns: [first; 3], hostility: None }
    }

    /// Lets the request grow to about `bytes_max`.
    #[must_use]
    pub fn hostile(self, mut random: StdRng, bytes_max: usize) -> Self {
        let one_in = random.random_range(3..30);
        Self { hostility: Some(Hostility { random, one_in, bytes_left: bytes_max }), ..self }
    }

    fn request<R: Request>(mut self) -> R {
        R::generate(("", ""), &mut self).expect("a struct has a value")
    }

    fn extreme(&mut self) -> Option<&mut Hostility> {
        let hostility = self.hostility.as_mut()?;
        hostility.random.random_ratio(1, hostility.one_in).then_some(hostility)
    }

    fn next_name(&mut self, kind: usize) -> String {
        self.turns[kind] += 1;
        NAMES[(self.turns[kind] - 1) % 2].to_owned()
    }
}

impl Hostility {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(..choices.len())]
    }

    /// A number of items of this size.
    fn take(&mut self, count_max: usize, item_bytes: usize) -> usize {
        let count = self.random.random_range(..=count_max.min(self.bytes_left / item_bytes));
        self.bytes_left -= count * item_bytes;
        count
    }
}

impl FieldValues for Values {
    fn number(&mut self, (_, field): FieldName) -> Option<i128> {
        let is_hostile = self.hostility.is_some();
        // Each wait costs the fuzzer a connection, so they are rarer.
        let may_be_extreme = !field.ends_with("_ms") && field != "acks" || self.extreme().is_some();
        if let Some(hostility) = self.extreme().filter(|_| may_be_extreme) {
            let limits = [
                i8::MAX.into(),
                i16::MAX.into(),
                i32::MAX.into(),
                i32::MIN.into(),
                i64::MAX,
                i64::MIN,
            ];
            return Some(
                hostility
                    .pick(&[&[-2, -1, 0, 1, 2, 3, 4, 1_000, 6_000][..], &limits].concat())
                    .into(),
            );
        }
        Some(match field.trim_start_matches("v3_and_below_") {
            "topic_id" if matches!(self.api, ApiKey::Metadata | ApiKey::DeleteTopics) => 0,
            "topic_id" => self.topic_ids[(self.turns[0] + 1) % 2].0.cast_signed(),
            "resource_type" | "resource_type_filter" | "resource_types" => 2,
            "resource_pattern_type" | "pattern_type_filter" | "permission_type" | "operation" => 3,
            "broker_id" | "voter_id" | "broker_ids" | "replicas" => UNKNOWN_BROKER,
            "replica_id"
            | "current_leader_epoch"
            | "last_fetched_epoch"
            | "replica_epoch"
            | "session_epoch" => -1,
            "producer_id"
            | "producer_epoch"
            | "generation_id_or_member_epoch"
            | "timestamp"
            | "duration_filter" => -1,
            "acks" | "num_partitions" | "replication_factor" | "endpoint_type" | "mechanism" => 1,
            "validate_only" => (!is_hostile).into(),
            "iterations" => 4_096,
            "count" | "response_partition_limit" => 100,
            "timeout_ms" | "transaction_timeout_ms" if !is_hostile => 10_000,
            "session_timeout_ms" if is_hostile => 6_000,
            field if field.ends_with("max_bytes") => 10_000,
            field if field.starts_with("include_") && field.ends_with("operations") => 1,
            _ => 0,
        })
    }

    fn string(&mut self, (message, field): FieldName) -> Option<String> {
        if let Some(hostility) = self.extreme() {
            return match hostility.random.random_range(..8_u8) {
                0 => None,
                1 => Some(
                    hostility
                        .pick(&["", "*", "__consumer_offsets", "a\n\x1b[2J\0", "../..", "(a*)*b"])
                        .to_owned(),
                ),
                2..5 => Some(format!("open-{}", hostility.random.random::<u32>())),
                _ => Some(format!("open{}", "x".repeat(hostility.take(32_000, 1)))),
            };
        }
        let fixed = match field.trim_start_matches("v3_and_below_") {
            "transactional_id" if self.api == ApiKey::Produce => return None,
            "transactional_id" | "transactional_ids" => return Some(self.next_name(2)),
            "group_id" | "group_ids" | "groups" | "groups_names" | "key" | "coordinator_keys"
                if message != "OpData" =>
            {
                return Some(self.next_name(1));
            }
            "group_instance_id" | "cluster_id" | "transactional_id_pattern" => return None,
            "name" if message.ends_with("Config") => "retention.ms",
            "value" => "100000",
            "key" => "producer_byte_rate",
            "member_id" => "",
            "protocol_type" => "consumer",
            "principal" | "principal_filter" => "User:other",
            "principal_type" | "owner_principal_type" => "User",
            "host" | "host_filter" => "*",
            "entity_type" => "user",
            "client_software_name" | "client_software_version" => "a",
            "topic_name" if self.api == ApiKey::DescribeQuorum => "__cluster_metadata",
            // A plain request must not delete or repeat what the others need.
            "name" | "topic_names"
                if matches!(self.api, ApiKey::DeleteTopics | ApiKey::CreateTopics) =>
            {
                return Some(format!("{}-missing", self.next_name(0)));
            }
            "name" | "topic" | "topic_name" | "resource_name" | "subscribed_topic_names" => {
                return Some(self.next_name(0));
            }
            _ => "other",
        };
        Some(fixed.to_owned())
    }

    fn bytes(&mut self, (_, field): FieldName) -> Option<Bytes> {
        let length = self.extreme().map(|hostility| hostility.take(usize::MAX, 1));
        let bytes = vec![7; length.unwrap_or(32)];
        Some(if field == "records" { batch_of(bytes) } else { bytes.into() })
    }

    fn length(&mut self, (message, field): FieldName) -> Option<usize> {
        if let Some(hostility) = &mut self.hostility {
            // Without this, the items of a long list would have long lists of their own.
            if hostility.bytes_left == 0 {
                return Some(0);
            }
            hostility.bytes_left = hostility.bytes_left.saturating_sub(16);
        }
        if let Some(hostility) = self.extreme() {
            return hostility.random.random_ratio(7, 8).then(|| hostility.take(usize::MAX, 64));
        }
        match field {
            "assignments" | "forgotten_topics_data" | "configuration_keys" | "topic_partitions"
                if self.api != ApiKey::ElectLeaders =>
            {
                None
            }
            "deletions" | "transactions" => Some(0),
            _ if field.ends_with("filter")
                || field.ends_with("filters") && self.api != ApiKey::DeleteAcls =>
            {
                Some(0)
            }
            "dirs" | "components" | "feature_updates" | "markers" | "members" | "protocols" => {
                Some(1)
            }
            _ if self.api == ApiKey::DescribeQuorum => Some(1),
            "topics" | "v3_and_below_topics" => Some(2),
            _ => Some(if message.ends_with("Request") { 2 } else { 1 }),
        }
    }
}
