//! Chooses the disk, the moment and the other faults, and replaces whole disks.

use varve_storage::SimDisk;
use varve_test::coverage::Branch;

use super::files::{Files, mark};
use super::{Backup, Damage};
use crate::world::tiering::FRAGILE_TOPICS;
use crate::world::{Event, FaultStep, World, index_of};

/// Repeated damage begins after this time, so that there are records to lose.
const QUIET_US: u64 = 2_000_000;
/// The number of backups that each machine keeps.
const BACKUPS_MAX: usize = 3;

impl World {
    pub(crate) fn begin_damage(&mut self) {
        if self.profile.has_damage() {
            self.after(0, Event::FaultStep(FaultStep::Backup));
        }
        self.schedule_next_damage(self.profile.calm_us + QUIET_US);
        if self.profile.replaces_processes {
            self.after(self.profile.calm_us + QUIET_US, Event::FaultStep(FaultStep::Replace));
        }
    }

    /// In some runs, the next damage follows soon after each repair.
    pub(super) fn schedule_next_damage(&mut self, least_us: u64) {
        if self.profile.repeats_damage {
            let delay_us = least_us + self.random.skewed(self.profile.faults_us / 30);
            self.after(delay_us, Event::FaultStep(FaultStep::PrepareDamage));
        }
    }

    pub(crate) fn take_next_backup(&mut self) {
        if self.is_healed {
            return;
        }
        let delay_us = self.random.skewed(self.profile.faults_us / 15);
        self.after(delay_us, Event::FaultStep(FaultStep::Backup));
        let index = self.random.index(self.machines.len());
        self.take_backup(index);
    }

    /// Copies the disk of a machine, whether its broker runs or not.
    fn take_backup(&mut self, index: usize) {
        let machine = &self.machines[index];
        // A snapshot of the device lacks data that was not synced.
        let disk = match self.random.one_in(2) {
            true => machine.disk.after_power_cut(self.random.draw()),
            false => machine.disk.copy(),
        };
        self.trace.line(self.now_us, format_args!("{}'s disk is copied", machine.id));
        let backups = self.damages.backups.entry(index).or_default();
        if backups.len() == BACKUPS_MAX {
            backups.remove(self.random.index(BACKUPS_MAX));
        }
        backups.push(Backup { disk, run: machine.run });
    }

    /// Schedules damage, often right after another fault.
    pub(crate) fn prepare_damage(&mut self) {
        if self.is_healed {
            return;
        }
        if self.profile.damaged_disks_max > 1 && self.random.one_in(2) && self.lose_two_logs() {
            return;
        }
        let (delay_us, behind) = match self.random.index(3) {
            0 => (0, None),
            1 => {
                self.kill_leader();
                (self.random.skewed(200_000), None)
            }
            _ => {
                // The others commit records and metadata that this broker and the backups lack.
                (0..self.machines.len()).for_each(|index| self.take_backup(index));
                let (index, delay_us) =
                    (self.random.index(self.machines.len()), self.random.skewed(700_000));
                self.crash(index);
                self.machines[index].down_until_us = self.now_us + delay_us;
                (delay_us, Some(index))
            }
        };
        self.after(delay_us, Event::FaultStep(FaultStep::Damage { behind }));
    }

    /// Damages disks, and often crashes brokers. The broker `behind` has just been down.
    pub(crate) fn damage_disks(&mut self, behind: Option<usize>) {
        if self.is_healed {
            return;
        }
        let index = self.choose_disk();
        // An old copy agrees with a broker that is behind, so it is the hardest to notice.
        if behind.is_some() && self.profile.tests_old_voter() && self.random.one_in(2) {
            self.damage_disk(index, Self::restore_backup);
            return self.restart_together(index);
        }
        let is_restored = behind.is_some() && self.random.one_in(3);
        self.damage_disk(
            index,
            if is_restored { Self::restore_backup } else { Self::damage_anything },
        );
        if self.profile.damaged_disks_max > 1 && self.random.one_in(2) {
            let other = self.choose_disk();
            self.damage_disk(other, Self::damage_anything);
        }
        match self.random.index(4) {
            0 => {}
            1 if behind.is_none() => {}
            2 if behind.is_none() => self.crash(index),
            _ => self.crash_all_and_delay_one([Some(index), behind]),
        }
    }

    /// Two replicas of a partition lose their logs. The third has the last copy, but often returns
    /// after the others have elected a leader. Returns whether this is possible now.
    fn lose_two_logs(&mut self) -> bool {
        let Some(tp) = self.clients.tps().first().copied() else { return false };
        let partition = self.invariants.newest.image.partition(&tp);
        let replicas = partition.iter().flat_map(|it| &it.replicas).copied().map(index_of);
        let [one, other, late] = replicas.collect::<Vec<_>>()[..] else { return false };
        if !self.damages.disks.is_empty() || self.invariants.committed.end(tp) == 0 {
            return false;
        }
        [one, other, late].into_iter().for_each(|index| self.crash(index));
        self.machines[late].down_until_us = self.now_us + self.random.skewed(8_000_000);
        for index in [one, other] {
            self.damage_disk(index, |world, index, _| {
                world.damage_files(index, |it| it.lose_log(tp))
            });
        }
        true
    }

    fn damage_anything(&mut self, index: usize, damage: &mut Damage) {
        match self.random.index(12) {
            0 => self.replace_disk(index, damage),
            1..4 => self.restore_backup(index, damage),
            4..6 => self.damage_files(index, |it| (0..4).for_each(|_| it.damage_file(damage))),
            6 => self.damage_files(index, |it| it.damage_log_ends()),
            _ => self.damage_files(index, |it| it.damage_file(damage)),
        }
    }

    fn damage_files(&mut self, index: usize, apply: impl FnOnce(&mut Files<'_>)) {
        let machine = &self.machines[index];
        let mut files =
            Files::new(machine.disk.clone(), machine.broker.is_some(), &mut self.random);
        apply(&mut files);
        for (kind, fault, details) in files.notes {
            self.coverage.hit(kind);
            self.coverage.hit(fault);
            self.trace.note(&[kind as u64, fault as u64]);
            self.trace.line(self.now_us, format_args!("DAMAGE {}: {details}", index + 1));
        }
    }

    pub(super) fn damage_disk(
        &mut self,
        index: usize,
        apply: impl FnOnce(&mut Self, usize, &mut Damage),
    ) {
        self.count_situation(index);
        let is_first = !self.damages.has(index);
        let mut damage = self.damages.disks.remove(&index).unwrap_or_default();
        apply(self, index, &mut damage);
        let machine = &mut self.machines[index];

        damage.run = machine.run;
        damage.cached_until_us = self.now_us + self.random.skewed(500_000);
        machine.on_damaged(damage.may_hide_records, &mut self.invariants);
        self.damages.disks.insert(index, damage);
        // docs/explanation/guarantees.md: "You give up the promise with `acks=1`,
        // `min.insync.replicas=1`"
        let image = self.invariants.newest.image.clone();
        for topic in image.stored_topics().filter(|topic| FRAGILE_TOPICS.contains(&&*topic.name)) {
            for (tp, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
                if partition.replicas.contains(&machine.id) {
                    self.invariants.end_history(tp);
                }
            }
        }
        if is_first {
            self.schedule_repair_check(index);
        }
        if self.damages.disks.len() > 1 {
            self.coverage.hit(Branch::TwoDisksDamaged);
        }
        self.note_exposure();
        self.list_last_copies();
    }

    /// Prefers the leaders of partitions, because damage does the most harm there.
    fn choose_disk(&mut self) -> usize {
        let damaged: Vec<usize> = self.damages.disks.keys().copied().collect();
        if damaged.len() >= self.profile.damaged_disks_max {
            return damaged[self.random.index(damaged.len())];
        }
        let tps = self.clients.all_partitions();
        let tp = tps.get(self.random.index(2 * tps.len() + 1));
        let leader = tp.and_then(|tp| self.invariants.newest.image.partition(tp)?.leader);
        leader.map_or_else(|| self.random.index(self.machines.len()), index_of)
    }

    fn count_situation(&mut self, index: usize) {
        let image = &self.invariants.newest.image;
        let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
        let mut brokers = self.machines.iter().filter_map(|machine| machine.broker.as_ref());
        if partitions.any(|partition| partition.leader.is_none())
            || !brokers.any(|broker| broker.metadata().status.role.is_leader)
        {
            self.coverage.hit(Branch::DamageDuringElection);
        }
        let mut others = (0..self.machines.len()).filter(|other| *other != index);
        if others.any(|other| self.machines[other].broker.is_none()) {
            self.coverage.hit(Branch::DamageWhileOthersDown);
        }
    }

    /// All brokers crash, and start right before `last`. It can reach them all, so no loss is excused.
    fn restart_together(&mut self, last: usize) {
        for index in 0..self.machines.len() {
            self.crash(index);
            let start_us = self.now_us + 500_000 + if index == last { 1_000 } else { 0 };
            self.machines[index].down_until_us = start_us;
            self.at(start_us, Event::Start(index));
        }
    }

    /// All brokers crash. One that is not among the `early` ones returns much later than the others.
    fn crash_all_and_delay_one(&mut self, early: [Option<usize>; 2]) {
        self.coverage.hit(Branch::DamageWithAllDown);
        let all = 0..self.machines.len();
        all.clone().for_each(|index| self.crash(index));
        let others: Vec<_> = all.filter(|index| !early.contains(&Some(*index))).collect();
        let late = others[self.random.index(others.len())];
        self.machines[late].down_until_us = self.now_us + self.random.skewed(2_000_000);
    }

    fn replace_disk(&mut self, index: usize, damage: &mut Damage) {
        self.coverage.hit(Branch::EmptyDisk);
        self.restore(index, &SimDisk::new(0));
        self.trace.line(self.now_us, format_args!("DAMAGE {}: empty disk", index + 1));
        *damage = Damage { is_recognisable: true, ..Damage::default() };
    }

    fn restore_backup(&mut self, index: usize, damage: &mut Damage) {
        let Some(backups) = self.damages.backups.get(&index) else {
            return self.replace_disk(index, damage);
        };
        // The newest backup is the hardest to recognise.
        let backup = &backups[self.random.index(2 * backups.len()).min(backups.len() - 1)];
        let (disk, run) = (backup.disk.copy(), backup.run);
        let is_marked = self.random.one_in(2);
        if is_marked {
            mark(&disk);
        }
        self.coverage.hit(if is_marked { Branch::MarkedCopy } else { Branch::UnmarkedCopy });
        self.restore(index, &disk);
        let line = format_args!("DAMAGE {}: copy of run {run}, marked: {is_marked}", index + 1);
        self.trace.line(self.now_us, line);
        // The metadata shows in which run the broker last served.
        let is_recognisable = is_marked || run < self.machines[index].served_run;
        *damage = Damage {
            may_hide_records: !is_recognisable,
            outdated_quorum_copies: if is_marked { 0 } else { 2 },
            is_recognisable,
            is_marked,
            ..Damage::default()
        };
    }

    fn restore(&mut self, index: usize, backup: &SimDisk) {
        self.crash(index);
        let machine = &mut self.machines[index];
        machine.disk = machine.disk.restored_from(backup);
    }
}
