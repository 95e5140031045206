//! The faults of a second cluster: every [`Fault`] of the first one, alone or two at a time.
//!
//! Only one disk is damaged at a time. Damage that may leave no trace has no second fault, because the promise then
//! needs a reachable broker that has the newer data.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::vocabulary::BrokerId;
use varve_storage::SimDisk;
use varve_test::invariants::{CheckResult, violated};
use varve_test::simulation::{Node, Random};
use varve_test::{BucketFaults, TestCluster};

use super::faults::damage::Damage;
use super::faults::damage::files::{Files, mark};
use super::link::SECOND;
use crate::profile::{FAULTS, Fault};

/// Less than half a day, because brokers forget an inactive producer after a day.
const SKEW_MS_MAX: i64 = 10 * 3_600_000;
/// Long enough for a broker to start, and to check its logs.
const REPAIR_ROUND: Duration = Duration::from_secs(4);
const REPAIR_ROUNDS_MAX: u32 = 20;

pub(super) struct Outages {
    cluster: TestCluster,
    random: Random,
    /// An earlier copy of each disk.
    backups: BTreeMap<BrokerId, SimDisk>,
    pub(super) has_damaged_files: bool,
    has_set_clocks: bool,
}

/// What the current faults leave to repair.
#[derive(Default)]
struct Outage {
    lasting: Duration,
    /// The machines that need a power cycle. After a failed sync, the page cache has data that the disk lacks.
    failed: Vec<BrokerId>,
    full: Vec<BrokerId>,
    damaged: Option<BrokerId>,
    is_traceless: bool,
}

impl Outages {
    pub(super) fn new(cluster: &TestCluster, random: &mut Random) -> Self {
        let (cluster, random, backups) = (cluster.clone(), random.fork(), BTreeMap::new());
        Self { cluster, random, backups, has_damaged_files: false, has_set_clocks: false }
    }

    /// Lets brokers in `roles` fail for a while, and repairs them.
    pub(super) async fn inject(&mut self, roles: &[Option<BrokerId>]) -> CheckResult {
        let lasting = Duration::from_millis(self.random.below(4_000));
        let mut outage = Outage { lasting, ..Outage::default() };
        // There are many kinds of damage. Fewer than three brokers cannot tolerate any.
        let is_damage = self.cluster.brokers().len() >= 3 && self.random.one_in(4);
        let first = if is_damage { Fault::DiskDamage } else { self.draw_fault() };
        self.begin(first, roles, &mut outage).await;
        if !outage.is_traceless && self.random.one_in(2) {
            sleep(Duration::from_millis(self.random.below(500))).await;
            let second = self.draw_fault();
            self.begin(second, roles, &mut outage).await;
        }
        sleep(lasting).await;
        self.end(&outage).await;
        if let Some(broker) = outage.damaged {
            self.wait_for_repair(broker).await?;
        }
        self.take_backups();
        Ok(())
    }

    /// Moves all clocks beyond the timestamps that wrong clocks have written.
    pub(super) fn let_time_pass(&self) {
        for index in (0..self.cluster.brokers().len()).filter(|_| self.has_set_clocks) {
            self.cluster.simulation().set_wall_skew(index, SKEW_MS_MAX);
        }
    }

    /// Any fault but damage.
    fn draw_fault(&mut self) -> Fault {
        let faults = Vec::from_iter(FAULTS.into_iter().filter(|it| *it != Fault::DiskDamage));
        faults[self.random.index(faults.len())]
    }

    async fn begin(&mut self, fault: Fault, roles: &[Option<BrokerId>], outage: &mut Outage) {
        let (cluster, random, lasting) = (self.cluster.clone(), &mut self.random, outage.lasting);
        let (all, simulation) = (cluster.brokers(), cluster.simulation());
        let broker = roles[random.index(roles.len())].unwrap_or(all[0]);
        let (index, disk) = (cluster.index(broker), cluster.disk(broker));
        let other = (index + 1 + random.index(all.len().max(2) - 1)) % all.len();
        let share = random.below(1_000);
        let up_to = |ms: u64| Duration::from_micros(ms * share);
        tracing::warn!(?fault, %broker, other = other + 1, ?lasting, "FAULT");
        match fault {
            Fault::Kill => cluster.crash(broker),
            Fault::PowerCut => cluster.power_cut(broker),
            Fault::PowerCutAll => {
                // Replicas then differ in what they have synced.
                cluster.delay_syncs(broker, up_to(400), lasting);
                sleep(lasting).await;
                all.iter().for_each(|broker| cluster.power_cut(*broker));
            }
            Fault::BackToBack => {
                cluster.crash(broker);
                sleep(up_to(800)).await;
                cluster.crash(all[other]);
            }
            Fault::Shutdown | Fault::PowerCutAtSync | Fault::FailSync | Fault::FailWrite => {
                match fault {
                    Fault::Shutdown => simulation.shut_down(index),
                    Fault::PowerCutAtSync => disk.power_cut_at_sync(random.below(12)),
                    Fault::FailSync => disk.fail_sync_at(random.below(12)),
                    _ => disk.fail_write_at(random.below(12)),
                }
                cluster.expect_exit(broker);
                outage.failed.push(broker);
            }
            Fault::Pause => cluster.stop(broker),
            Fault::Stall => cluster.partition(&[broker], &[all[other]]),
            Fault::OneWayStall => simulation.stall(Node::Machine(index), Node::Machine(other)),
            Fault::Isolate if random.one_in(2) => cluster.isolate(broker),
            Fault::Isolate => cluster.partition(&[broker], &all),
            Fault::Split => cluster.partition(&[broker, all[other]], &all),
            Fault::Reset => simulation.reset(Node::Machine(index), Node::Machine(other)),
            Fault::ClockJump => {
                self.has_set_clocks = true;
                let skew_ms = random.below(2 * SKEW_MS_MAX as u64) as i64 - SKEW_MS_MAX;
                simulation.set_wall_skew(index, skew_ms);
            }
            Fault::SlowDisk => cluster.delay_syncs(broker, up_to(60), lasting),
            Fault::SickDisk => cluster.delay_syncs(broker, up_to(600), lasting),
            Fault::HungDisk => cluster.delay_syncs(broker, Duration::MAX, lasting),
            Fault::SlowLink => cluster.delay_links(broker, up_to(1_500), lasting),
            Fault::WrongMtu => simulation.drop_large_packets(index),
            Fault::FullDisk => {
                disk.set_capacity(Some(disk.bytes_used() + random.below(30_000)));
                cluster.expect_exit(broker);
                outage.full.push(broker);
            }
            Fault::DiskDamage => {
                (outage.damaged, outage.is_traceless) = (Some(broker), self.damage(broker));
            }
        }
    }

    /// Returns whether the damage may leave no trace.
    fn damage(&mut self, broker: BrokerId) -> bool {
        let (cluster, choice) = (&self.cluster, self.random.below(8));
        if choice < 4 || self.random.one_in(2) {
            cluster.crash(broker);
        }
        let mut damage = Damage::default();
        let mut files =
            Files::new(cluster.disk(broker), cluster.is_running(broker), &mut self.random);
        let backup = self.backups.get(&broker).filter(|_| choice < 2).map(SimDisk::copy);
        match (choice, &backup) {
            (0, Some(backup)) => cluster.restore_disk(broker, backup),
            (_, Some(backup)) => {
                mark(backup);
                cluster.restore_disk(broker, backup);
            }
            (..4, None) => cluster.erase_disk(broker),
            (4, _) => files.damage_log_ends(),
            _ => (5..=choice).for_each(|_| files.damage_file(&mut damage)),
        }
        tracing::warn!(%broker, choice, files = ?files.notes, "DAMAGE");
        self.has_damaged_files |= !files.notes.is_empty();
        cluster.restart(broker);
        cluster.expect_exit(broker);
        (choice == 0 && backup.is_some()) || damage.may_leave_no_trace()
    }

    async fn end(&mut self, outage: &Outage) {
        let (cluster, all) = (&self.cluster, self.cluster.brokers());
        tracing::warn!("HEAL");
        outage.failed.iter().for_each(|broker| cluster.power_cut(*broker));
        cluster.heal();
        for broker in &all {
            cluster.simulation().set_wall_skew(cluster.index(*broker), 0);
            cluster.resume(*broker);
            cluster.restart(*broker);
        }
        outage.damaged.iter().chain(&outage.full).for_each(|broker| cluster.expect_exit(*broker));
        for broker in &outage.full {
            sleep(SECOND).await;
            cluster.disk(*broker).set_capacity(None);
            cluster.restart(*broker);
        }
    }

    /// Most files are read only at a start, and the page cache may hide their damage.
    async fn wait_for_repair(&self, broker: BrokerId) -> CheckResult {
        let cluster = &self.cluster;
        cluster.crash(broker);
        cluster.disk(broker).evict_all();
        let behind = |image: &MetadataImage| {
            let mut all = image.topics().flat_map(|topic| &topic.partitions);
            let is_replica =
                |it: &PartitionImage| it.replicas.contains(&broker) && !it.adding.contains(&broker);
            all.find(|it| is_replica(it) && (it.leader.is_none() || !it.isr.contains(&broker)))
                .cloned()
        };
        for round in 0..REPAIR_ROUNDS_MAX {
            // A broker exits if it finds that its metadata has diverged.
            cluster.restart(broker);
            cluster.expect_exit(broker);
            sleep(REPAIR_ROUND).await;
            let is_active =
                |image: &MetadataImage| image.broker(broker).is_some_and(|it| it.is_active());
            if cluster.is_running(broker)
                && cluster.has_applied(|it| is_active(it) && behind(it).is_none())
            {
                return Ok(());
            }
            // The other replicas may have deleted the records that the damaged log needs.
            if round == REPAIR_ROUNDS_MAX / 4 {
                cluster.bucket().set_faults(BucketFaults::default());
            }
        }
        let behind = behind(&cluster.newest_image().unwrap_or_default());
        violated("a damaged disk is repaired", format!("broker {broker}: {behind:?}"))
    }

    fn take_backups(&mut self) {
        for broker in self.cluster.brokers() {
            if self.random.one_in(2) {
                let copy = self.cluster.disk(broker).after_power_cut(self.random.draw());
                self.backups.insert(broker, copy);
            }
        }
    }
}
