//! The background work of a broker, and the requests that share its state.
//!
//! Each module uses only those below it:
//!
//! ```text
//! balancing     moves replicas, leaders and voters
//! mirroring     follows other clusters
//! undo          hides, drops and erases what operations have removed
//! tiering       uploads records, writes backups, and deletes garbage
//! read_retries  repeats the reads that have failed
//! remote        opens the bucket
//! cleanup       whether data may be removed
//! runner        starts and ends jobs
//! failures      backs off, and reports failures that last
//! ```
#![forbid(unsafe_code)]

pub mod balancing;
mod cleanup;
mod failures;
pub mod mirroring;
mod read_retries;
pub mod remote;
mod runner;
pub mod tiering;
pub mod undo;

use std::sync::Arc;

use varve_cluster::controller_client::ControllerClient;
use varve_cluster::lease::Lease;
use varve_cluster::metadata_log::MetadataHandle;
use varve_config::BrokerConfig;
use varve_groups::budgets::StateBudgets;
use varve_groups::coordinator::groups::GroupCoordinator;
use varve_partition::shard::Partitions;
use varve_protocol::condition::Condition;
use varve_runtime::spawn;
use varve_runtime::vitals::Vitals;
use varve_security::Security;
use varve_storage::AnyDisk;

use self::balancing::Balancing;
use self::cleanup::Cleanup;
use self::mirroring::{Mirroring, Sources};
use self::read_retries::Reads;
use self::remote::RemoteStorage;
use self::runner::{Entry, Runner};
pub use self::runner::{JobFaults, Running};
use self::tiering::Tiering;
use self::undo::Undo;

/// All jobs.
static JOBS: &[Entry] = &[
    Entry::of::<balancing::Balance>(),
    Entry::of::<mirroring::follow::Follow>(),
    Entry::of::<mirroring::promotions::FinishPromotions>(),
    Entry::of::<mirroring::sync::CopyMetadata>(),
    Entry::of::<mirroring::sync::CopyOffsets>(),
    Entry::of::<mirroring::threads::StartSources>(),
    Entry::of::<mirroring::verification::Verify>(),
    Entry::of::<read_retries::RetryReads>(),
    Entry::of::<tiering::audits::Audit>(),
    Entry::of::<tiering::backups::WriteBackups>(),
    Entry::of::<tiering::cuts::TakeCuts>(),
    Entry::of::<tiering::erasure::EraseObjects>(),
    Entry::of::<tiering::erasure::RewriteSegment>(),
    Entry::of::<tiering::garbage::CollectGarbage>(),
    Entry::of::<tiering::manifests::PutBackManifests>(),
    Entry::of::<tiering::mark::RenewMark>(),
    Entry::of::<tiering::opening::Open>(),
    Entry::of::<tiering::probe::Probe>(),
    Entry::of::<tiering::requests::ServeReplicas>(),
    Entry::of::<tiering::set_aside::RemoveSetAside>(),
    Entry::of::<tiering::timeouts::WatchTimeouts>(),
    Entry::of::<tiering::uploads::Upload>(),
    Entry::of::<undo::erasure::EraseLocally>(),
    Entry::of::<undo::expiry::Expire>(),
    Entry::of::<undo::retention::HideExpired>(),
    Entry::of::<undo::room::KeepRoom>(),
];

/// What each job does, as a condition names it.
pub fn activities() -> impl Iterator<Item = &'static str> {
    JOBS.iter().map(|job| job.activity)
}

/// The parts of a broker that any job uses. Each scope keeps only those that its jobs need.
#[derive(Debug)]
pub struct Services {
    pub config: Arc<BrokerConfig>,
    pub metadata: MetadataHandle,
    pub controller: ControllerClient,
    pub lease: Arc<Lease>,
    pub partitions: Partitions,
    pub disk: AnyDisk,
    pub vitals: Arc<Vitals>,
    pub groups: GroupCoordinator,
    pub budgets: StateBudgets,
    pub security: Arc<Security>,
    pub remote: Arc<RemoteStorage>,
    pub sources: Sources,
    /// Whether retention and compaction are off, because the metadata was restored from a backup.
    pub is_cleanup_paused: bool,
    pub faults: Option<Arc<dyn JobFaults>>,
}

/// The scopes that last as long as the broker.
#[derive(Debug)]
pub struct Jobs {
    pub tiering: Arc<Tiering>,
    pub mirroring: Arc<Mirroring>,
    /// `None` in a cluster of one broker.
    balancing: Option<Arc<Balancing>>,
    undo: Arc<Undo>,
    reads: Arc<Reads>,
    /// For all but `tiering`, whose failures are also listed alone.
    runner: Arc<Runner>,
    /// Held while replicas or a permit are planned, which reads all partitions.
    pub planning: Arc<tokio::sync::Mutex<()>>,
}

impl Jobs {
    #[must_use]
    pub fn new(services: Services) -> Self {
        let Services {
            config, metadata, controller, partitions, disk, vitals, groups, remote, ..
        } = &services;
        let new_runner =
            || Runner::new(JOBS, metadata.clone(), partitions.clone(), services.faults.clone());
        let cleanup = Cleanup { metadata: metadata.clone(), is_paused: services.is_cleanup_paused };
        let tiering = Arc::new(Tiering {
            metadata: metadata.clone(),
            controller: controller.clone(),
            partitions: partitions.clone(),
            disk: disk.clone(),
            vitals: Arc::clone(vitals),
            cleanup: cleanup.clone(),
            remote: Arc::clone(remote),
            runner: new_runner(),
            state: Default::default(),
        });
        let undo = Arc::new(Undo {
            config: Arc::clone(config),
            metadata: metadata.clone(),
            controller: controller.clone(),
            partitions: partitions.clone(),
            disk: disk.clone(),
            vitals: Arc::clone(vitals),
            cleanup,
            groups: groups.clone(),
            budgets: services.budgets.clone(),
            remote: Arc::clone(remote),
            upload_turns: tiering.state.upload_turns.clone(),
        });
        let reads = Arc::new(Reads {
            metadata: metadata.clone(),
            partitions: partitions.clone(),
            remote: Arc::clone(remote),
        });
        let planning = Arc::default();
        let balancing = controller.peers().map(|_| Balancing {
            metadata: metadata.clone(),
            tiering: Arc::clone(&tiering),
            planning: Arc::clone(&planning),
        });
        let runner = new_runner();
        let mirroring = Arc::new(Mirroring {
            config: services.config,
            metadata: services.metadata,
            controller: services.controller,
            lease: services.lease,
            partitions: services.partitions,
            vitals: services.vitals,
            groups: services.groups,
            security: services.security,
            remote: services.remote,
            runner: Arc::clone(&runner),
            sources: services.sources,
            state: Default::default(),
        });
        Self {
            tiering,
            mirroring,
            balancing: balancing.map(Arc::new),
            undo,
            reads,
            runner,
            planning,
        }
    }

    /// Starts all jobs, on the threads of the caller.
    pub fn start(&self) -> Running {
        let executor = &*spawn::executor();
        let has_sources = !self.mirroring.sources.is_empty();
        let started = [
            Some(self.runner.start(&self.undo, executor)),
            Some(self.runner.start(&self.reads, executor)),
            Some(self.tiering.runner.start(&self.tiering, executor)),
            has_sources.then(|| self.runner.start(&self.mirroring, executor)),
            self.balancing.as_ref().map(|balancing| self.runner.start(balancing, executor)),
        ];
        Running::all(started.into_iter().flatten())
    }

    /// The jobs whose failures have lasted, and what they have found.
    #[must_use]
    pub fn conditions(&self) -> Vec<Condition> {
        let mut conditions = self.tiering.conditions();
        conditions.extend(self.runner.failures.lasting());
        conditions.extend(self.mirroring.conditions());
        conditions
    }
}
