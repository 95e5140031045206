//! The kind of run for a seed: how often each fault occurs, how slow the network and the disks are,
//! and what the clients do. The seed also decides this, so that runs differ in more than the order
//! of events.

mod lasting;
mod mirrors;

use varve_test::simulation::Random;

pub use self::lasting::{LastingFault, Victims};
pub use self::mirrors::{Ending, MirrorPlan, SiteId, TopicDamage};

/// Seeds that differ by a multiple of this have the same profile, but other events.
pub(crate) const PROFILE_PERIOD: u64 = 3_000_000_000;

/// The default of `undo.retention.ms`, and a value that passes within a run.
const UNDO_DEFAULT_MS: u64 = 86_400_000;
const UNDO_SHORT_MS: u64 = 3_000;

/// Restricts a run to one feature, so that its bugs are quick to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Scenario {
    /// The clients and faults of the seed, without any of the features below.
    Main,
    /// A consumer group and a share group.
    Groups,
    /// Tiered topics and a faulty bucket.
    Tiering,
    /// A recovery from the loss of the quorum.
    Disaster,
    /// Logins and ACLs.
    Access,
    /// A topic that is deleted and created again.
    Recreation,
    /// Replaced processes that continue.
    Replacement,
    /// Mistakes of an operator, and their undo.
    Undo,
    /// Mirror topics, and a second cluster.
    Mirrors,
}

/// The length of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Length {
    /// Seconds, with busy clients and many faults.
    #[default]
    Short,
    /// Minutes, with calm clients and rare faults. This finds problems that need time.
    Long,
}

/// The kind of one run.
#[derive(Clone, Debug)]
pub struct Profile {
    /// When random faults begin, in microseconds. Features need some time for their topics.
    pub calm_us: u64,
    /// When the faults end.
    pub faults_us: u64,
    /// The average time between two faults.
    pub fault_every_us: u64,
    /// The average latency of the network in one direction.
    pub latency_us: u64,
    /// The average duration of a sync.
    pub sync_us: u64,
    /// The average delay of each step that applies committed metadata.
    pub finish_us: u64,
    /// The average duration of a maintenance task, and of the return of its result.
    pub maintain_us: u64,
    /// The average time between two batches of a producer.
    pub produce_every_us: u64,
    /// The average time between two reads.
    pub read_every_us: u64,
    /// The average time between two actions of a group member.
    pub act_every_us: u64,
    /// The maximum time between two actions of a group member.
    pub act_every_us_max: u64,
    /// The session timeout of members, without the addition for network latency.
    pub session_ms: i32,
    /// The average length of a member's pause. It is often longer than the session timeout.
    pub member_pause_us: u64,
    /// How long a member waits for the others of its group.
    pub join_patience_us: u64,
    /// The time between two actions of the administrator.
    pub administer_every_us: u64,
    /// The maximum number of unacknowledged batches for one producer and partition.
    pub in_flight_max: usize,
    /// The number of partitions of the topic.
    pub partitions: i32,
    /// The setting `min.insync.replicas`.
    pub min_insync: usize,
    /// The setting `replica.lag.time.max.ms`.
    pub lag_ms_max: u64,
    /// The maximum size of a value in bytes.
    pub value_bytes_max: u64,
    /// The number of brokers. Their ids start at 1.
    pub brokers: i32,
    /// The number of voters in the quorum, which are the first brokers. The others are learners.
    pub voters: i32,
    /// The log shards of each broker.
    pub shards: u16,
    /// Whether the memory budgets of the brokers are tiny.
    pub lacks_memory: bool,
    /// Whether voters are added and removed.
    pub changes_voters: bool,
    /// The number of consumer groups.
    pub groups: usize,
    /// The number of members in each group.
    pub members: usize,
    /// Whether replicas are moved.
    pub reassigns: bool,
    /// Whether DeleteRecords is used.
    pub deletes: bool,
    /// Whether retention deletes records by time and size, with settings that change.
    pub retains: bool,
    /// Whether there is a compacted topic. The topic of the groups is then compacted too.
    pub compacts: bool,
    /// Whether there is a topic whose `write.caching` changes.
    pub caches: bool,
    /// Whether hundreds of topics are created and deleted.
    pub floods: bool,
    /// Whether brokers start with other storage settings.
    pub resizes: bool,
    /// Whether brokers start with other addresses.
    pub changes_addresses: bool,
    /// Whether all disks are filled at the end, and space is then freed.
    pub fills_disks: bool,
    /// Whether records that are kept for an undo outgrow the disks at the end.
    pub fills_disks_with_kept: bool,
    /// Whether full disks report free space, as with a quota. A leader then reaches one at the end.
    pub has_quotas: bool,
    /// The cluster's setting `undo.retention.ms`.
    pub undo_retention_ms: u64,
    /// Whether there are transactional producers.
    pub transactions: bool,
    /// Whether the network often delays the retries of the client crate's producer.
    pub delays_retries: bool,
    /// Whether brokers are upgraded to a next release.
    pub upgrades: bool,
    /// Whether the controller balances and replaces brokers within seconds, and brokers are drained.
    pub balances: bool,
    /// Whether every two brokers share a rack.
    pub shares_racks: bool,
    /// Whether the cluster loses its quorum for good at the end, and is recovered.
    pub has_disaster: bool,
    /// Whether there are logins and ACLs.
    pub has_logins: bool,
    /// Whether there is a group of KIP-848 and a share group.
    pub has_groups: bool,
    /// Whether there are tiered topics and a faulty bucket.
    pub has_tiering: bool,
    /// Whether the topics of the usual producers are tiered too.
    pub tiers_all: bool,
    /// Whether a topic is deleted and created again.
    pub recreates_topic: bool,
    /// Whether an operator makes mistakes and undoes them.
    pub undoes: bool,
    /// Whether frozen processes are replaced, and then continue.
    pub replaces_processes: bool,
    /// Whether a process restarts after a failed sync, with data in the page cache that the disk lacks.
    pub keeps_page_cache: bool,
    /// Whether name lookups are slow, silent or stale at times.
    pub disturbs_lookups: bool,
    /// Whether the session timeout of brokers is raised, and lowered while a leader is cut off.
    pub changes_session_timeout: bool,
    /// Whether clients other than those of the features send few requests.
    pub is_focused: bool,
    /// Whether the cluster is one site of mirrors.
    pub has_mirrors: bool,
    /// What happens to the mirrors, if there are any.
    pub mirrors: MirrorPlan,
    /// Decides [`Self::lasting_fault`].
    lasting_seed: u64,
    /// Whether the cluster restores a backup of the run's own cluster, or is the other site of its
    /// mirrors. It then has no clients of its own.
    pub is_secondary: bool,
    /// Whether most of the client crate's consumers use the protocol of KIP-848.
    pub mixes_protocols: bool,
    /// The timestamps of the records.
    pub timestamps: Timestamps,
    /// The interval of the corruption check of all logs on a broker, in runs with damaged disks.
    pub scrub_ms: u64,
    /// Whether a disk is damaged soon after each repair, besides the random faults.
    pub repeats_damage: bool,
    /// Whether segments are closed after a short time, so that there are many files to damage.
    pub rolls_often: bool,
    /// The number of disks that may be damaged at the same time.
    pub damaged_disks_max: usize,
    /// The setting `leader.election.wait.ms`.
    pub election_wait_ms: i64,
    /// The possible faults with their weights.
    pub weights: Vec<(Fault, u64)>,
}

/// The timestamps that producers set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timestamps {
    Present,
    Missing,
    /// A time one month ago.
    Old,
    /// Any time, or none.
    Odd,
}

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A process is killed, but its machine continues.
    Kill,
    /// A process shuts down in order.
    Shutdown,
    /// A machine loses its power.
    PowerCut,
    /// A power cut in place of one of the next syncs.
    PowerCutAtSync,
    /// All machines lose their power.
    PowerCutAll,
    /// A process is paused for a while.
    Pause,
    /// A link stalls in both directions.
    Stall,
    /// A link stalls in one direction.
    OneWayStall,
    /// One machine is partitioned from all others.
    Isolate,
    /// The connections between two machines break.
    Reset,
    /// A wall clock jumps.
    ClockJump,
    /// A disk becomes slow.
    SlowDisk,
    /// Each sync of a disk takes hundreds of milliseconds, for seconds.
    SickDisk,
    /// No sync of a disk finishes for seconds.
    HungDisk,
    /// What a machine sends to one other machine, or to all, is late for seconds.
    SlowLink,
    /// A sync fails once, and loses the data that it should have made durable.
    FailSync,
    FailWrite,
    /// A disk has no room for a while.
    FullDisk,
    /// The machines are split into two partitions.
    Split,
    /// A disk is replaced, restored from a backup, or damages a file.
    DiskDamage,
    /// The leader of a partition or of the quorum fails, and soon afterwards its successor.
    BackToBack,
    /// The large packets that a machine sends to the others are lost for seconds.
    WrongMtu,
}

const FAULTS: [Fault; 22] = [
    Fault::Kill,
    Fault::Shutdown,
    Fault::PowerCut,
    Fault::PowerCutAtSync,
    Fault::PowerCutAll,
    Fault::Pause,
    Fault::Stall,
    Fault::OneWayStall,
    Fault::Isolate,
    Fault::Reset,
    Fault::ClockJump,
    Fault::SlowDisk,
    Fault::SickDisk,
    Fault::HungDisk,
    Fault::SlowLink,
    Fault::FailSync,
    Fault::FailWrite,
    Fault::FullDisk,
    Fault::Split,
    Fault::DiskDamage,
    Fault::BackToBack,
    Fault::WrongMtu,
];

impl Profile {
    /// Returns the profile of a seed.
    #[must_use]
    pub fn of(seed: u64, length: Length, only: Option<Scenario>) -> Self {
        let random = &mut Random::new(seed % PROFILE_PERIOD);
        let mut profile = Self::draw_short(random);
        if let Some(scenario) = only {
            profile.restrict(scenario);
        }
        if profile.undoes && profile.keeps_nothing() {
            profile.undo_retention_ms = UNDO_DEFAULT_MS;
        }
        if length == Length::Long {
            profile.calm(random);
        }
        if profile.has_feature_clients() {
            profile.calm_us = 4_000_000;
            profile.faults_us += profile.calm_us;
            profile.produce_every_us = profile.produce_every_us.max(30_000);
        }
        profile
    }

    /// The profile of a new cluster that restores a backup.
    pub(crate) fn for_restore(seed: u64) -> Self {
        let random = &mut Random::new(!seed);
        let mut profile = Self::of(seed, Length::Short, Some(Scenario::Tiering));
        profile.is_secondary = true;
        profile.calm_us = 500_000;
        profile.faults_us = random.between(4_000_000, 10_000_000);
        profile.brokers = random.between(1, 4) as i32;
        if profile.brokers < 3 {
            // docs/explanation/guarantees.md: "With default settings and three replicas, no damage
            // to one broker's disk loses an acknowledged record"
            profile.voters = 1;
            profile.repeats_damage = false;
            profile.weights.retain(|(fault, _)| *fault != Fault::DiskDamage);
        }
        profile
    }

    /// The profile of the small cluster that is the other site of mirrors. Its disks are not damaged.
    pub(crate) fn for_other_site(seed: u64, brokers: i32) -> Self {
        let mut profile = Self::of(seed, Length::Short, Some(Scenario::Mirrors));
        profile.is_secondary = true;
        profile.calm_us = 1_000_000;
        profile.faults_us = Random::new(!seed).between(4_000_000, 30_000_000);
        profile.brokers = brokers;
        profile.voters = brokers;
        profile.repeats_damage = false;
        for (fault, weight) in &mut profile.weights {
            match fault {
                Fault::DiskDamage => *weight = 0,
                Fault::Kill => *weight += 1,
                _ => {}
            }
        }
        profile
    }

    fn restrict(&mut self, scenario: Scenario) {
        self.has_groups = scenario == Scenario::Groups;
        self.has_tiering = scenario == Scenario::Tiering;
        self.has_disaster = scenario == Scenario::Disaster;
        self.has_logins = scenario == Scenario::Access;
        self.recreates_topic = scenario == Scenario::Recreation;
        self.replaces_processes = scenario == Scenario::Replacement;
        self.undoes = scenario == Scenario::Undo;
        self.has_mirrors = scenario == Scenario::Mirrors;
        self.tiers_all = false;
        self.keeps_page_cache = false;
        if scenario == Scenario::Main {
            return;
        }
        *self = Self {
            is_focused: true,
            faults_us: if self.has_disaster { 4_000_000 } else { 18_000_000 },
            fault_every_us: self.fault_every_us.max(1_500_000),
            latency_us: self.latency_us.min(500),
            sync_us: self.sync_us.min(500),
            maintain_us: self.maintain_us.min(12_000),
            produce_every_us: 250_000,
            read_every_us: 200_000,
            brokers: match scenario {
                Scenario::Tiering => 4,
                Scenario::Mirrors => 3,
                _ => self.brokers.min(5),
            },
            voters: 3,
            min_insync: 2,
            damaged_disks_max: 1,
            groups: 0,
            changes_voters: false,
            transactions: false,
            retains: false,
            compacts: false,
            caches: false,
            floods: false,
            fills_disks: false,
            has_quotas: false,
            fills_disks_with_kept: false,
            upgrades: false,
            balances: false,
            ..self.clone()
        };
    }

    /// Whether a feature has clients of its own.
    #[must_use]
    pub fn has_feature_clients(&self) -> bool {
        self.has_groups
            || self.has_bucket()
            || self.has_logins
            || self.recreates_topic
            || self.has_mirrors
    }

    /// Whether the cluster has a bucket, with faults of its own.
    #[must_use]
    pub fn has_bucket(&self) -> bool {
        self.has_tiering || self.undoes
    }

    /// Whether the operator who undoes mistakes is the only one with topics that have the default retention.
    #[must_use]
    pub fn may_shorten_default_retention(&self) -> bool {
        !self.has_groups && !self.has_logins && !self.recreates_topic && !self.has_disaster
    }

    fn calm(&mut self, random: &mut Random) {
        let mut pick = |choices: &[u64]| choices[random.index(choices.len())];
        self.faults_us = pick(&[5, 10, 15]) * 60_000_000;
        self.fault_every_us = pick(&[15, 30, 60]) * 1_000_000;
        self.latency_us = pick(&[100, 500, 2_000]);
        self.produce_every_us = pick(&[500, 1_000, 2_000]) * 1_000;
        self.read_every_us = 2_000_000;
        self.act_every_us = 1_000_000;
        self.act_every_us_max = 3_000_000;
        self.session_ms = 10_000;
        self.member_pause_us = 15_000_000;
        self.join_patience_us = 25_000_000;
        self.administer_every_us = 5_000_000;
        self.scrub_ms = 30_000;
        self.rolls_often = false;
        self.brokers = i32::try_from(pick(&[3, 3, 3, 5])).expect("it is small");
        self.voters = self.voters.min(self.brokers);
    }

    fn draw_short(random: &mut Random) -> Self {
        let mirrors = MirrorPlan::draw(&mut random.clone().fork());
        let mut pick = |choices: &[u64]| choices[random.index(choices.len())];
        let mut profile = Self {
            faults_us: pick(&[6, 10, 15]) * 1_000_000,
            fault_every_us: pick(&[300, 800, 1_500, 3_000]) * 1_000,
            latency_us: pick(&[100, 500, 2_000, 10_000]),
            sync_us: pick(&[100, 500, 3_000]),
            finish_us: pick(&[20, 400, 8_000]),
            maintain_us: pick(&[500, 2_000, 12_000, 300_000]),
            produce_every_us: pick(&[10_000, 30_000, 100_000]),
            read_every_us: 20_000,
            act_every_us: 60_000,
            act_every_us_max: u64::MAX,
            session_ms: 800,
            member_pause_us: 1_500_000,
            join_patience_us: 4_000_000,
            administer_every_us: 300_000,
            scrub_ms: 1_500,
            in_flight_max: usize::try_from(pick(&[1, 2, 5])).expect("it is small"),
            partitions: i32::try_from(pick(&[1, 2])).expect("it is small"),
            min_insync: usize::try_from(pick(&[1, 2, 2])).expect("it is small"),
            lag_ms_max: pick(&[500, 2_000]),
            value_bytes_max: pick(&[20, 200, 3_000]),
            weights: Vec::new(),
            brokers: i32::try_from(pick(&[3, 3, 3, 3, 4, 5, 5, 7])).expect("it is small"),
            voters: i32::try_from(pick(&[3, 3, 5])).expect("it is small"),
            shards: u16::try_from(pick(&[1, 1, 2])).expect("it is small"),
            lacks_memory: pick(&[0, 0, 0, 1]) == 1,
            changes_voters: pick(&[0, 1]) == 1,
            groups: usize::try_from(pick(&[0, 1, 1, 2])).expect("it is small"),
            members: usize::try_from(pick(&[1, 2, 3])).expect("it is small"),
            reassigns: pick(&[0, 1]) == 1,
            deletes: pick(&[0, 1]) == 1,
            retains: pick(&[0, 0, 1]) == 1,
            compacts: pick(&[0, 0, 1]) == 1,
            caches: pick(&[0, 0, 1]) == 1,
            floods: pick(&[0, 0, 0, 0, 0, 0, 0, 1]) == 1,
            resizes: pick(&[0, 1]) == 1,
            changes_addresses: pick(&[0, 0, 1]) == 1,
            fills_disks: pick(&[0, 0, 0, 0, 1]) == 1,
            has_quotas: false,
            fills_disks_with_kept: false,
            undo_retention_ms: UNDO_DEFAULT_MS,
            transactions: false,
            delays_retries: false,
            upgrades: false,
            balances: false,
            shares_racks: false,
            has_disaster: false,
            has_logins: false,
            has_groups: false,
            has_tiering: false,
            calm_us: 0,
            tiers_all: false,
            recreates_topic: false,
            undoes: false,
            replaces_processes: false,
            keeps_page_cache: false,
            disturbs_lookups: false,
            changes_session_timeout: false,
            is_focused: false,
            is_secondary: false,
            has_mirrors: false,
            mirrors,
            lasting_seed: 0,
            mixes_protocols: false,
            rolls_often: pick(&[0, 1]) == 1,
            repeats_damage: pick(&[0, 1]) == 1,
            election_wait_ms: pick(&[300, 2_000, 10_000, u64::MAX]).try_into().unwrap_or(-1),
            damaged_disks_max: usize::try_from(pick(&[1, 1, 1, 1, 2])).expect("it is small"),
            timestamps: match pick(&[0, 1, 2, 3]) {
                0 => Timestamps::Present,
                1 => Timestamps::Missing,
                2 => Timestamps::Odd,
                _ => Timestamps::Old,
            },
        };
        if profile.voters > profile.brokers {
            profile.voters = 3;
        }
        for fault in FAULTS {
            // Some runs lack some faults, so that the other ones occur more often.
            let weight = [0, 1, 1, 4][random.index(4)];
            profile.weights.push((fault, weight));
        }
        if profile.weights.iter().all(|(_, weight)| *weight == 0) {
            profile.weights[0].1 = 1;
        }
        // The excuses for lost metadata count the first voters.
        profile.changes_voters &= profile.brokers > 3 && !profile.has_damage();
        // Draws from a copy, so that seeds without these features do not depend on them.
        let mut copy = random.clone();
        profile.transactions = copy.one_in(3);
        profile.delays_retries = copy.one_in(8);
        profile.upgrades = copy.one_in(5);
        profile.balances = copy.one_in(if profile.brokers > 3 { 2 } else { 8 });
        profile.shares_racks = profile.balances && copy.one_in(2);
        profile.has_disaster = copy.one_in(8);
        profile.has_logins = copy.one_in(12);
        profile.has_groups = copy.one_in(6);
        profile.mixes_protocols = copy.one_in(2);
        profile.has_tiering = copy.one_in(8);
        // Uploads of tiny segments could not keep up with large records.
        profile.tiers_all = copy.one_in(2) && profile.has_tiering && profile.value_bytes_max <= 200;
        profile.recreates_topic = copy.one_in(8);
        profile.replaces_processes = copy.one_in(6) && profile.has_damage();
        profile.keeps_page_cache = copy.one_in(4);
        profile.disturbs_lookups = copy.one_in(5);
        profile.changes_session_timeout = copy.one_in(10);
        profile.undo_retention_ms = [0, UNDO_SHORT_MS, UNDO_DEFAULT_MS][copy.index(3)];
        profile.fills_disks_with_kept = copy.one_in(12);
        // A restored cluster would delete the objects of its tiered topic.
        profile.undoes = copy.one_in(8) && !profile.has_tiering;
        profile.has_quotas = copy.one_in(5);
        // No invariant of a step notices the loss of a compacted or trimmed mirror, so none could excuse it.
        let may_lose_records = profile.has_damage() && profile.damaged_disks_max > 1;
        profile.has_mirrors = copy.one_in(16) && !may_lose_records;
        profile.lasting_seed = copy.draw();
        profile
    }

    /// Whether records may be deleted before a client has read them. Brokers may then also forget
    /// producers.
    #[must_use]
    pub fn loses_records(&self) -> bool {
        self.deletes || self.retains
    }

    /// Whether deletions and a shorter retention destroy records at once.
    #[must_use]
    pub fn keeps_nothing(&self) -> bool {
        self.undo_retention_ms == 0
    }

    /// Whether DeleteRecords hides records, and its operations expire within the run.
    #[must_use]
    pub fn expires_trims(&self) -> bool {
        self.deletes && self.undo_retention_ms == UNDO_SHORT_MS
    }

    /// The value of `undo.retention.ms` that the administrator sets, unless it is the default.
    #[must_use]
    pub fn undo_setting(&self) -> Option<String> {
        (self.undo_retention_ms != UNDO_DEFAULT_MS).then(|| self.undo_retention_ms.to_string())
    }

    /// Whether the controller changes voters within seconds. The excuses for lost metadata count the
    /// first voters.
    #[must_use]
    pub fn replaces_voters(&self) -> bool {
        self.balances && !self.has_damage()
    }

    /// Whether disks are damaged.
    #[must_use]
    pub fn has_damage(&self) -> bool {
        self.repeats_damage || self.has(Fault::DiskDamage) || self.replaces_processes
    }

    /// Whether clients send arbitrary requests. Their topics can have a single replica, which does
    /// not survive damage.
    #[must_use]
    pub fn has_arbitrary_requests(&self) -> bool {
        !self.has_damage() && !self.is_focused
    }

    /// Whether one disk at a time is damaged often, and the topics must survive that.
    #[must_use]
    pub fn tests_one_disk(&self) -> bool {
        self.repeats_damage && self.damaged_disks_max == 1 && self.min_insync > 1
    }

    /// Whether a voter often starts from an old copy that lacks many changes, together with all others.
    #[must_use]
    pub fn tests_old_voter(&self) -> bool {
        self.tests_one_disk() && self.brokers == 3 && self.floods
    }

    /// Whether two disks are damaged often, and elections do not wait long for the third.
    #[must_use]
    pub fn may_outvote_last_copy(&self) -> bool {
        let is_impatient = (0..=2_000).contains(&self.election_wait_ms);
        self.repeats_damage && self.damaged_disks_max > 1 && is_impatient && !self.retains
    }

    /// Whether this fault can occur.
    #[must_use]
    pub fn has(&self, wanted: Fault) -> bool {
        self.weights.iter().any(|(fault, weight)| *fault == wanted && *weight > 0)
    }

    /// Whether segments expire on an isolated leader, after their retention was lifted.
    #[must_use]
    pub fn isolates_before_expiry(&self) -> bool {
        self.retains && self.has(Fault::Isolate) && matches!(self.timestamps, Timestamps::Present)
    }

    /// The fault with which the run checks health.
    #[must_use]
    pub fn lasting_fault(&self) -> LastingFault {
        let random = &mut Random::new(self.lasting_seed);
        LastingFault::draw(random, self.has_bucket(), self.has_disaster)
    }

    /// Draws the next fault.
    #[must_use]
    pub fn fault(&self, random: &mut Random) -> Fault {
        let total: u64 = self.weights.iter().map(|(_, weight)| weight).sum();
        let mut draw = random.below(total);
        for (fault, weight) in &self.weights {
            if draw < *weight {
                return *fault;
            }
            draw -= weight;
        }
        unreachable!("the draw is below the sum of the weights")
    }
}
