//! Conditions of a broker that an operator should see, but that do not make the cluster unhealthy.
//!
//! DescribeConfigs returns them as the read-only value [`WARNINGS`](crate::overview::WARNINGS), one
//! in each line. The command line and the other brokers request them in this way.

use super::Broker;
use crate::clock;

impl Broker {
    /// One sentence for each condition, without its subject.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let storage = &self.metrics.storage;
        let (items, bytes) = (storage.set_aside_items.value(), storage.set_aside_bytes.value());
        if items > 0 {
            let (noun, dir) =
                (if items == 1 { "item" } else { "items" }, self.config.data_dir.display());
            warnings.push(format!(
                "has set aside {items} {noun} of {bytes} bytes; see `varve storage set-aside {dir}`"
            ));
        }
        if self.metadata.clock().is_wrong(clock::wall(), clock::monotonic_ms()) {
            warnings.push(
                "has paused compaction and expiry, because its clock does not agree with a \
                 majority of the brokers; synchronize the clocks"
                    .to_owned(),
            );
        }
        warnings
    }
}
