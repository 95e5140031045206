//! Runs the balancer while this broker is the controller.
//!
//! A plan reads all partitions, so it is made beside the metadata thread. The changes that result
//! check that it is still current.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::balancer::{Actions, Balancer, Situation, VoterStep};
use varve_controller::{Loads, RemoveBroker, SetStopPermit, StartMoves, VoterChange};
use varve_protocol::vocabulary::DirectoryId;
use varve_runtime::{clock, spawn};

use crate::broker::Broker;

/// The pause between two plans.
const TICK: Duration = Duration::from_secs(1);

/// Runs until the broker stops.
pub(crate) async fn balance(broker: Arc<Broker>, mut stopped: watch::Receiver<bool>) {
    let metadata = &broker.metadata;
    let mut running: Option<(u64, Balancer)> = None;
    loop {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(TICK) => {}
        }
        let before = running.take();
        if !metadata.is_controller() {
            *metadata.loads().lock() = Loads::default();
            continue;
        }
        let term = metadata.quorum_status().role.term;
        let mut balancer = before
            .filter(|previous| previous.0 == term)
            .map(|previous| previous.1)
            .unwrap_or_default();
        let is_bucket_failing = broker.remote.is_failing();
        metadata.loads().lock().is_bucket_failing = is_bucket_failing;
        let _planning = broker.planning.lock().await;
        let (actions, balancer) =
            with_situation(metadata, move |situation| (balancer.on_tick(situation), balancer))
                .await;
        running = Some((term, balancer));
        perform(metadata, actions).await;
    }
}

/// Runs `plan` on a thread that may block.
pub(crate) async fn with_situation<T: Send + 'static>(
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

/// The next tick plans again what fails here.
async fn perform(metadata: &MetadataHandle, actions: Actions) {
    let Actions { moves, voter, removals, expired_permits } = actions;
    for moves in moves.chunk_by(|one, next| one.reason == next.reason) {
        let _ = metadata.submit(StartMoves(moves.to_vec())).await;
    }
    for id in removals {
        let _ = metadata.submit(RemoveBroker(id)).await;
    }
    for (id, permit) in expired_permits {
        let change = SetStopPermit::new(&metadata.committed(), id, None, "the permit has expired");
        if let Some(change) = change.filter(|change| change.known.contains(&(id, permit))) {
            let _ = metadata.submit(change).await;
        }
    }
    if let Some(VoterStep { broker, votes, reason }) = voter {
        let directory = DirectoryId::ZERO;
        let change = VoterChange { broker, directory, votes, allow_even: true, is_automatic: true };
        let _ = metadata.change_voter(change, Some(reason)).await;
    }
}
