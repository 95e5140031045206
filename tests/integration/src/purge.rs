//! `varve purge` and `--purge` on real brokers, with a directory as their bucket.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::process::{BrokerProcess, binary};

/// Returns the exit code, and both outputs.
fn varve(broker: &BrokerProcess, arguments: &str, input: &str) -> (i32, String) {
    let mut command = Command::new(binary());
    command
        .args(arguments.split(' '))
        .env_clear()
        .env("VARVE_BROKERS", broker.address().to_string());
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn check(broker: &BrokerProcess, arguments: &str, code: i32, expected: &str) {
    let (found, text) = varve(broker, arguments, "");
    assert!(found == code && text.contains(expected), "{arguments}: {found}, {text}");
}

/// The files below a directory that contain `marker`.
fn copies(directory: &Path, marker: &str) -> Vec<PathBuf> {
    let mut grep = Command::new("grep");
    let output = grep.args(["-rlaF", marker]).arg(directory).output().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().map(PathBuf::from).collect()
}

#[test]
fn no_file_and_no_object_has_purged_records() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("\"file://{}\"", bucket.path().display());
    let broker = BrokerProcess::temporary(&[("remote_storage_url", &url)]);
    let all_copies =
        |marker| [copies(broker.folder(), marker), copies(bucket.path(), marker)].concat();
    let tiered = [("remote.storage.enable", "true"), ("local.retention.ms", "0")];
    let topics = [("deleted", &[][..]), ("trimmed", &[]), ("tiered", &tiered), ("later", &[])];
    for (topic, settings) in topics {
        broker.connect().create_topic(topic, 1, settings).unwrap();
        let lines = format!("secret-of-{topic}\n").repeat(5) + &"public\n".repeat(5);
        assert_eq!(varve(&broker, &format!("produce {topic} -z none"), &lines).0, 0);
    }
    check(&broker, "cluster backup now", 0, "");
    wait_for("local retention", PATIENCE, || {
        let files = copies(broker.folder(), "secret-of-tiered");
        files.iter().all(|path| path.extension().is_none()).then_some(())
    });
    // A write that the death of a broker has interrupted.
    let object = copies(bucket.path(), "secret-of-deleted").remove(0);
    fs::copy(&object, format!("{}#1", object.display())).unwrap();
    assert_eq!(all_copies("secret-of-deleted").len(), 4, "a segment, a journal and two objects");

    check(&broker, "topic delete deleted --purge", 0, "The erasure is complete");
    assert_eq!(all_copies("secret-of-deleted"), Vec::<PathBuf>::new());
    for (topic, marker) in [("trimmed", "secret-of-trimmed"), ("tiered", "secret-of-tiered")] {
        check(
            &broker,
            &format!("topic trim-prefix {topic} -o 5 --purge"),
            0,
            "The erasure is complete",
        );
        assert_eq!(all_copies(marker), Vec::<PathBuf>::new());
        check(
            &broker,
            &format!("consume {topic} -o start -n 5 -f %o%v,"),
            0,
            "5public,6public,7public,8public,9public,",
        );
    }

    check(&broker, "topic delete later", 0, "OK");
    check(&broker, "purge --topic later --dry-run", 0, "can then no longer be undone");
    check(&broker, "purge --all", 2, "--yes");
    assert_eq!(all_copies("secret-of-later").len(), 2, "a segment and an object");
    check(&broker, "purge --topic later --no-wait", 1, " and the bucket.");
    check(&broker, "purge --all", 0, "The erasure is complete");
    assert_eq!(all_copies("secret-of-"), Vec::<PathBuf>::new());
    check(&broker, "purge --topic later --no-wait", 0, "The erasure is complete");
    check(&broker, "purge --topic unknown", 1, "no topic has this name");
    check(&broker, "cluster backup verify", 0, "is intact");
}

#[test]
fn a_broker_that_was_down_erases_its_files_when_it_returns() {
    let mut cluster = Cluster::temporary(3, &[]);
    check(cluster.process(1), "topic create orders -p 1 -r 3", 0, "OK");
    cluster.produce("orders", None, "top-secret");
    cluster.broker(3).kill();
    check(cluster.process(1), "topic delete orders", 0, "OK");
    wait_for("the erasure on the running brokers", PATIENCE, || {
        let (code, text) = varve(cluster.process(1), "purge 1 --no-wait", "");
        assert_eq!(code, 1, "{text}");
        text.contains("Waiting for broker 3.").then_some(())
    });
    check(cluster.process(1), "history", 0, "it was purged; the erasure waits for broker 3");
    let left = copies(cluster.folder(), "top-secret");
    assert!(!left.is_empty());
    assert_eq!(left, copies(cluster.process(3).folder(), "top-secret"));

    cluster.broker(3).restart();
    check(cluster.process(1), "purge 1", 0, "The erasure is complete");
    assert_eq!(copies(cluster.folder(), "top-secret"), Vec::<PathBuf>::new());
}
