//! Reports the frames of a client, and disturbs its Produce requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_protocol::ApiKey;
use varve_test::simulation::{Random, Tap, Verdict};

use super::{Inbox, Report};

#[derive(Debug)]
pub(super) struct ReportingTap {
    machine: usize,
    inbox: Arc<Mutex<Inbox>>,
    random: Random,
    /// The Produce requests without a response, by their correlation IDs.
    pending: BTreeMap<Bytes, Bytes>,
    produce_count: u64,
}

impl ReportingTap {
    pub(super) fn new(machine: usize, inbox: Arc<Mutex<Inbox>>, random: Random) -> Self {
        Self { machine, inbox, random, pending: BTreeMap::new(), produce_count: 0 }
    }
}

impl Tap for ReportingTap {
    fn on_request(&mut self, frame: Bytes) -> Verdict {
        let mut inbox = self.inbox.lock();
        inbox.reports.push_back(Report::Request(frame.clone()));
        if api_of(&frame) != Some(ApiKey::Produce) {
            return Verdict::Pass;
        }
        self.pending.insert(frame.slice(4..8), frame);
        self.produce_count += 1;
        // A new connection begins with retries, and then has batches that are about to expire.
        let is_delayed = inbox.delays_retries && self.produce_count <= 10;
        match self.random.below(if is_delayed { 8 } else { 80 }) {
            0 if inbox.has_faults => Verdict::Hold,
            1 if inbox.has_faults => Verdict::PassAndReset,
            _ => Verdict::Pass,
        }
    }

    fn on_response(&mut self, response: Bytes) -> Verdict {
        if let Some(request) = self.pending.remove(&response[..4]) {
            let report = Report::Produced { machine: self.machine, request, response };
            self.inbox.lock().reports.push_back(report);
        }
        Verdict::Pass
    }
}

pub(super) fn api_of(request: &[u8]) -> Option<ApiKey> {
    ApiKey::from_code(i16::from_be_bytes(*request.first_chunk()?))
}
