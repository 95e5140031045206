//! What each kind of metadata record defines.

use varve_protocol::codec::Message;
use varve_protocol::release::ClusterVersion;

use crate::delta::Delta;
use crate::image::{ApplyError, MetadataImage};

/// A kind of metadata record. `FORMAT.md` describes the body of each.
pub(crate) trait RecordKind: Message {
    /// Identifies the kind on disk. The number of a removed kind is never used again.
    const KIND: i16;
    /// For each version of the record, from 0, the cluster version that introduces it. The
    /// controller must not plan a field before the cluster version has it.
    const SINCE: &[ClusterVersion];

    /// Changes the image, and notes in `delta` what has changed. Must not depend on anything else:
    /// all brokers must get the same image.
    ///
    /// # Errors
    /// [`ApplyError`] when the record contradicts the image, which stays as it was.
    fn apply(&self, image: &mut MetadataImage, delta: &mut Delta) -> Result<(), ApplyError>;
}
