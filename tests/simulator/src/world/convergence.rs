//! Liveness: after the faults have ended, the cluster must reach a stable state within a limit of
//! simulated time.

use varve_controller::QUIET_MS_MAX;
use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, SCRATCH_PREFIX};

use crate::world::link::TRANSACTION_TIMEOUT;
use crate::world::workloads::applications::ApplicationEvent;
use crate::world::workloads::clients::{ClientEvent, PRODUCERS};
use crate::world::workloads::operations::CACHED_TOPIC;
use crate::world::{Convergence, Event, World, index_of, stuck};

const CONVERGENCE_US_MAX: u64 = 60_000_000;
/// How long a cluster runs that need not recover.
const STOP_US: u64 = 15_000_000;
const CHECK_INTERVAL_US: u64 = 250_000;
/// In a stable cluster, all transactions end within this time after their timeout. If a coordinator
/// moves, the timeout starts again, because the wall clocks of brokers differ.
const MARKER_US_MAX: u64 = 5_000_000;
/// A deleted topic that rejects a marker is dropped after this time. It also starts again if the coordinator moves.
const DELETED_TOPIC_WAIT_US: u64 = 60_000_000;
/// How long a balanced cluster must stay still. The balancer plans several times in this time.
pub(crate) const STILL_US: u64 = 4_000_000;
/// In calm runs, producers write more often at the end, because each must have a record
/// acknowledged in each partition.
const PRODUCE_EVERY_US_MAX: u64 = 250_000;

impl World {
    pub(crate) fn begin_convergence(&mut self) {
        self.convergence = Convergence {
            healed_us: self.now_us,
            until_us: self.now_us + CONVERGENCE_US_MAX,
            transactions_until_us: None,
        };
        self.after(CHECK_INTERVAL_US, Event::CheckConvergence);
        if self.profile.produce_every_us > PRODUCE_EVERY_US_MAX {
            self.profile.produce_every_us = PRODUCE_EVERY_US_MAX;
            for producer in 0..PRODUCERS {
                self.after(0, Event::Client(ClientEvent::Produce(producer)));
            }
            self.after(0, Event::Client(ClientEvent::Application(ApplicationEvent::Produce)));
        }
    }

    pub(crate) fn check_convergence(&mut self) -> CheckResult {
        if self.is_aftermath_over() {
            self.is_over = true;
            return self.check_last_copies();
        }
        if self.damages.has_lost_metadata() {
            self.after(CHECK_INTERVAL_US, Event::CheckConvergence);
            return Ok(());
        }
        // The clients of a feature check that such a cluster serves.
        if self.profile.is_secondary {
            return Ok(());
        }
        self.give_up_lost_cached_records();
        self.check_placement()?;
        let is_filling = self.full_disks.is_under_way();
        let why_not_converged = if is_filling { None } else { self.why_not_converged() };
        if why_not_converged.is_none() && self.damages.has_lost() {
            self.check_last_copies()?;
            self.damages.last_copies.on_expiry();
        }
        if why_not_converged.is_none() && !self.fill_disks()? {
            self.after(CHECK_INTERVAL_US, Event::CheckConvergence);
            return Ok(());
        }
        if is_filling {
            // The cluster must reach a stable state again.
            self.convergence.until_us = self.now_us + CONVERGENCE_US_MAX;
            self.convergence.transactions_until_us = None;
            self.after(CHECK_INTERVAL_US, Event::CheckConvergence);
            return Ok(());
        }
        // The last checks run at the same time.
        match why_not_converged.or_else(|| self.inspect().or(self.read_everything())) {
            None => {
                self.check_coordinators()?;
                self.check_transactions()?;
                self.coverage.hit(Branch::Healed);
                self.trace.line(self.now_us, format_args!("AT REST"));
                self.is_over = true;
                Ok(())
            }
            Some(what) if self.may_stop() && self.now_us > self.convergence.healed_us + STOP_US => {
                self.coverage.hit(Branch::StoppedBeyondPromise);
                self.trace.line(self.now_us, format_args!("STOPPED: {what}"));
                self.is_over = true;
                self.clients.all_partitions().iter().try_for_each(|tp| self.compare_in_sync(tp))?;
                self.check_last_copies()
            }
            Some(what) if self.now_us > self.convergence.until_us => {
                for machine in &self.machines {
                    let status = machine.broker.as_ref().map(|broker| broker.metadata().status);
                    self.trace.line(self.now_us, format_args!("{}: {status:?}", machine.id));
                }
                let waited_s = (self.now_us - self.convergence.healed_us) / 1_000_000;
                stuck(format!("{what}, {waited_s} s after the faults ended"))
            }
            Some(_) => {
                self.after(CHECK_INTERVAL_US, Event::CheckConvergence);
                Ok(())
            }
        }
    }

    /// With `write.caching`, a power failure can leave only a corrupt copy of some records. Followers
    /// cannot pass them until an operator deletes them, as
    /// docs/tasks/recovery/corrupt-data.md advises.
    fn give_up_lost_cached_records(&mut self) {
        let lost = self.invariants.newest.image.topic(CACHED_TOPIC).and_then(|topic| {
            let tp = topic.topic_id_partitions().next()?;
            let machine = &self.machines[index_of(topic.partition(tp.partition)?.leader?)];
            let is_late = self.now_us > self.convergence.healed_us + STOP_US;
            let leader = machine.broker.as_ref().filter(|_| is_late && machine.was_damaged)?;
            let view = leader.replica(&tp)?;
            leader.records(&tp, view.log.0).is_none().then_some((tp, view.positions.high_watermark))
        });
        if let Some((tp, high_watermark)) = lost {
            self.request_deletion(tp, high_watermark.0);
        }
    }

    /// Returns what is still wrong.
    fn why_not_converged(&mut self) -> Option<String> {
        let tps = self.clients.all_partitions();
        if self.clients.tps().is_empty() {
            return Some("the topic does not exist".to_owned());
        }
        if self.now_us < self.convergence.healed_us + 2 * CHECK_INTERVAL_US {
            return Some("the minimum waiting time has not passed".to_owned());
        }
        let ejected = self.ejected_broker();
        if let Some(what) = self.unrepaired_disk().or_else(|| self.replaced_process()) {
            return Some(what);
        }
        // Producers stop when each has an acknowledgement for a record that it sent after the
        // repair.
        if let Some(what) = self.clients.why_not_converged(self.convergence.healed_us) {
            return Some(what);
        }
        if let Some(what) = self.applications.why_not_converged(self.convergence.healed_us) {
            return Some(what);
        }
        if let Some(what) = self.transactions.why_not_converged(self.convergence.healed_us)
            && !self.has_lost_transactions()
        {
            return Some(what);
        }
        self.clients.stop();
        self.transactions.stop();
        if let Some(what) = self.members.why_not_converged(self.convergence.healed_us) {
            return Some(what);
        }
        if let Some(what) = self.unprocessed_records() {
            return Some(what);
        }
        self.members.stop();
        if self.profile.has_feature_clients() && !self.features.have_ended() {
            // They have their own limits, but the replicas must not wait for those.
            let mut partitions =
                tps.iter().filter_map(|tp| self.invariants.newest.image.partition(tp));
            if let Some(behind) =
                partitions.find(|partition| partition.isr.len() < partition.replicas.len())
            {
                return Some(format!("a partition is not in sync: {behind:?}"));
            }
            self.convergence.until_us =
                self.convergence.until_us.max(self.now_us + CONVERGENCE_US_MAX);
            return Some("the clients of features have not ended".to_owned());
        }
        if self.clients.has_open_batches() || !self.applications.is_idle() {
            return Some("batches have no response".to_owned());
        }
        if !self.transactions.is_idle() && !self.has_lost_transactions() {
            return Some("producers have not finished their transactions".to_owned());
        }
        if let Some(what) = ejected
            .or_else(|| self.unfinished_fuzzing())
            .or_else(|| self.overdue_operation())
            .or_else(|| self.stray_logs())
        {
            return Some(what);
        }
        let mut hashes = Vec::new();
        for machine in &self.machines {
            let id = machine.id;
            let Some(broker) = &machine.broker else { return Some(format!("{id} is not running")) };
            if !broker.is_serving() || machine.is_stopping {
                return Some(format!("{id} does not serve clients"));
            }
            let metadata = broker.metadata();
            hashes.push((metadata.published, metadata.image.hash()));
            for tp in &tps {
                let Some(partition) = metadata.image.partition(tp) else {
                    return Some(format!("{id} has no metadata for {tp}"));
                };
                let is_whole = partition.isr.len() == partition.replicas.len();
                if partition.leader.is_none()
                    || !is_whole
                    || partition.is_reassigning()
                    || partition.is_handover_due
                {
                    let leader = partition.leader.map(index_of);
                    let leader = leader.and_then(|index| self.machines[index].broker.as_ref());
                    let view = leader.and_then(|broker| broker.replica(tp));
                    return Some(format!("{id}: {tp} has {partition:?}; its leader: {view:?}"));
                }
                let end = self.committed_end(*tp);
                let is_replica = partition.replicas.contains(&id);
                let Some(replica) = broker.replica(tp).filter(|_| is_replica) else {
                    if is_replica || broker.replica(tp).is_some() {
                        return Some(format!("{id} has no replica of {tp}, or one too many"));
                    }
                    continue;
                };
                let positions = replica.positions;
                if positions.high_watermark.0 != end || positions.log_end.0 != end {
                    return Some(format!(
                        "{id}: {tp} is at {positions:?}, but the committed end is {end}"
                    ));
                }
            }
            if metadata.image.brokers().any(|broker| broker.is_fenced) {
                return Some(format!("the metadata of {id} has a fenced broker"));
            }
        }
        if hashes.windows(2).any(|pair| pair[0] != pair[1]) {
            return Some(format!("the metadata differs: {hashes:?}"));
        }
        if let Some(what) = self.open_transaction().filter(|_| !self.has_lost_transactions()) {
            let of_features = if self.profile.has_feature_clients() {
                TRANSACTION_TIMEOUT.as_secs() * 1_000_000
            } else {
                0
            };
            let limit_us = 2 * self.transactions.timeout_us().max(of_features) + MARKER_US_MAX;
            // A forged marker makes a topic reject all later ones, until its deletion is dropped.
            let mut topics = self.invariants.newest.image.stored_topics();
            let may_be_forged = topics.any(|topic| topic.name.starts_with(SCRATCH_PREFIX));
            let limit_us = limit_us + if may_be_forged { 2 * DELETED_TOPIC_WAIT_US } else { 0 };
            let until_us =
                *self.convergence.transactions_until_us.get_or_insert(self.now_us + limit_us);
            // The check of the balance can begin only after the last transaction.
            self.convergence.until_us = self.convergence.until_us.max(until_us + STILL_US);
            if self.now_us > until_us {
                self.convergence.until_us = until_us;
            }
            return Some(what);
        }
        self.compare_replicas()
            .or_else(|| self.profile.balances.then(|| self.why_not_balanced())?)
    }

    /// In a long run, the limit for the recovery begins when the last ejected broker has returned.
    fn ejected_broker(&mut self) -> Option<String> {
        let image = &self.invariants.newest.image;
        let ejected = image.brokers().find(|broker| broker.ejected_for.is_some())?;
        if self.may_be_quiet_since(self.convergence.healed_us) {
            let until_us = self.now_us + CONVERGENCE_US_MAX;
            self.convergence.until_us = self.convergence.until_us.max(until_us);
        }
        Some(format!("{} is ejected for {:?}", ejected.id, ejected.ejected_for))
    }

    /// Whether a broker may still be ejected for a fault that has ended at this time. The longest quiet period needs
    /// more ejections than a short run has.
    ///
    /// docs/explanation/sick-brokers.md: "Each further ejection doubles this time, up to 160 s."
    pub(crate) fn may_be_quiet_since(&self, healed_us: u64) -> bool {
        self.profile.faults_us > CONVERGENCE_US_MAX
            && self.now_us <= healed_us + QUIET_MS_MAX.unsigned_abs() * 1_000
    }

    /// Checks the offsets of all groups.
    fn check_coordinators(&self) -> CheckResult {
        let invariants = &self.invariants;
        for machine in &self.machines {
            let Some(broker) = &machine.broker else { continue };
            for coordinator in broker
                .coordinators()
                .into_iter()
                .filter(|coordinator| invariants.has_history(coordinator.partition))
            {
                invariants.groups.on_coordinator(machine.id, &coordinator, &invariants.newest)?;
            }
        }
        Ok(())
    }

    /// The first offset that all replicas have.
    fn first_common(&self, tp: &TopicIdPartition) -> Offset {
        let brokers = self.machines.iter().filter_map(|machine| machine.broker.as_ref());
        let starts = brokers.filter_map(|broker| Some(broker.replica(tp)?.log.0));
        starts.max().unwrap_or(Offset(0))
    }

    /// Checks that all replicas have the same bytes.
    fn compare_replicas(&self) -> Option<String> {
        for tp in self.clients.all_partitions() {
            if self.invariants.compaction.is_compacted(tp) {
                // Each replica compacts by itself. The invariants compare the contents before
                // compaction.
                continue;
            }
            let mut first = None;
            for broker in self.machines.iter().filter_map(|machine| machine.broker.as_ref()) {
                let Some(replica) = broker.replica(&tp) else { continue };
                let from = replica.log.0.max(self.first_common(&tp));
                let Some(records) = broker.records(&tp, from) else {
                    return Some(format!("{tp}: a replica cannot be read"));
                };
                let records = (replica.log.2, records);
                if *first.get_or_insert_with(|| records.clone()) != records {
                    return Some(format!("{tp}: the replicas differ"));
                }
            }
        }
        None
    }
}
