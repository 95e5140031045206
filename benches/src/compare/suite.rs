//! The tests. Each is a function that runs one round, and can be repeated on the same brokers.

use std::mem::take;
use std::time::Duration;

use crate::brokers::{Brokers, topics};

use super::arguments::{Arguments, LIMITED, SECURE, TRANSACTIONS};
use super::load::{self, Outcome, Produce};
use super::report::{Figure, Results};
use super::slow_disk::SlowDisk;
use super::{catch_up, failover, groups, members, restart, secure};
use crate::Failure;

/// The pause before the idle measurement, so that brokers can complete syncs and replication.
const IDLE_SETTLING: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(20);
/// How long each transaction is open.
const TRANSACTION: Duration = Duration::from_millis(100);
/// The buffer of the producer in the test of transactions. A commit waits until it is empty, so a
/// large one would make transactions much longer.
const TRANSACTION_BUFFER_KIB: u32 = 8 * 1024;
/// The records of 1 KiB that are read from the page cache, and how often.
const CACHED_RECORDS: u64 = 500_000;
const CACHED_READS: usize = 6;
/// As in Vanlightly, "Kafka vs Redpanda Performance", 2023.
const MANY_PRODUCERS: u32 = 50;
const SPREAD_PARTITIONS: i32 = 288;
/// Almost every record has its own request, so two cores cannot take many more.
const SPREAD_RECORDS_PER_SECOND: u64 = 2_000;
/// A warm-up would fill the disk, so each partition keeps only two full segments.
const SHORT_LIVED: &Config = &[("retention.bytes", "134217728"), ("segment.bytes", "67108864")];

type Config = [(&'static str, &'static str)];

/// Why a test runs.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Round {
    WarmUp,
    /// Counts from 1.
    Measured(usize),
}

/// Runs tests on the brokers of one system.
pub(super) struct Suite<'a> {
    arguments: &'a Arguments,
    broker: Box<dyn Brokers>,
    /// The results of the current round.
    results: Results,
    /// How many rounds the current test has completed, including its warm-up.
    round_count: usize,
    /// The topics that all rounds of the current test share.
    topics: Vec<String>,
    /// The topics that are deleted after the current round.
    round_topics: Vec<String>,
}

impl<'a> Suite<'a> {
    pub(super) fn new(arguments: &'a Arguments, broker: Box<dyn Brokers>) -> Self {
        Suite {
            arguments,
            broker,
            results: Results::default(),
            round_count: 0,
            topics: Vec::new(),
            round_topics: Vec::new(),
        }
    }

    pub(super) fn brokers(&mut self) -> &mut dyn Brokers {
        self.broker.as_mut()
    }

    /// Runs one round of `test`.
    pub(super) fn run(&mut self, test: &str, round: Round) -> Result<Results, Failure> {
        match round {
            Round::WarmUp => eprintln!("{}: {test}, warm-up", self.broker.name()),
            Round::Measured(number) => eprintln!("{}: {test}, round {number}", self.broker.name()),
        }
        match test {
            "idle" => self.idle(),
            "throughput" => self.throughput(),
            "cached" => self.cached(),
            "backlog" => self.backlog(),
            "small" => self.small(),
            "single" => self.single(),
            "fixed" => self.fixed(),
            "fixed-cached" => self.fixed_cached(),
            "paced" => self.paced(),
            "e2e" => self.end_to_end(),
            "many" => self.many(),
            "producers" => self.spread("50 producers", MANY_PRODUCERS, false),
            "keys" => self.spread("keys", 4, true),
            "catch-up" => self.catch_up(),
            "sustained" => self.sustained(round),
            "queue" => self.queue(),
            "idle-members" => self.idle_members(),
            "large-group" => self.large_group(),
            "slow-disk" => self.slow_disk(round),
            "rebalance" => self.rebalance(),
            "restart" => self.restart(),
            "failover" => self.failover(),
            LIMITED => self.limited(),
            TRANSACTIONS => self.transactions(),
            SECURE => self.secure(),
            _ => Err(format!("unknown test {test}").into()),
        }?;
        self.round_count += 1;
        topics::delete(self.broker.bootstrap(), &take(&mut self.round_topics))?;
        Ok(take(&mut self.results))
    }

    /// Deletes the topics of a test, because those of all tests would fill a disk.
    pub(super) fn end_test(&mut self) {
        self.round_count = 0;
        let topics = take(&mut self.topics);
        if let Err(error) = topics::delete(self.broker.bootstrap(), &topics) {
            eprintln!("  {topics:?} stay until the end: {error}");
        }
    }

    /// Stops the brokers and deletes their data.
    pub(super) fn discard(&mut self) -> Result<(), Failure> {
        self.round_count = 0;
        self.topics.clear();
        self.broker.discard()
    }

    /// Lets the disk complete the writes of earlier rounds, so that they do not slow down the next.
    pub(super) fn pause(&self) {
        rustix::fs::sync();
        std::thread::sleep(Duration::from_secs(self.arguments.pause_seconds));
    }

    fn work<'w>(&self, bootstrap: &'w str, topic: &'w str) -> Produce<'w> {
        Produce::new(bootstrap, topic, self.arguments.seconds)
    }

    /// In the first round of a test, creates a topic with a replica on every broker.
    fn create(&mut self, topic: &str, partitions: i32, config: &Config) -> Result<(), Failure> {
        if self.round_count > 0 {
            return Ok(());
        }
        self.topics.push(topic.to_owned());
        topics::create(
            self.broker.bootstrap(),
            topic,
            partitions,
            self.arguments.nodes.into(),
            config,
        )
    }

    /// Creates a topic that keeps all records until the end of this round, and returns its name.
    fn create_for_round(&mut self, prefix: &str, partitions: i32) -> Result<String, Failure> {
        let topic = format!("{prefix}-{}", self.round_count);
        self.round_topics.push(topic.clone());
        topics::create(
            self.broker.bootstrap(),
            &topic,
            partitions,
            self.arguments.nodes.into(),
            &[],
        )?;
        Ok(topic)
    }

    /// In the first round of a test, produces [`CACHED_RECORDS`].
    fn fill(&self, work: &Produce<'_>) -> Result<(), Failure> {
        if self.round_count == 0 {
            load::produce(&Produce {
                records_max: CACHED_RECORDS,
                seconds: u64::MAX,
                ..work.clone()
            })?;
        }
        Ok(())
    }

    /// Runs `work`. Returns its result, and the processor time of the brokers per gigabyte.
    fn measured(
        &self,
        work: impl FnOnce() -> Result<Outcome, Failure>,
    ) -> Result<(Outcome, f64), Failure> {
        let process = self.broker.processes();
        let before = process.cpu_seconds()?;
        let outcome = work()?;
        let used = process.cpu_seconds()? - before;
        let cost = used / outcome.gigabytes();
        eprintln!(
            "  {:.0} MB/s, {:.2} CPU s/GB of the broker",
            outcome.megabytes_per_second(),
            cost
        );
        Ok((outcome, cost))
    }

    fn idle(&mut self) -> Result<(), Failure> {
        let partitions = if self.arguments.nodes > 1 { 1_000 } else { 100 };
        self.create("idle", partitions, &[])?;
        let mut work = self.work(self.broker.bootstrap(), "idle");
        work.records_max = 1000;
        load::produce(&work)?;
        let (resident, _) = self.broker.processes().resident_mib()?;
        std::thread::sleep(IDLE_SETTLING);
        let before = self.broker.processes().cpu_seconds()?;
        std::thread::sleep(IDLE);
        let used = (self.broker.processes().cpu_seconds()? - before) / IDLE.as_secs_f64();
        let (held, busy) = match partitions {
            100 => ("idle, 100 partitions: resident", "idle, 100 partitions: of a core"),
            _ => ("idle, 1,000 partitions: resident", "idle, 1,000 partitions: of a core"),
        };
        self.results.figures.push(Figure::lower(held, "MiB", resident));
        self.results.figures.push(Figure::lower(busy, "%", used * 100.0));
        Ok(())
    }

    fn throughput(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("throughput", 6, SHORT_LIVED)?;
        let (produced, cost) =
            self.measured(|| load::produce(&self.work(&bootstrap, "throughput")))?;
        let (_, anonymous) = self.broker.processes().resident_mib()?;
        self.results.figures.extend([
            Figure::lower("produce 1 KiB: broker CPU", "s/GB", cost),
            Figure::higher("produce 1 KiB", "MB/s", produced.megabytes_per_second()),
            Figure::lower("produce 1 KiB: anonymous memory", "MiB", anonymous),
        ]);
        Ok(())
    }

    fn cached(&mut self) -> Result<(), Failure> {
        self.create("cached", 6, &[])?;
        let cost = self.cached_read_cost(&self.work(self.broker.bootstrap(), "cached"))?;
        let name = "consume from the page cache: broker CPU";
        self.results.figures.push(Figure::lower(name, "s/GB", cost));
        Ok(())
    }

    /// Reads the same records several times. They fit into the part of the page cache that varve
    /// uses, unlike those of the test `backlog`.
    fn cached_read_cost(&self, work: &Produce<'_>) -> Result<f64, Failure> {
        self.fill(work)?;
        let consume = || load::consume_as(work, CACHED_RECORDS, || true);
        // The kernel may have evicted the records while the other system ran.
        consume()?;
        let (_, cost) = self.measured(|| {
            (0..CACHED_READS).try_fold(Outcome::default(), |sum, _| {
                let Outcome { bytes, seconds, .. } = consume()?;
                Ok(Outcome { bytes: sum.bytes + bytes, seconds: sum.seconds + seconds, ..sum })
            })
        })?;
        Ok(cost)
    }

    /// Produces to a new topic, and then reads all of it.
    fn backlog(&mut self) -> Result<(), Failure> {
        let topic = self.create_for_round("backlog", 6)?;
        let bootstrap = self.broker.bootstrap();
        let (produced, _) = self.measured(|| load::produce(&self.work(bootstrap, &topic)))?;
        let (_, cost) = self.measured(|| load::consume(bootstrap, &topic, produced.records))?;
        self.results.figures.push(Figure::lower("consume all: broker CPU", "s/GB", cost));
        Ok(())
    }

    fn small(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("small", 6, SHORT_LIVED)?;
        let mut work = self.work(&bootstrap, "small");
        work.record_bytes = 100;
        let (_, cost) = self.measured(|| load::produce(&work))?;
        self.results.figures.push(Figure::lower("produce 100 B: broker CPU", "s/GB", cost));
        Ok(())
    }

    fn single(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("single", 1, SHORT_LIVED)?;
        let (produced, cost) = self.measured(|| load::produce(&self.work(&bootstrap, "single")))?;
        self.results.figures.extend([
            Figure::lower("produce to one partition: broker CPU", "s/GB", cost),
            Figure::higher("produce to one partition", "MB/s", produced.megabytes_per_second()),
        ]);
        Ok(())
    }

    fn fixed(&mut self) -> Result<(), Failure> {
        let outcome = self.at_a_rate("fixed", &[])?;
        self.add_latencies("5,000/s acknowledged, synced", outcome)
    }

    fn fixed_cached(&mut self) -> Result<(), Failure> {
        let outcome = self.at_a_rate("fixed-cached", self.broker.page_cache())?;
        self.add_latencies("5,000/s acknowledged, page cache", outcome)
    }

    /// Produces 5,000 records per second with a linger of 1 ms. The producer is not idempotent,
    /// because librdkafka's idempotent producer uses busy waiting while five batches are in flight.
    /// This takes processor time from a broker on the same cores.
    fn at_a_rate(&mut self, topic: &str, config: &Config) -> Result<Outcome, Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create(topic, 6, &[SHORT_LIVED, config].concat())?;
        let mut work = self.work(&bootstrap, topic);
        (work.rate, work.linger_ms, work.idempotent) = (Some(5000), 1, false);
        (work.unmeasured_seconds, work.seconds) = (5, 5 + 2 * self.arguments.seconds);
        let (outcome, _) = self.measured(|| load::produce(&work))?;
        Ok(outcome)
    }

    /// Produces 1,000 records per second, each in its own request. This measures the latency and the
    /// cost of a single record.
    fn paced(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("paced", 6, SHORT_LIVED)?;
        let mut work = self.work(&bootstrap, "paced");
        (work.rate, work.linger_ms, work.idempotent) = (Some(1000), 0, false);
        (work.unmeasured_seconds, work.seconds) = (5, 5 + 2 * self.arguments.seconds);
        let switches_before = self.broker.processes().thread_switches()?;
        let (outcome, cost) = self.measured(|| load::produce(&work))?;
        let switches = self.broker.processes().thread_switches()?.saturating_sub(switches_before);
        let records = outcome.records as f64;
        let cpu_ms = cost * outcome.gigabytes() * 1e3 / records;
        self.results.figures.extend([
            Figure::lower("1,000/s: CPU of all brokers per record", "ms", cpu_ms),
            Figure::lower("1,000/s: thread switches per record", "", switches as f64 / records),
        ]);
        self.add_latencies("1,000/s acknowledged, synced", outcome)
    }

    fn end_to_end(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("e2e", 6, &[SHORT_LIVED, self.broker.page_cache()].concat())?;
        let mut work = self.work(&bootstrap, "e2e");
        (work.rate, work.linger_ms, work.idempotent) = (Some(1000), 0, false);
        (work.unmeasured_seconds, work.seconds) = (5, 5 + self.arguments.seconds);
        let (outcome, _) = self.measured(|| load::end_to_end(&work))?;
        self.add_latencies("end to end 1,000/s, page cache", outcome)
    }

    /// Adds the latencies of a test, and their percentiles as figures.
    fn add_latencies(&mut self, name: &str, outcome: Outcome) -> Result<(), Failure> {
        let mut latencies = outcome.latencies;
        for (percentile, share) in [("p50", 0.5), ("p99", 0.99)] {
            let value = latencies.percentile_ms(share).ok_or("no latency was measured")?;
            eprintln!("  {percentile} {value:.2} ms");
            let name = format!("{name}: {percentile}");
            self.results.figures.push(Figure::lower(name, "ms", value));
        }
        self.results.latencies.push((name.to_owned(), latencies));
        Ok(())
    }

    /// Compares 1,000 partitions with six. Many disks become slow after some gigabytes, so six
    /// partitions run half of their time before, and half of it after the others.
    fn many(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        let few_topic = self.create_for_round("few", 6)?;
        let many_topic = self.create_for_round("many", 1000)?;
        let mut few_work = self.work(&bootstrap, &few_topic);
        (few_work.linger_ms, few_work.seconds) = (50, self.arguments.seconds.div_ceil(2));
        let mut many_work = self.work(&bootstrap, &many_topic);
        many_work.linger_ms = 50;
        let (before, _) = self.measured(|| load::produce(&few_work))?;
        let (many, cost) = self.measured(|| load::produce(&many_work))?;
        let (after, _) = self.measured(|| load::produce(&few_work))?;
        let (bytes, seconds) = (before.bytes + after.bytes, before.seconds + after.seconds);
        let few = Outcome { bytes, seconds, ..Outcome::default() };
        let share = many.megabytes_per_second() / few.megabytes_per_second();
        self.results.figures.extend([
            Figure::higher("1,000 partitions", "MB/s", many.megabytes_per_second()),
            Figure::higher("1,000 partitions: share of what six reach", "", share),
            Figure::lower("1,000 partitions: broker CPU", "s/GB", cost),
        ]);
        Ok(())
    }

    /// Several producers write to many partitions with a linger of 1 ms, so their batches are small.
    /// They run at a fixed rate, and then at full speed.
    fn spread(&mut self, name: &str, producers: u32, has_keys: bool) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        let topic = self.create_for_round(&name.replace(' ', "-"), SPREAD_PARTITIONS)?;
        let mut work = self.work(&bootstrap, &topic);
        (work.linger_ms, work.idempotent, work.has_keys) = (1, false, has_keys);
        let paced = Produce {
            rate: Some(SPREAD_RECORDS_PER_SECOND),
            unmeasured_seconds: 5,
            seconds: 5 + work.seconds,
            ..work.clone()
        };
        let processes = self.broker.processes();
        let (paced, paced_ms) = std::thread::scope(|scope| {
            let producers = scope.spawn(|| load::produce_with_several(&paced, producers));
            // New logs and connections do not count.
            std::thread::sleep(Duration::from_secs(paced.unmeasured_seconds));
            let before = processes.cpu_seconds()?;
            std::thread::sleep(Duration::from_secs(work.seconds));
            let used_ms = 1e3 * (processes.cpu_seconds()? - before);
            let outcome = producers.join().expect("the producers do not panic")?;
            Ok::<_, Failure>((outcome, used_ms / (SPREAD_RECORDS_PER_SECOND * work.seconds) as f64))
        })?;
        let (full, cost) = self.measured(|| load::produce_with_several(&work, producers))?;
        self.add_latencies(&format!("{name}, 2,000/s"), paced)?;
        self.results.figures.extend([
            Figure::lower(format!("{name}, 2,000/s: broker CPU per record"), "ms", paced_ms),
            Figure::higher(format!("{name}, full speed"), "MB/s", full.megabytes_per_second()),
            Figure::lower(format!("{name}, full speed: broker CPU"), "s/GB", cost),
        ]);
        Ok(())
    }

    fn catch_up(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        let topic = self.create_for_round("catch-up", 6)?;
        let backlog = self.work(&bootstrap, &topic);
        let pause = Duration::from_secs(self.arguments.pause_seconds);
        let figures =
            catch_up::measure(self.broker.as_ref(), &backlog, self.arguments.catch_up_rate, pause)?;
        self.results.figures.extend(figures);
        Ok(())
    }

    fn restart(&mut self) -> Result<(), Failure> {
        let figure = restart::measure(
            self.broker.as_mut(),
            i32::from(self.arguments.nodes),
            self.arguments.restart_gigabytes,
        )?;
        self.results.figures.push(figure);
        Ok(())
    }

    fn failover(&mut self) -> Result<(), Failure> {
        self.create("failover", 1, &[("min.insync.replicas", "2")])?;
        let silences = failover::measure(self.broker.as_mut(), "failover", self.arguments.kills)?;
        let worst = silences.last().copied().ok_or("the leader was never killed")?;
        let median = silences[silences.len() / 2];
        self.results.figures.push(Figure::lower("leader killed: silence, p50", "ms", median));
        self.results.figures.push(Figure::lower("leader killed: silence, worst", "ms", worst));
        Ok(())
    }

    /// Produces 1,000 records per second, first with healthy disks and then with one slow disk. Both
    /// times, the first five seconds do not count.
    fn slow_disk(&mut self, round: Round) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("slow-disk", 6, &[SHORT_LIVED, &[("min.insync.replicas", "2")]].concat())?;
        let mut work = self.work(&bootstrap, "slow-disk");
        (work.rate, work.linger_ms, work.idempotent) = (Some(1000), 1, false);
        (work.unmeasured_seconds, work.seconds) = (5, 5 + self.arguments.seconds);
        self.add_latencies("1,000/s, healthy disks", load::produce(&work)?)?;
        if round == Round::WarmUp {
            return Ok(());
        }
        let slow_disk = SlowDisk::start(self.broker.processes().0[1])?;
        let outcome = load::produce(&work)?;
        slow_disk.end()?;
        self.add_latencies("1,000/s, syncs of 500 ms on one broker", outcome)?;
        topics::wait_for_in_sync(&bootstrap, "slow-disk", self.arguments.nodes.into())
    }

    /// Produces at a fixed rate for minutes, while segments are closed and deleted.
    fn sustained(&mut self, round: Round) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("sustained", 6, SHORT_LIVED)?;
        let mut work = self.work(&bootstrap, "sustained");
        (work.rate, work.idempotent) = (Some(self.arguments.sustained_rate), false);
        if round != Round::WarmUp {
            work.unmeasured_seconds = 5;
            work.seconds = 5 + self.arguments.sustained_seconds;
        }
        let (mut outcome, cost) = self.measured(|| load::produce(&work))?;
        let tail = outcome.latencies.percentile_ms(0.999).ok_or("no latency was measured")?;
        let (_, anonymous) = self.broker.processes().resident_mib()?;
        self.add_latencies("with retention", outcome)?;
        self.results.figures.extend([
            Figure::lower("with retention: p99.9", "ms", tail),
            Figure::lower("with retention: broker CPU", "s/GB", cost),
            Figure::lower("with retention: anonymous memory", "MiB", anonymous),
        ]);
        Ok(())
    }

    fn rebalance(&mut self) -> Result<(), Failure> {
        self.create("rebalance", 4, &[])?;
        self.results.figures.extend(groups::rebalance(self.broker.bootstrap(), "rebalance")?);
        Ok(())
    }

    fn queue(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("queue", 6, &[])?;
        let work = self.work(&bootstrap, "queue");
        self.fill(&work)?;
        let bytes = CACHED_RECORDS * work.record_bytes as u64;
        let produced = Outcome { records: CACHED_RECORDS, bytes, ..Outcome::default() };
        let group = format!("queue-{}", self.round_count);
        let (outcome, cost) =
            self.measured(|| groups::drain_queue(&bootstrap, "queue", &group, &produced))?;
        self.results.figures.extend([
            Figure::higher("share group, 1 KiB", "MB/s", outcome.megabytes_per_second()),
            Figure::lower("share group, 1 KiB: broker CPU", "s/GB", cost),
        ]);
        Ok(())
    }

    fn idle_members(&mut self) -> Result<(), Failure> {
        self.create("idle-members", 10, &[])?;
        self.results.figures.push(members::idle(
            self.broker.as_ref(),
            "idle-members",
            self.arguments.nodes,
        )?);
        Ok(())
    }

    fn large_group(&mut self) -> Result<(), Failure> {
        let names: Vec<_> = (0..10).map(|index| format!("large-group-{index}")).collect();
        names.iter().try_for_each(|name| self.create(name, 1_000, &[]))?;
        self.results.figures.extend(members::join_large_group(
            self.broker.bootstrap(),
            &names,
            10_000,
        )?);
        Ok(())
    }

    /// Produces and consumes while the memory of each broker is limited, including its page cache.
    /// It takes longer than the other tests, so that the records do not fit into this memory.
    fn limited(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        let topic = self.create_for_round("limited", 6)?;
        let mut work = self.work(&bootstrap, &topic);
        work.seconds *= 2;
        let (produced, cost) = self.measured(|| load::produce(&work))?;
        let (consumed, read_cost) =
            self.measured(|| load::consume(&bootstrap, &topic, produced.records))?;
        let (speed, read_speed) =
            (produced.megabytes_per_second(), consumed.megabytes_per_second());
        self.results.figures.extend([
            Figure::lower("memory limit: produce, broker CPU", "s/GB", cost),
            Figure::higher("memory limit: produce", "MB/s", speed),
            Figure::lower("memory limit: consume, broker CPU", "s/GB", read_cost),
            Figure::higher("memory limit: consume", "MB/s", read_speed),
        ]);
        Ok(())
    }

    /// Produces and consumes with TLS, as a user that logs in with SCRAM and has ACLs.
    fn secure(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        let topic = |name| {
            varve_client::NewTopic::new(name)
                .partitions(6)
                .replication_factor(self.arguments.nodes as i16)
        };
        if self.round_count == 0 {
            let short_lived = SHORT_LIVED
                .iter()
                .fold(topic("secure"), |topic, (key, value)| topic.config(*key, *value));
            secure::prepare(self.arguments, &bootstrap, vec![short_lived, topic("cached")])?;
        }
        let login = secure::login(self.arguments, &bootstrap, secure::USER)?;
        let work = Produce { login: &login, ..self.work(&bootstrap, "secure") };
        let (produced, cost) = self.measured(|| load::produce(&work))?;
        let read_cost = self.cached_read_cost(&Produce { topic: "cached", ..work })?;
        self.results.figures.extend([
            Figure::lower("TLS and SCRAM: produce, broker CPU", "s/GB", cost),
            Figure::higher("TLS and SCRAM: produce", "MB/s", produced.megabytes_per_second()),
            Figure::lower("TLS and SCRAM: consume, broker CPU", "s/GB", read_cost),
        ]);
        Ok(())
    }

    /// Compares the same load with and without transactions. Both run within a minute, so that
    /// changes in disk speed affect both.
    fn transactions(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("without-transactions", 6, SHORT_LIVED)?;
        self.create("with-transactions", 6, SHORT_LIVED)?;
        let mut work = self.work(&bootstrap, "without-transactions");
        work.buffer_kib = TRANSACTION_BUFFER_KIB;
        let (plain, plain_cost) = self.measured(|| load::produce(&work))?;
        (work.topic, work.transaction) = ("with-transactions", Some(TRANSACTION));
        let (produced, cost) = self.measured(|| load::produce(&work))?;
        let (plain_speed, speed) = (plain.megabytes_per_second(), produced.megabytes_per_second());
        self.results.figures.extend([
            Figure::higher("without transactions", "MB/s", plain_speed),
            Figure::higher("transactions of 100 ms", "MB/s", speed),
            Figure::higher("transactions of 100 ms: share of MB/s", "", speed / plain_speed),
            Figure::lower("without transactions: broker CPU", "s/GB", plain_cost),
            Figure::lower("transactions of 100 ms: broker CPU", "s/GB", cost),
            Figure::lower("transactions of 100 ms: multiple of CPU", "", cost / plain_cost),
        ]);
        Ok(())
    }
}
