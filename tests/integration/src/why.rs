//! `varve why` and `varve doctor` as a user runs them, with the causes that need real listeners. The
//! others are in `tests/cluster/tests/cluster/why.rs`.

use std::path::Path;
use std::process::Command;

use rcgen::{CertificateParams, KeyPair};
use varve_harness::batches::batch_of;
use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::connection::offset_fetch_request;
use varve_harness::peers::run;
use varve_harness::ports::free_addresses;
use varve_harness::process::{BrokerProcess, binary};
use varve_harness::secured::{self, ADMIN, PASSWORD};

/// Returns the exit code and the standard output.
fn varve(brokers: &str, arguments: &str) -> (i32, String) {
    let mut command = Command::new(binary());
    command.args(["--brokers", brokers]).args(arguments.split(' ')).env("VARVE_PASSWORD", PASSWORD);
    let output = run(&mut command, b"", PATIENCE);
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[track_caller]
fn check(brokers: &str, arguments: &str, first_line: &str) -> String {
    let (code, text) = varve(brokers, arguments);
    assert!(code == 10 && text.lines().next().unwrap().contains(first_line), "{code}: {text}");
    text
}

#[test]
fn a_healthy_cluster_has_no_cause() {
    let cluster = crate::cluster::start("orders", 3, &[]);
    for question in ["why partition orders/0", "why slow"] {
        wait_for(question, PATIENCE, || {
            let (code, text) = varve(&cluster.bootstrap(), question);
            (code == 0 && text.starts_with("No cause found")).then_some(())
        });
    }
    assert_eq!(varve(&cluster.bootstrap(), "why partition orders/1").0, 1);
}

#[test]
fn a_denial() {
    let folder = tempfile::tempdir().unwrap();
    let broker = secured::start(folder.path(), &[]);
    let mut admin = secured::log_in(&broker, ADMIN);
    admin.create_topic("orders", 1, &[]).unwrap();
    secured::set_password(&mut admin, "ann");
    let mut ann = secured::log_in(&broker, "ann");
    assert_ne!(ann.produce("orders", 0, batch_of("x")).unwrap().error_code, 0);
    ann.call(7, &offset_fetch_request("billing", "orders", 1)).unwrap();
    let address = broker.address().to_string();
    check(
        &address,
        "--user admin why group billing",
        "User:ann is denied Describe on Group:billing",
    );
    let text = check(
        &address,
        "--user admin why partition orders/0",
        "User:ann is denied Write on Topic:orders",
    );
    let next = text.lines().last().unwrap().trim().strip_prefix("varve ").unwrap();
    assert_eq!(varve(&address, &format!("--user admin {next}")).0, 10, "{next}");
    let (code, text) = varve(&address, "--user ann why slow");
    assert!(code == 1 && text.contains("Not checked"), "{code}: {text}");
}

#[test]
fn an_expired_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let (cert, key_file) = (folder.path().join("cert.pem"), folder.path().join("key.pem"));
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    std::fs::write(&cert, params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&key_file, key.serialize_pem()).unwrap();
    let quoted = |path: &Path| format!("{path:?}");
    let broker = BrokerProcess::temporary(&[
        ("listeners.kafka.tls.cert", &quoted(&cert)),
        ("listeners.kafka.tls.key", &quoted(&key_file)),
        ("listeners.kafka.tls.plaintext", "true"),
    ]);
    check(&broker.address().to_string(), "why slow", "has the expired certificate");
    let over_tls = format!("why slow --ca {}", cert.display());
    check(
        &format!("tls://{}", broker.address()),
        &over_tls,
        "the broker has an expired certificate",
    );
}

#[test]
fn the_doctor_finds_an_unreachable_address() {
    let mut cluster = Cluster::temporary(3, &[]);
    let nowhere = free_addresses(1)[0];
    let id = cluster.controller() % 3 + 1;
    cluster.broker(id).set("listeners.kafka.advertised", &format!("\"{nowhere}\""));
    cluster.broker(id).terminate();
    cluster.broker(id).restart();
    check(&cluster.bootstrap(), "doctor", &format!("broker {id} advertises {nowhere}"));
}

#[test]
fn the_doctor_finds_a_low_limit_and_a_single_replica() {
    let broker = BrokerProcess::temporary(&[("limits.partitions_max", "10")]);
    broker.connect().create_topic("orders", 9, &[]).unwrap();
    let text = check(&broker.address().to_string(), "doctor", "Risk:");
    assert!(
        text.contains("close to its limit of partitions") && text.contains("only one replica"),
        "{text}"
    );
}
