//! Gets another producer ID for an idempotent producer whose epochs are used up, or whose topic has
//! a new ID.

use super::Sender;
use super::event::Event;
use crate::clock;
use crate::error::{ConnectError, ProduceError};
use crate::producer::batch::ProducerIdAndEpoch;
use crate::producer::identity::init_producer_id;
use crate::spawn::spawn;
use std::sync::Arc;
use varve_protocol::error_code::ErrorCode;

impl Sender {
    pub(super) fn identify(&mut self) {
        if std::mem::replace(&mut self.is_identifying, true) {
            return;
        }
        let cluster = Arc::clone(&self.shared.cluster);
        let events = self.events.clone();
        let deadline = clock::now() + self.shared.cluster.config().api_timeout;
        spawn(async move {
            let result = init_producer_id(&cluster, deadline).await;
            let _ = events.send(Event::Identified(result)).await;
        });
    }

    pub(super) fn on_identified(&mut self, result: Result<ProducerIdAndEpoch, ConnectError>) {
        self.is_identifying = false;
        let mut accumulator = self.shared.accumulator.lock();
        match result {
            Ok(identity) => accumulator.set_identity(identity),
            Err(error) if error.is_retriable() => {
                tracing::warn!(%error, "failed to get a producer id, retrying");
            }
            Err(error) => {
                let code = error.code().unwrap_or(ErrorCode::UnknownServerError);
                let context = Box::default();
                let fenced = ProduceError::Fenced { code, possibly_written: false, context };
                let released = accumulator.fail_all(fenced);
                drop(accumulator);
                self.shared.memory.give_back(released);
            }
        }
    }
}
