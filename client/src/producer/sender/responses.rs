//! The requests in flight. The sender itself waits for their responses: a task for each request would cost another
//! hand-over.

use super::event::Event;
use crate::producer::schedule::BrokerLane;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::task::Poll;

type Response = Pin<Box<dyn Future<Output = Event> + Send>>;

#[derive(Default)]
pub(super) struct Responses {
    /// Oldest first. Brokers respond in this order, so only the first of each lane is polled.
    lanes: BTreeMap<BrokerLane, VecDeque<Response>>,
}

impl Responses {
    pub(super) fn push(
        &mut self,
        lane: BrokerLane,
        response: impl Future<Output = Event> + Send + 'static,
    ) {
        self.lanes.entry(lane).or_default().push_back(Box::pin(response));
    }

    /// Waits until a request has ended. Returns all that have. Cancel-safe.
    pub(super) async fn ended(&mut self) -> Vec<Event> {
        std::future::poll_fn(|context| {
            let mut ended = Vec::new();
            for lane in self.lanes.values_mut() {
                while let Some(first) = lane.front_mut() {
                    let Poll::Ready(event) = first.as_mut().poll(context) else { break };
                    ended.push(event);
                    lane.pop_front();
                }
            }
            if ended.is_empty() { Poll::Pending } else { Poll::Ready(ended) }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn requests_of_one_lane_end_in_their_order() {
        let lane = |broker| BrokerLane { broker, lane: 0 };
        let mut responses = Responses::default();
        let mut push = |broker: i32, event: Event| {
            let (respond, response) = oneshot::channel::<()>();
            responses.push(lane(broker), async move {
                response.await.unwrap();
                event
            });
            respond
        };
        let first = push(1, Event::Refreshed(Ok(())));
        let second = push(1, Event::PartitionsAdded);
        let other = push(2, Event::PartitionsAdded);
        second.send(()).unwrap();
        other.send(()).unwrap();
        assert!(matches!(responses.ended().await[..], [Event::PartitionsAdded]), "the other lane");
        first.send(()).unwrap();
        let ended = responses.ended().await;
        assert!(matches!(ended[..], [Event::Refreshed(_), Event::PartitionsAdded]));
    }
}
