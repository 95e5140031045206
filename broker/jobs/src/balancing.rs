//! Runs the balancer.
//!
//! A plan reads all partitions, so it is made beside the metadata thread. The changes that result
//! check that it is still current.

use std::sync::Arc;
use std::time::Duration;

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::balancer::{Actions, Balancer, Situation, VoterStep};
use varve_controller::{ChangeError, Loads, RemoveBroker, SetStopPermit, StartMoves, VoterChange};
use varve_protocol::backoff::Backoff;
use varve_protocol::vocabulary::DirectoryId;
use varve_runtime::{clock, spawn};

use crate::failures::Failure;
use crate::runner::{Controller, Job, Progress, Scope};
use crate::tiering::Tiering;

/// What the balancer needs. A cluster of one broker has none.
#[derive(Debug)]
pub(crate) struct Balancing {
    pub metadata: MetadataHandle,
    pub tiering: Arc<Tiering>,
    pub planning: Arc<tokio::sync::Mutex<()>>,
}

pub(crate) struct Balance {
    scope: Arc<Balancing>,
    balancer: Balancer,
}

impl Scope for Balancing {}

impl Job for Balance {
    type Scope = Balancing;
    type Place = Controller;
    const ACTIVITY: &'static str = "balance the cluster";
    const INTERVAL: Duration = Duration::from_secs(1);
    const BACKOFF: Backoff = Backoff::new(Self::INTERVAL, Self::INTERVAL);

    fn start(scope: Arc<Balancing>, _: Controller) -> Self {
        Self { scope, balancer: Balancer::default() }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let Balancing { metadata, tiering, planning } = &*self.scope;
        let is_bucket_failing = tiering.is_failing();
        metadata.loads().lock().is_bucket_failing = is_bucket_failing;
        let _planning = planning.lock().await;
        let mut balancer = std::mem::take(&mut self.balancer);
        let actions;
        (actions, self.balancer) =
            with_situation(metadata, move |situation| (balancer.on_tick(situation), balancer))
                .await;
        perform(metadata, actions).await.map(|()| Progress::Idle)
    }
}

impl Drop for Balance {
    fn drop(&mut self) {
        *self.scope.metadata.loads().lock() = Loads::default();
    }
}

/// Runs `plan` on a thread that may block.
pub async fn with_situation<T: Send + 'static>(
    metadata: &MetadataHandle,
    plan: impl FnOnce(&Situation<'_>) -> T + Send + 'static,
) -> T {
    let metadata = metadata.clone();
    spawn::blocking(move || {
        let image = metadata.committed();
        let status = metadata.quorum_status();
        let mut shared_loads = metadata.loads().lock();
        shared_loads.retain(&image);
        let loads = shared_loads.clone();
        drop(shared_loads);
        plan(&Situation {
            image: &image,
            fixed: metadata.fixed(),
            loads: &loads,
            fenced_since: &metadata.fenced_since(),
            voters: &status.membership.voters,
            voters_edited_at: metadata.voters_edited_at(),
            controller: metadata.broker_id(),
            now: clock::monotonic(),
        })
    })
    .await
}

/// The next step plans again what fails here, and what the controller finds to be outdated.
async fn perform(metadata: &MetadataHandle, actions: Actions) -> Result<(), Failure> {
    let mut errors = Vec::new();
    let mut rejection = None;
    let Actions { moves, voter, removals, expired_permits } = actions;
    for moves in moves.chunk_by(|one, next| one.reason == next.reason) {
        errors.extend(metadata.submit(StartMoves(moves.to_vec())).await.err());
    }
    for id in removals {
        match metadata.submit(RemoveBroker(id)).await {
            Ok(removed) => rejection = rejection.or(removed.err().map(Failure::of_cluster)),
            Err(error) => errors.push(error),
        }
    }
    for (id, permit) in expired_permits {
        let change = SetStopPermit::new(&metadata.committed(), id, None, "the permit has expired");
        if let Some(change) = change.filter(|change| change.known.contains(&(id, permit))) {
            errors.extend(metadata.submit(change).await.err());
        }
    }
    if let Some(VoterStep { broker, votes, reason }) = voter {
        let directory = DirectoryId::ZERO;
        let change = VoterChange { broker, directory, votes, allow_even: true, is_automatic: true };
        // It is rejected until the broker has caught up. Health reports a quorum at risk.
        let _ = metadata.change_voter(change, Some(reason)).await;
    }
    let error = errors.into_iter().find(|error| *error != ChangeError::Outdated);
    error.map(Failure::of_cluster).or(rejection).map_or(Ok(()), Err)
}
