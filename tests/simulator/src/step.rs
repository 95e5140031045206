//! Runs a step of a broker, checks its invariants, and handles its outputs.

use varve_broker::simulation::{
    ConnectionId, Output, Packet, ReplicaView, SimulatedBroker, StartError, Work,
};
use varve_protocol::vocabulary::TopicIdPartition;
use varve_storage::Disk;

use super::coverage::Branch;
use super::invariants::CheckResult;
use super::network::Frame;
use super::wires::describe_packet;
use super::world::{Event, World, refused};

impl World {
    /// Runs a step of a broker, checks its invariants, and starts what the broker requests.
    pub(super) fn step(
        &mut self,
        index: usize,
        run: u64,
        name: &'static str,
        action: impl FnOnce(&mut SimulatedBroker) -> Result<(), StartError>,
    ) -> CheckResult {
        let now_us = self.now_us;
        let machine = &mut self.machines[index];
        if machine.run != run {
            return Ok(());
        }
        let clock = machine.clock(now_us);
        let id = machine.id;
        let Some(broker) = machine.broker.as_mut() else { return Ok(()) };
        let syncs_before = machine.disk.counts().syncs;
        broker.set_now(clock);
        let done = action(broker);
        let syncs = machine.disk.counts().syncs - syncs_before;
        let is_off = machine.disk.is_off();
        if let Err(error) = done
            && !is_off
        {
            if machine.disk.latch().is_closed() {
                // The broker ends, because it cannot open its logs.
                self.on_failed_disk(index);
                self.lose_power(index);
                return Ok(());
            }
            if self.machines[index].is_full {
                self.coverage.hit(Branch::FullAtStart);
                self.kill(index);
                return Ok(());
            }
            return Err(refused(id, &error));
        }
        self.trace.note(&[now_us, index as u64, name.len() as u64, syncs]);
        self.trace.line(now_us, format_args!("{id} {name}"));
        let mut outputs = Vec::new();
        while let Some(output) = broker.poll_output() {
            outputs.push(output);
        }
        if is_off {
            return self.handle_outputs((index, run), outputs);
        }
        let role_views = broker.take_role_views();
        for (tp, view) in &role_views {
            self.trace.line(now_us, format_args!("  {id} {}", became(tp, view)));
        }
        self.roles_changed = role_views.iter().map(|(tp, _)| *tp).collect();
        let metadata = broker.metadata();
        let role = metadata.status.role;
        let positions = [role.term, metadata.status.commit, metadata.shown];
        let is_unfenced = || metadata.image.broker(id).is_some_and(|own| !own.is_fenced);
        if machine.served_run != run && broker.epoch() >= 0 && is_unfenced() {
            machine.served_run = run;
        }
        if !self.damages.has_lost() {
            let (step, observation) = ((id, run, clock.1), (&*broker, metadata, role_views));
            let checked = self.invariants.after_step(step, observation, &mut self.coverage);
            checked.or_else(|violation| self.excuse(violation))?;
        }
        let is_slow = self.machines[index].slow_until_us > now_us;
        let sync_us = self.profile.sync_us * if is_slow { 100 } else { 1 };
        let spent_us: u64 = (0..syncs.min(8)).map(|_| self.random.skewed(sync_us)).sum();
        for output in outputs {
            self.handle_output((index, run), output, spent_us)?;
        }
        if self.machines[index].disk.latch().is_closed() {
            self.on_failed_disk(index);
        }
        self.note_state(index, &positions);
        self.schedule_wake(index);
        Ok(())
    }

    /// The power failed during a step. Messages that the quorum sent before it requested a sync may
    /// still arrive.
    fn handle_outputs(&mut self, from: (usize, u64), outputs: Vec<Output>) -> CheckResult {
        let is_starting =
            self.machines[from.0].broker.as_ref().is_some_and(|broker| !broker.is_serving());
        let branch = if is_starting { Branch::PowerCutAtStart } else { Branch::PowerCutAtSync };
        self.coverage.hit(branch);
        if self.random.one_in(2) {
            for output in outputs {
                if matches!(&output, Output::Send(_, Packet::Quorum(_))) {
                    self.handle_output(from, output, 0)?;
                }
            }
        }
        self.lose_power(from.0);
        Ok(())
    }

    /// Adds the positions of a broker to the trace.
    fn note_state(&mut self, index: usize, positions: &[u64]) {
        if self.machines[index].broker.is_none() {
            return;
        }
        self.trace.note(positions);
        if let Some(committed) = self.clients.tps().first() {
            let end = self.invariants.committed.end(*committed);
            self.trace.note(&[u64::try_from(end).unwrap_or(0)]);
        }
    }

    fn schedule_wake(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        let Some(broker) = &machine.broker else { return };
        let due_us = machine.us_of(broker.next_due_ms()).max(self.now_us + 200);
        if machine.wake_us.is_none_or(|wake_us| due_us < wake_us || wake_us < self.now_us) {
            machine.wake_us = Some(due_us);
            self.at(due_us, Event::Wake(index));
        }
    }

    fn handle_output(
        &mut self,
        (index, run): (usize, u64),
        output: Output,
        spent_us: u64,
    ) -> CheckResult {
        match output {
            Output::Send(ConnectionId(connection), packet) => {
                let departs_us = self.now_us + spent_us;
                let at_us = departs_us + self.random.skewed(self.profile.latency_us);
                let (name, times) = (packet.name(), (departs_us, at_us));
                let describe_packet =
                    if self.trace.is_read() { describe_packet(&packet) } else { String::new() };
                let frame = Frame::Packet(packet);
                let sent = self.network.send(connection, (index, run), frame, times);
                let id = self.machines[index].id;
                let line = format_args!("  {id} sends {name} on {connection}{describe_packet}");
                self.trace.line(self.now_us, line);
                self.deliver(sent);
            }
            Output::Close(ConnectionId(connection)) => {
                let at_us = self.now_us + self.random.skewed(self.profile.latency_us);
                let times = (self.now_us, at_us);
                let sent = self.network.send(connection, (index, run), Frame::Close, times);
                self.deliver(sent);
            }
            Output::Dial(dial) => {
                let delay_us = self.random.skewed(self.profile.latency_us);
                self.after(delay_us, Event::Dial { from: (index, run), dial });
            }
            Output::Work(work) => {
                let (mean_us, uses_disk) = match work {
                    Work::Commit => (self.profile.sync_us, true),
                    Work::Finish => (self.profile.finish_us, false),
                    Work::Maintain(_) => (self.profile.maintain_us, true),
                };
                let mut delay_us = self.random.skewed(mean_us);
                if uses_disk {
                    // When the disk becomes fast again, the remaining work takes only the usual
                    // time.
                    let slow_us = self.machines[index].slow_until_us.saturating_sub(self.now_us);
                    delay_us = (delay_us * 100).min(slow_us + delay_us);
                }
                self.after(delay_us, Event::Work { machine: (index, run), work });
            }
            _ if self.damages.has_lost() => {}
            Output::Produced(number, result) => self.on_produced(index, number, result)?,
            Output::Changed(number, result) => self.on_changed(number, result)?,
            Output::Coordinated(number, answer) => self.on_coordinated(index, number, answer)?,
            Output::Transaction(number, answer) => self.on_transacted(index, number, answer)?,
            // The simulator sends no such requests.
            Output::Answered(..) => {}
            Output::Deleted(number, result) => self.on_deleted(index, number, result)?,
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
