//! Each test damages data, follows the advice of the broker, of `varve storage check` or of
//! the pages in `docs/tasks/recovery`, and counts the records.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::connection::create_topic_request;
use varve_harness::process::binary;
use varve_protocol::ErrorCode;
use varve_protocol::messages::create_topics::CreatableReplicaAssignment;
use varve_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};

use super::damaged_disks::{OLD_RECORDS, RECORDS, TOPIC, back_up, check_records, write};
use super::{
    compare_replicas, connect_to, create, data, order, produce_all, restart, start, try_order,
    varve,
};
use crate::files::{files_below, find_record, flip_bit, position_of, restore};

/// The record that the tests corrupt.
const CORRUPT: usize = 12;
const GROUP: &str = "advised-group";
const OFFSETS: &str = "__consumer_offsets";
const DISCARD_OFFSETS: [&str; 6] = ["topic", "discard-corrupt", OFFSETS, "-p", "0", "--yes"];
const DISCARD: [&str; 6] = ["topic", "discard-corrupt", TOPIC, "-p", "0", "--yes"];

#[test]
fn start_the_broker_and_remove_nothing() {
    let mut cluster = start(TOPIC, 3, &[]);
    write(&cluster, 0..RECORDS);
    let broker = cluster.leader(TOPIC, 0);
    assert!(cluster.broker(broker).terminate().success());
    let data = data(&cluster, broker);
    corrupt_record(&data);
    for part in ["/checkpoint", "/journal-", "/metadata/entries-", "/varve.format"] {
        files(&data, part).iter().for_each(|path| flip_bit(path, 9));
    }
    cluster.broker(broker).restart();
    wait_for("the repair", PATIENCE, || storage("check", &data, &[]).0.then_some(()));
    check_replicas(cluster);
}

#[test]
fn a_single_broker_starts_without_its_checkpoints() {
    let (mut cluster, data) = stopped_single_broker();
    files(&data, "/checkpoint").iter().for_each(|path| flip_bit(path, 20));
    check_advice(&data, "start the broker and remove nothing");
    cluster.restart_all();
    check_records(&cluster, 0..RECORDS);
}

#[test]
fn a_start_reports_the_loss_of_a_log_without_other_replicas() {
    let (mut cluster, data) = stopped_single_broker();
    fs::remove_dir_all(data.join("p")).unwrap();
    fs::remove_dir_all(data.join("shard-0")).unwrap();
    let starting = cluster.broker(1).begin_restart();
    starting.wait_for_log("creating missing logs that have no other replica");
    *cluster.broker(1) = starting.wait();
    check_records(&cluster, 0..0);
}

#[test]
fn restore_a_segment_from_a_backup() {
    let mut cluster = Cluster::temporary(1, &[]);
    create(&cluster, TOPIC, 1, &[("internal.segment.bytes", "1024")]);
    write(&cluster, 0..RECORDS);
    cluster.terminate_all();
    let (data, backup) = (data(&cluster, 1), back_up(&cluster, 1));
    let segment = corrupt_record(&data);
    check_advice(&data, "docs/tasks/recovery/corrupt-data.md");
    cluster.restart_all();
    wait_for_corrupt_message(&cluster, 1);
    cluster.terminate_all();
    fs::copy(backup.join(segment.strip_prefix(&data).unwrap()), &segment).unwrap();
    cluster.restart_all();
    check_records(&cluster, 0..RECORDS);
}

#[test]
fn seek_past_lost_records_or_delete_them() {
    let (mut cluster, data) = stopped_single_broker();
    corrupt_record(&data);
    cluster.restart_all();
    wait_for_corrupt_message(&cluster, 1);
    wait_for_warning(&cluster, "has unreadable records in 1 partition");
    wait_for_warning(&cluster, &format!("UNAVAILABLE       [{TOPIC}/0]"));
    check_records(&cluster, CORRUPT + 1..RECORDS);
    let (has_succeeded, text) = try_order(&cluster, &DISCARD[..5]);
    assert!(!has_succeeded && text.contains("loses 13 records"), "{text}");
    assert!(order(&cluster, &DISCARD).contains("now starts at offset 13"));
    assert!(order(&cluster, &DISCARD).contains("has no corrupt records"));
    wait_for_warning(&cluster, "HEALTHY           yes");
    check_records(&cluster, CORRUPT + 1..RECORDS + 1);
}

/// Regression: the trim could not be undone, although the stopped replica had all records.
#[test]
fn a_trim_of_corrupt_records_can_be_undone_while_a_replica_is_stopped() {
    let mut cluster = start(TOPIC, 3, &[("internal.segment.bytes", "1024")]);
    write(&cluster, 0..RECORDS);
    assert!(cluster.broker(3).terminate().success());
    cluster.wait_for_isr(TOPIC, 0, 2);
    for broker in 1..=2 {
        corrupt_record(&data(&cluster, broker));
    }
    wait_for("CORRUPT_MESSAGE", PATIENCE, || {
        (1..=2).any(|broker| reports_corruption(&cluster, broker)).then_some(())
    });
    let offset = (CORRUPT + 1).to_string();
    order(&cluster, &["topic", "trim-prefix", TOPIC, "-p", "0", "--offset", &offset]);
    cluster.broker(3).restart();
    cluster.wait_for_isr(TOPIC, 0, 3);
    order(&cluster, &["undo", "--topic", TOPIC]);
    check_records(&cluster, 0..RECORDS);
}

/// Regression: `why group` blamed the consumers, and `why partition` also the intact partitions.
#[test]
fn why_names_the_corrupt_partition() {
    let mut cluster = Cluster::temporary(1, &[]);
    create(&cluster, TOPIC, 1, &[]);
    create(&cluster, "intact", 1, &[]);
    write(&cluster, 0..RECORDS);
    order(&cluster, &["consume", TOPIC, "-g", GROUP, "-n", "2"]);
    cluster.terminate_all();
    corrupt_record(&data(&cluster, 1));
    cluster.restart_all();
    wait_for_corrupt_message(&cluster, 1);
    let cause = format!("{TOPIC}/0 has corrupt records");
    wait_for_cause(&cluster, &["partition", &format!("{TOPIC}/0")], &cause);
    wait_for_cause(&cluster, &["group", GROUP], &format!("{cause} at offset {CORRUPT}"));
    assert!(order(&cluster, &["why", "partition", "intact/0"]).contains("No cause found"));
}

/// Regression: without a backup, its groups could never be used again.
#[test]
fn a_corrupt_partition_of_offsets_can_be_emptied() {
    let mut cluster = Cluster::temporary(1, &[("groups.offsets_partitions", "1")]);
    create(&cluster, TOPIC, 1, &[]);
    write(&cluster, 0..RECORDS);
    let consume = ["consume", TOPIC, "-g", GROUP, "-n", "1", "-f", "%o\n"];
    order(&cluster, &consume);
    assert_eq!(empty_offsets(&cluster, 1), ErrorCode::InvalidTopicException.code());
    cluster.terminate_all();
    let (segment, position) = find_record(&data(&cluster, 1).join("p"), GROUP).unwrap();
    flip_bit(&segment, position);
    cluster.restart_all();
    wait_for_cause(&cluster, &["slow"], "__consumer_offsets/0 has corrupt records");
    wait_for_cause(&cluster, &["group", GROUP], "__consumer_offsets/0 has corrupt records");
    wait_for_warning(&cluster, "cannot serve __consumer_offsets/0, because the coordinator fails");
    assert!(order(&cluster, &DISCARD_OFFSETS).contains("now starts at offset"));
    assert!(order(&cluster, &consume).starts_with("0\n"));
    cluster.terminate_all();
    cluster.restart_all();
    assert!(order(&cluster, &consume).starts_with("1\n"));
}

/// Regression: the replicas that the controller added again prevented that.
#[test]
fn offsets_that_are_corrupt_on_all_replicas_can_be_emptied() {
    let mut cluster = Cluster::temporary(3, &[("groups.offsets_partitions", "1")]);
    create(&cluster, TOPIC, 1, &[]);
    write(&cluster, 0..RECORDS);
    let consume = ["consume", TOPIC, "-g", GROUP, "-n", "1", "-f", "%o\n"];
    order(&cluster, &consume);
    cluster.wait_for_isr(OFFSETS, 0, 3);
    cluster.terminate_all();
    for broker in 1..=3 {
        let (segment, position) = find_record(&data(&cluster, broker).join("p"), GROUP).unwrap();
        flip_bit(&segment, position);
    }
    cluster.restart_all();
    wait_for_cause(&cluster, &["slow"], "__consumer_offsets/0 has corrupt records");
    let (has_succeeded, text) = try_order(&cluster, &DISCARD_OFFSETS);
    assert!(!has_succeeded && text.contains("In an internal topic"), "{text}");
    let leader = cluster.leader(OFFSETS, 0);
    let replicas = format!("0:{leader}");
    order(&cluster, &["cluster", "partitions", "move", OFFSETS, "-p", &replicas, "--no-wait"]);
    wait_for("new replicas", PATIENCE, || {
        order(&cluster, &["cluster", "events"]).contains("replication factor 3").then_some(())
    });
    // A silent replica may have the record, although it is not fenced yet.
    let follower = leader % 3 + 1;
    cluster.broker(follower).pause();
    assert_eq!(empty_offsets(&cluster, leader), ErrorCode::InvalidTopicException.code());
    cluster.broker(follower).resume();
    wait_for("the empty partition", PATIENCE, || {
        try_order(&cluster, &DISCARD_OFFSETS).1.contains("now starts at offset").then_some(())
    });
    cluster.wait_for_isr(OFFSETS, 0, 3);
    assert!(order(&cluster, &consume).starts_with("0\n"));
}

#[test]
fn a_compacted_topic_with_corrupt_records_needs_another_policy_for_a_trim() {
    let (mut cluster, data) = stopped_single_broker();
    corrupt_record(&data);
    cluster.restart_all();
    let alter = |settings: &[&str]| {
        order(&cluster, &[&["topic", "alter-config", TOPIC, "--yes"], settings].concat())
    };
    alter(&["--set=cleanup.policy=compact"]);
    wait_for_warning(&cluster, "has unreadable records");
    let trim = ["topic", "trim-prefix", TOPIC, "-o", "end", "--yes"];
    for (command, reason) in [(trim, "needs delete in cleanup.policy"), (DISCARD, "only compacted")]
    {
        let (has_succeeded, text) = try_order(&cluster, &command);
        assert!(!has_succeeded && text.contains(reason), "{text}");
    }
    alter(&[
        "--set=cleanup.policy=compact,delete",
        "--set=retention.ms=-1",
        "--set=retention.bytes=-1",
    ]);
    assert!(order(&cluster, &DISCARD).contains("now starts at offset 13"));
    let (code, ..) = connect_to(&cluster, 1).fetch(TOPIC, 0, 13, 100).unwrap();
    assert_eq!(code, ErrorCode::None);
}

#[test]
fn start_the_other_brokers_that_have_replicas() {
    let mut cluster = two_replicas_that_do_not_vote();
    write(&cluster, 0..RECORDS);
    cluster.broker(3).kill();
    cluster.wait_for_isr(TOPIC, 0, 1);
    corrupt_record(&data(&cluster, 2));
    wait_for_corrupt_message(&cluster, 2);
    let (has_succeeded, text) = try_order(&cluster, &DISCARD);
    assert!(!has_succeeded && text.contains("another replica may repair"), "{text}");
    cluster.broker(3).restart();
    check_records(&cluster, 0..RECORDS);
}

#[test]
fn restore_a_data_directory_and_mark_it() {
    let mut cluster = start(TOPIC, 3, &[]);
    write(&cluster, 0..OLD_RECORDS);
    assert!(cluster.broker(1).terminate().success());
    let backup = back_up(&cluster, 1);
    cluster.broker(1).restart();
    write(&cluster, OLD_RECORDS..RECORDS);
    cluster.kill_all();
    restore(&backup, &data(&cluster, 1));
    mark_restored(&cluster, 1);
    cluster.restart_all();
    check_replicas(cluster);
}

/// The operator gives up the newer records. Their broker returns later, and keeps them.
#[test]
fn elect_a_replica_in_doubt_and_print_what_is_set_aside() {
    let mut cluster = two_replicas_that_do_not_vote();
    write(&cluster, 0..OLD_RECORDS);
    cluster.broker(2).pause();
    let backup = back_up(&cluster, 2);
    cluster.broker(2).resume();
    write(&cluster, OLD_RECORDS..RECORDS);
    cluster.broker(2).kill();
    cluster.broker(3).kill();
    cluster.wait_for_state(TOPIC, 0, None, "no leader", |state| state.leader < 0);
    restore(&backup, &data(&cluster, 2));
    mark_restored(&cluster, 2);
    cluster.broker(2).restart();
    order(&cluster, &["cluster", "partitions", "elect", TOPIC, "--unclean", "--yes"]);
    check_records(&cluster, 0..OLD_RECORDS);
    cluster.broker(3).restart();
    cluster.wait_for_isr(TOPIC, 0, 2);
    check_set_aside(&data(&cluster, 3), OLD_RECORDS..RECORDS);
}

#[test]
fn restore_the_metadata_of_a_single_broker() {
    let (mut cluster, data) = stopped_single_broker();
    let backup = back_up(&cluster, 1);
    // The log gets leader epochs that the backup does not know.
    for _ in 0..3 {
        cluster.restart_all();
        cluster.terminate_all();
    }
    cluster.restart_all();
    create(&cluster, "newer", 1, &[]);
    produce_all(&cluster, "newer", None, 0..OLD_RECORDS);
    cluster.terminate_all();
    fs::remove_dir_all(data.join("metadata")).unwrap();
    let waiting = cluster.broker(1).begin_restart();
    waiting.wait_for_log("from a backup if there is none. Then run 'varve storage mark-restored'");
    waiting.signal_terminate();
    waiting.wait_for_end();
    fs::remove_dir_all(data.join("metadata")).unwrap();
    fs::create_dir_all(data.join("metadata")).unwrap();
    restore(&backup.join("metadata"), &data.join("metadata"));
    mark_restored(&cluster, 1);
    cluster.restart_all();
    write(&cluster, RECORDS..RECORDS + 1);
    check_records(&cluster, 0..RECORDS + 1);
    check_set_aside(&data, 0..OLD_RECORDS);
}

/// Regression: the retention of the backup deleted the records at the start.
#[test]
fn correct_the_settings_of_restored_metadata_before_they_apply() {
    let mut cluster = Cluster::temporary(1, &[]);
    create(&cluster, TOPIC, 1, &[("retention.ms", "1")]);
    cluster.terminate_all();
    let (data, backup) = (data(&cluster, 1), back_up(&cluster, 1));
    let keep_records = ["topic", "alter-config", TOPIC, "--set", "retention.ms=-1"];
    cluster.restart_all();
    order(&cluster, &keep_records);
    write(&cluster, 0..RECORDS);
    cluster.terminate_all();
    restore(&backup.join("metadata"), &data.join("metadata"));
    mark_restored(&cluster, 1);
    cluster.restart_all();
    wait_for_warning(&cluster, "has paused retention");
    order(&cluster, &keep_records);
    cluster.terminate_all();
    cluster.restart_all();
    check_records(&cluster, 0..RECORDS);
}

#[test]
fn health_warns_while_a_grown_cluster_depends_on_its_first_disk() {
    let cluster = two_replicas_that_do_not_vote();
    create(&cluster, "single", 1, &[]);
    wait_for_warning(&cluster, "is the only voter");
    order(&cluster, &["cluster", "quorum", "add-voter", "2", "--allow-even"]);
    order(&cluster, &["cluster", "quorum", "add-voter", "3"]);
    wait_for_warning(&cluster, "would create a new cluster");
    wait_for_warning(&cluster, "has the only replica of partitions of topic single,");
}

#[test]
fn continue_with_the_readable_metadata_of_a_single_broker() {
    let (mut cluster, data) = stopped_single_broker();
    cluster.restart_all();
    create(&cluster, "newer", 1, &[]);
    cluster.terminate_all();
    let entries = files(&data, "/metadata/entries-").remove(0);
    flip_bit(&entries, position_of("newer", &entries).unwrap());
    check_advice(&data, "its error says how to continue");
    cluster.broker(1).begin_restart().wait_for_log("mark-restored");
    mark_restored(&cluster, 1);
    cluster.restart_all();
    check_records(&cluster, 0..RECORDS);
}

#[test]
fn continue_after_a_majority_of_the_voters_has_lost_its_disks() {
    let mut cluster = start(TOPIC, 3, &[]);
    write(&cluster, 0..RECORDS);
    cluster.wait_for_isr(TOPIC, 0, 3);
    cluster.kill_all();
    for broker in [2, 3] {
        fs::remove_dir_all(data(&cluster, broker)).unwrap();
    }
    let starting = [1, 2, 3].map(|broker| cluster.broker(broker).begin_restart());
    starting[1..].iter().for_each(|broker| broker.wait_for_log("mark-restored"));
    drop(starting);
    mark_restored(&cluster, 2);
    mark_restored(&cluster, 3);
    cluster.restart_all();
    check_replicas(cluster);
}

#[test]
fn give_the_only_voter_a_new_disk_and_the_metadata_of_another_broker() {
    let mut cluster = two_replicas_that_do_not_vote();
    write(&cluster, 0..RECORDS);
    cluster.kill_all();
    fs::remove_dir_all(data(&cluster, 1)).unwrap();
    cluster.broker(1).restart();
    cluster.broker(1).terminate();
    restore(&data(&cluster, 2).join("metadata"), &data(&cluster, 1).join("metadata"));
    mark_restored(&cluster, 1);
    cluster.restart_all();
    check_records(&cluster, 0..RECORDS);
}

#[test]
fn remove_a_voter_that_never_returns() {
    let mut cluster = Cluster::temporary(5, &[]);
    create(&cluster, TOPIC, 5, &[]);
    write(&cluster, 0..RECORDS);
    cluster.broker(5).kill();
    cluster.broker(4).kill();
    fs::remove_dir_all(data(&cluster, 4)).unwrap();
    restart(&mut cluster, &[4]);
    order(&cluster, &["cluster", "quorum", "remove-voter", "5", "--allow-even"]);
    cluster.wait_for_isr(TOPIC, 0, 4);
    // The quorum needs broker 4 to take broker 3 out of the in-sync set.
    cluster.broker(3).kill();
    check_records(&cluster, 0..RECORDS);
}

/// A broker with [`RECORDS`] records that has shut down, and its data directory.
fn stopped_single_broker() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::temporary(1, &[]);
    create(&cluster, TOPIC, 1, &[]);
    write(&cluster, 0..RECORDS);
    cluster.terminate_all();
    let data = data(&cluster, 1);
    (cluster, data)
}

/// Brokers 2 and 3 have the topic. Broker 1 is the only voter, so both can fail.
fn two_replicas_that_do_not_vote() -> Cluster {
    let mut cluster = Cluster::temporary(1, &[]);
    let broker_ids = vec![cluster.join(&[]), cluster.join(&[])];
    let mut request = create_topic_request(TOPIC, -1, -1);
    request.topics[0]
        .assignments
        .push(CreatableReplicaAssignment { partition_index: 0, broker_ids });
    assert_eq!(connect_to(&cluster, 1).call(5, &request).unwrap().topics[0].error_code, 0);
    cluster.wait_for_isr(TOPIC, 0, 2);
    cluster
}

/// Checks that three replicas are in sync, and that each has all records.
#[track_caller]
fn check_replicas(cluster: Cluster) {
    cluster.wait_for_isr(TOPIC, 0, 3);
    check_records(&cluster, 0..RECORDS);
    let count = RECORDS + 1;
    assert_eq!(compare_replicas(cluster, TOPIC, i64::try_from(count).unwrap()), count);
}

#[track_caller]
fn check_advice(data: &Path, advice: &str) {
    let (is_intact, text) = storage("check", data, &[]);
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!is_intact && text.contains(advice), "{text}");
}

/// Checks that `varve storage set-aside` prints exactly these records.
#[track_caller]
pub(super) fn check_set_aside(data: &Path, numbers: std::ops::Range<usize>) {
    let (_, list) = storage("set-aside", data, &[]);
    let names = list.lines().filter_map(|line| line.split_whitespace().next());
    let items = names
        .filter(|name| data.join("set-aside").join(name).exists() && !name.contains(".metadata."));
    let printed = items.map(|item| storage("set-aside", data, &[item, "-f", r"%v\n"]).1);
    let expected: String = numbers.map(|number| format!("record {number}\n")).collect();
    assert_eq!(printed.collect::<String>(), expected, "{list}");
}

#[track_caller]
fn wait_for_corrupt_message(cluster: &Cluster, broker: i32) {
    wait_for("CORRUPT_MESSAGE", PATIENCE, || reports_corruption(cluster, broker).then_some(()));
}

fn reports_corruption(cluster: &Cluster, broker: i32) -> bool {
    let offset = i64::try_from(CORRUPT).unwrap();
    let fetched = connect_to(cluster, broker).fetch(TOPIC, 0, offset, 100);
    fetched.is_ok_and(|(code, ..)| code == ErrorCode::CorruptMessage)
}

#[track_caller]
fn wait_for_warning(cluster: &Cluster, warning: &str) {
    let address = cluster.brokers()[0].address().to_string();
    wait_for(warning, PATIENCE, || {
        let health = ["--brokers", &address, "cluster", "health"];
        varve(Command::new(binary()).args(health)).1.contains(warning).then_some(())
    });
}

/// Waits until `varve why` names this cause first.
fn wait_for_cause(cluster: &Cluster, question: &[&str], cause: &str) {
    wait_for(cause, PATIENCE, || {
        let (_, text) = try_order(cluster, &[&["why"], question].concat());
        text.lines().next()?.ends_with(cause).then_some(())
    });
}

#[track_caller]
fn mark_restored(cluster: &Cluster, broker: i32) {
    let (is_done, text) = storage("mark-restored", &data(cluster, broker), &[]);
    assert!(is_done, "{text}");
}

/// Runs `varve storage`. Returns whether it succeeded, and what it printed.
fn storage(command: &str, data: &Path, arguments: &[&str]) -> (bool, String) {
    varve(Command::new(binary()).args(["storage", command]).arg(data).args(arguments))
}

/// Flips a bit of the record [`CORRUPT`], and returns its segment.
fn corrupt_record(data: &Path) -> PathBuf {
    let (segment, position) = find_record(data, &format!("record {CORRUPT}")).unwrap();
    flip_bit(&segment, position);
    segment
}

/// The files below a directory whose path contains `part`. There must be one.
#[track_caller]
fn files(directory: &Path, part: &str) -> Vec<PathBuf> {
    let mut found = files_below(directory);
    found.retain(|path| path.to_string_lossy().contains(part));
    assert!(!found.is_empty(), "no file with {part} in {}", directory.display());
    found
}

/// Asks `leader` to empty the partition of offsets, and returns the error code.
fn empty_offsets(cluster: &Cluster, leader: i32) -> i16 {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: OFFSETS.to_owned(),
            partitions: vec![DeleteRecordsPartition { offset: -1, ..Default::default() }],
        }],
        ..Default::default()
    };
    connect_to(cluster, leader).call(2, &request).unwrap().topics[0].partitions[0].error_code
}
