//! Stories of replicas that need real files or connections. The others are scripts in `varve-replication`.

use std::time::Duration;

use tokio::time::sleep;
use varve_client::{
    Client, ConfigChange, ConfigResource, NewTopic, Producer, ProducerRecord, TopicPartition,
};
use varve_protocol::records::BatchHeader;
use varve_storage::{Disk, DiskFile, OpenMode, SimDisk};
use varve_test::simulation::{Node, Random};
use varve_test::{BrokerId, TestCluster};

use crate::seeds;

const SECOND: Duration = Duration::from_secs(1);
/// The position of the first batch in a segment file (FORMAT.md).
const RECORDS_AT: usize = 4_096;
/// The preferred leader of `orders`.
const FIRST: BrokerId = BrokerId(1);
const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0"),
    ("delete.retention.ms", "1000"),
];

struct Scene {
    cluster: TestCluster,
    client: Client,
    producer: Producer,
}

/// A segment has room for four values.
fn check(seed: u64, settings: &[(&str, &str)], test: impl AsyncFnOnce(&Scene)) {
    varve_test::run(async {
        let builder = TestCluster::builder()
            .seed(seed)
            .configure(|_, setup| setup.storage.checkpoint_interval_ms = 1_000);
        let cluster = builder.start().await;
        let client = cluster.client().await;
        let backoff = [ConfigChange::set("log.cleaner.backoff.ms", "100")];
        client.admin().alter_config(&ConfigResource::Cluster, &backoff, false).await.unwrap();
        let topic = NewTopic::new("orders")
            .assignment(0, vec![1, 2, 3])
            .config("internal.segment.bytes", "25000");
        client
            .admin()
            .create_topic(
                settings.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value)),
            )
            .await
            .unwrap();
        let producer = client.producer().build().await.unwrap();
        test(&Scene { cluster, client, producer }).await;
    });
}

impl Scene {
    async fn put(&self, key: &str) {
        self.producer
            .send(ProducerRecord::new("orders", ".".repeat(5_000)).key(key.to_owned()))
            .await
            .unwrap();
    }

    /// Closes segments, and gives compaction time.
    async fn compact(&self) {
        for _ in 0..30 {
            self.put("other").await;
            sleep(SECOND).await;
        }
    }

    /// The keys that the leader returns.
    async fn keys(&self) -> Vec<String> {
        let mut keys = Vec::new();
        let mut offset = 0;
        loop {
            let mut page = self
                .client
                .read_records(&TopicPartition::new("orders", 0), offset, 1 << 20)
                .await
                .unwrap();
            let count = keys.len();
            while let Some(record) = page.next_record().unwrap() {
                keys.push(String::from_utf8(record.key.unwrap().to_vec()).unwrap());
                offset = record.offset + 1;
            }
            if keys.len() == count {
                return keys;
            }
        }
    }

    fn path(&self, name: &str) -> String {
        let id = self.cluster.newest_image().unwrap().topic_id("orders").unwrap();
        let dirs = self.cluster.disk(FIRST).list("p").unwrap();
        let dir = dirs.iter().find(|dir| dir.name.contains(&format!("{:032x}", id.0))).unwrap();
        format!("p/{}/{name}", dir.name)
    }

    fn segment(&self, base_offset: usize) -> String {
        self.path(&format!("{base_offset:020}.log"))
    }
}

fn read(disk: &SimDisk, path: &str) -> Vec<u8> {
    let file = disk.open(path, OpenMode::Read).unwrap();
    file.map(0, file.len().unwrap().try_into().unwrap()).unwrap().to_vec()
}

fn write(disk: &SimDisk, path: &str, bytes: &[u8]) {
    disk.open(path, OpenMode::Replace).unwrap().write_at(0, &[bytes]).unwrap();
}

fn batch_size(segment: &[u8]) -> usize {
    BatchHeader::parse(&segment[RECORDS_AT..]).unwrap().size()
}

/// Damages a segment with four batches, but not those that `is_kept` names.
fn damage(disk: &SimDisk, path: &str, random: &mut Random, is_kept: impl Fn(usize) -> bool) {
    let mut bytes = read(disk, path);
    let size = batch_size(&bytes);
    let number = random.index(4);
    let position = RECORDS_AT + number * size;
    match random.index(6) {
        0 if !is_kept(number) => bytes[position + 1_000] ^= 1,
        1 if !is_kept(number) => bytes[position..position + size].fill(0),
        2 if !(number..4).any(&is_kept) => bytes.truncate(position + 30),
        3 if !(0..4).any(&is_kept) => return disk.lose_file(path),
        4 => bytes[..RECORDS_AT].fill(0),
        _ => bytes[40] ^= 1,
    }
    write(disk, path, &bytes);
}

#[test]
fn all_replicas_are_repaired_if_each_batch_has_an_intact_copy() {
    for seed in 0..4 * seeds().end {
        check(seed, &[], async |scene| {
            let Scene { cluster, .. } = scene;
            let keys = Vec::from_iter((10..35).map(|number| number.to_string()));
            for key in &keys {
                scene.put(key).await;
            }
            sleep(20 * SECOND).await;
            let paths = [0, 4, 8, 12, 16, 20].map(|base| scene.segment(base));
            let batches = |broker| {
                paths.each_ref().map(|path| {
                    let bytes = read(&cluster.disk(broker), path);
                    bytes[RECORDS_AT..][..4 * batch_size(&bytes)].to_vec()
                })
            };
            let expected = batches(FIRST);
            cluster.brokers().into_iter().for_each(|broker| cluster.crash(broker));
            let mut random = Random::new(seed);
            for path in &paths {
                let keepers = [(); 4].map(|()| random.index(3));
                for (index, broker) in cluster.brokers().into_iter().enumerate() {
                    damage(&cluster.disk(broker), path, &mut random, |number| {
                        keepers[number] == index
                    });
                }
            }
            cluster.brokers().into_iter().for_each(|broker| cluster.restart(broker));
            sleep(90 * SECOND).await;
            assert!(cluster.is_settled(), "seed {seed}");
            assert_eq!(scene.keys().await, keys, "seed {seed}");
            assert!(
                cluster.brokers().into_iter().all(|broker| batches(broker) == expected),
                "seed {seed}"
            );
        });
    }
}

/// Regression: a replica that had missed a tombstone returned the deleted value as the leader. Only
/// `partition.state` and the header showed that a segment was old, and one of them can be lost too.
#[test]
fn a_deleted_key_does_not_return_from_an_old_copy() {
    for fault in ["absence", "old disk", "header", "old state", "no state"] {
        check(1, &COMPACTED, async |scene| {
            let Scene { cluster, producer, .. } = scene;
            // The others keep compaction from merging the first segment with the next one.
            for key in ["person", "a", "b", "c", "d", "e", "f", "g"] {
                scene.put(key).await;
            }
            scene.compact().await;
            let backup = cluster.disk(FIRST).copy();
            if fault == "absence" {
                cluster.crash(FIRST);
            }
            producer.send(ProducerRecord::tombstone("orders", "person")).await.unwrap();
            scene.compact().await;
            assert_eq!(scene.keys().await.iter().any(|key| key == "person"), fault == "absence");
            cluster.crash(FIRST);
            let disk = cluster.disk(FIRST);
            let segment = scene.segment(0);
            let state = scene.path("partition.state");
            write(&disk, &segment, &read(&backup, &segment));
            match fault {
                "old disk" => cluster.restore_disk(FIRST, &backup),
                "header" => disk.flip_bit(&segment, 20, 0),
                "old state" => write(&disk, &state, &read(&backup, &state)),
                "no state" => disk.lose_file(&state),
                _ => {}
            }
            cluster.restart(FIRST);
            scene.compact().await;
            cluster.crash(BrokerId(2));
            sleep(5 * SECOND).await;
            assert_eq!(cluster.leader_of("orders", 0), Some(FIRST), "{fault}");
            assert_eq!(scene.keys().await[..7], ["a", "b", "c", "d", "e", "f", "g"], "{fault}");
        });
    }
}

/// If a connection breaks while the shard appends a response, only the result of that append shows
/// where to continue.
#[test]
fn repeated_connection_resets_stall_no_follower() {
    check(1, &[], async |scene| {
        for round in 0..100 {
            let began = scene.cluster.now();
            tokio::join!(scene.put("key"), async {
                sleep(Duration::from_millis(round % 10)).await;
                scene.cluster.simulation().reset(Node::Machine(0), Node::Machine(1));
            });
            assert!(scene.cluster.now() - began < 5 * SECOND, "round {round}");
        }
    });
}
