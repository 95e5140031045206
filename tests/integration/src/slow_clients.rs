//! A consumer that reads slowly but steadily receives everything, over every transport. The broker
//! must not close its connection after `limits.request_transfer_ms` while it makes progress.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use varve_harness::batches::batch_of;
use varve_harness::certificates::Certificates;
use varve_harness::clock::{now, sleep};
use varve_harness::connection::{FETCH_VERSION, fetch_request, request_frame};
use varve_harness::process::BrokerProcess;

use crate::transports::{PLAINTEXT, tls_session};

const TOPIC: &str = "slow";
const TRANSFER: Duration = Duration::from_secs(2);
const BATCHES: usize = 40;
const BATCH_BYTES: usize = 1_000_000;
/// The size of one read, and the pause between two reads. The whole response takes three times
/// `TRANSFER`.
const PIECE_BYTES: usize = 400_000;
const PAUSE: Duration = Duration::from_millis(60);

fn start(folder: &Path, certificates: &Certificates) -> BrokerProcess {
    let transfer = TRANSFER.as_millis().to_string();
    let broker =
        certificates.start_broker(folder, &[PLAINTEXT, ("limits.request_transfer_ms", &transfer)]);
    let mut connection = broker.connect();
    connection.create_topic(TOPIC, 1, &[]).unwrap();
    let batch = batch_of(vec![b'x'; BATCH_BYTES]);
    for _ in 0..BATCHES {
        assert_eq!(connection.produce(TOPIC, 0, batch.clone()).unwrap().error_code, 0);
    }
    broker
}

/// Fetches everything and reads it slowly.
#[track_caller]
fn check(mut stream: impl Read + Write) {
    let mut request = fetch_request(TOPIC, &[(0, 0)], 100);
    request.max_bytes = i32::MAX;
    request.topics[0].partitions[0].partition_max_bytes = i32::MAX;
    stream.write_all(&request_frame(FETCH_VERSION, 1, &request).unwrap()).unwrap();
    let mut size = [0; 4];
    stream.read_exact(&mut size).unwrap();
    let mut left = usize::try_from(i32::from_be_bytes(size)).unwrap();
    assert!(left > BATCHES * BATCH_BYTES, "{left}");
    let began = now();
    let mut piece = vec![0; PIECE_BYTES];
    while left > 0 {
        let count = left.min(PIECE_BYTES);
        stream.read_exact(&mut piece[..count]).unwrap();
        left -= count;
        sleep(PAUSE);
    }
    assert!(now() - began > 2 * TRANSFER, "it was not slow");
}

#[test]
fn a_consumer_that_reads_slowly_gets_everything() {
    let folder = tempfile::tempdir().unwrap();
    let certificates = Certificates::make(&folder.path().join("certs"));
    let broker = start(folder.path(), &certificates);
    check(TcpStream::connect(broker.address()).unwrap());

    let tls = tls_session(&certificates);
    check(rustls::StreamOwned::new(tls, TcpStream::connect(broker.address()).unwrap()));
}
