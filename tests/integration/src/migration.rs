//! `varve storage migrate`, with the directories and the bucket that `fixtures/create-version-7` has left.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PeerTransport, begin_member, voters_setting};
use varve_harness::peers::{find, run, run_ok};
use varve_harness::ports::free_addresses;
use varve_harness::process::{BrokerProcess, StartingBroker, binary};
use varve_migrate::{DirectoryError, DirectoryMigration, DirectoryReport};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{TimestampMs, TopicIdPartition};
use varve_storage::{
    AnyDisk, CheckedLog, DataDir, Disk, DiskFile, EntryLog, OpenMode, RecoveredEntries, SimDisk,
    check,
};

use crate::versions::{listing, unpack};

const LIMIT: Duration = Duration::from_secs(60);
const VERSION: ClusterVersion = ClusterVersion(7);
const SHARD_COUNT: u32 = 2;
const DIRECTORIES: &str = "broker-1/data broker-2/data broker-3/data";
/// The metadata names the bucket relative to the working directory.
const BUCKET: &str = "file:///proc/self/cwd/bucket";
const LOGIN: (&str, &str) = ("listeners.kafka.auth", r#"["password"]"#);

/// Runs `varve` in the folder, as the administrator. Returns its exit code and all its output.
fn varve(folder: &TempDir, line: &str) -> (i32, String) {
    let mut command = Command::new(binary());
    command.envs([("VARVE_USER", "admin"), ("VARVE_PASSWORD", "password")]);
    let output = run(command.args(line.split(' ')).current_dir(folder), b"", LIMIT);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn expect(folder: &TempDir, line: &str, code: i32, parts: &[&str]) -> String {
    let (found, text) = varve(folder, line);
    assert!(
        found == code && parts.iter().all(|part| text.contains(part)),
        "{line}: {found} {text}"
    );
    text
}

fn numbers(last: usize) -> String {
    (1..=last).map(|number| format!("{number},")).collect()
}

/// What both the directories and the backups have.
#[track_caller]
fn check_content(folder: &TempDir, brokers: &str) {
    let ask = |line: &str, parts| expect(folder, &format!("{line} --brokers {brokers}"), 0, parts);
    assert_eq!(ask("consume tiered -o :end -f %v,", &[]), numbers(110));
    let compacted = ask("consume compacted -o :end -f %k=%v\\n", &[]);
    let latest: BTreeMap<_, _> =
        compacted.lines().filter_map(|line| line.split_once('=')).collect();
    assert_eq!(latest, BTreeMap::from([("a", "3"), ("b", "3"), ("c", "3")]));
    assert!(ask("consume tiered -g readers -n 1 -f %v,", &[]).starts_with("41,"));
    assert!(!ask("topic list", &["queue", "small", "large"]).contains("deleted"));
    ask("topic describe compacted -c", &["min.cleanable.dirty.ratio"]);
    ask("cluster config get log.segment.bytes", &["2097152"]);
    ask("group config workers", &["earliest", "20000"]);
    // The password, the role and the ACL.
    assert_eq!(ask("consume tiered -n 1 -f %v, --user ann", &[]), "1,");
    expect(
        folder,
        &format!("consume queue -n 1 --user ann --brokers {brokers}"),
        1,
        &["Authorization"],
    );
    ask("security quota list", &["ann", "producer_byte_rate"]);
    ask("cluster backup now", &[]);
    ask("cluster backup verify", &[]);
}

#[test]
fn a_killed_cluster_serves_all_that_it_stored() {
    let Some(kcat) = find("migration::a_killed_cluster_serves", "kcat") else { return };
    let folder = unpack(VERSION);
    let first = folder.path().join("broker-1");
    let before = listing(&first);
    let refusal = BrokerProcess::begin(&first, &[]).wait_rejected();
    assert!(
        refusal.contains(&format!("varve storage migrate {}/data", first.display())),
        "{refusal}"
    );
    let migrate = format!("storage migrate {DIRECTORIES}");
    expect(&folder, &format!("{migrate} --bucket {BUCKET} --dry-run"), 0, &["can be migrated"]);
    assert_eq!(listing(&first), before);

    let next_step = format!("storage migrate --bucket {BUCKET}");
    expect(
        &folder,
        &migrate,
        0,
        &["Migrated broker-3/data: 6 topics, 2 users, 1 ACLs", &next_step],
    );
    expect(&folder, &next_step, 0, &["Migrated"]);
    expect(
        &folder,
        &format!("{migrate} --bucket {BUCKET}"),
        0,
        &["needs no migration", "Migrated 0 of"],
    );
    expect(&folder, "storage check broker-1/data", 0, &[]);

    let settings = [LOGIN, ("cd", folder.path().to_str().unwrap())];
    let cluster = Cluster::start_with_transport(PeerTransport::Tls, folder.path(), 3, &settings);
    let brokers = cluster.bootstrap();
    let ask = |line: &str, parts| expect(&folder, &format!("{line} --brokers {brokers}"), 0, parts);
    for (topic, width) in [("small", 300), ("large", 5_000)] {
        let count = fs::read_to_string(folder.path().join("acknowledged").join(topic)).unwrap();
        let count: usize = count.trim().parse().unwrap();
        let expected: String = (1..=count).map(|number| format!("{number:0width$},")).collect();
        assert!(ask(&format!("consume {topic} -n {count} -f %v,"), &[]) == expected, "{topic}");
    }
    // The coordinator still knows the open transaction, and aborts it.
    let mut writer = Command::new(&kcat);
    writer.args(["-b", &brokers, "-P", "-t", "transactions", "-X", "transactional.id=open"]);
    writer.args(["-X", "security.protocol=SASL_PLAINTEXT", "-X", "sasl.mechanism=PLAIN"]);
    writer.args(["-X", "sasl.username=admin", "-X", "sasl.password=password"]);
    run_ok(&mut writer, b"last\n", LIMIT);
    assert_eq!(
        ask("consume transactions --read-committed -n 3 -f %v,", &[]),
        "committed,next,last,"
    );
    assert_eq!(ask("consume queue -g workers --share -n 3 -f %v,", &[]), "3,4,5,");
    ask("cluster partitions --pinned", &["small"]);
    expect(&folder, "storage migrate broker-1/data", 1, &["in use"]);
    check_content(&folder, &brokers);
    ask("cluster backup list", &[]);
    let is_healthy = || varve(&folder, &format!("cluster health --brokers {brokers}")).0 == 0;
    wait_for("a healthy cluster", LIMIT, || is_healthy().then_some(()));
    ask("cluster upgrade finalize --yes", &[]);
}

/// `upgrade status` advised to go back, which is impossible, and neither command named the migration.
#[test]
fn the_upgrade_commands_name_a_broker_that_needs_the_migration() {
    let folder = unpack(VERSION);
    expect(&folder, "storage migrate broker-1/data broker-2/data", 0, &[]);
    expect(&folder, &format!("storage migrate --bucket {BUCKET}"), 0, &[]);
    let addresses = free_addresses(3);
    let voters = voters_setting((1..).zip(&addresses));
    let settings = [("cd", folder.path().to_str().unwrap()), ("security.mode", "\"report\"")];
    let starting = [(1, addresses[0]), (2, addresses[1])].map(|(id, address)| {
        begin_member(&folder.path().join(format!("broker-{id}")), id, address, &voters, &settings)
    });
    let brokers = starting.map(StartingBroker::wait);
    for (command, is_success) in [("status", true), ("finalize --yes", false)] {
        let line = format!("cluster upgrade {command} --brokers {}", brokers[0].address());
        wait_for("the advice to migrate", LIMIT, || {
            let output = run(Command::new(binary()).args(line.split(' ')), b"", LIMIT);
            assert_eq!(output.status.success(), is_success, "{output:?}");
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            text.contains("stop broker 3, run varve storage migrate").then_some(())
        });
    }
}

#[test]
fn the_bucket_alone_is_restored() {
    let folder = unpack(VERSION);
    let password = folder.path().join("password");
    fs::write(&password, "password").unwrap();
    let broker = BrokerProcess::temporary(&[
        LOGIN,
        ("security.admin_password_file", &format!("{password:?}")),
    ]);
    let brokers = broker.address().to_string();
    let url = format!("file://{}/bucket", folder.path().display());
    let restore = format!("cluster restore --url {url} --yes --brokers {brokers}");
    expect(&folder, &restore, 1, &["varve storage migrate --bucket"]);
    let said = expect(&folder, &format!("storage migrate --bucket {url}"), 0, &["Migrated"]);
    let (_, empty) = said.split_once("would create them empty: ").unwrap();
    assert!(empty.contains("queue") && !empty.contains("compacted"), "{said}");
    expect(&folder, &restore, 0, &[]);
    check_content(&folder, &brokers);
    let committed =
        format!("consume transactions --read-committed -n 2 -f %v, --brokers {brokers}");
    assert_eq!(expect(&folder, &committed, 0, &[]), "committed,next,");
}

#[test]
fn damage_in_the_bucket_is_reported() {
    let folder = unpack(VERSION);
    let migrate = format!("storage migrate --bucket {BUCKET}");
    let oldest = folder.path().join("bucket/backup").join(format!("{:020}", 1));
    fs::write(oldest, "garbage").unwrap();
    expect(&folder, &format!("{migrate} --dry-run"), 10, &["00001 in the bucket is corrupt"]);
    fs::remove_dir_all(folder.path().join("bucket/p")).unwrap();
    expect(
        &folder,
        &migrate,
        10,
        &["00001 in the bucket is corrupt", "tiered/0: ", "backup repair"],
    );
    // A wrong URL stops the migration before it changes a directory.
    fs::remove_dir_all(folder.path().join("bucket/backup")).unwrap();
    expect(&folder, &format!("{migrate} broker-1/data"), 1, &["has no backup"]);
    expect(&folder, "storage check broker-1/data", 2, &["needs a migration"]);
}

#[test]
fn a_dry_run_reports_a_lost_metadata_log() {
    let folder = unpack(VERSION);
    fs::remove_dir_all(folder.path().join("broker-1/data/metadata")).unwrap();
    expect(&folder, "storage migrate --dry-run broker-1/data", 10, &["metadata log is missing"]);
}

#[test]
fn a_directory_that_lost_its_format_file_is_recognised() {
    let folder = unpack(VERSION);
    let first = folder.path().join("broker-1");
    fs::remove_file(first.join("data/varve.format")).unwrap();
    let voters = [("cluster.voters", r#"["1@127.0.0.1:1", "2@127.0.0.1:2", "3@127.0.0.1:3"]"#)];
    let settings = [&voters[..], &[("listeners.internal.bind", "\"127.0.0.1:0\"")]].concat();
    let refusal = BrokerProcess::begin(&first, &settings).wait_rejected();
    assert!(refusal.contains("varve storage migrate"), "{refusal}");
    expect(&folder, "storage migrate broker-1/data", 0, &["Migrated broker-1/data: 6 topics"]);
    expect(&folder, "storage migrate bucket", 1, &["not a data directory"]);
    assert!(!folder.path().join("bucket/lock").exists());
}

/// The first broker's directory, on a simulated disk.
fn simulated_disk() -> SimDisk {
    fn copy(from: &Path, to: &str, disk: &SimDisk) {
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            let path = Path::new(to).join(entry.file_name());
            let path = path.to_str().unwrap();
            if entry.path().is_dir() {
                disk.create_dir(path).unwrap();
                copy(&entry.path(), path, disk);
            } else {
                let file = disk.open(path, OpenMode::Replace).unwrap();
                file.write_at(0, &[&fs::read(entry.path()).unwrap()]).unwrap();
                file.sync().unwrap();
            }
        }
        disk.sync_dir(to).unwrap();
    }
    let disk = SimDisk::new(1);
    copy(&unpack(VERSION).path().join("broker-1/data"), "", &disk);
    disk
}

fn migrate(disk: &SimDisk) -> Result<DirectoryReport, DirectoryError> {
    match DirectoryMigration::plan(disk.clone(), SHARD_COUNT)? {
        Some(plan) => plan.apply(TimestampMs(0)),
        None => Ok(DirectoryReport::default()),
    }
}

fn is_accepted(disk: &SimDisk) -> bool {
    DataDir::open(AnyDisk::Sim(disk.clone()), Path::new("data"), 1, ClusterVersion::FIRST).is_ok()
}

fn content(disk: &SimDisk) -> (RecoveredEntries, BTreeMap<TopicIdPartition, CheckedLog>) {
    let report = check(disk, SHARD_COUNT, |_| {}).unwrap();
    assert!(report.is_intact() && report.journal_entries == 0, "{report:?}");
    (EntryLog::salvage(disk, "metadata").unwrap().recovered, report.ends)
}

#[test]
fn a_migration_is_repeated_after_a_power_failure_at_each_sync() {
    let original = simulated_disk();
    let whole = original.after_kill();
    migrate(&whole).unwrap();
    let expected = content(&whole);
    assert!(expected.0.snapshot.is_some() && !expected.0.entries.is_empty());
    for sync in 0.. {
        let disk = original.after_kill();
        disk.power_cut_at_sync(sync);
        let is_done = migrate(&disk).is_ok();
        let restarted = disk.after_power_cut(sync);
        if !is_accepted(&restarted) {
            assert!(!is_done, "success was reported before it was durable");
            assert_eq!(migrate(&restarted).unwrap().damage, [""; 0], "sync {sync}");
        }
        assert!(is_accepted(&restarted) && content(&restarted) == expected, "sync {sync}");
        if !disk.is_off() {
            assert!(sync > 10);
            break;
        }
    }
}

/// Only the marks in the journal show that the large records after the checkpoint were durable.
#[test]
fn former_marks_reveal_lost_records() {
    let disk = simulated_disk();
    let plan = DirectoryMigration::plan(disk.clone(), SHARD_COUNT).unwrap().unwrap();
    let directory = format!("p/{:032x}-0", plan.image().topic("large").unwrap().id.0);
    let segment = disk.open(&format!("{directory}/{:020}.log", 0), OpenMode::Write).unwrap();
    // This leaves 80 records.
    segment.erase(4_096 + 81 * 5_000, segment.len().unwrap(), false).unwrap();
    let damage = plan.apply(TimestampMs(0)).unwrap().damage;
    assert!(damage.len() == 1 && damage[0].starts_with("large/0 lacks records"), "{damage:?}");
}

#[test]
fn a_damaged_metadata_log_is_not_made_to_look_intact() {
    let damaged_at = |position| {
        let disk = simulated_disk();
        let name = &disk.list("metadata").unwrap()[0].name;
        disk.flip_bit(&format!("metadata/{name}"), position, 0);
        let error = migrate(&disk).unwrap_err();
        assert!(matches!(error, DirectoryError::DamagedMetadata(_)), "{error}");
        assert!(!is_accepted(&disk));
        disk
    };
    // This leaves no entry to convert.
    damaged_at(4_096 + 20);
    let disk = damaged_at(4_096 + 1_000);
    // As the error advises. The synced end stays, so the broker knows that it has lost its log.
    disk.remove("metadata").unwrap();
    assert_eq!(migrate(&disk).unwrap().damage, ["the metadata log is missing or unreadable"]);
    assert!(is_accepted(&disk) && !EntryLog::salvage(&disk, "metadata").unwrap().is_complete);
}

#[test]
fn a_migration_is_repeated_after_a_full_disk() {
    let disk = simulated_disk();
    disk.set_capacity(Some(disk.bytes_used()));
    assert!(migrate(&disk).is_err() && !is_accepted(&disk));
    let disk = disk.after_kill();
    disk.set_capacity(None);
    assert_eq!(migrate(&disk).unwrap().damage, [""; 0]);
    assert!(is_accepted(&disk));
}
