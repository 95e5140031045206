//! Observations of client connections: their number, their requests, and their fetch sessions.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use varve_harness::connection::{
    FETCH_VERSION, fetch_request, metadata_request, produce_request, request_frame,
};
use varve_protocol::records::Batches;

use super::listeners::plain_client;
use super::trial::{QUIET, Trial, describe, filled_topic, limit_for, sized, topic, word};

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
    // A connection counts from its first request.
    let _held = [(); 2].map(|()| {
        let mut connection = trial.broker.connect();
        connection.call(12, &metadata_request("unknown")).unwrap();
        connection
    });
    plain_client(trial)
}

/// Whether requests of one connection share syncs, or each one waits for the response before it.
pub(super) fn many_requests(trial: &Trial<'_>) -> String {
    const COUNT: usize = 20;
    let mut connection = topic(trial);
    let syncs = || trial.broker.metric("varve_fsync_duration_seconds_count");
    let before = syncs();
    let frame = request_frame(9, 1, &produce_request(&trial.name, 0, sized(1_200))).unwrap();
    connection.stream().write_all(&frame.repeat(COUNT)).unwrap();
    (0..COUNT).for_each(|_| drop(connection.receive_frame().unwrap()));
    word(syncs() - before < COUNT as u64, "together", "one by one")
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
