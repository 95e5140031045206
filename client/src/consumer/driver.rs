//! The consumer's background task: runs all other tasks of the consumer, commits regularly and
//! detects stalls. At the end it commits and leaves the group.

use super::events::Event;
use super::membership::GroupMember;
use super::positions::PositionSource;
use super::{ConsumerInner, committer, fetcher, metadata, positions};
use crate::clock;
use crate::config::CommitPolicy;
use crate::error::{CommitError, ErrorContext};
use crate::net::Lane;
use crate::spawn::spawn;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Runs until the consumer is closed or dropped, and then at most until
/// [`close_deadline`](ConsumerInner::close_deadline).
pub(super) async fn run(shared: Arc<ConsumerInner>) {
    let mut fetchers: BTreeMap<i32, JoinHandle<()>> = BTreeMap::new();
    let committed = spawn(positions::run(Arc::clone(&shared), PositionSource::Coordinator));
    let mut membership = shared.group.clone().filter(|_| shared.is_subscribed()).map(|group| {
        let shared = Arc::clone(&shared);
        spawn(async move { GroupMember::new(&shared, &group).run().await })
    });
    let keeping = metadata::refresh(Arc::clone(&shared));
    let committing = commit_regularly(Arc::clone(&shared));
    let watching = watch_for_stalls(Arc::clone(&shared));
    let fetching = run_fetchers(&shared, &mut fetchers);
    tokio::select! {
        biased;
        () = shared.closed() => {}
        // None of these ends.
        () = keeping => {}
        () = committing => {}
        () = watching => {}
        () = fetching => {}
    }
    for fetcher in fetchers.values() {
        fetcher.abort();
    }
    committed.abort();
    let ending = async {
        match &mut membership {
            // It commits before it leaves.
            Some(membership) => {
                let _ = membership.await;
            }
            None => committer::commit_at_last(&shared).await,
        }
    };
    if tokio::time::timeout_at(shared.close_deadline(), ending).await.is_err() {
        if let Some(membership) = &membership {
            membership.abort();
        }
        on_close_timeout(&shared);
    }
    let unused = [Lane::Fetch(shared.lane), Lane::Group(shared.lane)];
    shared.cluster.close_lanes(|lane| unused.contains(&lane));
}

/// Reports that the last commit failed, unless it has completed.
fn on_close_timeout(shared: &ConsumerInner) {
    if shared.group.is_none() || shared.config.commit == CommitPolicy::Manual {
        return;
    }
    shared.last_commit.lock().get_or_insert_with(|| {
        let source = Arc::new(committer::timeout_error(shared.config.close_timeout));
        let context = ErrorContext { group: shared.group.clone(), ..Default::default() };
        let error = CommitError::Transport { source, context: Box::new(context) };
        tracing::warn!(%error, "failed to commit offsets on close");
        Err(error)
    });
}

/// Runs one task for each broker that serves an assigned partition. It fetches, and looks up positions.
async fn run_fetchers(shared: &Arc<ConsumerInner>, fetchers: &mut BTreeMap<i32, JoinHandle<()>>) {
    let mut changes = shared.changes.subscribe();
    let mut metadata = shared.cluster.watch();
    loop {
        changes.mark_seen();
        // This does not mark the metadata as seen, so that no change is missed below.
        let known = shared.check_topic_ids();
        let brokers = shared.state.lock().brokers(&known);
        fetchers.retain(|broker, fetcher| {
            let is_needed = brokers.contains(broker) && !fetcher.is_finished();
            if !is_needed {
                fetcher.abort();
            }
            is_needed
        });
        for broker in brokers {
            fetchers
                .entry(broker)
                .or_insert_with(|| spawn(run_at_broker(Arc::clone(shared), broker)));
        }
        tokio::select! {
            biased;
            _ = metadata.changed() => shared.bump(),
            _ = changes.changed() => {}
        }
    }
}

async fn run_at_broker(shared: Arc<ConsumerInner>, broker: i32) {
    let source = PositionSource::Leader(broker);
    tokio::join!(fetcher::run(Arc::clone(&shared), broker), positions::run(shared, source));
}

async fn commit_regularly(shared: Arc<ConsumerInner>) {
    let Some(every) = shared.config.commit.every().filter(|_| shared.group.is_some()) else {
        return std::future::pending().await;
    };
    let every = every.max(Duration::from_millis(1));
    loop {
        tokio::time::sleep(every).await;
        let committed =
            committer::commit(&shared, |state| committer::due_offsets(&shared, state, false)).await;
        match committed {
            Ok(report) => {
                for error in committer::partition_errors(&shared, &report) {
                    shared.events.emit(Event::CommitFailed(error));
                }
            }
            // Revoked partitions are committed before the member joins again. The next tick commits the rest.
            Err(CommitError::Rebalancing { .. }) => {}
            Err(error) => shared.events.emit(Event::CommitFailed(error)),
        }
    }
}

/// Emits an event if a partition has records but none arrive.
async fn watch_for_stalls(shared: Arc<ConsumerInner>) {
    let limit = shared.config.stall_timeout;
    if limit.is_zero() {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(limit / 4).await;
        let now = clock::now();
        let mut stalled = Vec::new();
        {
            let mut state = shared.state.lock();
            for (at, partition) in &mut state.partitions {
                // Fetched records that the caller has not taken yet are no stall.
                if !partition.is_returnable() || partition.has_fetched() {
                    partition.progress_at = now;
                    continue;
                }
                let since = now.saturating_duration_since(partition.progress_at);
                let has_more =
                    partition.fetch_offset < 0 || partition.fetch_offset < partition.high_watermark;
                if has_more && since >= limit && !partition.is_stall_reported {
                    partition.is_stall_reported = true;
                    stalled.push(Event::Stalled {
                        partition: at.clone(),
                        position: partition.fetch_offset,
                        high_watermark: partition.high_watermark,
                        since,
                    });
                }
            }
        }
        for event in stalled {
            tracing::warn!(?event, "partition consumption stalled");
            shared.events.emit(event);
        }
    }
}
