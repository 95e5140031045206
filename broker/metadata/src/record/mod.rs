//! The records of the metadata log. Each is one fact, and they are applied in order.
//!
//! To add a record, define a struct, implement `RecordKind` for it, and add it to the table in this
//! file. A record never depends on a clock or on chance when it is applied: it contains all ids and
//! times.

mod brokers;
mod cluster;
mod configs;
pub(crate) mod fields;
mod kind;
mod partitions;
mod topics;

pub use brokers::{BrokerChangeRecord, RegisterBrokerRecord, RemoveBrokerRecord};
pub use cluster::{ClusterIdRecord, ClusterSettingsRecord, ProducerIdBlockRecord};
pub use configs::{ConfigRecord, ConfigTarget};
pub use fields::MalformedField;
pub use partitions::{PartitionChangeRecord, PartitionRecord};
pub use topics::{RemoveTopicRecord, TopicRecord, TopicsCreatedRecord};

use self::fields::Reader;
use self::kind::RecordKind;
use super::delta::Delta;
use super::image::{ApplyError, MetadataImage};

macro_rules! records {
    (
        $(#[$enum_attribute:meta])*
        pub enum $name:ident { $($(#[$doc:meta])* $kind:ident($record:ty),)* }
    ) => {
        $(#[$enum_attribute])*
        pub enum $name { $($(#[$doc])* $kind($record),)* }

        impl $name {
            /// Appends kind, version and body.
            pub(crate) fn encode(&self, into: &mut Vec<u8>) {
                match self { $(Self::$kind(record) => encode(record, into),)* }
            }

            /// Reads the body of a record. Returns nothing if the kind or the version is unknown.
            #[deny(unreachable_patterns, reason = "each kind has its own number")]
            pub(crate) fn decode(
                reader: &mut Reader<'_>,
                kind: u16,
                version: u8,
            ) -> Result<Option<Self>, MalformedField> {
                match kind {
                    $(<$record as RecordKind>::KIND => {
                        decode(reader, version).map(|record| record.map(Self::$kind))
                    })*
                    _ => Ok(None),
                }
            }

            fn apply(
                &self,
                image: &mut MetadataImage,
                delta: &mut Delta,
            ) -> Result<(), ApplyError> {
                match self { $(Self::$kind(record) => record.apply(image, delta),)* }
            }
        }

        $(impl From<$record> for $name {
            fn from(record: $record) -> Self {
                Self::$kind(record)
            }
        })*
    };
}

records! {
    /// One fact of the cluster's metadata.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub enum MetadataRecord {
        /// The cluster's id. It is the first record.
        ClusterId(ClusterIdRecord),
        /// The first values of the settings that apply to the whole cluster.
        ClusterSettings(ClusterSettingsRecord),
        /// A broker has started: its identity and where it listens.
        RegisterBroker(RegisterBrokerRecord),
        /// The state of a registered broker has changed.
        BrokerChange(BrokerChangeRecord),
        /// A broker was removed from the cluster.
        RemoveBroker(RemoveBrokerRecord),
        /// A topic without partitions; its partitions follow in the same batch.
        Topic(TopicRecord),
        /// A new partition of a topic.
        Partition(PartitionRecord),
        /// An existing partition has changed.
        PartitionChange(PartitionChangeRecord),
        /// A topic was deleted, with its partitions and its configuration.
        RemoveTopic(RemoveTopicRecord),
        /// One configuration value, or its removal.
        Config(ConfigRecord),
        /// A block of producer ids was allocated to a broker.
        ProducerIdBlock(ProducerIdBlockRecord),
        /// How many topics were ever created; only in snapshots, which do not have the removed
        /// ones.
        TopicsCreated(TopicsCreatedRecord),
    }
}

impl MetadataImage {
    /// Applies one record and notes what it changed in `delta`.
    ///
    /// # Errors
    /// [`ApplyError`] when the record contradicts the image, which stays as it was.
    pub fn apply(&mut self, record: &MetadataRecord, delta: &mut Delta) -> Result<(), ApplyError> {
        record.apply(self, delta)
    }

    /// Applies records in order.
    ///
    /// # Errors
    /// [`ApplyError`] of the first record that does not fit; those before it stay applied.
    pub fn apply_all(&mut self, records: &[MetadataRecord]) -> Result<Delta, ApplyError> {
        let mut delta = Delta::default();
        for record in records {
            self.apply(record, &mut delta)?;
        }
        Ok(delta)
    }
}

fn encode<R: RecordKind>(record: &R, into: &mut Vec<u8>) {
    into.extend_from_slice(&R::KIND.to_be_bytes());
    into.push(R::VERSION);
    record.encode(into);
}

fn decode<R: RecordKind>(
    reader: &mut Reader<'_>,
    version: u8,
) -> Result<Option<R>, MalformedField> {
    if version > R::VERSION {
        return Ok(None);
    }
    R::decode(reader, version).map(Some)
}
