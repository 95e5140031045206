//! Applications that use the client crate: a producer, and a group of consumers. Their tasks and the
//! taps on their connections send reports, which the `World` checks before its next step.

mod consumers;
mod producer;
mod reports;
mod tap;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_client::{Consumer, ProduceError, Producer, RecordMetadata};
use varve_client::{ConsumerRecord, Events};
use varve_protocol::wire::{Message, Reader, RequestHeader};
use varve_test::invariants::Sent;

use crate::profile::Profile;

#[derive(Debug)]
pub(crate) enum ApplicationEvent {
    Produce,
    /// The consumer with this index takes records.
    Consume(usize),
}

#[derive(Debug)]
enum Report {
    ProducerBuilt(Producer),
    ConsumerBuilt(usize, Box<Consumer>),
    Delivered {
        record: u64,
        result: Result<RecordMetadata, ProduceError>,
        took: Duration,
    },
    Request(Bytes),
    /// A machine has sent the response to a Produce request.
    Produced {
        machine: usize,
        request: Bytes,
        response: Bytes,
    },
}

/// What the tasks and taps share with the `World`.
#[derive(Debug, Default)]
struct Inbox {
    reports: VecDeque<Report>,
    has_faults: bool,
    delays_retries: bool,
}

#[derive(Debug)]
pub(crate) struct Applications {
    /// Guards the inbox; held for one report.
    inbox: Arc<Mutex<Inbox>>,
    has_begun: bool,
    producer: Option<Producer>,
    delivery_timeout: Duration,
    next_record: u64,
    /// The records without a result, and when they were created.
    open: BTreeMap<u64, u64>,
    /// By partition: the creation time of the latest acknowledged record.
    acknowledged_made_us: Vec<Option<u64>>,
    /// By producer epoch, sequence and CRC: the batches, with the time of their first attempt.
    sent: BTreeMap<(i16, i32, u32), Sent>,
    members: Vec<Member>,
}

#[derive(Debug, Default)]
struct Member {
    consumer: Option<(Consumer, Events)>,
    is_building: bool,
    /// The consumer has stopped at a corrupt batch. The application restarts it after the faults.
    is_stalled: bool,
    /// Records that were returned but are not processed yet.
    open: Vec<ConsumerRecord>,
}

impl Member {
    fn on_built(&mut self, consumer: Consumer) {
        let events = consumer.events();
        *self = Self { consumer: Some((consumer, events)), ..Self::default() };
    }
}

impl Applications {
    pub(crate) fn new(profile: &Profile) -> Self {
        let member_count = if profile.groups > 0 { profile.members } else { 0 };
        let delays_retries = profile.delays_retries;
        let inbox = Inbox { has_faults: true, delays_retries, ..Inbox::default() };
        Self {
            inbox: Arc::new(Mutex::new(inbox)),
            has_begun: false,
            producer: None,
            delivery_timeout: Duration::ZERO,
            next_record: 0,
            open: BTreeMap::new(),
            acknowledged_made_us: vec![None; profile.partitions.unsigned_abs() as usize],
            sent: BTreeMap::new(),
            members: (0..member_count).map(|_| Member::default()).collect(),
        }
    }

    /// The taps no longer disturb connections.
    pub(crate) fn end_faults(&self) {
        self.inbox.lock().has_faults = false;
    }

    /// Returns a partition in which no record that was created after `since_us` is acknowledged.
    pub(crate) fn why_not_converged(&self, since_us: u64) -> Option<String> {
        let is_late = |made_us: &Option<u64>| made_us.is_none_or(|made_us| made_us < since_us);
        let late = self.acknowledged_made_us.iter().position(is_late)?;
        Some(format!("the crate's producer has no new record acknowledged in partition {late}"))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_empty()
    }
}

/// Returns a request and its version.
fn decode_request<R: Message>(frame: Bytes) -> (R, i16) {
    let mut reader = Reader::new(frame);
    let version = RequestHeader::decode(&mut reader).expect("a request has a header").api_version;
    (Message::decode(&mut reader, version).expect("the client sends valid requests"), version)
}
