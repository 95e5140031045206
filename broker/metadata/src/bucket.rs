//! The state of the cluster's bucket. The image and the record have the same fields.

use varve_protocol::codec::{NEVER, message};

message! {
    /// Whether the cluster may write to its bucket.
    #[derive(Eq)]
    pub struct BucketRecord, versions 0..=0, flexible NEVER {
        /// Rises for each backup. A backup with a higher number is ahead of this metadata.
        sequence: u64 = 0, 0..;
        /// The bucket whose newest backup belongs to this cluster; empty if there is none.
        owned_url: String = String::new(), 0..;
        /// Why the cluster must not use the configured bucket; empty if nothing is known.
        problem: String = String::new(), 0..;
    }
}
