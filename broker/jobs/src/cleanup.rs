//! Whether a job may remove data now.

use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::CLEANUP_PAUSED;
use varve_runtime::clock;

#[derive(Clone, Debug)]
pub(crate) struct Cleanup {
    pub(crate) metadata: MetadataHandle,
    /// Whether this broker's metadata was restored from a backup.
    pub(crate) is_paused: bool,
}

impl Cleanup {
    /// Whether neither this broker nor the cluster has paused cleanup, and this broker would have learned of a pause.
    pub(crate) fn is_allowed(&self, image: &MetadataImage) -> bool {
        !self.is_paused
            && !self.metadata.layers(image).broker_boolean(CLEANUP_PAUSED)
            && self.metadata.lease().holds(clock::monotonic())
    }
}
