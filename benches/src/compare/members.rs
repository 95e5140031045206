//! Thousands of members of consumer groups. They only send heartbeats, and share a few connections,
//! because two cores cannot run as many real clients.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use varve_harness::clock::wait_for;
use varve_harness::connection::Connection;
use varve_protocol::ErrorCode;
use varve_protocol::messages::consumer_group_heartbeat::ConsumerTopicPartitions;
use varve_protocol::messages::{ConsumerGroupHeartbeatRequest, FindCoordinatorRequest};

use super::report::Figure;
use crate::Failure;
use crate::brokers::Brokers;

const THREADS: usize = 40;
const LIMIT: Duration = Duration::from_secs(300);
const IDLE: Duration = Duration::from_secs(20);
const JOINS: usize = 5;
const LEAVE_EPOCH: i32 = -1;

/// Members that leave their groups when this is dropped, so that the next round does not wait for them.
struct Crowd {
    bootstrap: String,
    topics: Vec<String>,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    /// By group and member: the epoch, and the number of partitions.
    states: Mutex<BTreeMap<(String, usize), (i32, usize)>>,
    /// Of the last join.
    join_time: Mutex<Duration>,
}

struct Member {
    name: (String, usize),
    epoch: i32,
    owned: Vec<ConsumerTopicPartitions>,
    is_confirmed: bool,
}

impl Crowd {
    fn new(bootstrap: &str, topics: &[String]) -> Self {
        Self {
            bootstrap: bootstrap.split(',').next().unwrap_or_default().to_owned(),
            topics: topics.to_vec(),
            shared: Arc::default(),
            threads: Vec::new(),
        }
    }

    /// Starts a thread for these members of one group.
    fn add(&mut self, group: &str, numbers: impl Iterator<Item = usize>) {
        let members = numbers.map(|number| Member {
            name: (group.to_owned(), number),
            epoch: 0,
            owned: Vec::new(),
            is_confirmed: false,
        });
        let (mut members, topics, shared) =
            (members.collect::<Vec<_>>(), self.topics.clone(), Arc::clone(&self.shared));
        let mut connection = wait_for("a coordinator", LIMIT, || {
            let request = FindCoordinatorRequest { key: group.to_owned(), ..Default::default() };
            let found =
                Connection::open(self.bootstrap.parse().ok()?).ok()?.call(2, &request).ok()?;
            Connection::open(format!("{}:{}", found.host, found.port).parse().ok()?).ok()
        });
        self.threads.push(std::thread::spawn(move || {
            let mut due: BinaryHeap<_> =
                (0..members.len()).map(|index| Reverse((Instant::now(), index))).collect();
            while let Some(Reverse((at, index))) =
                due.pop().filter(|_| !shared.is_over.load(Ordering::Relaxed))
            {
                std::thread::sleep(at.saturating_duration_since(Instant::now()));
                let Some(wait) = members[index].send_heartbeat(&mut connection, &topics, &shared)
                else {
                    return;
                };
                due.push(Reverse((Instant::now() + wait, index)));
            }
            members.iter().for_each(|member| member.leave(&mut connection));
        }));
    }

    /// Waits until the members of each group have one epoch, and all partitions.
    fn wait_until_stable(&self, members: usize, partitions: usize) {
        wait_for("stable groups", LIMIT, || {
            std::thread::sleep(Duration::from_millis(20));
            let states = self.shared.states.lock();
            let mut epochs = BTreeMap::new();
            let is_even = states
                .iter()
                .all(|((group, _), (epoch, _))| *epochs.entry(group).or_insert(epoch) == epoch);
            let held: usize = states.values().map(|(_, count)| count).sum();
            (states.len() == members && is_even && held == partitions * epochs.len()).then_some(())
        });
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A thread that panics has printed why.
            let _ = thread.join();
        }
    }
}

impl Member {
    /// Returns the time until the next heartbeat, or `None` if the connection has ended.
    fn send_heartbeat(
        &mut self,
        connection: &mut Connection,
        topics: &[String],
        shared: &Shared,
    ) -> Option<Duration> {
        let mut request = self.heartbeat(self.epoch);
        if !self.is_confirmed {
            (request.rebalance_timeout_ms, request.subscribed_topic_names) =
                (300_000, Some(topics.to_vec()));
            request.topic_partitions = Some(self.owned.clone());
        }
        let began = Instant::now();
        let response = connection.call(1, &request).ok()?;
        if ErrorCode::from_code(response.error_code) != ErrorCode::None {
            (self.epoch, self.owned, self.is_confirmed) = (0, Vec::new(), false);
            return Some(Duration::from_millis(100));
        }
        if std::mem::replace(&mut self.epoch, response.member_epoch) == 0 {
            *shared.join_time.lock() = began.elapsed();
        }
        let count = |all: &[ConsumerTopicPartitions]| {
            all.iter().map(|it| it.partitions.len()).sum::<usize>()
        };
        let changed =
            response.assignment.map(|it| it.topic_partitions).filter(|it| *it != self.owned);
        self.is_confirmed = changed.map(|it| self.owned = it).is_none();
        shared.states.lock().insert(self.name.clone(), (self.epoch, count(&self.owned)));
        Some(Duration::from_millis(if self.is_confirmed {
            response.heartbeat_interval_ms.unsigned_abs().into()
        } else {
            0
        }))
    }

    fn leave(&self, connection: &mut Connection) {
        // If this fails, the session expires.
        let _ = connection.call(1, &self.heartbeat(LEAVE_EPOCH));
    }

    fn heartbeat(&self, member_epoch: i32) -> ConsumerGroupHeartbeatRequest {
        let (group, number) = &self.name;
        ConsumerGroupHeartbeatRequest {
            group_id: group.clone(),
            member_id: format!("member-{number}"),
            member_epoch,
            ..Default::default()
        }
    }
}

/// The processor time that 10,000 members cost. `topic` has ten partitions.
pub(crate) fn idle(brokers: &dyn Brokers, topic: &str, nodes: u16) -> Result<Figure, Failure> {
    let mut crowd = Crowd::new(brokers.bootstrap(), &[topic.to_owned()]);
    (0..THREADS).for_each(|group| crowd.add(&format!("idle-{group}"), 0..10_000 / THREADS));
    crowd.wait_until_stable(10_000, 10);
    std::thread::sleep(IDLE);
    let before = brokers.processes().cpu_seconds()?;
    std::thread::sleep(IDLE);
    let share =
        (brokers.processes().cpu_seconds()? - before) / IDLE.as_secs_f64() / f64::from(nodes);
    crowd.wait_until_stable(10_000, 10);
    Ok(Figure::lower("10,000 idle members: of a core on each broker", "%", share * 100.0))
}

/// Members join a group of 1,000, one after the other. Returns the medians.
pub(crate) fn join_large_group(
    bootstrap: &str,
    topics: &[String],
    partitions: usize,
) -> Result<[Figure; 2], Failure> {
    let mut crowd = Crowd::new(bootstrap, topics);
    (0..THREADS).for_each(|first| crowd.add("large", (first..1_000).step_by(THREADS)));
    crowd.wait_until_stable(1_000, partitions);
    let (mut responses, mut ends) = (Vec::new(), Vec::new());
    for number in 1_000..1_000 + JOINS {
        std::thread::sleep(Duration::from_secs(3));
        let began = Instant::now();
        crowd.add("large", number..number + 1);
        wait_for("the new member's partitions", LIMIT, || {
            crowd
                .shared
                .states
                .lock()
                .get(&("large".to_owned(), number))
                .filter(|(_, count)| *count > 0)
                .map(drop)
        });
        crowd.wait_until_stable(number + 1, partitions);
        responses.push(*crowd.shared.join_time.lock());
        ends.push(began.elapsed());
    }
    let median_s = |mut times: Vec<Duration>| {
        times.sort_unstable();
        times.get(JOINS / 2).map(Duration::as_secs_f64).ok_or("no member has joined")
    };
    Ok([
        Figure::lower(
            "1,000 members, 10,000 partitions: response to a join",
            "ms",
            median_s(responses)? * 1e3,
        ),
        Figure::lower(
            "1,000 members, 10,000 partitions: stable after a join",
            "s",
            median_s(ends)?,
        ),
    ])
}
