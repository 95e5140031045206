//! A consumer that reads slowly but steadily receives everything, over every transport. The broker
//! must not close its connection after `limits.request_transfer_ms` while it makes progress.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use varve_harness::batches::batch_of;
use varve_harness::certificates::Certificates;
use varve_harness::clock::{now, sleep};
use varve_harness::connection::{FETCH_VERSION, fetch_request};
use varve_harness::process::BrokerProcess;
use varve_protocol::messages::FetchRequest;
use varve_protocol::wire::{ApiKey, RequestHeader, encode_request};

const TOPIC: &str = "slow";
const TRANSFER: Duration = Duration::from_secs(2);
const BATCHES: usize = 40;
const BATCH_BYTES: usize = 1_000_000;
/// The size of one read, and the pause between two reads. The whole response takes three times
/// `TRANSFER`.
const PIECE_BYTES: usize = 400_000;
const PAUSE: Duration = Duration::from_millis(60);

fn start(folder: &Path, certificates: &Certificates) -> BrokerProcess {
    let mut settings = certificates.settings();
    settings.push(("listeners.kafka.tls.plaintext".to_owned(), "true".to_owned()));
    let transfer = TRANSFER.as_millis().to_string();
    settings.push(("limits.request_transfer_ms".to_owned(), transfer));
    let settings: Vec<(&str, &str)> =
        settings.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    let broker = BrokerProcess::start(folder, &settings);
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
    let header = RequestHeader {
        api_key: ApiKey::Fetch.code(),
        api_version: FETCH_VERSION,
        correlation_id: 1,
        client_id: None,
    };
    let frame = encode_request::<FetchRequest>(&header, &request).unwrap().to_bytes().unwrap();
    stream.write_all(&frame).unwrap();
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

    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificates.ca()).unwrap()).unwrap();
    #[expect(deprecated, reason = "the broker uses ring too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = "localhost".try_into().unwrap();
    let tls = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
    check(rustls::StreamOwned::new(tls, TcpStream::connect(broker.address()).unwrap()));
}
