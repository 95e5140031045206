//! Three brokers on emulated volumes, and the measurement of one load on them.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use varve_client::{Admin, Client, ConfigChange, ConfigResource, NewTopic, TopicPartition};
use varve_harness::runtime::block_on;

use super::Options;
use super::loads::{Background, Load, SPREAD};
use super::volume::{Mount, Traffic, Volume};
use crate::Failure;
use crate::brokers::{Brokers, Varve, topics};
use crate::compare::catch_up::evict;
use crate::compare::load::{self, Produce};

/// The topic for background work.
const BACKLOG: &str = "old-records";
const BACKLOG_RECORDS: u64 = 1_200_000;
const RESTARTED: i32 = 2;
/// Keeps a load at full speed within the volume.
const RECORDS_MAX: u64 = 1_500_000;
/// New logs and deleted topics use the volumes for a while.
const SETTLING_TIME: Duration = Duration::from_secs(3);
const UNMEASURED_SECONDS: u64 = 2;
/// The backlog lasts this long at the speed of the volume.
const BACKGROUND_SECONDS: u64 = 6;

pub(super) const HEADER: &str = "\
| test | MB/s | p50 ms | p99 ms | written | IOPS | busiest volume MB/s | cores | ejections |
|---|---|---|---|---|---|---|---|---|";

pub(super) struct Cluster<'a> {
    /// Dropped first, because `brokers` removes their folders.
    mounts: Vec<Mount>,
    brokers: Varve,
    volumes: &'a [Volume],
}

impl<'a> Cluster<'a> {
    pub(super) fn start(
        program: &Path,
        volumes: &'a [Volume],
        options: &Options,
    ) -> Result<Self, Failure> {
        let brokers = Varve::new(program, &options.folder, volumes.len().try_into()?)?;
        let mut brokers = brokers.with_settings(&options.settings);
        let mut mounts = Vec::new();
        for (id, volume) in (1..).zip(volumes) {
            let folder = brokers.folder().join(format!("broker-{id}"));
            mounts.push(volume.mount(options.file_system, &folder)?);
        }
        brokers.start()?;
        Ok(Self { mounts, brokers, volumes })
    }

    /// Prints the rows of a load.
    pub(super) fn measure(&mut self, load: &Load, seconds: u64) -> Result<(), Failure> {
        let bootstrap = &self.brokers.bootstrap().to_owned();
        let mut names = vec![load.name.to_owned()];
        topics::create(bootstrap, load.name, load.partitions, 3, &[])?;
        let produce = Produce { idempotent: false, ..Produce::new(bootstrap, load.name, seconds) };
        let records_max = 10 * u64::try_from(load.partitions)?;
        load::produce(&Produce { records_max, properties: &[SPREAD], ..produce.clone() })?;
        let mut produce = Produce {
            rate: load.rate,
            linger_ms: load.linger_ms,
            properties: load.properties,
            unmeasured_seconds: UNMEASURED_SECONDS,
            records_max: RECORDS_MAX,
            ..produce
        };
        if let Some(background) = load.background {
            produce.seconds = UNMEASURED_SECONDS + BACKGROUND_SECONDS;
            self.store_backlog(background)?;
            names.push(BACKLOG.to_owned());
        }
        thread::sleep(SETTLING_TIME);
        if let Some(background) = load.background {
            // Before the restart, only two brokers run.
            if background != Background::Restart {
                println!("| without {} | {} |", load.name, self.row(&produce)?);
            }
            println!("| beside {} | {} |", load.name, self.row_beside(&produce, background)?);
        } else {
            println!("| {} | {} |", load.name, self.row(&produce)?);
        }
        topics::delete(bootstrap, &names)
    }

    /// Fills [`BACKLOG`] on broker 1, and removes it from the page cache.
    fn store_backlog(&mut self, background: Background) -> Result<(), Failure> {
        let mut topic = NewTopic::new(BACKLOG);
        if background == Background::Compaction {
            // Only closed segments are compacted.
            topic = topic.config("segment.bytes", "268435456");
        }
        let partitions = if background == Background::ColdReaders { 0..6 } else { 0..1 };
        let replicas =
            if background == Background::Restart { vec![1, 3, RESTARTED] } else { vec![1] };
        let topic = partitions
            .fold(topic, |topic, partition| topic.assignment(partition, replicas.clone()));
        self.administer(async |admin| {
            let change = ConfigChange::set("balancer.enable", "false");
            admin.alter_config(&ConfigResource::Cluster, &[change], false).await?;
            admin.create_topic(topic).await.map(drop)
        })?;
        if background == Background::Restart {
            self.brokers.kill_one(RESTARTED)?;
        }
        let produce = Produce::new(self.brokers.bootstrap(), BACKLOG, 600);
        let records_max = BACKLOG_RECORDS;
        load::produce(&Produce { records_max, idempotent: false, has_keys: true, ..produce })?;
        evict(self.brokers.folder())
    }

    fn row_beside(
        &mut self,
        produce: &Produce<'_>,
        background: Background,
    ) -> Result<String, Failure> {
        if background == Background::Restart {
            self.brokers.restart_one(RESTARTED)?;
        }
        self.administer(async |admin| match background {
            Background::ColdReaders | Background::Restart => Ok(()),
            Background::Move => {
                let target = (TopicPartition::new(BACKLOG, 0), Some(vec![2]));
                admin.alter_reassignments(&[target]).await.map(drop)
            }
            Background::Compaction => {
                let change = ConfigChange::set("cleanup.policy", "compact");
                admin.alter_config(&ConfigResource::Topic(BACKLOG.into()), &[change], false).await
            }
        })?;
        let backlog = Produce::new(self.brokers.bootstrap(), BACKLOG, 0);
        let is_running = AtomicBool::new(true);
        let read =
            || load::consume_as(&backlog, BACKLOG_RECORDS, || is_running.load(Ordering::Relaxed));
        thread::scope(|scope| {
            let count = if background == Background::ColdReaders { 3 } else { 0 };
            let readers: Vec<_> = (0..count).map(|_| scope.spawn(read)).collect();
            let row = self.row(produce);
            is_running.store(false, Ordering::Relaxed);
            for reader in readers {
                reader.join().expect("a reader does not panic")?;
            }
            row
        })
    }

    fn administer(
        &self,
        call: impl AsyncFnOnce(&Admin) -> Result<(), varve_client::AdminError>,
    ) -> Result<(), Failure> {
        block_on(async {
            Ok(call(&Client::connect(self.brokers.bootstrap()).await?.admin()).await?)
        })
    }

    /// Runs a producer. The time includes a last sync, so that the page cache hides nothing.
    fn row(&self, produce: &Produce<'_>) -> Result<String, Failure> {
        self.sync()?;
        let processes = self.brokers.processes();
        let traffic = || self.volumes.iter().map(Volume::traffic).collect::<Result<Vec<_>, _>>();
        let traffic_before = traffic()?;
        let cpu_before = processes.cpu_seconds()?;
        let ejections_before = self.ejection_count()?;
        let began = Instant::now();
        let mut outcome = load::produce(produce)?;
        self.sync()?;
        let seconds = began.elapsed().as_secs_f64();

        let traffic: Vec<Traffic> =
            traffic()?.into_iter().zip(traffic_before).map(|(now, before)| now - before).collect();
        let mean = |field: fn(&Traffic) -> f64| {
            traffic.iter().map(field).sum::<f64>() / traffic.len() as f64
        };
        let bytes = traffic.iter().map(|volume| volume.read_bytes + volume.written_bytes);
        let [p50, p99] = [0.5, 0.99].map(|share| {
            let latency = produce.rate.and(outcome.latencies.percentile_ms(share));
            latency.map_or(String::new(), |ms| format!("{ms:.1}"))
        });
        Ok(format!(
            "{:.1} | {p50} | {p99} | {:.2} | {:.0} | {:.0} | {:.2} | {}",
            outcome.bytes as f64 / 1e6 / seconds,
            mean(|volume| volume.written_bytes) / outcome.bytes as f64,
            mean(|volume| volume.operations) / seconds,
            bytes.fold(0.0, f64::max) / 1e6 / seconds,
            (processes.cpu_seconds()? - cpu_before) / seconds,
            self.ejection_count()? - ejections_before,
        ))
    }

    fn sync(&self) -> Result<(), Failure> {
        thread::scope(|scope| {
            let syncs =
                Vec::from_iter(self.mounts.iter().map(|mount| scope.spawn(|| mount.sync())));
            syncs
                .into_iter()
                .try_for_each(|sync| Ok(sync.join().expect("a sync does not panic")?))
        })
    }

    /// How often the controller has taken a broker for sick.
    fn ejection_count(&self) -> Result<usize, Failure> {
        let count = |id| {
            let log = self.brokers.folder().join(format!("broker-{id}.log"));
            Ok(std::fs::read_to_string(log)?.matches(r#""change":"ejected""#).count())
        };
        (1..=self.volumes.len()).map(count).sum()
    }
}

impl Drop for Cluster<'_> {
    /// The brokers must end before their file systems.
    fn drop(&mut self) {
        if let Err(error) = self.brokers.kill() {
            eprintln!("failed to stop the brokers: {error}");
        }
    }
}
