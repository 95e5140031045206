//! Checks a broker after each of its steps, and handles the end of its process.

use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, Invariants, violated};
use varve_test::machine::STARTS;
use varve_test::simulation::{Exit, Step};

use crate::world::{World, panicked};

impl World {
    pub(crate) fn on_step(&mut self, Step { machine: index, task, exit }: Step) -> CheckResult {
        if index >= self.machines.len() {
            return self.on_replaced_step(index, exit);
        }
        let machine = &mut self.machines[index];
        let id = machine.id;
        self.trace.line(self.now_us, format_args!("{id} {task}"));
        if let Some(Exit::Panicked(what)) = exit {
            return Err(panicked(format!("broker {id}, task {task}: {what}")));
        }
        if self.lost_machines.contains(&index) {
            if exit.is_some() {
                machine.kill(&mut Invariants::default());
            }
            return Ok(());
        }
        let process = machine.broker.as_mut().expect("a task belongs to a process");
        if machine.disk.is_off() {
            let is_serving = process.is_serving();
            self.coverage.hit(if is_serving {
                Branch::PowerCutAtSync
            } else {
                Branch::PowerCutAtStart
            });
            // Messages that the quorum sent before it requested the sync may still arrive.
            if self.random.one_in(2) {
                self.simulation.run_last(index, "link");
            }
            self.lose_power(index);
            return Ok(());
        }
        self.check_broker(index, task)?;
        if self.machines[index].note_disk_failure(&mut self.invariants) {
            self.on_failed_disk(index);
        }
        exit.map_or(Ok(()), |exit| self.on_exit(index, &exit))
    }

    fn check_broker(&mut self, index: usize, task: &str) -> CheckResult {
        let newest_index = self.invariants.newest.index;
        let move_count = self.invariants.newest.move_count;
        let checked = self.machines[index].check(
            task,
            &mut self.invariants,
            &mut self.coverage,
            &mut self.trace,
        );
        if checked == Ok(false) {
            return Ok(());
        }
        if self.invariants.newest.move_count != move_count {
            self.damages.last_copies.on_expiry();
        }
        if self.invariants.newest.index != newest_index {
            self.clients.administrator.feature_partitions = self.feature_partitions();
            self.note_exposure();
        }
        checked.map(drop).or_else(|violation| self.excuse_lost_metadata(violation))?;
        if self.damages.has_lost_metadata() {
            return Ok(());
        }
        for (tp, violation) in self.invariants.take_violations() {
            self.excuse_lost_records(tp, violation)?;
        }
        self.check_versions(index)
    }

    fn on_exit(&mut self, index: usize, exit: &Exit) -> CheckResult {
        let is_outdated = self.is_exit_after_upgrade(index, exit);
        let machine = &self.machines[index];
        self.trace.line(self.now_us, format_args!("{} exits: {exit:?}", machine.id));
        // `docs/explanation/guarantees.md`: a replaced directory "needs `varve storage
        // mark-restored` to return". That includes a backup from before an empty disk, if the
        // address has changed too.
        let is_replaced = self.profile.changes_addresses
            && self.damages.has(index)
            && machine.disk.files().iter().any(|file| file == varve_storage::REPLACED_FILE);
        match exit {
            Exit::Stopped => self.coverage.hit(Branch::Shutdown),
            _ if is_outdated || is_replaced => {}
            Exit::NotStarted(_) if machine.has_failed => {}
            Exit::NotStarted(_) if machine.was_full => self.coverage.hit(Branch::FullAtStart),
            Exit::NotStarted(error) if !self.damages.has_lost_metadata() => {
                return violated(STARTS, format!("broker {}: {error}", machine.id));
            }
            // A broker exits if it finds that its metadata has diverged.
            Exit::Failed if !machine.was_damaged && !self.damages.has_lost_metadata() => {
                return violated(
                    "a broker with an intact disk keeps running",
                    machine.id.to_string(),
                );
            }
            _ => {}
        }
        self.kill(index);
        if is_replaced {
            super::faults::damage::files::mark(&self.machines[index].disk);
        }
        Ok(())
    }
}
