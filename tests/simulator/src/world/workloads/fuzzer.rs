//! Clients that send arbitrary requests: every API in the protocol's table, in every version.
//!
//! A broker must not panic, and must send a valid response or close the connection. The requests
//! change only their own topics, groups and transactions, so all invariants still hold for the other
//! workloads.

mod requests;
mod values;

use std::any::Any;

use varve_protocol::messages::{
    ConsumerGroupHeartbeatResponse, EndTxnResponse, FetchResponse, InitProducerIdResponse,
    JoinGroupResponse,
};

/// The only broker that is put in maintenance.
const MAINTAINED_BROKER: &str = "1";
const MAINTENANCE: &str = "varve.maintenance";

#[derive(Debug, Default)]
pub(crate) struct Fuzzer {
    clients: [ClientState; 4],
    /// The requests without a response.
    pending: Vec<&'static str>,
}

/// What a client has received, so that its next requests can succeed.
#[derive(Clone, Debug, Default)]
struct ClientState {
    member_id: String,
    generation: i32,
    /// The producer ID and the epoch.
    producer: Option<(i64, i16)>,
    session_id: i32,
    session_epoch: i32,
}

impl ClientState {
    fn on_response(&mut self, response: &dyn Any) {
        if let Some(joined) = response.downcast_ref::<JoinGroupResponse>() {
            self.member_id.clone_from(&joined.member_id);
            self.generation = joined.generation_id;
        } else if let Some(beat) = response.downcast_ref::<ConsumerGroupHeartbeatResponse>() {
            self.generation = beat.member_epoch;
        } else if let Some(fetched) = response.downcast_ref::<FetchResponse>() {
            self.session_epoch += i32::from(fetched.session_id == self.session_id);
            if fetched.session_id != self.session_id && fetched.session_id != 0 {
                (self.session_id, self.session_epoch) = (fetched.session_id, 1);
            }
        }
        let started = response.downcast_ref::<InitProducerIdResponse>();
        let ended = response.downcast_ref::<EndTxnResponse>();
        let producer = started.map(|it| (it.producer_id, it.producer_epoch));
        let producer = producer.or(ended.map(|it| (it.producer_id, it.producer_epoch)));
        self.producer = producer.filter(|(id, _)| *id >= 0).or(self.producer);
    }
}
