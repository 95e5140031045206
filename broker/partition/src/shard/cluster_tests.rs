//! Three cores over simulated disks replicate one partition. The test passes the messages between
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use varve_protocol::records::{
    BatchBuilder, BatchOrigin, Compression, NewRecord, ValidatedBatch, ValidationLimits,
    validate_batch,
};
use varve_protocol::vocabulary::{
    Acks, BrokerEpoch, BrokerId, LeaderEpoch, MonotonicMs, Now, Offset, PartitionIndex,
    TimestampMs, TopicId, TopicIdPartition,
};
use varve_replication::LogReport;
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{AppendOrigin, LogShard, ReadError, ReadSlices, SimDisk};

use super::ProposalKind;
use super::command::{AppendItem, Command, DeleteRecordsError, Effect, NewLog, Outcome};
use super::core::{CoreSettings, ShardCore};
use super::replica::{
    DurableProgress, FetchPosition, Fetched, IsrResponse, IsrResult, PartitionRole, ProposedIsr,
    ReplicaAppend, ReplicaRack, ReplicaRole,
};
use crate::replica_fetch::plan::read_response;
use crate::replica_fetch::serve::{LeaderPartition, ReadOutcome, read_partition};
use crate::replica_fetch::session::{FollowerPosition, LeaderPositions};

mod acknowledging;
mod cleaning;
mod corruption;
mod deletions;
mod elections;
mod epochs;
mod following;
mod rejections;
mod several_corrupt;
mod transactions;

const TIP: TopicIdPartition =
    TopicIdPartition { topic_id: TopicId(7), partition: PartitionIndex(0) };
/// The receiver of responses that no test checks.
const NOBODY: u32 = 0;
const TOO_FEW: &str = "too few in-sync replicas for min.insync.replicas, or in too few racks for \
                       min.insync.domains";
const NOT_LEADER: &str = "this broker is not the partition's leader";

fn batch(value: &str) -> ValidatedBatch {
    batch_of(&[value])
}

fn batch_of(values: &[&str]) -> ValidatedBatch {
    build(BatchBuilder::new(Compression::None), values)
}

fn build(mut builder: BatchBuilder, values: &[&str]) -> ValidatedBatch {
    for value in values {
        let value = Some(value.as_bytes());
        let record = NewRecord { timestamp: TimestampMs(1_000), value, ..NewRecord::default() };
        builder.push(record).unwrap();
    }
    let limits = ValidationLimits { origin: BatchOrigin::Client, ..ValidationLimits::default() };
    validate_batch(builder.build().unwrap(), &limits).unwrap()
}

/// The response of a leader that has deleted nothing, and whose epoch starts at offset 0.
fn fetched_records(records: Bytes, high_watermark: Offset) -> Fetched {
    let log_start = Offset(0);
    let epoch_start = Offset(0);
    let cleaned_end = Offset(0);
    Fetched::Records {
        producers: Bytes::new(),
        records,
        offsets_checksum: None,
        high_watermark,
        log_start,
        epoch_start,
        cleaned_end,
    }
}

struct Node {
    disk: SimDisk,
    core: ShardCore<SimDisk, u32>,
    /// The position from which this node would fetch.
    position: Option<FetchPosition>,
    /// The progress reports for the leader.
    progress: Vec<DurableProgress>,
    /// The proposals for the controller.
    proposals: Vec<ProposedIsr>,
    output: Vec<String>,
}

impl Node {
    fn new(id: i32, disk: SimDisk) -> Self {
        let wall = TimestampMs(1_000);
        // Small files, so that the simulated disk stays small.
        let options = ShardOptions { journal_file_bytes: 64 << 10, ..ShardOptions::default() };
        let (logs, _) = LogShard::open(disk.clone(), ShardId(0), options, wall).unwrap();
        let settings = CoreSettings { broker: BrokerId(id), lag_ms_max: 1_000 };
        let core = ShardCore::new(settings, logs);
        let progress = Vec::new();
        let proposals = Vec::new();
        let mut node = Self { disk, core, position: None, progress, proposals, output: Vec::new() };
        let log = NewLog { partition: TIP, config: LogConfig::default().into() };
        node.command(Command::Create { logs: vec![log], response: NOBODY }, 0);
        node.flush();
        node.output.clear();
        node
    }

    fn command(&mut self, command: Command<u32>, now_ms: i64) {
        let now = Now { wall: TimestampMs(1_000 + now_ms), monotonic: MonotonicMs(now_ms) };
        self.core.on_command(command, now);
        self.drain();
    }

    fn drain(&mut self) {
        let effects: Vec<_> = self.core.take_effects().collect();
        for effect in effects {
            match effect {
                Effect::HighWatermark { high_watermark, .. } => {
                    self.output.push(format!("hw={high_watermark}"));
                }
                Effect::Response { to: NOBODY, .. } => {}
                Effect::Response { to, outcome: Outcome::Appended(results) } => {
                    let result = match &results[0] {
                        Ok(response) => response.base_offset.to_string(),
                        Err(error) => error.to_string(),
                    };
                    self.output.push(format!("{to}:{result}"));
                }
                Effect::Response { outcome: Outcome::ReplicaAppended(results), .. } => {
                    match &results[0] {
                        Ok(position) => self.position = Some(*position),
                        Err(error) => self.output.push(error.to_string()),
                    }
                }
                Effect::Response { to, outcome: Outcome::RecordsDeleted(result) } => {
                    let result = result.map_or_else(|error| error.to_string(), |at| at.to_string());
                    self.output.push(format!("{to}:start={result}"));
                }
                Effect::Follow(position) => self.position = Some(position),
                Effect::Unfollow { .. } => self.position = None,
                Effect::FollowerDurable(progress) => self.progress.push(progress),
                Effect::ProposeIsr(proposal) => self.proposals.push(proposal),
                _ => {}
            }
        }
    }

    fn flush(&mut self) {
        while let Some(job) = self.core.poll_flush() {
            self.core.on_flushed(job.run());
        }
        self.drain();
    }

    /// Runs a turn of maintenance.
    fn maintain(&mut self, now_ms: i64) {
        let now = Now { wall: TimestampMs(1_000 + now_ms), monotonic: MonotonicMs(now_ms) };
        for job in self.core.poll_maintenance(now) {
            self.core.on_maintained(job.run(), now).unwrap();
        }
        self.drain();
    }

    fn log(&self) -> Vec<(i64, i32)> {
        let reader = self.core.reader(&TIP).unwrap();
        let mut batches = Vec::new();
        for header in varve_protocol::records::Batches::new(self.bytes(reader.log_start())) {
            let header = *header.unwrap().header();
            batches.push((header.base_offset.0, header.partition_leader_epoch.0));
        }
        batches
    }

    fn bytes(&self, from: Offset) -> Bytes {
        self.read(from, usize::MAX).unwrap()
    }

    fn read(&self, from: Offset, bytes_max: usize) -> Result<Bytes, ReadError> {
        let reader = self.core.reader(&TIP).unwrap();
        let read = reader.read_for_replication(from, bytes_max, reader.log_end(), true)?;
        let mut bytes = BytesMut::new();
        for slice in read.slices {
            bytes.extend_from_slice(&slice.bytes().unwrap());
        }
        Ok(bytes.freeze())
    }

    /// Like [`Self::read`], but checks every batch, and reports corruption to the shard.
    fn read_and_report(
        &mut self,
        from: Offset,
        bytes_max: usize,
        now_ms: i64,
    ) -> Result<ReadSlices<SimDisk>, ReadError> {
        let reader = self.core.reader(&TIP).unwrap();
        let read = reader.read(from, bytes_max, reader.log_end(), true);
        if let Err(ReadError::Corrupt(corruption)) = &read {
            self.command(Command::ReportCorruption { corruption: corruption.clone() }, now_ms);
        }
        read
    }

    /// Responds to a fetch as a session does. `None` for an error that the fetcher retries.
    fn serve(&mut self, position: FetchPosition, bytes_max: usize, now_ms: i64) -> Option<Fetched> {
        let FetchPosition { leader_epoch, fetch_offset, last_fetched_epoch, .. } = position;
        let role = &self.core.role(&TIP).unwrap();
        let reader = &self.core.reader(&TIP).unwrap();
        let high_watermark = self.core.high_watermark(&TIP).unwrap();
        let leader_positions = LeaderPositions {
            high_watermark,
            log_start: reader.log_start(),
            cleaned_end: reader.cleaned_end(),
        };
        let partition = LeaderPartition { partition: TIP, role, reader, leader_positions };
        let position = FollowerPosition { leader_epoch, fetch_offset, last_fetched_epoch };
        let read = |_| self.read_and_report(fetch_offset, bytes_max, now_ms);
        match read_partition(&partition, position, false, read, |_| ()) {
            ReadOutcome::Positions(response, _) | ReadOutcome::Response(response) => {
                read_response(response)
            }
            _ => None,
        }
    }
}

struct ShardCluster {
    nodes: BTreeMap<i32, Node>,
    leader: i32,
    leader_epoch: i32,
    partition_epoch: i32,
    elr: Vec<BrokerId>,
    recovery: Option<varve_replication::Recovery>,
    /// The limit for the records of one fetch. One batch is always returned.
    fetch_bytes_max: usize,
    min_in_sync: usize,
    min_domains: usize,
    now_ms: i64,
}

impl ShardCluster {
    fn new() -> Self {
        let node = |id| (id, Node::new(id, SimDisk::new(u64::try_from(id).unwrap())));
        let mut cluster = Self {
            nodes: (1..=3).map(node).collect(),
            leader: 1,
            leader_epoch: 0,
            partition_epoch: 0,
            elr: Vec::new(),
            recovery: None,
            fetch_bytes_max: usize::MAX,
            min_in_sync: 1,
            min_domains: 1,
            now_ms: 0,
        };
        cluster.elect(1, &[1, 2, 3]);
        cluster
    }

    fn role(&self, isr: &[i32]) -> PartitionRole {
        let rack = |id: i32| Some(Arc::from(if id == 3 { "b" } else { "a" }));
        PartitionRole {
            partition: TIP,
            leader: Some(BrokerId(self.leader)),
            leader_epoch: LeaderEpoch(self.leader_epoch),
            partition_epoch: self.partition_epoch,
            replicas: (1..=3).map(|id| ReplicaRack { id: BrokerId(id), rack: rack(id) }).collect(),
            isr: isr.iter().map(|id| BrokerId(*id)).collect(),
            elr: self.elr.clone(),
            recovery: self.recovery,
            ejected: Vec::new(),
            min_insync_replicas: self.min_in_sync,
            is_handover_due: false,
            min_insync_domains: self.min_domains,
            remote: Default::default(),
        }
    }

    /// Elects a new leader, and sends the role to all nodes.
    fn elect(&mut self, leader: i32, isr: &[i32]) {
        self.leader = leader;
        self.leader_epoch += 1;
        self.assign(isr);
    }

    /// Changes the ISR, and sends the role to all nodes.
    fn assign(&mut self, isr: &[i32]) {
        self.partition_epoch += 1;
        let role = self.role(isr);
        let now_ms = self.now_ms;
        for node in self.nodes.values_mut() {
            let roles = vec![role.clone()];
            node.command(Command::SetRoles { roles, response: NOBODY }, now_ms);
        }
    }

    fn node(&mut self, id: i32) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn command(&mut self, at: i32, command: Command<u32>) {
        let now_ms = self.now_ms;
        self.node(at).command(command, now_ms);
    }

    fn produce(&mut self, at: i32, response: u32, acks: Acks, value: &str) {
        self.produce_batch(at, response, acks, batch(value));
    }

    fn produce_batch(&mut self, at: i32, response: u32, acks: Acks, batch: ValidatedBatch) {
        let items = vec![AppendItem { partition: TIP, batch, epoch: None, transaction: None }];
        let origin = AppendOrigin::Client;
        let deadline = MonotonicMs(self.now_ms + 10_000);
        self.command(at, Command::Append { items, origin, acks, deadline, response });
    }

    /// Asks the leader to delete the records before an offset, or up to the high watermark.
    fn delete_records(&mut self, response: u32, before: Option<i64>, deadline_ms: i64) {
        let before = before.map(Offset);
        let deadline = MonotonicMs(deadline_ms);
        let command = Command::DeleteRecords { partition: TIP, before, deadline, response };
        self.command(self.leader, command);
    }

    /// Runs one fetch, as the leader's session would respond to it. The records are not durable yet.
    fn fetch(&mut self, at: i32) {
        let position = self.node(at).position.expect("it follows");
        let from = position.fetch_offset;
        let bytes_max = self.fetch_bytes_max;
        let now_ms = self.now_ms;
        let Some(fetched) = self.node(position.leader.0).serve(position, bytes_max, now_ms) else {
            return;
        };
        let leader_epoch = position.leader_epoch;
        let append = ReplicaAppend { partition: TIP, leader_epoch, fetch_offset: from, fetched };
        self.command(at, Command::ReplicaAppend { appends: vec![append], response: 99 });
    }

    /// Delivers all progress reports of a follower to its leader.
    fn deliver_progress(&mut self, at: i32) {
        for DurableProgress { leader, progress } in std::mem::take(&mut self.node(at).progress) {
            let command = Command::FollowerProgress {
                follower: BrokerId(at),
                broker_epoch: BrokerEpoch(5),
                progress: vec![progress],
            };
            self.command(leader.0, command);
        }
    }

    /// Fetches until the follower has everything, makes it durable, and reports it.
    fn catch_up(&mut self, at: i32) {
        loop {
            let before = self.node(at).position;
            self.fetch(at);
            if self.node(at).position == before {
                break;
            }
        }
        self.node(at).flush();
        self.deliver_progress(at);
    }

    /// Makes the log of the leader durable, and lets these followers catch up.
    fn flush_and_copy(&mut self, leader: i32, followers: &[i32]) {
        self.node(leader).flush();
        for id in followers {
            self.catch_up(*id);
        }
    }

    /// The effects of a node since the last call.
    fn output(&mut self, at: i32) -> String {
        std::mem::take(&mut self.node(at).output).join(" ")
    }

    /// Commits the leader's ISR proposal, if there is one.
    fn grant(&mut self) -> String {
        let leader = self.leader;
        let Some(proposal) = self.node(leader).proposals.pop() else { return String::new() };
        let isr: Vec<BrokerId> = proposal.members();
        self.partition_epoch += 1;
        let response = IsrResponse {
            partition: TIP,
            leader_epoch: proposal.leader_epoch,
            partition_epoch: proposal.partition_epoch,
            verdict: IsrResult::Committed {
                isr: isr.clone(),
                partition_epoch: self.partition_epoch,
            },
        };
        self.command(leader, Command::IsrResponses { responses: vec![response] });
        isr.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    fn tick(&mut self, by_ms: i64) {
        self.now_ms += by_ms;
        let now =
            Now { wall: TimestampMs(1_000 + self.now_ms), monotonic: MonotonicMs(self.now_ms) };
        for node in self.nodes.values_mut() {
            node.core.on_tick(now);
            node.drain();
        }
    }
}

impl ProposedIsr {
    fn members(&self) -> Vec<BrokerId> {
        let ProposalKind::Isr(isr) = &self.kind else { return Vec::new() };
        isr.keys().copied().collect()
    }

    fn report(self) -> Option<LogReport> {
        let ProposalKind::Report(report) = self.kind else { return None };
        Some(report)
    }
}
