//! Requests to a controller that is another broker.

use std::fmt::Debug;

use varve_controller::plan::{NewTopic, ProducerIdBlock, TopicError};
use varve_controller::{ChangeError, CreatedTopic};
use varve_partition::shard::HostFuture;
use varve_protocol::history::Actor;

/// Sends this broker's own requests to a controller that is another broker. Each returns once this
/// broker's image contains the change.
pub trait ControllerGateway: Debug + Send + Sync + 'static {
    fn create_topics(
        &self,
        topics: Vec<NewTopic>,
        caused_by: Actor,
    ) -> HostFuture<'_, Result<Vec<Result<CreatedTopic, TopicError>>, ChangeError>>;

    /// Takes the next block of producer ids.
    fn allocate_producer_ids(&self) -> HostFuture<'_, Result<ProducerIdBlock, ChangeError>>;
}
