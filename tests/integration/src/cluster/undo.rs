//! One command takes back a mistake, on real brokers and with real clients.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use varve_harness::clock::{now, wait_for};
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::connection::offset_fetch_request;
use varve_harness::peers;
use varve_protocol::ErrorCode;
use varve_protocol::messages::MetadataRequest;
use varve_protocol::messages::metadata::MetadataRequestTopic;

use super::{connect_to, create, order, order_json, produce_all, read_from, start, try_order};

const TOPIC: &str = "orders";
const EARLIEST: i64 = -2;
/// How soon a topic returns after its undo.
const RETURN_LIMIT: Duration = Duration::from_secs(5);

fn offset_at(cluster: &Cluster, timestamp: i64) -> i64 {
    connect_to(cluster, cluster.leader(TOPIC, 0)).offset_at(TOPIC, 0, timestamp).unwrap()
}

fn read(cluster: &Cluster, topic: &str) -> Result<usize, ErrorCode> {
    read_from(cluster, cluster.leader(topic, 0), topic).map(|values| values.len())
}

#[track_caller]
fn wait_for_records(cluster: &Cluster, topic: &str, count: usize) {
    wait_for("the records", PATIENCE, || (read(cluster, topic) == Ok(count)).then_some(()));
}

#[test]
fn trimmed_and_expired_records_return_after_a_failover() {
    let mut cluster = start(TOPIC, 3, &[]);
    produce_all(&cluster, TOPIC, None, 0..20);
    order(&cluster, &["topic", "trim-prefix", TOPIC, "--offset", "15", "--yes"]);
    assert_eq!((offset_at(&cluster, EARLIEST), offset_at(&cluster, 0)), (15, 15));
    assert_eq!(read(&cluster, TOPIC), Err(ErrorCode::OffsetOutOfRange));
    order(&cluster, &["topic", "alter-config", TOPIC, "--set", "retention.ms=1", "--yes"]);
    wait_for("retention", PATIENCE, || (offset_at(&cluster, EARLIEST) == 20).then_some(()));

    cluster.kill_all();
    cluster.restart_all();
    cluster.wait_for_isr(TOPIC, 0, 3);
    let history = order(&cluster, &["history"]);
    assert!(history.contains("retention.ms of orders: default → 1 ("), "{history}");
    assert!(history.contains("User:ANONYMOUS  127.0.0.1  trimmed topic orders ("), "{history}");
    order(&cluster, &["undo", "--topic", TOPIC]);
    wait_for("the first undo", PATIENCE, || (offset_at(&cluster, EARLIEST) == 15).then_some(()));
    assert!(order(&cluster, &["undo", "--topic", TOPIC]).contains("already undone"));
    order(&cluster, &["undo", "1"]);
    wait_for_records(&cluster, TOPIC, 20);
}

#[test]
fn a_topic_returns_although_clients_have_created_it_again() {
    let cluster = start(TOPIC, 3, &[]);
    produce_all(&cluster, TOPIC, None, 0..20);
    let deleted = order(&cluster, &["topic", "delete", TOPIC, "--yes"]);
    let id = order_json(&cluster, &["history"])["operations"][0]["id"].to_string();
    assert!(deleted.contains(&format!("`varve undo {id}` takes this back")), "{deleted}");
    create(&cluster, TOPIC, 3, &[]);
    produce_all(&cluster, TOPIC, None, 0..3);

    let (has_succeeded, text) = try_order(&cluster, &["topic", "delete", TOPIC, "--purge"]);
    assert!(!has_succeeded && text.contains("can no longer be undone"), "{text}");
    let (has_succeeded, text) = try_order(&cluster, &["undo", &id]);
    assert!(!has_succeeded && text.contains("--as") && text.contains("--replace"), "{text}");
    let undone = order(&cluster, &["undo", &id, "--replace"]);
    assert!(undone.contains("Topic orders loses 3 records"), "{undone}");
    assert!(undone.contains("`varve undo 2 --as NAME` brings them back"), "{undone}");
    wait_for_records(&cluster, TOPIC, 20);
    assert!(order(&cluster, &["undo", "--topic", TOPIC, "--replace"]).contains("already undone"));
    order(&cluster, &["undo", "2", "--as", "newer"]);
    wait_for_records(&cluster, "newer", 3);
}

/// The client that creates a deleted topic again is the one to stop.
#[test]
fn the_history_names_the_client_that_creates_a_topic_by_using_it() {
    let cluster = start(TOPIC, 3, &[]);
    for broker in 1..=3 {
        let name = Some(format!("used-{broker}"));
        let topics = Some(vec![MetadataRequestTopic { name, ..Default::default() }]);
        let request =
            MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
        connect_to(&cluster, broker).call(4, &request).unwrap();
        let history = order(&cluster, &["history", "--topic", &format!("used-{broker}")]);
        assert!(history.contains("User:ANONYMOUS  127.0.0.1"), "{history}");
    }
}

/// Regression: the undo turned compaction on without the question that the same change gets.
#[test]
fn an_undo_that_removes_records_needs_a_confirmation() {
    let cluster = start(TOPIC, 3, &[("cleanup.policy", "compact")]);
    order(&cluster, &["topic", "alter-config", TOPIC, "--set", "cleanup.policy=delete", "--yes"]);
    produce_all(&cluster, TOPIC, None, 0..3);
    let (has_succeeded, text) = try_order(&cluster, &["undo", "1"]);
    assert!(!has_succeeded && text.contains("Compaction cannot be undone"), "{text}");
}

/// A consumer that is killed when the test ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn real_consumers_continue_after_the_undo_of_a_deletion() {
    let Some(kafka) = peers::kafka_tools("undo") else { return };
    let Some(kcat) = peers::find("undo", "kcat") else { return };
    let mut cluster = start(TOPIC, 3, &[]);
    produce_all(&cluster, TOPIC, None, 0..20);
    let tool = |class: &str, cluster: &Cluster| {
        let mut command = Command::new(&kafka);
        command.arg("tool").arg(format!("org.apache.kafka.tools.{class}"));
        command.args(["--bootstrap-server", &cluster.bootstrap(), "--topic", TOPIC]);
        command
    };
    let consumers = |cluster: &Cluster| {
        let mut java = tool("consumer.ConsoleConsumer", cluster);
        java.args(["--group", "java", "--from-beginning"]);
        java.args(["--command-property", "auto.commit.interval.ms=100"]);
        java.args(["--command-property", "allow.auto.create.topics=false"]);
        let mut librdkafka = Command::new(&kcat);
        librdkafka.args([
            "-b",
            &cluster.bootstrap(),
            "-q",
            "-E",
            "-X",
            "auto.offset.reset=earliest",
        ]);
        librdkafka.args(["-X", "auto.commit.interval.ms=100", "-G", "librdkafka", TOPIC]);
        [java, librdkafka]
    };
    let running = consumers(&cluster).map(|mut command| {
        Running(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    });
    for group in ["java", "librdkafka"] {
        wait_for("the commits", 2 * PATIENCE, || {
            let request = offset_fetch_request(group, TOPIC, 1);
            let mut responses =
                (1..=3).filter_map(|id| connect_to(&cluster, id).call(7, &request).ok());
            responses.find(|response| {
                let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
                partitions.any(|partition| partition.committed_offset == 20)
            })
        });
    }

    let victim = cluster.leader(TOPIC, 0);
    peers::run_ok(tool("TopicCommand", &cluster).arg("--delete"), b"", 2 * PATIENCE);
    cluster.broker(victim).kill();
    drop(running);
    let began = now();
    order(&cluster, &["undo", "--topic", TOPIC]);
    produce_all(&cluster, TOPIC, Some(victim), 20..21);
    assert!(now() - began < RETURN_LIMIT, "{:?}", now() - began);

    let [mut java, mut librdkafka] = consumers(&cluster);
    java.args(["--max-messages", "1", "--formatter-property", "print.offset=true"]);
    librdkafka.args(["-c", "1", "-f", "Offset:%o\t"]);
    for mut consumer in [java, librdkafka] {
        let printed = peers::run_ok(&mut consumer, b"", 2 * PATIENCE);
        assert!(printed.contains("Offset:20\t"), "{printed}");
    }
}
