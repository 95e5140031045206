//! The faults that a test can inject.

use std::collections::BTreeSet;

use super::{Event, World};

impl World {
    /// The process dies, and its operating system closes the connections.
    pub(crate) fn crash(&mut self, index: usize) {
        let now_us = self.now_us;
        let machine = &mut self.machines[index];
        if machine.broker.take().is_none() {
            return;
        }
        machine.disk = machine.disk.after_kill();
        let end = (index, machine.run);
        self.trace.note(&[now_us, index as u64, 1]);
        let at_us = now_us + self.latency();
        let arrivals = self.network.on_process_gone(end, false, (now_us, at_us));
        self.deliver(arrivals);
        self.break_links(index, false);
        self.resume(index);
    }

    /// The machine loses its power. Each unsynced sector may be lost, and no connection is closed.
    pub(crate) fn cut_power(&mut self, index: usize) {
        let now_us = self.now_us;
        let draw = self.random.draw();
        let machine = &mut self.machines[index];
        machine.broker = None;
        machine.is_on = false;
        machine.disk = machine.disk.after_power_cut(draw);
        let end = (index, machine.run);
        self.trace.note(&[now_us, index as u64, 2]);
        self.network.on_process_gone(end, true, (now_us, now_us));
        self.break_links(index, true);
        self.resume(index);
    }

    /// The process is paused. Its operating system still accepts connections and receives frames.
    pub(crate) fn stop(&mut self, index: usize) {
        if self.machines[index].broker.is_some() {
            self.stopped.entry(index).or_default();
        }
    }

    pub(crate) fn is_stopped(&self, index: usize) -> bool {
        self.stopped.contains_key(&index)
    }

    /// The process continues, if it is stopped, with the events since then. One that has ended ignores them.
    pub(crate) fn resume(&mut self, index: usize) {
        for event in self.stopped.remove(&index).unwrap_or_default() {
            self.at(self.now_us, event);
        }
        let links = self.links.iter().filter(|(_, link)| link.machine == index);
        self.frontend.touched.extend(links.map(|(id, _)| *id));
        self.advance_links();
    }

    /// The machine has power, and its process starts.
    pub(crate) fn restart(&mut self, index: usize) {
        let delay_us = self.latency();
        self.after(delay_us, Event::Start(index));
    }

    /// Blocks all traffic between the brokers of `one` and of `other`.
    pub(crate) fn partition(&mut self, one: &BTreeSet<usize>, other: &BTreeSet<usize>) {
        for from in one {
            for to in other.difference(one) {
                self.network.stall(*from, *to);
                self.network.stall(*to, *from);
            }
        }
    }

    /// Blocks all traffic between a broker and the other brokers and clients.
    pub(crate) fn isolate(&mut self, index: usize) {
        let others = (0..self.machines.len()).filter(|other| *other != index).collect();
        self.partition(&BTreeSet::from([index]), &others);
        self.unreachable.insert(index);
    }

    /// Blocks all traffic between clients and brokers.
    pub(crate) fn isolate_clients(&mut self) {
        self.unreachable.extend(0..self.machines.len());
    }

    /// Unblocks all traffic.
    pub(crate) fn heal(&mut self) {
        self.frontend.lost_end_txn = None;
        self.unreachable.clear();
        let count = self.machines.len();
        for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
            let at_us = self.now_us + self.latency();
            let arrivals = self.network.flow(from, to, at_us);
            self.deliver(arrivals);
        }
        self.release_held();
    }
}
