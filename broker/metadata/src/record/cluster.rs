//! Records about the cluster as a whole.

use std::sync::Arc;

use varve_protocol::codec::{NEVER, message};
use varve_protocol::history::Actor;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, DirectoryId, TimestampMs};

use super::kind::RecordKind;
use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage, ProducerIdsImage};
use crate::topic_config::ConfigMap;

message! {
    #[derive(Eq)]
    pub struct ClusterIdRecord, versions 0..=0, flexible NEVER {
        id: String = String::new(), 0..;
    }
}

impl RecordKind for ClusterIdRecord {
    const KIND: i16 = 1;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        let Self { id } = self;
        if !image.cluster_id.is_empty() && &*image.cluster_id != id {
            let expected = image.cluster_id.to_string();
            return Err(ApplyError::OtherCluster { found: id.clone(), expected });
        }
        image.cluster_id = Arc::from(id.as_str());
        Ok(())
    }
}

message! {
    /// The cluster version has risen. A cluster without such a record has the first one.
    #[derive(Copy, Eq)]
    pub struct ClusterVersionRecord, versions 0..=0, flexible NEVER {
        version: ClusterVersion = ClusterVersion::FIRST, 0..;
    }
}

impl RecordKind for ClusterVersionRecord {
    const KIND: i16 = 15;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.cluster_version = image.cluster_version.max(self.version);
        Ok(())
    }
}

message! {
    /// The first values of the settings that apply to the whole cluster. They replace these settings of
    /// every broker's file. A cluster has one such record.
    #[derive(Eq)]
    pub struct ClusterSettingsRecord, versions 0..=0, flexible NEVER {
        values: ConfigMap = ConfigMap::new(), 0..;
    }
}

impl RecordKind for ClusterSettingsRecord {
    const KIND: i16 = 12;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError> {
        image.cluster_settings = Some(Arc::new(self.values.clone()));
        delta.broker_configs_changed = true;
        Ok(())
    }
}

message! {
    /// A block of producer ids was allocated to a broker.
    #[derive(Copy, Eq)]
    pub struct ProducerIdBlockRecord, versions 0..=0, flexible NEVER {
        /// The broker that may use them.
        broker: BrokerId = BrokerId(-1), 0..;
        /// Its epoch when it asked.
        broker_epoch: Option<BrokerEpoch> = None, 0..;
        /// The first id that is not allocated.
        next: i64 = 0, 0..;
    }
}

impl RecordKind for ProducerIdBlockRecord {
    const KIND: i16 = 8;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        let Self { broker, broker_epoch, next } = *self;
        let known = image.next_producer_id();
        if next < known {
            return Err(ApplyError::ProducerIdsGoBack { found: next, next: known });
        }
        image.producer_ids = Some(ProducerIdsImage { broker, broker_epoch, next });
        Ok(())
    }
}

message! {
    /// When, why and for whom the controller planned the other records of an entry. It changes nothing.
    #[derive(Eq)]
    pub struct CauseRecord, versions 0..=0, flexible NEVER {
        time: TimestampMs = TimestampMs(0), 0..;
        reason: String = String::new(), 0..;
        actor: Actor = Actor::default(), 0..;
    }
}

impl RecordKind for CauseRecord {
    const KIND: i16 = 14;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, _: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        Ok(())
    }
}

message! {
    /// A recovery or a decommission has excluded these data directories. No broker may ever use
    /// them again.
    #[derive(Eq)]
    pub struct LostDirectoriesRecord, versions 0..=0, flexible NEVER {
        directories: Vec<DirectoryId> = Vec::new(), 0..;
    }
}

impl RecordKind for LostDirectoriesRecord {
    const KIND: i16 = 16;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.lost_directories.extend(&self.directories);
        Ok(())
    }
}

message! {
    /// No lease of a broker rests on a longer session timeout than this one. It follows the setting:
    /// upwards at once, and downwards when the longer leases have ended.
    #[derive(Copy, Eq)]
    pub struct SessionTimeoutRecord, versions 0..=0, flexible NEVER {
        timeout_ms: i64 = 0, 0..;
    }
}

impl RecordKind for SessionTimeoutRecord {
    const KIND: i16 = 28;
    const SINCE: &[ClusterVersion] = &[ClusterVersion::FIRST];

    fn apply(&self, image: &mut MetadataImage, _: &mut Delta) -> Result<(), ApplyError> {
        image.session_timeout_ms = Some(self.timeout_ms);
        Ok(())
    }
}
