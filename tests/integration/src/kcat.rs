//! kcat (librdkafka) produces and consumes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use varve_harness::peers::{find, run_ok};
use varve_harness::process::BrokerProcess;

const LIMIT: Duration = Duration::from_secs(30);

#[test]
fn every_codec_comes_back() {
    let Some(kcat) = find("kcat::every_codec_comes_back", "kcat") else { return };
    let broker = BrokerProcess::temporary(&[]);
    let lines: Vec<String> =
        (0..2_000).map(|index| format!("key{index}:value {index} of a line of text")).collect();
    let input = lines.join("\n") + "\n";
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let topic = format!("codec-{codec}");
        run(&kcat, &broker, &["-P", "-t", &topic, "-z", codec, "-K:", "-X", "acks=all"], &input);
        let consume = ["-C", "-t", &topic, "-e", "-q", "-K:", "-o", "beginning"];
        assert_eq!(run(&kcat, &broker, &consume, ""), input, "{codec}");
    }
}

#[test]
fn headers_offsets_and_metadata() {
    let Some(kcat) = find("kcat::headers_offsets_and_metadata", "kcat") else { return };
    let broker = BrokerProcess::temporary(&[]);
    broker.connect().create_topic("named", 3, &[]).unwrap();
    let kcat = |arguments: &[&str], input: &str| run(&kcat, &broker, arguments, input);
    let listed = kcat(&["-L", "-t", "named"], "");
    assert!(listed.contains("topic \"named\" with 3 partitions"), "{listed}");
    for value in ["one", "two", "three"] {
        kcat(&["-P", "-t", "named", "-p", "1", "-H", "h=1", "-H", "h=2"], value);
    }
    let format = "%p %o %s %h\n";
    let consume = ["-C", "-t", "named", "-p", "1", "-o", "1", "-e", "-q", "-f", format];
    assert_eq!(kcat(&consume, ""), "1 1 two h=1,h=2\n1 2 three h=1,h=2\n");
    // Reads the last record, with an offset relative to the end.
    let consume = ["-C", "-t", "named", "-p", "1", "-o", "-1", "-e", "-q"];
    assert_eq!(kcat(&consume, ""), "three\n");
    let query = kcat(&["-Q", "-t", "named:1:-1"], "");
    assert_eq!(query, "named [1] offset 3\n");
}

#[test]
fn a_group_resumes() {
    let Some(kcat) = find("kcat::a_group_resumes", "kcat") else { return };
    let mut broker = BrokerProcess::temporary(&[]);
    broker.connect().create_topic("shared", 1, &[]).unwrap();
    let produce = ["-P", "-t", "shared"];
    let consume = ["-G", "readers", "-c", "2", "-q", "-X", "auto.offset.reset=earliest", "shared"];
    run(&kcat, &broker, &produce, "a\nb\n");
    assert_eq!(run(&kcat, &broker, &consume, ""), "a\nb\n");
    run(&kcat, &broker, &produce, "c\nd\n");
    // The committed offset survives a crash.
    broker.kill();
    broker.restart();
    assert_eq!(run(&kcat, &broker, &consume, ""), "c\nd\n");
}

/// Runs kcat with this input, and returns its output.
#[track_caller]
pub(crate) fn run(kcat: &Path, broker: &BrokerProcess, arguments: &[&str], input: &str) -> String {
    let mut command = Command::new(kcat);
    command.args(["-b", &broker.address().to_string()]).args(arguments);
    run_ok(&mut command, input.as_bytes(), LIMIT)
}
