//! Raises the cluster version (KIP-778).

use varve_metadata::MetadataImage;
use varve_metadata::record::{ClusterVersionRecord, MetadataRecord};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::BrokerId;
use varve_sabotage::{self as sabotage, Sabotage};

/// Why the cluster version cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    #[error("the cluster version is {0}, and cannot be lowered")]
    Downgrade(ClusterVersion),
    #[error(
        "broker {broker} has release {release}, which supports cluster versions only up to \
         {newest}; upgrade it first, or remove it if it is gone for good"
    )]
    OldRelease { broker: BrokerId, release: String, newest: ClusterVersion },
    #[error(
        "broker {0} is down, and may come back with an older release; start it first, or remove \
         it from the cluster"
    )]
    Down(BrokerId),
}

/// Plans a change of the cluster version. There is nothing to do for the current one.
///
/// # Errors
/// [`UpgradeError`] unless all brokers are running a release that supports it.
pub fn plan_upgrade(
    image: &MetadataImage,
    version: ClusterVersion,
) -> Result<Vec<MetadataRecord>, UpgradeError> {
    let current = image.cluster_version();
    if version < current {
        return Err(UpgradeError::Downgrade(current));
    }
    if version == current {
        return Ok(Vec::new());
    }
    if let Some(old) = image.brokers().find(|broker| broker.newest_version < version)
        && !sabotage::is_on(Sabotage::FinalizeEarly)
    {
        let broker = old.id;
        let release = old.release.clone();
        let newest = old.newest_version;
        return Err(UpgradeError::OldRelease { broker, release, newest });
    }
    match image.brokers().find(|broker| !broker.is_active()) {
        Some(down) => Err(UpgradeError::Down(down.id)),
        None => Ok(vec![ClusterVersionRecord { version }.into()]),
    }
}
