//! A frozen broker is replaced by one with an empty disk, and its process then continues. It must exit, and must
//! not disturb its successor. The invariants do not observe it, but they see its effects on all other brokers.
//!
//! docs/tasks/operations/replace-broker.md: "Such a process exits when it reaches a broker that
//! knows its successor."

use varve_protocol::vocabulary::{BrokerId, DirectoryId};
use varve_test::coverage::Branch;
use varve_test::invariants::CheckResult;
use varve_test::simulation::{Exit, Node};

use super::Damage;
use crate::world::{Event, FaultStep, World, index_of, panicked};

#[derive(Clone, Copy, Debug)]
pub(super) struct Replaced {
    id: BrokerId,
    directory: DirectoryId,
    /// The index of its machine, which comes after those of the cluster.
    machine: usize,
    /// `None` while it is frozen.
    pub(super) continued_us: Option<u64>,
}

impl World {
    pub(crate) fn continue_replacement(&mut self) {
        match self.damages.replaced {
            None if self.is_healed => return,
            None => self.replace_process(),
            Some(replaced) if replaced.continued_us.is_none() => self.resume_replaced(replaced),
            // It may have no address at which a broker still listens.
            Some(replaced) if self.profile.changes_addresses && self.random.one_in(8) => {
                self.end_replaced(replaced.machine)
            }
            Some(_) => {}
        }
        self.repair_links_of_replaced();
        let delay_us = self.random.below(1_500_000);
        self.after(delay_us, Event::FaultStep(FaultStep::Replace));
    }

    pub(crate) fn on_replaced_step(&mut self, machine: usize, exit: Option<Exit>) -> CheckResult {
        match exit {
            None => {}
            Some(Exit::Panicked(what)) => {
                return Err(panicked(format!("replaced process: {what}")));
            }
            Some(_) => {
                self.coverage.hit(Branch::ReplacedProcessExited);
                self.end_replaced(machine);
            }
        }
        Ok(())
    }

    pub(crate) fn replaced_process(&self) -> Option<String> {
        self.damages.replaced.map(|replaced| format!("{replaced:?} has not exited"))
    }

    fn replace_process(&mut self) {
        let controller = self.cluster.controller().filter(|_| self.random.one_in(2));
        let index = controller.map_or_else(|| self.random.index(self.machines.len()), index_of);
        let machine = &self.machines[index];
        let id = machine.id;
        let serves = machine.has_worked_since(self.now_us)
            && machine.served_run == machine.run
            && machine.disk.is_healthy();
        let registered = self
            .invariants
            .newest
            .image
            .broker(id)
            .filter(|_| serves && self.damages.disks.is_empty());
        let Some(directory) = registered.map(|broker| broker.directory) else { return };
        self.trace.line(self.now_us, format_args!("FAULT {id} is frozen and replaced"));
        for topic in self.invariants.newest.image.stored_topics() {
            let led = topic
                .topic_id_partitions()
                .zip(&topic.partitions)
                .filter(|(_, partition)| partition.leader == Some(id));
            self.invariants
                .committed
                .unobserved
                .extend(led.map(|(tp, partition)| (tp, partition.leader_epoch)));
        }
        // The checks of responses would take the old process for its successor.
        for clients in [Node::Direct, Node::Clients] {
            self.simulation.reset(Node::Machine(index), clients);
        }
        self.damages.backups.remove(&index);
        self.damage_disk(index, |world, index, damage| {
            let machine = world.machines[index].replace(&mut world.invariants);
            world.damages.replaced = Some(Replaced { id, directory, machine, continued_us: None });
            *damage = Damage { is_recognisable: true, ..Damage::default() };
        });
        // Otherwise the successor gets another address.
        if self.random.one_in(2) {
            self.simulation.set_host(&self.machines[index].address, Some(index));
        }
        self.start_later(index);
    }

    /// The process is replaced only once its successor has served. That one often restarts just now.
    fn resume_replaced(&mut self, replaced: Replaced) {
        let registered = self.invariants.newest.image.broker(replaced.id);
        if registered.is_some_and(|broker| {
            broker.directory == replaced.directory || broker.unfenced_epoch != Some(broker.epoch)
        }) {
            return;
        }
        self.trace.line(self.now_us, format_args!("FAULT {replaced:?} continues"));
        self.damages.replaced = Some(Replaced { continued_us: Some(self.now_us), ..replaced });
        self.simulation.resume(replaced.machine);
        if !self.is_healed && self.random.one_in(2) {
            self.crash(index_of(replaced.id));
        }
    }

    fn end_replaced(&mut self, machine: usize) {
        self.trace.line(self.now_us, format_args!("the replaced process exits"));
        self.simulation.kill(machine);
        self.damages.replaced = None;
    }

    /// The steps that end these faults now apply to the successor.
    fn repair_links_of_replaced(&self) {
        let is_replaced =
            |node| matches!(node, Node::Machine(index) if index >= self.machines.len());
        for (from, to) in self.simulation.stalled_links() {
            if is_replaced(from) || is_replaced(to) {
                self.simulation.flow(from, to);
            }
        }
    }
}
