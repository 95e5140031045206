//! Brokers that communicate over TCP, TLS and QUIC. Records are replicated, the closed connections
//! of a killed leader are detected, and a broker with a wrong certificate is rejected with a
//! message that names it.

use std::time::Duration;

use varve_harness::certificates::Certificates;
use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE, PeerTransport};

use super::{compare_replicas, create, produce};

const TOPIC: &str = "replicated";
const CONFIGS: [(&str, &str); 1] = [("min.insync.replicas", "2")];
/// Less than the idle timeout of QUIC, which would also reveal an exit.
const DETECTION_MAX: Duration = Duration::from_millis(2_500);

/// Whether a broker has detected the exit of this one from its closed connections. Unlike the
/// fencing that follows, this needs no election and no sync.
fn is_exit_detected(cluster: &Cluster, id: i32) -> bool {
    let parts = ["broker process has exited", &format!(r#""broker":"{id}""#)];
    cluster.brokers().iter().any(|broker| {
        let log = std::fs::read_to_string(broker.folder().join("broker.log")).unwrap();
        log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
    })
}

fn check(transport: PeerTransport) {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with_transport(transport, folder.path(), 3, &[]);
    create(&cluster, TOPIC, 3, &CONFIGS);
    let mut number = 0;
    let mut write = |cluster: &Cluster, excluded: Option<i32>| {
        produce(cluster, TOPIC, excluded, number);
        number += 1;
    };
    for _ in 0..10 {
        write(&cluster, None);
    }
    let leader = cluster.leader(TOPIC, 0);
    cluster.broker(leader).kill();
    wait_for("the detection of the exit", DETECTION_MAX, || {
        is_exit_detected(&cluster, leader).then_some(())
    });
    write(&cluster, Some(leader));
    cluster.broker(leader).restart();
    cluster.wait_for_isr(TOPIC, 0, 3);
    write(&cluster, None);
    // A record that was sent twice is in the log twice.
    let batches = compare_replicas(cluster, TOPIC, i64::try_from(number).unwrap());
    assert!(batches >= number, "{number} records in {batches} batches");
}

#[test]
fn brokers_talk_over_tcp() {
    check(PeerTransport::Tcp);
}

#[test]
fn brokers_talk_over_tls() {
    check(PeerTransport::Tls);
}

#[test]
fn brokers_talk_over_quic() {
    check(PeerTransport::Quic);
}

/// Starts a fourth broker with this certificate, and returns the last lines of its log.
fn rejected(
    cluster: &Cluster,
    certificates: &Certificates,
    certificate: &str,
    quic: bool,
) -> String {
    let mut settings = certificates.peer_settings_of(certificate);
    settings.push(("listeners.internal.quic".to_owned(), quic.to_string()));
    let settings: Vec<_> =
        settings.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    cluster.begin_join_without_certificate(4, "stranger", &settings).wait_rejected()
}

fn check_strangers(transport: PeerTransport) {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start_with_transport(transport, folder.path(), 3, &[]);
    let ours = cluster.certificates().unwrap().clone();
    let others = Certificates::make(&folder.path().join("others"));
    let quic = transport == PeerTransport::Quic;
    // The broker itself rejects a certificate that no other broker would accept, before it
    // connects.
    let lacks = "does not have the name broker-4.varve.internal";
    for (certificate, parts) in [
        ("client", &[lacks][..]),
        ("broker", &[lacks]),
        ("broker-3", &[lacks]),
        ("nobody", &["failed to read the file of listeners.internal.tls.cert below"]),
    ] {
        let message = rejected(&cluster, &ours, certificate, quic);
        assert!(parts.iter().all(|part| message.contains(part)), "{message}");
    }
    // A broker with the certificate of another CA does not trust the others, and they do not trust
    // it.
    let message = rejected(&cluster, &others, "broker-4", quic);
    assert!(message.contains("TLS certificate verification with broker"), "{message}");
    // If a broker connects without TLS, the others close the connection and log one line.
    let stranger = cluster.begin_join_without_certificate(4, "plain", &[]);
    wait_for("a line about who speaks without TLS", PATIENCE, || {
        let message = cluster.brokers().iter().map(|broker| broker.log_tail()).collect::<String>();
        message.contains("the broker does not use TLS, which this port requires").then_some(())
    });
    drop(stranger);
    // A broker with a correct certificate is accepted.
    assert_eq!(cluster.join(&[]), 4);
    for id in 1..=4 {
        cluster.broker(id).assert_running();
    }
}

#[test]
fn unknown_peers_are_rejected_over_tls() {
    check_strangers(PeerTransport::Tls);
}

#[test]
fn unknown_peers_are_rejected_over_quic() {
    check_strangers(PeerTransport::Quic);
}
