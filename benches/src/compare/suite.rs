//! Runs the tests one after the other.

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
/// In the test `sustained`, each partition starts a segment every 20 s, and keeps two of them.
const SUSTAINED_RECORDS_PER_SECOND: u64 = 20_000;
const SHORT_LIVED: &Config = &[("retention.bytes", "134217728"), ("segment.bytes", "67108864")];

/// The tests that do not need a warm-up, or have one of their own.
const NOT_WARMED_UP: [&str; 10] = [
    "rebalance",
    "queue",
    "idle-members",
    "large-group",
    "idle",
    "paced",
    "restart",
    "failover",
    TRANSACTIONS,
    SECURE,
];

/// Runs the chosen tests and adds their results, also when one of them fails.
pub(crate) fn run<'a>(
    arguments: &'a Arguments,
    broker: &'a mut dyn Brokers,
    results: &'a mut Results,
) -> Result<(), Failure> {
    let mut suite = Suite { arguments, broker, results, topics: Vec::new() };
    let mut is_warm = false;
    let tests: [(&str, Test<'a>); 22] = [
        ("idle", Suite::idle),
        ("throughput", Suite::throughput),
        ("cached", Suite::cached),
        ("small", Suite::small),
        ("single", Suite::single),
        ("fixed", Suite::fixed),
        ("fixed-cached", Suite::fixed_cached),
        ("paced", Suite::paced),
        ("e2e", Suite::end_to_end),
        ("many", Suite::many),
        ("catch-up", Suite::catch_up),
        ("restart", Suite::restart),
        ("failover", Suite::failover),
        ("slow-disk", Suite::slow_disk),
        ("sustained", Suite::sustained),
        ("rebalance", Suite::rebalance),
        ("queue", Suite::queue),
        ("idle-members", Suite::idle_members),
        ("large-group", Suite::large_group),
        (LIMITED, Suite::limited),
        (TRANSACTIONS, Suite::transactions),
        (SECURE, Suite::secure),
    ];
    for (name, test) in tests {
        if arguments.has(name) {
            eprintln!("{}: {name}", suite.broker.name());
            suite.broker.start()?;
            if !is_warm && !NOT_WARMED_UP.contains(&name) {
                suite.warm_up("warm", None)?;
                is_warm = true;
            }
            suite.pause();
            test(&mut suite)?;
            suite.delete_topics();
        }
    }
    suite.broker.discard()
}

type Config = [(&'static str, &'static str)];
type Test<'a> = fn(&mut Suite<'a>) -> Result<(), Failure>;

struct Suite<'a> {
    arguments: &'a Arguments,
    broker: &'a mut dyn Brokers,
    results: &'a mut Results,
    /// The topics that the current test has created.
    topics: Vec<String>,
}

impl Suite<'_> {
    fn work<'w>(&self, bootstrap: &'w str, topic: &'w str) -> Produce<'w> {
        Produce::new(bootstrap, topic, self.arguments.seconds)
    }

    /// Creates a topic with a replica on every broker.
    fn create(&mut self, topic: &str, partitions: i32, config: &Config) -> Result<(), Failure> {
        let replicas = i32::from(self.arguments.nodes);
        self.topics.push(topic.to_owned());
        topics::create(self.broker.bootstrap(), topic, partitions, replicas, config)
    }

    /// Deletes the topics of a test. The next test does not need them, and all topics together
    /// would fill a disk.
    fn delete_topics(&mut self) {
        let topics = std::mem::take(&mut self.topics);
        if !topics.is_empty()
            && let Err(error) = topics::delete(self.broker.bootstrap(), &topics)
        {
            eprintln!("  {topics:?} stay until the end: {error}");
        }
    }

    /// Lets the disk complete the writes of earlier tests, so that they do not slow down the next.
    fn pause(&self) {
        rustix::fs::sync();
        std::thread::sleep(Duration::from_secs(self.arguments.pause_seconds));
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

    /// Produces to a topic before the first measurement, with these transactions.
    fn warm_up(&mut self, topic: &str, transaction: Option<Duration>) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        // A minute of full load would fill the disk, so retention deletes the records in the
        // meantime.
        self.create(topic, 6, SHORT_LIVED)?;
        let mut work = self.work(&bootstrap, topic);
        (work.seconds, work.transaction) = (self.arguments.warm_seconds, transaction);
        load::produce(&work)?;
        Ok(())
    }

    fn throughput(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("throughput", 6, &[])?;
        let (produced, cost) =
            self.measured(|| load::produce(&self.work(&bootstrap, "throughput")))?;
        let (_, anonymous) = self.broker.processes().resident_mib()?;
        let (_, read_cost) =
            self.measured(|| load::consume(&bootstrap, "throughput", produced.records))?;
        self.results.figures.extend([
            Figure::lower("produce 1 KiB: broker CPU", "s/GB", cost),
            Figure::higher("produce 1 KiB", "MB/s", produced.megabytes_per_second()),
            Figure::lower("produce 1 KiB: anonymous memory", "MiB", anonymous),
            Figure::lower("consume all: broker CPU", "s/GB", read_cost),
        ]);
        Ok(())
    }

    /// Reads the same records several times. They fit into the part of the page cache that varve
    /// uses, unlike those of the test `throughput`.
    fn cached(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("cached", 6, &[])?;
        let mut work = self.work(&bootstrap, "cached");
        work.records_max = CACHED_RECORDS;
        let records = load::produce(&work)?.records;
        let consume = || load::consume(&bootstrap, "cached", records);
        // The first reads warm up the JVM.
        (0..CACHED_READS).try_for_each(|_| consume().map(drop))?;
        let (_, cost) = self.measured(|| {
            (0..CACHED_READS).try_fold(Outcome::default(), |sum, _| {
                let Outcome { bytes, seconds, .. } = consume()?;
                Ok(Outcome { bytes: sum.bytes + bytes, seconds: sum.seconds + seconds, ..sum })
            })
        })?;
        let name = "consume from the page cache: broker CPU";
        self.results.figures.push(Figure::lower(name, "s/GB", cost));
        Ok(())
    }

    fn small(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("small", 6, &[])?;
        let mut work = self.work(&bootstrap, "small");
        work.record_bytes = 100;
        let (_, cost) = self.measured(|| load::produce(&work))?;
        self.results.figures.push(Figure::lower("produce 100 B: broker CPU", "s/GB", cost));
        Ok(())
    }

    fn single(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("single", 1, &[])?;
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
        self.create(topic, 6, config)?;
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
        self.create("paced", 6, &[])?;
        let mut work = self.work(&bootstrap, "paced");
        (work.rate, work.linger_ms, work.idempotent) = (Some(1000), 0, false);
        // The JVM must warm up with the same kind of load.
        load::produce(&Produce { seconds: self.arguments.warm_seconds, ..work.clone() })?;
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
        self.create("e2e", 6, self.broker.page_cache())?;
        let mut work = self.work(&bootstrap, "e2e");
        (work.rate, work.linger_ms, work.idempotent) = (Some(1000), 0, false);
        (work.unmeasured_seconds, work.seconds) = (5, 5 + self.arguments.seconds);
        let (outcome, _) = self.measured(|| load::end_to_end(&work))?;
        self.add_latencies("end to end 1,000/s, page cache", outcome)
    }

    /// Adds the latencies of a test, and their percentiles as figures.
    fn add_latencies(&mut self, name: &'static str, outcome: Outcome) -> Result<(), Failure> {
        let mut latencies = outcome.latencies;
        for (percentile, share) in [("p50", 0.5), ("p99", 0.99)] {
            let value = latencies.percentile_ms(share).ok_or("no latency was measured")?;
            eprintln!("  {percentile} {value:.2} ms");
            let name = format!("{name}: {percentile}");
            self.results.figures.push(Figure::lower(name, "ms", value));
        }
        self.results.add_latencies(name, latencies);
        Ok(())
    }

    /// Compares 1,000 partitions with six. Many disks become slow after some gigabytes, so six
    /// partitions run half of their time before, and half of it after the others.
    fn many(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("few", 6, &[])?;
        self.create("many", 1000, &[])?;
        let mut few_work = self.work(&bootstrap, "few");
        (few_work.linger_ms, few_work.seconds) = (50, self.arguments.seconds.div_ceil(2));
        let mut many_work = self.work(&bootstrap, "many");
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

    fn catch_up(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("catch-up", 6, &[])?;
        let backlog = self.work(&bootstrap, "catch-up");
        let pause = Duration::from_secs(self.arguments.pause_seconds);
        let figures =
            catch_up::measure(self.broker, &backlog, self.arguments.catch_up_rate, pause)?;
        self.results.figures.extend(figures);
        Ok(())
    }

    fn restart(&mut self) -> Result<(), Failure> {
        let figure = restart::measure(
            self.broker,
            i32::from(self.arguments.nodes),
            self.arguments.restart_gigabytes,
        )?;
        self.results.figures.push(figure);
        Ok(())
    }

    fn failover(&mut self) -> Result<(), Failure> {
        if self.arguments.nodes < 3 {
            eprintln!("  left out: it takes --nodes 3");
            return Ok(());
        }
        self.create("failover", 1, &[("min.insync.replicas", "2")])?;
        let silences = failover::measure(self.broker, "failover", self.arguments.kills)?;
        let worst = silences.last().copied().ok_or("the leader was never killed")?;
        let median = silences[silences.len() / 2];
        self.results.figures.push(Figure::lower("leader killed: silence, p50", "ms", median));
        self.results.figures.push(Figure::lower("leader killed: silence, worst", "ms", worst));
        Ok(())
    }

    /// Produces 1,000 records per second, first with healthy disks and then with one slow disk. Both
    /// times, the first five seconds do not count.
    fn slow_disk(&mut self) -> Result<(), Failure> {
        if self.arguments.nodes < 3 {
            eprintln!("  left out: it takes --nodes 3");
            return Ok(());
        }
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("slow-disk", 6, &[("min.insync.replicas", "2")])?;
        let mut work = self.work(&bootstrap, "slow-disk");
        (work.rate, work.linger_ms, work.idempotent) = (Some(1000), 1, false);
        (work.unmeasured_seconds, work.seconds) = (5, 5 + self.arguments.seconds);
        self.add_latencies("1,000/s, healthy disks", load::produce(&work)?)?;
        let slow_disk = SlowDisk::start(self.broker.processes().0[1])?;
        let outcome = load::produce(&work)?;
        slow_disk.end()?;
        self.add_latencies("1,000/s, syncs of 500 ms on one broker", outcome)?;
        topics::wait_for_in_sync(&bootstrap, "slow-disk", self.arguments.nodes.into())
    }

    /// Produces at a fixed rate for minutes, while segments are closed and deleted.
    fn sustained(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("sustained", 6, SHORT_LIVED)?;
        let mut work = self.work(&bootstrap, "sustained");
        (work.rate, work.idempotent) = (Some(SUSTAINED_RECORDS_PER_SECOND), false);
        (work.unmeasured_seconds, work.seconds) = (5, 5 + self.arguments.sustained_seconds);
        let (mut outcome, cost) = self.measured(|| load::produce(&work))?;
        let tail = outcome.latencies.percentile_ms(0.999).ok_or("no latency was measured")?;
        self.add_latencies("20,000/s with retention", outcome)?;
        self.results.figures.extend([
            Figure::lower("20,000/s with retention: p99.9", "ms", tail),
            Figure::lower("20,000/s with retention: broker CPU", "s/GB", cost),
        ]);
        Ok(())
    }

    fn rebalance(&mut self) -> Result<(), Failure> {
        self.create("rebalance", 4, &[])?;
        self.results.figures.extend(groups::rebalance(self.broker.bootstrap(), "rebalance")?);
        Ok(())
    }

    /// The first group warms up the JVM.
    fn queue(&mut self) -> Result<(), Failure> {
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("queue", 6, &[])?;
        let produced = load::produce(&Produce {
            records_max: CACHED_RECORDS,
            ..self.work(&bootstrap, "queue")
        })?;
        groups::drain_queue(&bootstrap, "queue", "warm", &produced)?;
        let (outcome, cost) =
            self.measured(|| groups::drain_queue(&bootstrap, "queue", "measured", &produced))?;
        self.results.figures.extend([
            Figure::higher("share group, 1 KiB", "MB/s", outcome.megabytes_per_second()),
            Figure::lower("share group, 1 KiB: broker CPU", "s/GB", cost),
        ]);
        Ok(())
    }

    fn idle_members(&mut self) -> Result<(), Failure> {
        self.create("idle-members", 10, &[])?;
        self.results.figures.push(members::idle(
            self.broker,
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
        self.create("limited", 6, &[])?;
        let mut work = self.work(&bootstrap, "limited");
        work.seconds *= 2;
        let (produced, cost) = self.measured(|| load::produce(&work))?;
        let (consumed, read_cost) =
            self.measured(|| load::consume(&bootstrap, "limited", produced.records))?;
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
        let warm = SHORT_LIVED
            .iter()
            .fold(topic("warm"), |topic, (key, value)| topic.config(*key, *value));
        let login = secure::prepare(self.arguments, &bootstrap, vec![warm, topic("secure")])?;
        let work = Produce { login: &login, ..self.work(&bootstrap, "secure") };
        load::produce(&Produce {
            topic: "warm",
            seconds: self.arguments.warm_seconds,
            ..work.clone()
        })?;
        let (produced, cost) = self.measured(|| load::produce(&work))?;
        // The first read warms up the JVM.
        load::consume_as(&work, produced.records, || true)?;
        let (_, read_cost) =
            self.measured(|| load::consume_as(&work, produced.records, || true))?;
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
        self.warm_up("warm-transactions", Some(TRANSACTION))?;
        let bootstrap = self.broker.bootstrap().to_owned();
        self.create("without-transactions", 6, &[])?;
        self.create("with-transactions", 6, &[])?;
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
