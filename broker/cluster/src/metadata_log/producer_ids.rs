//! Hands out producer ids on this broker.
//!
//! The ids come from blocks that the controller allocates. A block is durable in the metadata log
//! before its first id is handed out, so no id is handed out twice, even after a crash.

use tokio::sync::Mutex;
use varve_controller::ChangeError;
use varve_controller::plan::ProducerIdBlock;
use varve_protocol::vocabulary::ProducerId;

use super::handle::MetadataHandle;

/// The producer ids that this broker may hand out.
#[derive(Debug, Default)]
pub struct ProducerIds {
    /// The unused part of the current block. Locked while a new block is requested, because
    /// concurrent callers need an id of that block too.
    block: Mutex<Option<ProducerIdBlock>>,
}

impl ProducerIds {
    /// The next id. Requests a new block from the controller if the current one is used up.
    pub async fn next(&self, metadata: &MetadataHandle) -> Result<ProducerId, ChangeError> {
        let mut block = self.block.lock().await;
        let mut rest = match *block {
            Some(rest) if rest.start < rest.end => rest,
            _ => metadata.allocate_producer_ids().await?,
        };
        let id = rest.start;
        rest.start = ProducerId(id.0 + 1);
        *block = Some(rest);
        Ok(id)
    }
}
