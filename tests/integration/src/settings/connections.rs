//! Observations of client connections: their number, their requests, and their fetch sessions.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use varve_harness::connection::{Connection, FETCH_VERSION, fetch_request, produce_request};
use varve_protocol::records::Batches;

use super::listeners::plain_client;
use super::trial::{
    PATIENCE, QUIET, Trial, describe, filled_topic, limit_for, sized, topic, within, word,
};

/// Waits on a connection without sending more data, and returns what happens to it.
pub(super) fn fate(trial: &Trial<'_>, stream: &mut TcpStream) -> String {
    stream.set_read_timeout(Some(limit_for(trial, "closed", QUIET))).unwrap();
    let read = stream.read(&mut [0; 64]);
    let is_open = read
        .is_err_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut));
    word(is_open, "open", "closed")
}

/// Sends the start of a request on a new connection, and returns what happens to the connection.
fn fate_after(trial: &Trial<'_>, sent: &[u8]) -> String {
    let mut connection = trial.broker.connect();
    let stream = connection.stream();
    stream.write_all(sent).unwrap();
    fate(trial, stream)
}

pub(super) fn large_request(trial: &Trial<'_>) -> String {
    fate_after(trial, &(2_i32 << 20).to_be_bytes())
}

pub(super) fn half_request(trial: &Trial<'_>) -> String {
    fate_after(trial, &[0, 0, 1, 0, 0])
}

pub(super) fn idle_connection(trial: &Trial<'_>) -> String {
    fate_after(trial, &[])
}

pub(super) fn third_connection(trial: &Trial<'_>) -> String {
    let _held = [trial.broker.connect(), trial.broker.connect()];
    plain_client(trial)
}

/// Whether the second request of a connection is processed while the first one waits.
pub(super) fn second_request(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    let empty = format!("{}-empty", trial.name);
    connection.create_topic(&empty, 1, &[]).unwrap();
    connection.send(FETCH_VERSION, &fetch_request(&empty, &[(0, 0)], 5_000)).unwrap();
    connection.send(9, &produce_request(&trial.name, 0, sized(10))).unwrap();
    is_appended_before_the_response(trial, &mut connection)
}

/// Whether the broker appends a record of this connection before it responds to an earlier request.
pub(super) fn is_appended_before_the_response(
    trial: &Trial<'_>,
    connection: &mut Connection,
) -> String {
    let mut other = trial.broker.connect();
    let is_there = || other.offset_at(&trial.name, 0, -1).unwrap() == 1;
    assert!(within(PATIENCE, is_there), "the record is never appended");
    let stream = connection.stream();
    stream.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    word(stream.peek(&mut [0]).is_ok(), "later", "at once")
}

/// Returns what happens to a waiting request when the broker shuts down.
pub(super) fn request_at_the_end(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    connection.send(FETCH_VERSION, &fetch_request(&trial.name, &[(0, 0)], 2_000)).unwrap();
    // When the broker responds on another connection, it has read the request.
    describe(trial);
    trial.broker.signal_terminate();
    word(connection.receive_frame().is_ok(), "responded", "cut")
}

/// The number of batches in one response, out of four with 100 KB each.
pub(super) fn fetched_batches(trial: &Trial<'_>) -> String {
    let mut connection = filled_topic(trial, 4, 100_000);
    let (_, _, bytes) = connection.fetch(&trial.name, 0, 0, 1_000).unwrap();
    Batches::new(bytes).filter(Result::is_ok).count().to_string()
}

pub(super) fn fetch_session(trial: &Trial<'_>) -> String {
    let mut connection = topic(trial);
    let mut request = fetch_request(&trial.name, &[(0, 0)], 0);
    request.session_epoch = 0;
    let session = connection.call(FETCH_VERSION, &request).unwrap().session_id;
    word(session != 0, "given", "none")
}
