//! How to recover from a full data volume. Producers then continue by themselves.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use varve_client::{Client, ConfigChange, ConfigResource, ProducerRecord, TopicPartition};
use varve_harness::batches::random_batch;
use varve_harness::clock::{now, sleep, wait_for};
use varve_harness::peers::find;
use varve_harness::process::BrokerProcess;
use varve_harness::runtime::block_on;
use varve_harness::spawn;
use varve_protocol::ErrorCode;

use crate::load::SmallDisk;

/// The maximum time from the operator's action to the next acknowledged record.
const RECOVERY_LIMIT: Duration = Duration::from_secs(10);

/// An operator's action against a full disk.
#[derive(Clone, Copy, Debug)]
enum Remedy {
    DeleteTopic,
    DeleteRecords,
    LowerRetention,
}

#[test]
fn a_full_tmpfs_can_be_recovered_in_three_ways() {
    let folder = tempfile::tempdir().unwrap();
    let name = "full_volume::a_full_tmpfs_can_be_recovered_in_three_ways";
    let Some(_disk) = SmallDisk::tmpfs(name, folder.path(), "160m") else { return };
    recover_in_all_ways(name, folder.path());
}

/// On ext4, names, extents and the journal need space too.
#[test]
fn a_full_ext4_can_be_recovered_in_three_ways() {
    let (folder, images) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let name = "full_volume::a_full_ext4_can_be_recovered_in_three_ways";
    let image = images.path().join("ext4");
    let Some(_disk) = SmallDisk::ext4(name, &image, folder.path(), 192 << 20) else { return };
    recover_in_all_ways(name, folder.path());
}

fn recover_in_all_ways(test: &str, mount_point: &Path) {
    let settings = [("shards", "1"), ("storage.free_bytes_min", "\"12MiB\"")];
    let mut broker = BrokerProcess::start(&mount_point.join("broker"), &settings);
    broker.connect().create_topic("live", 1, &[]).unwrap();
    for remedy in [Remedy::DeleteTopic, Remedy::DeleteRecords, Remedy::LowerRetention] {
        fill(&broker, &format!("{remedy:?}"));
        // Another program uses the rest of the space, down to the last byte.
        let ballast = mount_point.join("ballast");
        fill_up(&ballast);
        let elapsed = recover(remedy, &broker, test);
        println!("{remedy:?}: producers resumed after {elapsed:?}");
        assert!(elapsed < RECOVERY_LIMIT, "{remedy:?} took {elapsed:?}");
        broker.assert_running();
        std::fs::remove_file(&ballast).unwrap();
    }
    broker.kill();
    broker.restart();
}

/// Writes to a new topic until the broker rejects records.
fn fill(broker: &BrokerProcess, topic: &str) {
    let mut connection = broker.connect();
    connection.create_topic(topic, 1, &[("retention.ms", "-1")]).unwrap();
    let batch = random_batch(&mut StdRng::seed_from_u64(5), 10, 100_000);
    for number in 0..1_000 {
        let response = connection.produce(topic, 0, batch.clone()).unwrap();
        if response.error_code != 0 {
            assert!(number > 20, "{topic} has room for {number} batches only");
            assert_eq!(ErrorCode::from_code(response.error_code), ErrorCode::KafkaStorageError);
            let message = response.error_message.unwrap_or_default();
            // A fast writer may reach the end of the disk before the broker checks its free space
            // again.
            let is_explained =
                ["free space", "disk is full"].iter().any(|words| message.contains(words));
            assert!(is_explained, "{message}");
            return;
        }
    }
    panic!("the disk does not fill up");
}

fn fill_up(ballast: &Path) {
    let mut file = std::fs::File::create(ballast).unwrap();
    for size in [1 << 20, 4 << 10, 1] {
        let chunk = vec![1; size];
        while file.write_all(&chunk).is_ok() {}
    }
    // Only the sync shows what ext4 has no space for.
    let _ = file.sync_all();
}

/// Lets a client of this project and one of librdkafka wait for acknowledgements, and then frees
/// space. Returns how long they waited after that.
fn recover(remedy: Remedy, broker: &BrokerProcess, test: &str) -> Duration {
    let address = broker.address().to_string();
    let producer = spawn::thread("producer", {
        let address = address.clone();
        move || {
            block_on(async {
                let client = Client::connect(&address).await.unwrap();
                let producer = client.producer().build().await.unwrap();
                let record = ProducerRecord::new("live", "waits for room");
                producer.send(record).await.unwrap();
            });
        }
    });
    let kcat = find(test, "kcat").map(|kcat| {
        let mut command = Command::new(kcat);
        command.args(["-b", &address, "-P", "-t", "live", "-X", "acks=all"]);
        let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(b"waits for room too\n").unwrap();
        child
    });
    let rejected = broker.metric("varve_disk_full_total");
    wait_for("both producers to be rejected", Duration::from_secs(30), || {
        sleep(Duration::from_millis(50));
        let is_alert = broker.metric("varve_disk_space_alert") == 2;
        (is_alert && broker.metric("varve_disk_full_total") >= rejected + 4).then_some(())
    });
    assert!(!producer.is_finished(), "a record was acknowledged although the disk is full");

    let began = now();
    block_on(make_room(remedy, &address));
    producer.join().unwrap();
    if let Some(mut kcat) = kcat {
        assert!(kcat.wait().unwrap().success(), "librdkafka gave up");
    }
    began.elapsed()
}

async fn make_room(remedy: Remedy, address: &str) {
    let client = Client::connect(address).await.unwrap();
    let admin = client.admin();
    let topic = format!("{remedy:?}");
    match remedy {
        Remedy::DeleteTopic => admin.delete_topic(&topic).await.unwrap(),
        Remedy::DeleteRecords => {
            let all = (TopicPartition::new(topic, 0), -1);
            for (_, deleted) in admin.delete_records(&[all]).await.unwrap() {
                assert!(deleted.unwrap() > 0);
            }
        }
        Remedy::LowerRetention => {
            let resource = ConfigResource::Topic(topic);
            let change = ConfigChange::set("retention.ms", "1000");
            admin.alter_config(&resource, &[change], false).await.unwrap();
        }
    }
}
