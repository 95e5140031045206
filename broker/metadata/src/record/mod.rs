//! The records of the metadata log. Each is one fact, and they are applied in order.
//!
//! To add a record, declare it with `message!`, implement `RecordKind` for it, and add it to the
//! table in this file. It needs a cluster version that is not released yet. A record never depends
//! on a clock or on chance when it is applied: it contains all ids and times.

mod brokers;
mod cluster;
mod configs;
mod history;
mod kind;
mod mirrors;
mod partitions;
mod security;
mod tiering;
mod topics;

pub use brokers::{
    BrokerChangeRecord, BrokerIntentRecord, EjectionRecord, RemoveBrokerRecord, StopPermitRecord,
    VoterRecord,
};
pub use cluster::{
    CauseRecord, ClusterIdRecord, ClusterSettingsRecord, ClusterVersionRecord,
    LostDirectoriesRecord, ProducerIdBlockRecord, SessionTimeoutRecord,
};
pub use configs::{ConfigRecord, ConfigTarget, GroupConfigRecord};
pub use history::{
    FormerRetentionRecord, HideTopicRecord, HistoryRecord, ReleaseRecord, RestoreTopicRecord,
    TrimRecord,
};
pub use mirrors::{MirrorAclRecord, MirrorRuleRecord, MirrorSourceRecord, MirrorStateRecord};
pub use partitions::{PartitionChangeRecord, PartitionRecord};
pub use security::{AclRecord, QuotaRecord, RoleMemberRecord, SecretRecord};
pub use tiering::RemoteLogRecord;

pub use crate::bucket::{BucketRecord, Cut, HeldBackup};
pub use topics::{RemoveTopicRecord, TopicRecord, TopicsCreatedRecord};

use bytes::Bytes;
use varve_protocol::codec::{DecodeError, EncodeError, Message, NEVER, Reader, Writer, message};
use varve_protocol::history::AdminOperation;
use varve_protocol::messages::describe_events::AdminEvent;
use varve_protocol::release::ClusterVersion;

use self::kind::RecordKind;
use super::broker_image::BrokerImage;
use super::delta::Delta;
use super::erasure::Erasure;
use super::image::{ApplyError, MetadataImage};
use super::security_image::User;

/// Most bodies fit into this many bytes.
const USUAL_BODY_BYTES: usize = 96;

message! {
    /// A record in a batch. A broker can read this much of every kind and version.
    pub struct StoredRecord, versions 0..=0, flexible NEVER {
        kind: i16 = 0, 0..;
        version: i16 = 0, 0..;
        body: Bytes = Bytes::new(), 0..;
    }
}

macro_rules! records {
    (
        $(#[$enum_attribute:meta])*
        pub enum $name:ident { $($(#[$doc:meta])* $kind:ident($record:ty),)* }
    ) => {
        $(#[$enum_attribute])*
        pub enum $name { $($(#[$doc])* $kind($record),)* }

        impl $name {
            pub(crate) fn encode(&self, at: ClusterVersion) -> Result<StoredRecord, EncodeError> {
                match self { $(Self::$kind(record) => encode(record, at),)* }
            }

            /// Reads the body of a record. Returns `None` if the kind or the version is unknown.
            #[deny(unreachable_patterns, reason = "each kind has its own number")]
            pub(crate) fn decode(
                body: &mut Reader,
                kind: i16,
                version: i16,
            ) -> Result<Option<Self>, DecodeError> {
                match kind {
                    $(<$record>::KIND => Ok(decode(body, version)?.map(Self::$kind)),)*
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
        /// The cluster version has risen.
        ClusterVersion(ClusterVersionRecord),
        /// The first values of the settings that apply to the whole cluster.
        ClusterSettings(ClusterSettingsRecord),
        /// A broker has started: its identity and where it listens.
        RegisterBroker(BrokerImage),
        /// The state of a registered broker has changed.
        BrokerChange(BrokerChangeRecord),
        /// A broker was ejected, or has returned.
        Ejection(EjectionRecord),
        /// A broker is drained or decommissioned, or no longer.
        BrokerIntent(BrokerIntentRecord),
        /// A broker was given a permit to stop, or has lost it.
        StopPermit(StopPermitRecord),
        /// The quorum has gained or lost a voter; not in snapshots.
        Voter(VoterRecord),
        /// A broker was removed from the cluster.
        RemoveBroker(RemoveBrokerRecord),
        /// A recovery or a decommission has excluded data directories.
        LostDirectories(LostDirectoriesRecord),
        /// A topic without partitions; its partitions follow in the same batch.
        Topic(TopicRecord),
        /// A new partition of a topic.
        Partition(PartitionRecord),
        /// An existing partition has changed.
        PartitionChange(PartitionChangeRecord),
        /// A topic is gone for good, with its partitions and its configuration.
        RemoveTopic(RemoveTopicRecord),
        /// One configuration value, or its removal.
        Config(ConfigRecord),
        /// A block of producer ids was allocated to a broker.
        ProducerIdBlock(ProducerIdBlockRecord),
        /// When and why the records after it were planned; not in snapshots.
        Cause(CauseRecord),
        /// How many topics were ever created; only in snapshots, which do not have the removed
        /// ones.
        TopicsCreated(TopicsCreatedRecord),
        Acl(AclRecord),
        User(User),
        RoleMember(RoleMemberRecord),
        Quota(QuotaRecord),
        Secret(SecretRecord),
        GroupConfig(GroupConfigRecord),
        RemoteLog(RemoteLogRecord),
        Bucket(BucketRecord),
        SessionTimeout(SessionTimeoutRecord),
        Operation(AdminOperation),
        HideTopic(HideTopicRecord),
        RestoreTopic(RestoreTopicRecord),
        Trim(TrimRecord),
        FormerRetention(FormerRetentionRecord),
        Release(ReleaseRecord),
        History(HistoryRecord),
        Erasure(Erasure),
        MirrorSource(MirrorSourceRecord),
        MirrorState(MirrorStateRecord),
        MirrorRule(MirrorRuleRecord),
        MirrorAcl(MirrorAclRecord),
        /// Only for the history and the audit log; not in snapshots.
        Event(AdminEvent),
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

fn encode<R: RecordKind>(record: &R, at: ClusterVersion) -> Result<StoredRecord, EncodeError> {
    const {
        let versions = R::VERSIONS;
        assert!(R::SINCE.len() == *versions.end() as usize + 1, "each version has its entry");
    }
    let allowed = (0..).zip(R::SINCE).take_while(|(_, since)| **since <= at);
    let version = allowed.last().map_or(-1, |(version, _)| version);
    let mut body = Writer::with_capacity(USUAL_BODY_BYTES);
    Message::encode(record, &mut body, version)?;
    Ok(StoredRecord { kind: R::KIND, version, body: body.into_bytes() })
}

fn decode<R: RecordKind>(body: &mut Reader, version: i16) -> Result<Option<R>, DecodeError> {
    R::VERSIONS.contains(&version).then(|| Message::decode(body, version)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    message! {
        pub struct LaterRecord, versions 0..=1, flexible NEVER {
            first: i8 = 1, 0..;
            second: i8 = 2, 1..;
        }
    }

    impl RecordKind for LaterRecord {
        const KIND: i16 = 99;
        const SINCE: &[ClusterVersion] = &[ClusterVersion(5), ClusterVersion(7)];

        fn apply(&self, _: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
            Ok(())
        }
    }

    #[test]
    fn a_record_is_written_in_the_newest_form_of_the_cluster_version() {
        let body = |at| {
            encode(&LaterRecord::default(), ClusterVersion(at))
                .ok()
                .map(|encoded| encoded.body.to_vec())
        };
        assert_eq!([4, 5, 6, 7].map(body), [None, Some(vec![1]), Some(vec![1]), Some(vec![1, 2])]);
    }
}
