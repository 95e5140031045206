//! The states and events of the search, and its invariants.
//!
//! A state is a few numbers: one for each of its parts. An event changes one node and at most one
//! other part. The same pairs occur in many states, so the real code runs only once for each.

use std::hash::Hash;
use std::rc::Rc;

use rustc_hash::FxHashMap;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, Tiering};
use varve_replication::{Assignment, LogState, MemoryLog, Replica};

use crate::controller::{BROKERS, Controller};
use crate::node::{LATE, Node, SOON};
use crate::{Bounds, Topic, Violation};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    nodes: [u32; 3],
    controller: u32,
    /// The records that have been below a leader's high watermark.
    committed: u32,
    pub(crate) remaining: Bounds,
    /// No candidate leads alone then: "an unmarked old copy of a disk cannot be recognised while every
    /// broker with newer data is down".
    has_old_copy: bool,
}

/// What happens to one node. An event that does not happen is a slow link or a slow disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// It registers or is unfenced if necessary, and receives the latest metadata.
    Heartbeat,
    Fetch,
    Flush,
    /// Its backoffs end, and its report for an election arrives.
    Tick,
    Propose,
    Copy,
    UseBucket,
    /// A candidate has waited for `leader.election.wait.ms`.
    Wait,
    /// The leader of a promoted mirror asks the controller to commit its cut.
    ReportCut,
    Produce,
    Upload,
    /// A leader hides all committed records.
    Trim,
    Undo,
    DropTrim,
    Promote,
    /// It counts as a fault only if the node is running.
    Fence,
    /// A leader finds that followers have lagged for too long.
    Lag,
    Crash,
    /// It crashes, and its disk is replaced.
    EmptyDisk,
    /// It crashes, and loses its last durable record. The start notices a torn write.
    TornWrite,
    /// It crashes, and starts with an unmarked copy of its disk from the start of the search.
    OldCopy,
    CorruptFirst,
    CorruptLast,
}

impl Event {
    /// What a cluster does by itself.
    pub(crate) const REGULAR: [Self; 9] = [
        Self::Heartbeat,
        Self::Fetch,
        Self::Flush,
        Self::Tick,
        Self::Propose,
        Self::Copy,
        Self::UseBucket,
        Self::Wait,
        Self::ReportCut,
    ];
    /// Those that [`Bounds`] limits. An undo and a drop each need a trim.
    pub(crate) const BOUNDED: [Self; 14] = [
        Self::Produce,
        Self::Upload,
        Self::Trim,
        Self::Undo,
        Self::DropTrim,
        Self::Promote,
        Self::Fence,
        Self::Lag,
        Self::Crash,
        Self::EmptyDisk,
        Self::TornWrite,
        Self::OldCopy,
        Self::CorruptFirst,
        Self::CorruptLast,
    ];
}

/// The part that an event needs beside its node.
#[derive(Clone, Copy)]
enum Partner {
    None,
    Node(usize),
    Controller,
    Bucket,
}

pub(crate) struct Model {
    topic: Topic,
    nodes: Table<Node>,
    controllers: Table<Controller>,
    committed: Table<Vec<LeaderEpoch>>,
    /// The node and its partner, before and after an event.
    steps: FxHashMap<(Event, [u32; 2]), [u32; 2]>,
    old_copies: [u32; 3],
}

impl Model {
    pub(crate) fn new(topic: Topic) -> Self {
        Self {
            topic,
            nodes: Table::default(),
            controllers: Table::default(),
            committed: Table::default(),
            steps: FxHashMap::default(),
            old_copies: [0; 3],
        }
    }

    pub(crate) fn start(&mut self, remaining: Bounds) -> State {
        let controller = Controller::new(self.topic);
        let tiering = match self.topic {
            Topic::Tiered | Topic::Mirror => Tiering::Tiered,
            Topic::BackedUp => Tiering::Off,
        };
        let nodes = BROKERS.map(|id| {
            let mut node = Node::start(id, tiering, MemoryLog::starting_at(Offset(0)));
            node.epoch = Some(controller.epoch_of(id));
            self.nodes.number(node)
        });
        State {
            nodes,
            controller: self.controllers.number(controller),
            committed: self.committed.number(Vec::new()),
            remaining,
            has_old_copy: false,
        }
    }

    /// Call this once, before the first [`Event::OldCopy`].
    pub(crate) fn copy_disks(&mut self, state: State) {
        self.old_copies = state.nodes;
    }

    /// The state after an event; `None` if it is not allowed, or changes nothing.
    pub(crate) fn step(
        &mut self,
        mut state: State,
        index: usize,
        event: Event,
    ) -> Option<Result<State, Violation>> {
        if !is_enabled(event, index, &self.controllers.value(state.controller).assignment) {
            return None;
        }
        let node = self.nodes.value(state.nodes[index]);
        if let Some(count) = budget(&mut state.remaining, event, node) {
            *count = count.checked_sub(1)?;
        }
        state.has_old_copy |= event == Event::OldCopy;
        let partner = partner(event, node, state.has_old_copy)?;
        let own = state.nodes[index];
        let other = match partner {
            Partner::None => &mut 0,
            Partner::Node(index) => &mut state.nodes[index],
            Partner::Controller => &mut state.controller,
            Partner::Bucket => &mut state.committed,
        };
        let before = [own, *other];
        let after = self.steps.get(&(event, before)).copied().unwrap_or_else(|| {
            let after = self.run(event, partner, before);
            self.steps.insert((event, before), after);
            after
        });
        *other = after[1];
        state.nodes[index] = after[0];
        (before != after).then(|| self.check(state))
    }

    fn run(&mut self, event: Event, partner: Partner, [own, mut other]: [u32; 2]) -> [u32; 2] {
        let mut node = self.nodes.value(own).clone();
        match partner {
            Partner::None => {
                let old_copy = &self.nodes.value(self.old_copies[index_of(node.id())]).log;
                run_alone(event, &mut node, old_copy);
            }
            Partner::Node(_) if event == Event::Copy => node.copy_from(self.nodes.value(other)),
            Partner::Node(_) => {
                let mut leader = self.nodes.value(other).clone();
                node.fetch_from(&mut leader);
                other = self.nodes.number(leader);
            }
            Partner::Controller => {
                let mut controller = self.controllers.value(other).clone();
                run_with_controller(event, &mut node, &mut controller);
                other = self.controllers.number(controller);
            }
            Partner::Bucket => node.use_bucket(self.committed.value(other)),
        }
        [self.nodes.number(node), other]
    }

    /// No replica commits another record at a committed offset. Each in-sync replica has flushed
    /// all committed records, except those that are in a tier, or whose trim was dropped.
    fn check(&mut self, mut state: State) -> Result<State, Violation> {
        let assignment = &self.controllers.value(state.controller).assignment;
        for node in state.nodes.map(|number| self.nodes.value(number)) {
            let positions = node.replica.positions();
            if positions.log_start > assignment.remote.served().end {
                return Err(Violation::RecordLost);
            }
            // A process that has restarted leaves the ISR before it can lead.
            let is_in_sync = node.epoch.is_some() && assignment.isr.contains(&node.id());
            for (offset, index) in
                (0..).map(Offset).zip(0..).filter(|(offset, _)| *offset >= positions.log_start)
            {
                let committed = self.committed.value(state.committed);
                let is_visible = offset < positions.high_watermark;
                let durable =
                    node.log.record(offset).filter(|_| offset < node.log.stored.durable_end);
                match committed.get(index) {
                    Some(record) if (is_visible || is_in_sync) && durable != Some(*record) => {
                        return Err(Violation::RecordLost);
                    }
                    Some(_) => {}
                    None if is_visible => {
                        state.committed = self
                            .committed
                            .number([committed, node.log.record(offset).as_slice()].concat())
                    }
                    None => break,
                }
            }
        }
        check_cut(assignment, self.committed.value(state.committed))?;
        Ok(state)
    }

    /// Whether the partition has a leader, and three readable replicas in sync that have committed everything.
    /// They have destroyed the records of dropped trims, and a promoted mirror has its cut.
    pub(crate) fn is_healthy(&self, state: State) -> bool {
        let assignment = &self.controllers.value(state.controller).assignment;
        let count = i64::try_from(self.committed.value(state.committed).len())
            .expect("there are few records");
        let nodes = state.nodes.map(|number| self.nodes.value(number));
        let is_complete = |node: &&Node| {
            let positions = node.replica.positions();
            positions.high_watermark.0 == count
                && positions.log_end.0 == count
                && positions.log_start >= assignment.remote.log_start
                && node.cut_report().is_none()
                && node.log.unreadable.is_empty()
                && node.replica.view().partition_epoch == assignment.partition_epoch
        };
        assignment.isr.len() == nodes.len()
            && nodes.iter().any(|node| node.replica.leader().is_some())
            && nodes.iter().all(is_complete)
    }

    pub(crate) fn partition_epoch(&self, state: State) -> i32 {
        self.controllers.value(state.controller).assignment.partition_epoch
    }

    pub(crate) fn describe(&self, state: State) -> String {
        let assignment = &self.controllers.value(state.controller).assignment;
        let ids = |ids: &[BrokerId]| Vec::from_iter(ids.iter().map(|id| id.0));
        let nodes = state.nodes.map(|number| {
            let Node { replica, log, .. } = self.nodes.value(number);
            let role = replica.view();
            let records = Vec::from_iter(
                (0..log.stored.end.0)
                    .map(|offset| log.record(Offset(offset)).map_or(-1, |epoch| epoch.0)),
            );
            format!(
                "{:?}@{} {records:?} committed {}",
                role.name,
                role.leader_epoch,
                replica.positions().high_watermark
            )
        });
        format!(
            "leader {:?}@{} isr {:?} elr {:?} bucket {}..{} hidden {} cut {:?} | {}",
            ids(assignment.leader.as_slice()),
            assignment.leader_epoch,
            ids(&assignment.isr),
            ids(&assignment.elr),
            assignment.remote.log_start,
            assignment.remote.end,
            assignment.hidden_end,
            assignment.mirror.and_then(|mirror| mirror.cut).map(|cut| (cut.epoch, cut.offset)),
            nodes.join(" | ")
        )
    }
}

/// The source's records below a cut are committed. Once a record of a client is committed, it is at the cut.
fn check_cut(assignment: &Assignment, committed: &[LeaderEpoch]) -> Result<(), Violation> {
    let Some(cut) = assignment.mirror.and_then(|mirror| mirror.cut) else { return Ok(()) };
    let source_count = committed.partition_point(|epoch| *epoch < cut.epoch);
    let source_end = Some(Offset(i64::try_from(source_count).expect("there are few records")));
    let has_client_records = source_count < committed.len();
    if cut.offset > source_end || (has_client_records && cut.offset != source_end) {
        return Err(Violation::WrongCut);
    }
    Ok(())
}

/// Whether the metadata allows an event. Those that need no node count as events of the first one.
fn is_enabled(event: Event, index: usize, assignment: &Assignment) -> bool {
    match event {
        Event::Undo | Event::DropTrim => index == 0 && assignment.hidden_end > Offset(0),
        Event::Promote => {
            index == 0 && assignment.mirror.is_some_and(|mirror| mirror.cut.is_none())
        }
        Event::ReportCut => assignment.mirror.is_some(),
        // Only the source trims a mirror.
        Event::Trim => assignment.mirror.is_none_or(|mirror| mirror.cut.is_some()),
        _ => true,
    }
}

fn budget<'a>(remaining: &'a mut Bounds, event: Event, node: &Node) -> Option<&'a mut u8> {
    match event {
        Event::Produce => Some(&mut remaining.records),
        Event::Upload => Some(&mut remaining.uploads),
        Event::Trim | Event::Promote => Some(&mut remaining.operations),
        Event::Fence if node.epoch.is_none() => None,
        Event::Fence | Event::Lag | Event::Crash => Some(&mut remaining.failures),
        Event::EmptyDisk
        | Event::TornWrite
        | Event::OldCopy
        | Event::CorruptFirst
        | Event::CorruptLast => Some(&mut remaining.bad_disks),
        _ => None,
    }
}

/// `None` if the event cannot happen.
fn partner(event: Event, node: &Node, has_old_copy: bool) -> Option<Partner> {
    let is_leader = node.replica.leader().is_some();
    match event {
        Event::Fetch => Some(Partner::Node(index_of(node.following?.0))),
        Event::Copy => Some(Partner::Node(index_of(node.copy_request?.source))),
        Event::Heartbeat | Event::Fence | Event::Undo | Event::DropTrim | Event::Promote => {
            Some(Partner::Controller)
        }
        Event::Tick => (!node.replica.is_settled()).then_some(Partner::Controller),
        Event::Propose => node.proposal.as_ref().map(|_| Partner::Controller),
        Event::Wait => {
            (!is_leader && node.following.is_none() && !has_old_copy).then_some(Partner::Controller)
        }
        Event::Upload | Event::Trim | Event::ReportCut => is_leader.then_some(Partner::Controller),
        Event::Lag | Event::Produce => is_leader.then_some(Partner::None),
        Event::UseBucket => Some(Partner::Bucket),
        _ => Some(Partner::None),
    }
}

fn run_alone(event: Event, node: &mut Node, old_copy: &MemoryLog) {
    let mut durable = (node.log.stored.start.0..node.log.stored.durable_end.0).map(Offset);
    match event {
        Event::Flush => return node.flush(),
        Event::Produce => return node.produce(),
        Event::Lag => {
            node.tick(LATE);
            return;
        }
        Event::CorruptFirst | Event::CorruptLast => {
            node.log.unreadable.extend(if event == Event::CorruptFirst {
                durable.next()
            } else {
                durable.next_back()
            });
            return node.input(Replica::on_log_changed);
        }
        Event::EmptyDisk => {
            node.log = MemoryLog::starting_at(Offset(0));
            node.log.stored.state = LogState::Damaged;
        }
        Event::TornWrite => {
            let Some(last) = durable.next_back() else { return };
            // The journal stores the durable end with each confirmed epoch, so the start knows of that loss.
            let is_known = node.log.stored.confirmed_epoch > node.log.record(last);
            node.log.truncate(last);
            node.log.stored.state = if is_known { LogState::Damaged } else { LogState::TornEnd };
        }
        Event::OldCopy => node.log = old_copy.clone(),
        Event::Crash => {}
        _ => unreachable!("{event:?} has a partner"),
    }
    node.crash();
}

fn run_with_controller(event: Event, node: &mut Node, controller: &mut Controller) {
    let id = node.id();
    match event {
        Event::Heartbeat => {
            if node.epoch.is_none() {
                controller.register(id);
                node.epoch = Some(controller.epoch_of(id));
            }
            controller.unfence(id);
            node.proposal.take_if(|proposal| {
                proposal.partition_epoch < controller.assignment.partition_epoch
            });
            node.input(|replica, cx| replica.on_assignment(controller.assignment.clone(), cx));
        }
        Event::Fence => controller.fence(id),
        Event::Tick | Event::Wait => {
            if let Some((epoch, report)) = node.tick(if event == Event::Tick { SOON } else { LATE })
            {
                controller.on_report(id, epoch, report);
            }
        }
        Event::Propose => {
            if let Some(proposal) = node.proposal.clone()
                && let Some(decision) = controller.on_proposal(id, &proposal)
            {
                node.proposal = None;
                node.input(|replica, cx| replica.on_decision(&proposal, decision, cx));
            }
        }
        Event::Upload => {
            let old = controller.assignment.remote;
            let is_current = node.replica.view().leader_epoch == controller.assignment.leader_epoch;
            if is_current
                && old.end < node.replica.positions().high_watermark
                && let Some(end_epoch) = node.log.read(old.end).newest_epoch
            {
                controller.on_uploaded(end_epoch);
            }
        }
        Event::Trim => {
            let end = node.replica.positions().high_watermark;
            controller.trim(id, node.replica.view().leader_epoch, end);
        }
        Event::Undo => controller.undo(),
        Event::DropTrim => controller.drop_trim(),
        Event::Promote => controller.promote(),
        Event::ReportCut => {
            if let Some(report) = node.cut_report() {
                controller.on_mirror_report(id, node.replica.view().leader_epoch, report);
            }
        }
        _ => unreachable!("{event:?} does not concern the controller"),
    }
}

fn index_of(broker: BrokerId) -> usize {
    usize::try_from(broker.0).expect("brokers count from 0")
}

/// Numbers distinct values, from 0.
struct Table<T> {
    values: Vec<Rc<T>>,
    numbers: FxHashMap<Rc<T>, u32>,
}

impl<T: Eq + Hash> Table<T> {
    fn number(&mut self, value: T) -> u32 {
        let next = u32::try_from(self.values.len()).expect("the memory ends first");
        *self.numbers.entry(Rc::new(value)).or_insert_with_key(|value| {
            self.values.push(Rc::clone(value));
            next
        })
    }

    fn value(&self, number: u32) -> &T {
        &self.values[number as usize]
    }
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { values: Vec::new(), numbers: FxHashMap::default() }
    }
}
