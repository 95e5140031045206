//! Checks a broker after each of its steps, and handles the end of its process.

use varve_protocol::vocabulary::TopicIdPartition;
use varve_storage::Disk;
use varve_test::simulation::{Exit, Step, WALL_MS};

use crate::coverage::Branch;
use crate::invariants::{CheckResult, violated};
use crate::process::ReplicaView;
use crate::world::{World, panicked};

/// Only these tasks change what the invariants check.
const CHECKED_TASKS: [&str; 4] = ["main", "metadata", "metadata publisher", "log shard"];
const STARTS: &str = "a broker starts after a crash";

impl World {
    pub(crate) fn on_step(&mut self, Step { machine: index, task, exit }: Step) -> CheckResult {
        let machine = &mut self.machines[index];
        let id = machine.id;
        self.trace.line(self.now_us, format_args!("{id} {task}"));
        if let Some(Exit::Panicked(what)) = exit {
            return Err(panicked(format!("broker {id}, task {task}: {what}")));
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
        if task == "main" {
            process.broker = self.simulation.broker(index);
        }
        if CHECKED_TASKS.contains(&task) && process.has_metadata() {
            self.check_broker(index)?;
        }
        if self.machines[index].disk.latch().is_closed() {
            self.on_failed_disk(index);
        }
        exit.map_or(Ok(()), |exit| self.on_exit(index, &exit))
    }

    fn check_broker(&mut self, index: usize) -> CheckResult {
        let (machine, now_us) = (&mut self.machines[index], self.now_us);
        let (id, run) = (machine.id, machine.run);
        let broker = machine.broker.as_ref().expect("it has just run");
        if let Some(corruption) = broker.take_corruption().filter(|_| !machine.was_damaged) {
            return violated(STARTS, format!("broker {id} finds corruption: {corruption}"));
        }
        let role_views = broker.take_role_views();
        for (tp, view) in &role_views {
            self.trace.line(now_us, format_args!("  {id} {}", became(tp, view)));
            machine.roles_changed_us.insert(*tp, now_us);
        }
        if machine.served_run != run && broker.is_fenced(id) == Some(false) {
            machine.served_run = run;
        }
        if self.damages.has_lost_metadata() {
            return Ok(());
        }
        let wall_ms = WALL_MS + (now_us / 1_000).cast_signed() + machine.wall_skew_ms;
        let move_count = self.invariants.newest.move_count;
        let checked =
            self.invariants.after_step(id, run, wall_ms, broker, role_views, &mut self.coverage);
        if self.invariants.newest.move_count != move_count && !self.damages.has_lost() {
            self.damages.last_copies.on_expiry();
        }
        checked.or_else(|violation| self.excuse_lost_metadata(violation))?;
        for (tp, violation) in self.invariants.take_violations() {
            self.excuse_lost_records(tp, violation)?;
        }
        self.check_versions(index)
    }

    fn on_exit(&mut self, index: usize, exit: &Exit) -> CheckResult {
        let is_outdated = self.is_exit_after_upgrade(index, exit);
        let machine = &self.machines[index];
        self.trace.line(self.now_us, format_args!("{} exits: {exit:?}", machine.id));
        // `docs/guarantees.md`: a replaced directory "needs `varve storage mark-restored` to return". That
        // includes a backup from before an empty disk, if the address has changed too.
        let is_replaced = self.profile.changes_addresses
            && self.damages.has(index)
            && machine.disk.files().iter().any(|file| file == varve_storage::REPLACED_FILE);
        match exit {
            Exit::Stopped => self.coverage.hit(Branch::Shutdown),
            _ if is_outdated || is_replaced => {}
            Exit::NotStarted(_) if machine.has_failed => {}
            Exit::NotStarted(_) if machine.was_full => self.coverage.hit(Branch::FullAtStart),
            Exit::NotStarted(error) if !self.damages.has_lost() => {
                return violated(STARTS, format!("broker {}: {error}", machine.id));
            }
            // A broker exits if it finds that its metadata has diverged.
            Exit::Failed if !machine.was_damaged && !self.damages.has_lost() => {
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

/// Describes a replica with a new role in the trace.
fn became(tp: &TopicIdPartition, view: &ReplicaView) -> String {
    let (role, at) = (&view.role, &view.positions);
    let in_sync: Vec<i32> = role.isr.iter().map(|id| id.0).collect();
    format!(
        "{:?} of {}@{}: partition epoch {}, {in_sync:?} in sync, hw {}, {}/{}",
        role.name,
        tp.partition,
        role.leader_epoch,
        role.partition_epoch,
        at.high_watermark,
        at.durable_end,
        at.log_end
    )
}
