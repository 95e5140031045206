//! Sends the requests in their order, on the same number of connections as in the recording.

use std::collections::HashMap;
use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use varve_harness::clock::wait_for;
use varve_harness::connection::{Connection, read_frame};
use varve_protocol::messages::DescribeGroupsRequest;
use varve_protocol::records::{BatchBuilder, Compression, NewRecord, patch_base_offset_and_epoch};
use varve_protocol::vocabulary::{LeaderEpoch, Offset};

use super::corpus::{Recorded, Row, frames};
use super::facts::{Outcome, facts, fetched_batches};
use super::translate::Translation;

/// How long a response may take.
const RESPONSE_LIMIT: Duration = Duration::from_secs(10);
/// After this time, a missing response counts as none. The recording waited equally long.
const SILENCE: Duration = Duration::from_millis(1_500);

/// The rows are in the order of their responses. One request was sent earlier: a JoinGroup whose
/// response came only after another member had left. The values are its case, its index, and the
/// index of the request after which it was sent.
const SENT_EARLY: &[(u64, usize, usize)] = &[(240, 5, 0)];
/// The case whose request is written in pieces of this many bytes.
const WRITTEN_IN_PIECES: (u64, usize) = (66, 7);

/// Before this case, the recorder used a separate client to produce the records that the response
/// contains.
const FILLED_BEFORE: (u64, &str) = (259, "odd-b");

/// Kafka stores the two records of this case, but varve rejects them. The replay produces two
/// others instead, so that later offsets can be compared.
const REPLACED_AFTER: (u64, &str) = (172, "odd-a");

/// A replay in progress.
pub(super) struct Replay<'a> {
    address: SocketAddr,
    rows: &'a [Row],
    /// `None` after the broker has closed the connection.
    connections: HashMap<u64, Option<TcpStream>>,
    translation: Translation,
}

impl<'a> Replay<'a> {
    pub(super) fn new(address: SocketAddr, rows: &'a [Row]) -> Self {
        let translation = Translation::default();
        Self { address, rows, connections: HashMap::new(), translation }
    }

    /// Replays one row. Returns the results of Kafka and of this broker.
    pub(super) fn step(&mut self, index: usize) -> (Outcome, Outcome) {
        let row = &self.rows[index];
        if (row.case, row.step) == (FILLED_BEFORE.0, 0) {
            self.fill(row);
        }
        let early =
            |row: &Row| SENT_EARLY.iter().find(|early| (early.0, early.1) == (row.case, row.step));
        if early(row).is_none() {
            self.send(row);
        }
        let outcomes = self.receive(row);
        if row.case == REPLACED_AFTER.0 {
            self.produce_two(REPLACED_AFTER.1);
        }
        for early in SENT_EARLY.iter().filter(|early| (early.0, early.2) == (row.case, row.step)) {
            self.send(&self.rows[index + early.1 - early.2]);
            self.wait_for_rebalance();
        }
        outcomes
    }

    /// The early JoinGroup uses another connection than the following requests, so the replay must
    /// wait for it.
    fn wait_for_rebalance(&self) {
        let mut connection = Connection::open(self.address).expect("the broker takes connections");
        let ask = DescribeGroupsRequest { groups: vec!["odd-g".to_owned()], ..Default::default() };
        wait_for("the rebalance of the join", RESPONSE_LIMIT, || {
            let response = connection.call(5, &ask).expect("a response");
            (response.groups[0].group_state == "PreparingRebalance").then_some(())
        });
    }

    /// Produces the batches that Kafka returned for this fetch.
    fn fill(&self, row: &Row) {
        let Recorded::Frames(bytes) = &row.response else { panic!("the fetch has a response") };
        let mut connection = Connection::open(self.address).expect("the broker takes connections");
        for batch in fetched_batches(&row.request, bytes) {
            let mut batch = batch.bytes().to_vec();
            patch_base_offset_and_epoch(&mut batch, Offset(0), LeaderEpoch(-1)).unwrap();
            let response = connection.produce(FILLED_BEFORE.1, 0, batch.into()).unwrap();
            assert_eq!(response.error_code, 0);
        }
    }

    fn produce_two(&self, topic: &str) {
        let mut connection = Connection::open(self.address).expect("the broker takes connections");
        let mut batch = BatchBuilder::new(Compression::None);
        for _ in 0..2 {
            batch.push(NewRecord { value: Some(b"x"), ..NewRecord::default() }).unwrap();
        }
        let response = connection.produce(topic, 0, batch.build().unwrap()).unwrap();
        assert_eq!(response.error_code, 0);
    }

    fn send(&mut self, row: &Row) {
        let bytes = self.translation.apply(&row.request);
        let address = self.address;
        let slot = self.connections.entry(row.connection).or_insert_with(|| {
            let stream = TcpStream::connect_timeout(&address, RESPONSE_LIMIT);
            Some(stream.expect("the broker takes connections"))
        });
        let Some(stream) = slot else { return };
        stream.set_nodelay(true).expect("an open socket");
        stream.set_write_timeout(Some(RESPONSE_LIMIT)).expect("an open socket");
        let piece_bytes =
            if row.case == WRITTEN_IN_PIECES.0 { WRITTEN_IN_PIECES.1 } else { bytes.len().max(1) };
        for piece in bytes.chunks(piece_bytes) {
            if stream.write_all(piece).is_err() {
                *slot = None;
                return;
            }
        }
    }

    fn receive(&mut self, row: &Row) -> (Outcome, Outcome) {
        let requests = frames(&row.request).unwrap_or_default();
        let recorded = match &row.response {
            Recorded::Frames(bytes) => frames(bytes).expect("Kafka's responses are frames"),
            Recorded::Closed => {
                return (
                    Outcome::Closed,
                    self.receive_one(row, requests.first(), None, RESPONSE_LIMIT),
                );
            }
            Recorded::Silence => {
                return (Outcome::Silence, self.receive_one(row, requests.first(), None, SILENCE));
            }
        };
        let mut expected = Vec::new();
        for (index, frame) in recorded.iter().enumerate() {
            let request = &requests[index];
            expected.push(facts(request, frame));
        }
        let mut found = Vec::new();
        for (index, frame) in recorded.iter().enumerate() {
            found.push(self.receive_one(row, requests.get(index), Some(frame), RESPONSE_LIMIT));
        }
        (Outcome::Several(expected), Outcome::Several(found))
    }

    fn receive_one(
        &mut self,
        row: &Row,
        request: Option<&Bytes>,
        recorded: Option<&Bytes>,
        limit: Duration,
    ) -> Outcome {
        let slot = self.connections.get_mut(&row.connection).expect("the request was sent");
        let Some(stream) = slot else { return Outcome::Closed };
        stream.set_read_timeout(Some(limit)).expect("an open socket");
        match read_frame(stream).map_err(|error| error.kind()) {
            Ok(frame) => {
                let Some(request) = request else {
                    return Outcome::Unreadable("a response".into());
                };
                if let Some(recorded) = recorded {
                    self.translation.learn(request, recorded, &frame);
                }
                facts(request, &frame)
            }
            Err(ErrorKind::WouldBlock | ErrorKind::TimedOut) => Outcome::Silence,
            Err(_) => {
                *slot = None;
                Outcome::Closed
            }
        }
    }
}
