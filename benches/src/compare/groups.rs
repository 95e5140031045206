//! Rebalances and share groups, with processes of librdkafka that have its default settings.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;
use varve_client::{Client, ConfigChange, ConfigResource};
use varve_harness::clock::wait_for;
use varve_harness::peers;
use varve_harness::runtime::block_on;

use super::load::Outcome;
use super::report::Figure;
use crate::Failure;
use crate::brokers::child_command;

const LIMIT: Duration = Duration::from_secs(120);
/// Longer than an interval of Kafka's heartbeats, so that a group is stable afterwards.
const SETTLING: Duration = Duration::from_secs(7);
const QUEUE_MEMBERS: usize = 2;

/// Dropping it kills it.
struct Peer {
    child: Child,
    /// Its lines, and when they arrived.
    events: Arc<Mutex<Vec<(Instant, Value)>>>,
}

impl Peer {
    fn start(arguments: &[&str]) -> Result<Self, Failure> {
        if !Command::new(peers::script("client"))
            .args(["librdkafka", "prepare"])
            .status()?
            .success()
        {
            return Err("librdkafka's wheel is not available".into());
        }
        let mut command = child_command(peers::cache().join("venv-librdkafka/bin/python"));
        let mut child = command
            .arg(peers::script("librdkafka.py"))
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()?;
        let (lines, events) = (
            BufReader::new(child.stdout.take().ok_or("no pipe")?).lines(),
            Arc::<Mutex<Vec<_>>>::default(),
        );
        let received = Arc::clone(&events);
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                received
                    .lock()
                    .push((Instant::now(), serde_json::from_str(&line).unwrap_or_default()));
            }
        });
        Ok(Self { child, events })
    }

    /// Waits for the first event after `since` that `is_wanted` accepts, and returns its time.
    fn first(&self, since: Instant, is_wanted: impl Fn(&Value) -> bool) -> Instant {
        wait_for("a record", LIMIT, || {
            std::thread::sleep(Duration::from_millis(100));
            self.events
                .lock()
                .iter()
                .find(|(at, event)| *at > since && is_wanted(event))
                .map(|(at, _)| *at)
        })
    }

    /// The times of the records of each partition.
    fn records(&self, since: Instant) -> BTreeMap<i64, Vec<Instant>> {
        let mut records: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (at, event) in self.events.lock().iter().filter(|(at, _)| *at > since) {
            event["partition"]
                .as_i64()
                .into_iter()
                .for_each(|it| records.entry(it).or_default().push(*at));
        }
        records
    }

    /// Signals `other`. Returns the seconds until this member has a record of one of its partitions.
    fn take_over(&self, other: &Self, signal: &str) -> Result<f64, Failure> {
        let (moving, began) =
            (other.records(Instant::now() - Duration::from_secs(2)), Instant::now());
        Command::new("kill").args([signal, &other.child.id().to_string()]).status()?;
        Ok((self.first(began, |it| {
            it["partition"].as_i64().is_some_and(|it| moving.contains_key(&it))
        }) - began)
            .as_secs_f64())
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// A second member joins, leaves, joins again and is killed, while 1,000 records arrive each second.
pub(crate) fn rebalance(bootstrap: &str, topic: &str) -> Result<Vec<Figure>, Failure> {
    let _producer = Peer::start(&["produce", bootstrap, topic, "record", "1000"])?;
    // Returns when it has subscribed, and the seconds until its first record.
    let join = |protocol| {
        let began = Instant::now();
        let member = Peer::start(&["consume", bootstrap, topic, protocol, protocol])?;
        let subscribed = member.first(began, |it| it["name"] == "subscribed");
        let took = member.first(began, |it| it["name"] == "record_data") - subscribed;
        std::thread::sleep(SETTLING);
        Ok::<_, Failure>((member, subscribed, took.as_secs_f64()))
    };
    let (first, ..) = join("consumer")?;
    let (second, joined_at, join_s) = join("consumer")?;
    let (moved, mut kept) = (second.records(joined_at), first.records(joined_at));
    kept.retain(|partition, _| !moved.contains_key(partition));
    let mut times: Vec<_> = kept.into_values().flatten().collect();
    times.sort_unstable();
    let pause =
        times.windows(2).map(|pair| pair[1] - pair[0]).max().ok_or("no partition was kept")?;
    let leave_s = first.take_over(&second, "-TERM")?;
    let kill_s = first.take_over(&join("consumer")?.0, "-KILL")?;
    drop(first);
    let classic_kill_s = join("classic")?.0.take_over(&join("classic")?.0, "-KILL")?;
    Ok(vec![
        Figure::lower("a member joins: its first record", "s", join_s),
        Figure::lower(
            "a member joins: longest gap in the kept partitions",
            "s",
            pause.as_secs_f64(),
        ),
        Figure::lower("a member leaves: the new owner's first record", "s", leave_s),
        Figure::lower("a member is killed: the new owner's first record", "s", kill_s),
        Figure::lower(
            "a classic member is killed: the new owner's first record",
            "s",
            classic_kill_s,
        ),
    ])
}

/// A new share group accepts the produced records. The time runs from the first of them to the last.
pub(crate) fn drain_queue(
    bootstrap: &str,
    topic: &str,
    group: &str,
    produced: &Outcome,
) -> Result<Outcome, Failure> {
    block_on(async {
        let (admin, earliest) = (
            Client::builder(bootstrap).build().await?.admin(),
            ConfigChange::set("share.auto.offset.reset", "earliest"),
        );
        Ok::<_, Failure>(
            admin
                .alter_config(&ConfigResource::Group(group.to_owned()), &[earliest], false)
                .await?,
        )
    })?;
    let members = (0..QUEUE_MEMBERS)
        .map(|_| Peer::start(&["share", bootstrap, topic, group, "count"]))
        .collect::<Result<Vec<_>, _>>()?;
    let times = wait_for("the end of the queue", LIMIT, || {
        std::thread::sleep(Duration::from_millis(100));
        let polls: Vec<_> = members
            .iter()
            .flat_map(|it| {
                it.events
                    .lock()
                    .iter()
                    .map(|(at, it)| (*at, it["count"].as_u64()))
                    .collect::<Vec<_>>()
            })
            .collect();
        let times = polls.iter().map(|(at, _)| *at);
        times.clone().min().zip(times.max()).filter(|_| {
            polls.iter().filter_map(|(_, count)| *count).sum::<u64>() >= produced.records
        })
    });
    Ok(Outcome {
        records: produced.records,
        bytes: produced.bytes,
        seconds: (times.1 - times.0).as_secs_f64(),
        ..Outcome::default()
    })
}
