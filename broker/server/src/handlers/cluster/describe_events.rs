//! DescribeEvents (varve's own API): returns the latest changes of the metadata.

use std::sync::Arc;

use varve_metadata::events::Event;
use varve_protocol::messages::describe_events::DescribedEvent;
use varve_protocol::messages::{DescribeEventsRequest, DescribeEventsResponse};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for DescribeEventsRequest {
    /// A broker that has just started may have received a snapshot instead of the entries.
    const HANDLED_BY: HandledBy = HandledBy::ControllerIfKnown;

    async fn handle(self, broker: &Arc<Broker>, _: &RequestContext) -> Self::Response {
        let is_wanted = |event: &Event| {
            event.time.0 >= self.since_ms
                && self.topic.as_ref().is_none_or(|topic| event.subject.concerns(topic))
        };
        let count_max = usize::try_from(self.count_max).unwrap_or(0);
        let events = broker.metadata.events().latest(count_max, is_wanted).into_iter();
        let events = events.map(|event| DescribedEvent {
            time_ms: event.time.0,
            kind: event.kind.name().to_owned(),
            subject: event.subject,
            transition: event.transition,
            change: event.change,
            reason: event.reason,
        });
        DescribeEventsResponse { events: events.collect(), ..DescribeEventsResponse::default() }
    }
}
