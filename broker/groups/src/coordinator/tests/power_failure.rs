//! A counter on a simulated disk: only durable additions are acknowledged, and the next coordinator
//! loads exactly these.

use varve_budget::{Budget, Owner};
use varve_coordinator::{AppendId, CoordinatorCore, Output};
use varve_partition::shard::{
    AppendItem, Command, CoreSettings, Effect, NewLog, Outcome, PartitionRole, ShardCore,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    Acks, BrokerId, LeaderEpoch, MonotonicMs, Now, PartitionIndex, TimestampMs, TopicId,
    TopicIdPartition,
};
use varve_storage::config::{ShardId, ShardOptions};
use varve_storage::{AppendOrigin, LogConfig, LogShard, SimDisk};

use super::counter::{Counter, Total};
use crate::coordinator::load;

const PARTITION: TopicIdPartition =
    TopicIdPartition { topic_id: TopicId(7), partition: PartitionIndex(0) };
const NOW: Now = Now { monotonic: MonotonicMs(1_000), wall: TimestampMs(1_000) };

/// A broker that leads the partition. Requests have numbers.
struct Broker {
    disk: SimDisk,
    shard: ShardCore<SimDisk, Vec<AppendId>>,
    core: CoordinatorCore<Counter, u32>,
}

impl Broker {
    fn start(disk: SimDisk, epoch: LeaderEpoch) -> Self {
        let (logs, _) =
            LogShard::open(disk.clone(), ShardId(0), ShardOptions::default(), NOW.wall).unwrap();
        let settings = CoreSettings { broker: BrokerId(1), lag_ms_max: 30_000 };
        let mut shard = ShardCore::new(settings, logs, Budget::new(u64::MAX));
        let logs = vec![NewLog { partition: PARTITION, config: LogConfig::default().into() }];
        shard.on_command(Command::Create { logs, response: Vec::new() }, NOW);
        let roles = vec![PartitionRole::single_replica(PARTITION, BrokerId(1), epoch)];
        shard.on_command(Command::SetRoles { roles, response: Vec::new() }, NOW);
        shard.take_effects().for_each(drop);
        let mut broker = Self { disk, shard, core: CoordinatorCore::new(Counter::new()) };
        broker.elect(epoch);
        broker
    }

    fn elect(&mut self, epoch: LeaderEpoch) {
        assert!(self.core.on_elected(epoch));
        self.load(epoch);
    }

    fn load(&mut self, epoch: LeaderEpoch) {
        assert_eq!(self.core.epoch_to_load(), Some(epoch));
        self.core.on_load_started();
        self.sync();
        let reader = self.shard.reader(&PARTITION).unwrap();
        let log = load(&reader, reader.durable_end()).unwrap();
        self.core.on_loaded(NOW, log.replay, |_, _| true);
    }

    fn add(&mut self, request: u32, number: i64) {
        self.core.ask(request, |counter, token| counter.on_add(number, token));
    }

    /// Writes the next append to the log, without a sync.
    fn write(&mut self) -> Vec<AppendId> {
        assert!(self.responses().is_empty());
        let (epoch, append) = self.core.start_append().expect("records are queued");
        let ids = append.ids();
        let (batch, _) = append.build(NOW.wall).unwrap().remove(0);
        let command = Command::Append {
            items: vec![AppendItem {
                partition: PARTITION,
                batch,
                epoch: Some(epoch),
                transaction: None,
                rejection_lost_at: None,
                is_relayable: false,
            }],
            origin: AppendOrigin::Coordinator,
            owner: Owner::Unknown,
            acks: Acks::All,
            deadline: MonotonicMs::MAX,
            response: ids.clone(),
        };
        self.shard.on_command(command, NOW);
        ids
    }

    fn sync(&mut self) {
        while let Some(job) = self.shard.poll_flush() {
            self.shard.on_flushed(job.run());
        }
    }

    fn responses(&mut self) -> Vec<(u32, Total)> {
        let effects: Vec<_> = self.shard.take_effects().collect();
        for effect in effects {
            if let Effect::Response { to, outcome: Outcome::Appended(results) } = effect {
                let is_ok = results.iter().all(Result::is_ok);
                let result = if is_ok { Ok(()) } else { Err(ErrorCode::NotLeaderOrFollower) };
                self.core.on_appended(NOW, &to, &[result]);
            }
        }
        let mut responses = Vec::new();
        while let Some(output) = self.core.poll_output() {
            if let Output::Response(request, response) = output {
                responses.push((request, response));
            }
        }
        responses
    }
}

#[test]
fn additions_are_acknowledged_once_they_are_durable() {
    let mut broker = Broker::start(SimDisk::new(1), LeaderEpoch(0));
    broker.add(1, 3);
    broker.add(2, 4);
    broker.write();
    assert_eq!(broker.responses(), []);
    // The next append waits for the first.
    broker.add(3, 5);
    assert_eq!(broker.responses(), []);
    assert!(broker.core.start_append().is_none());
    broker.sync();
    assert_eq!(broker.responses(), [(1, Ok(3)), (2, Ok(7))]);
    broker.write();
    broker.sync();
    assert_eq!(broker.responses(), [(3, Ok(12))]);
}

#[test]
fn acknowledged_additions_survive_a_power_failure() {
    let mut broker = Broker::start(SimDisk::new(1), LeaderEpoch(0));
    broker.add(1, 3);
    broker.write();
    broker.sync();
    assert_eq!(broker.responses(), [(1, Ok(3))]);
    let disk = broker.disk.after_power_cut(1);
    let broker = Broker::start(disk, LeaderEpoch(1));
    assert_eq!(broker.core.machine().total(), 3);
}

#[test]
fn an_append_of_an_earlier_election_is_not_counted_twice() {
    let mut broker = Broker::start(SimDisk::new(1), LeaderEpoch(0));
    broker.add(1, 3);
    broker.write();
    broker.add(2, 4);
    assert_eq!(broker.responses(), []);
    assert!(broker.core.on_resigned());
    let rejected = Err(ErrorCode::NotCoordinator);
    assert_eq!(broker.responses(), [(1, rejected), (2, rejected)]);
    // The first addition has reached the log. Its result arrives after the log has been loaded.
    broker.elect(LeaderEpoch(1));
    assert_eq!(broker.core.machine().total(), 3);
    assert_eq!(broker.responses(), []);
    assert_eq!(broker.core.machine().total(), 3);
    assert!(broker.core.start_append().is_none());
}

/// Regression: a failed commit of an offset became durable later. The deletion of its group did not
/// cover it, so the next coordinator brought the group back.
#[test]
fn an_append_with_an_unknown_outcome_is_loaded_from_the_log() {
    for error in [ErrorCode::NotEnoughReplicasAfterAppend, ErrorCode::RequestTimedOut] {
        let mut broker = Broker::start(SimDisk::new(1), LeaderEpoch(0));
        broker.add(1, 3);
        let ids = broker.write();
        broker.core.on_appended(NOW, &ids, &[Err(error)]);
        assert_eq!(broker.responses(), [(1, Err(ErrorCode::NotCoordinator))]);
        broker.load(LeaderEpoch(0));
        assert_eq!(broker.core.machine().total(), 3);
    }
}
