//! All replicas are corrupt at once, in random places. Each batch is intact on at least one of them.

use varve_protocol::vocabulary::{MonotonicMs, Now, Offset, TimestampMs};
use varve_storage::{Disk, DiskFile, OpenMode};

use super::*;

const RECORDS: i64 = 24;
/// The position of the first batch in a segment file (FORMAT.md).
const RECORDS_AT: usize = 4_096;
/// A minute, in the steps of [`Cluster::step`].
const STEPS_MAX: usize = 600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    RecordBit,
    ZeroedBatch,
    SegmentHeaderBit,
    ZeroedHeaderPage,
    ShortFile,
    MissingFile,
}

fn segment_path(disk: &SimDisk, base: i64) -> String {
    format!("p/{}/{base:020}.log", disk.list("p").unwrap()[0].name)
}

/// The replicas, and the part of the controller that changes the ISR.
struct Cluster {
    cluster: ShardCluster,
    isr: Vec<i32>,
    /// The bytes of all batches.
    expected: Bytes,
    random: u64,
}

impl Cluster {
    /// All replicas have all records, in segments of four batches. Two leaders wrote them.
    fn new(seed: u64) -> Self {
        let random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut fixture = Self {
            cluster: ShardCluster::new(),
            isr: vec![1, 2, 3],
            expected: Bytes::new(),
            random,
        };
        fixture.configure();
        for number in 0..RECORDS {
            let leader = if number < 10 { 1 } else { 2 };
            if number == 10 {
                fixture.cluster.elect(leader, &[1, 2, 3]);
            }
            fixture.cluster.produce(
                leader,
                NOBODY,
                Acks::Leader,
                &format!("{number:05}").repeat(1_000),
            );
            fixture.cluster.node(leader).flush();
            (1..=3).filter(|id| *id != leader).for_each(|id| fixture.cluster.catch_up(id));
        }
        fixture.expected = fixture.cluster.node(1).bytes(Offset(0));
        fixture
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        usize::try_from(self.random >> 33).unwrap() % limit
    }

    fn configure(&mut self) {
        let config = LogConfig { segment_bytes: 25_000, ..LogConfig::default() };
        for node in self.cluster.nodes.values_mut() {
            let configs = vec![(TIP, config.clone().into())];
            node.command(Command::SetConfig { configs, response: NOBODY }, 0);
        }
    }

    /// Shuts all replicas down, corrupts their files, and starts them with one of them in the ISR.
    fn restart_with(&mut self, faults: &[Fault]) {
        let mut disks = BTreeMap::new();
        for (id, mut node) in std::mem::take(&mut self.cluster.nodes) {
            for round in 1..=3 {
                let now = Now { wall: TimestampMs(2_000), monotonic: MonotonicMs(round * 20_000) };
                for job in node.core.poll_maintenance(now) {
                    node.core.on_maintained(job.run(), now).unwrap();
                }
            }
            node.core.into_logs().close().unwrap();
            disks.insert(id, node.disk.after_kill());
        }
        for base in (0..RECORDS).step_by(4) {
            let keepers: Vec<_> = (0..4).map(|_| 1 + self.below(3)).collect();
            for (id, disk) in &disks {
                let is_kept = |number: usize| keepers[number] == usize::try_from(*id).unwrap();
                let fault = faults[self.below(faults.len())];
                let number = self.below(4);
                let lost = match fault {
                    Fault::RecordBit | Fault::ZeroedBatch => number..number + 1,
                    Fault::SegmentHeaderBit | Fault::ZeroedHeaderPage => 0..0,
                    Fault::ShortFile => number..4,
                    Fault::MissingFile => 0..4,
                };
                // The open segment has no index file, so a lost batch header hides all its batches.
                let hides_all =
                    base == RECORDS - 4 && fault != Fault::RecordBit && !lost.is_empty();
                if !(if hides_all { 0..4 } else { lost }).any(is_kept) {
                    self.inject(disk, base, fault, number);
                }
            }
        }
        let start = |(id, disk): (i32, SimDisk)| (id, Node::new(id, disk));
        self.cluster.nodes = disks.into_iter().map(start).collect();
        self.configure();
        let leader = i32::try_from(1 + self.below(3)).unwrap();
        self.elect(leader, vec![leader]);
        self.cluster.fetch_bytes_max = 1 + self.below(20_000);
    }

    fn inject(&self, disk: &SimDisk, base: i64, fault: Fault, number: usize) {
        let path = segment_path(disk, base);
        let file = disk.open(&path, OpenMode::Read).unwrap();
        let mut bytes =
            file.map(0, usize::try_from(file.len().unwrap()).unwrap()).unwrap().to_vec();
        let batch_bytes = self.expected.len() / usize::try_from(RECORDS).unwrap();
        let position = RECORDS_AT + number * batch_bytes;
        disk.remove(&path).unwrap();
        match fault {
            Fault::RecordBit => bytes[position + 1_000] ^= 1,
            Fault::ZeroedBatch => bytes[position..position + batch_bytes].fill(0),
            Fault::SegmentHeaderBit => bytes[40] ^= 1,
            Fault::ZeroedHeaderPage => bytes[..RECORDS_AT].fill(0),
            Fault::ShortFile => bytes.truncate(position + 30),
            Fault::MissingFile => return,
        }
        let file = disk.open(&path, OpenMode::CreateNew).unwrap();
        file.write_at(0, &[&bytes]).unwrap();
    }

    fn elect(&mut self, leader: i32, isr: Vec<i32>) {
        self.cluster.elect(leader, &isr);
        self.isr = isr;
    }

    /// Each replica reads a random batch, as the scrubber does, and fetches once.
    fn step(&mut self) {
        self.cluster.tick(100);
        for id in 1..=3 {
            let offset = Offset(self.below(usize::try_from(RECORDS).unwrap()).try_into().unwrap());
            let now_ms = self.cluster.now_ms;
            let _ = self.cluster.node(id).read_and_report(offset, 1, now_ms);
            self.cluster.node(id).maintain(now_ms);
            if self.cluster.node(id).position.is_some() {
                self.cluster.fetch(id);
            }
            assert_eq!(self.log_end(id), Offset(RECORDS), "a repair never truncates");
            self.cluster.node(id).flush();
            self.cluster.deliver_progress(id);
            self.decide(id);
        }
    }

    fn log_end(&mut self, id: i32) -> Offset {
        self.cluster.node(id).core.reader(&TIP).unwrap().log_end()
    }

    /// Accepts the current ISR proposal of a replica.
    fn decide(&mut self, id: i32) {
        let leader = self.cluster.leader;
        let partition_epoch = self.cluster.partition_epoch;
        let proposals = std::mem::take(&mut self.cluster.node(id).proposals);
        let can_lead = |proposal: &&ProposedIsr| !proposal.members().is_empty();
        let Some(proposal) = proposals
            .iter()
            .filter(can_lead)
            .find(|proposal| proposal.partition_epoch == partition_epoch)
        else {
            return;
        };
        let isr: Vec<i32> = proposal.members().iter().map(|id| id.0).collect();
        if isr.contains(&id) {
            self.cluster.assign(&isr);
            self.isr = isr;
        } else {
            self.elect(if leader == id { isr[0] } else { leader }, isr);
        }
    }

    fn is_repaired(&self) -> bool {
        let has_all =
            |node: &Node| node.read(Offset(0), usize::MAX).is_ok_and(|all| all == self.expected);
        self.isr.len() == 3 && self.cluster.nodes.values().all(has_all)
    }

    /// Returns whether all replicas are repaired in time.
    fn run(&mut self) -> bool {
        (0..STEPS_MAX / 10).any(|_| {
            (0..10).for_each(|_| self.step());
            self.is_repaired()
        })
    }
}

const FAULTS: [Fault; 6] = [
    Fault::RecordBit,
    Fault::ZeroedBatch,
    Fault::SegmentHeaderBit,
    Fault::ZeroedHeaderPage,
    Fault::ShortFile,
    Fault::MissingFile,
];

#[test]
fn all_replicas_are_repaired_if_each_batch_has_an_intact_copy() {
    for seed in 0..40 {
        let mut cluster = Cluster::new(seed);
        cluster.restart_with(&FAULTS);
        assert!(cluster.run(), "seed {seed}: ISR {:?}", cluster.isr);
    }
}
