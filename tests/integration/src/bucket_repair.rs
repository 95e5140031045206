//! `varve cluster backup repair` on a real broker, with a directory as its bucket.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use varve_harness::batches::batch_of;
use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::process::{BrokerProcess, binary};

const TOPIC: &str = "orders";

/// Returns the exit code, and both outputs.
fn varve(broker: &BrokerProcess, arguments: &str) -> (i32, String) {
    let mut command = Command::new(binary());
    command.args(arguments.split(' ')).env_clear().stdin(Stdio::null());
    let output = command.env("VARVE_BROKERS", broker.address().to_string()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn check(broker: &BrokerProcess, arguments: &str, code: i32, expected: &str) {
    let (found, text) = varve(broker, arguments);
    assert!(found == code && text.contains(expected), "{arguments}: {found}, {text}");
}

/// Sorted by their paths.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    found.sort();
    found
}

/// Regression: the warning had only the path of the partition, which has the ID of its topic.
#[test]
fn a_failed_listing_names_its_topic() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("\"file://{}\"", bucket.path().display());
    let mut broker = BrokerProcess::temporary(&[("remote_storage_url", &url)]);
    broker.connect().create_topic(TOPIC, 1, &[("remote.storage.enable", "true")]).unwrap();
    broker.connect().produce(TOPIC, 0, batch_of("first")).unwrap();
    check(&broker, "cluster backup now", 0, "tiered");
    broker.terminate();
    let partitions = bucket.path().join("p");
    fs::remove_dir_all(&partitions).unwrap();
    fs::write(&partitions, "").unwrap();
    broker.restart();
    wait_for("the warning", PATIENCE, || {
        let (_, text) = varve(&broker, "cluster health");
        text.contains("cannot list the objects in the bucket: orders/0: ").then_some(())
    });
}

#[test]
fn one_command_repairs_backups_and_objects() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("\"file://{}\"", bucket.path().display());
    let file = [("remote_storage_url", url.as_str()), ("storage.maintenance_ms", "100")];
    let broker = BrokerProcess::temporary(&file);
    let settings = [("remote.storage.enable", "true"), ("local.retention.ms", "0")];
    broker.connect().create_topic(TOPIC, 1, &settings).unwrap();
    // An upload does not merge with a much larger one before it.
    for value in ["first".repeat(200), "second".repeat(40), "third".to_owned()] {
        broker.connect().produce(TOPIC, 0, batch_of(&value)).unwrap();
        check(&broker, "cluster backup now", 0, "tiered");
    }
    wait_for("local retention", PATIENCE, || {
        let (_, text) = varve(&broker, "topic describe orders -p");
        Vec::from_iter(text.split_whitespace()).ends_with(&["3", "2"]).then_some(())
    });
    let mut segments = files(&bucket.path().join("p"));
    segments.retain(|path| path.extension().unwrap() == "segment");
    let copy = tempfile::tempdir().unwrap();
    let kept = copy.path().join(segments[2].strip_prefix(bucket.path()).unwrap());
    fs::create_dir_all(kept.parent().unwrap()).unwrap();
    fs::copy(&segments[2], kept).unwrap();
    fs::remove_file(&segments[1]).unwrap();
    fs::remove_file(&segments[2]).unwrap();

    check(&broker, "cluster backup repair --dry-run", 0, "before offset 3; LOSES 3 offsets");
    let from = format!("cluster backup repair --from file://{}", copy.path().display());
    check(
        &broker,
        &from,
        2,
        "before offset 2; LOSES 2 offsets, of which at least 1 can still be read",
    );
    assert_eq!(broker.connect().offset_at(TOPIC, 0, -2).unwrap(), 0);

    fs::write(files(&bucket.path().join("backup")).pop().unwrap(), "corrupt").unwrap();
    check(&broker, "cluster backup repair --yes", 0, "it is corrupt; loses nothing");
    check(&broker, "consume orders -n 1 -f %v", 0, "third");
    check(&broker, "cluster backup verify", 0, "is intact");
}
