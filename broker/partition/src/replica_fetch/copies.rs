//! Carries batches from any replica to one that repairs its log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use varve_net::peers::{Peers, PrivateLink};
use varve_protocol::messages::{FetchCopiesRequest, FetchCopiesResponse};
use varve_protocol::vocabulary::{BrokerId, Offset, TopicIdPartition};
use varve_replication::{Copies, CopyRequest};
use varve_runtime::{Executor, clock, spawn};
use varve_storage::{OffsetsChecksum, ReadError};

use crate::reader::record_set;
use crate::shard::Partitions;

/// The maximum bytes of records in a response. One batch is always sent, even if it is larger.
const RESPONSE_BYTES_MAX: usize = 2 << 20;

/// Enough for a full response at 1 Mbit/s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a slow source must respond to a ping. Otherwise the repair asks another replica.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// After a slower response, the waiting repairs ask another replica.
const SLOW_RESPONSE_MS: i64 = 2_000;
/// The connection closes after this time without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks one broker, for one partition at a time. Its own connection delays no other request.
#[derive(Debug)]
pub(super) struct CopyFetcher {
    source: BrokerId,
    peers: Peers,
    /// Held to add or take requests.
    wanted: Mutex<BTreeMap<TopicIdPartition, Offset>>,
    notify: Notify,
}

impl CopyFetcher {
    /// Its task ends when the broker shuts down.
    pub(super) fn start(
        source: BrokerId,
        peers: &Peers,
        partitions: &Partitions,
        workers: &dyn Executor,
    ) -> Arc<Self> {
        let fetcher = Arc::new(Self {
            source,
            peers: peers.clone(),
            wanted: Mutex::default(),
            notify: Notify::new(),
        });
        let running = Arc::clone(&fetcher).run(partitions.clone());
        let mut stopped = peers.dialer().shared.stopped();
        spawn::critical_on(workers, "copy fetcher", async move {
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stop| *stop) => {}
                () = running => {}
            }
        });
        fetcher
    }

    pub(super) fn add(&self, partition: TopicIdPartition, offset: Offset) {
        self.wanted.lock().insert(partition, offset);
        self.notify.notify_one();
    }

    async fn run(self: Arc<Self>, partitions: Partitions) {
        let mut link = None;
        loop {
            if tokio::time::timeout(IDLE_TIMEOUT, self.notify.notified()).await.is_err() {
                link = None;
                self.notify.notified().await;
            }
            link = link.or_else(|| self.peers.private_link(self.source));
            let wanted = std::mem::take(&mut *self.wanted.lock());
            for (partition, offset) in wanted {
                let began_at = clock::monotonic();
                let copies = self.fetch(link.as_ref(), partition, offset).await;
                // Without a link, the other waiting requests fail at once.
                link = link.filter(|_| {
                    copies.is_some() && clock::monotonic() - began_at < SLOW_RESPONSE_MS
                });
                partitions
                    .add_copies(partition, CopyRequest { source: self.source, offset }, copies)
                    .await;
            }
        }
    }

    async fn fetch(
        &self,
        link: Option<&PrivateLink>,
        tp: TopicIdPartition,
        offset: Offset,
    ) -> Option<Copies> {
        let TopicIdPartition { topic_id, partition } = tp;
        let request =
            FetchCopiesRequest { broker_epoch: self.peers.epoch(), topic_id, partition, offset };
        let is_silent = async {
            loop {
                tokio::time::sleep(PING_INTERVAL).await;
                if !self.peers.ping(self.source, 2 * PING_INTERVAL).await {
                    break;
                }
            }
        };
        let response = tokio::select! {
            biased;
            response = link?.request(&request, RESPONSE_TIMEOUT) => response.ok()?,
            () = is_silent => return None,
        };
        let batches = response.records.to_bytes().ok().filter(|batches| {
            i64::from(OffsetsChecksum::of(batches).value()) == response.offsets_checksum
        });
        Some(Copies { batches: batches.unwrap_or_default(), cleaned_end: response.cleaned_end })
    }
}

/// Reads and verifies batches, whatever the role of the replica is. The damaged replica compares
/// their epochs with its own.
pub async fn read_copies(
    partitions: &Partitions,
    request: &FetchCopiesRequest,
) -> FetchCopiesResponse {
    let FetchCopiesRequest { topic_id, partition, offset, .. } = *request;
    let Some(handle) = partitions.get(&TopicIdPartition { topic_id, partition }) else {
        return FetchCopiesResponse::default();
    };
    spawn::blocking(move || {
        let reader = handle.reader();
        match reader.read_checked_for_replication(
            offset,
            RESPONSE_BYTES_MAX,
            reader.log_end(),
            true,
        ) {
            Ok(read) => FetchCopiesResponse {
                // After the read, so that the batches lack no later tombstone.
                cleaned_end: reader.cleaned_end(),
                offsets_checksum: read.offsets_checksum.value().into(),
                records: record_set(read),
            },
            Err(error) => {
                handle.report(&error);
                let offsets_checksum = match error {
                    ReadError::Io { .. } => FetchCopiesResponse::UNKNOWN,
                    _ => OffsetsChecksum::of(&[]).value().into(),
                };
                FetchCopiesResponse { offsets_checksum, ..Default::default() }
            }
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::PartitionIndex;
    use varve_storage::SimDisk;

    use super::*;
    use crate::shard::test_log::{TP, batch, lead, open};

    #[tokio::test]
    async fn copies_pass_the_high_watermark_and_have_a_checksum_and_the_cleaned_end() {
        let mut logs = open(SimDisk::new(1));
        logs.log_mut(&TP).unwrap().set_cleaned_end(Offset(2)).unwrap();
        let TopicIdPartition { topic_id, partition } = TP;
        let request =
            FetchCopiesRequest { broker_epoch: None, topic_id, partition, offset: Offset(3) };
        let response = read_copies(&lead(&logs), &request).await;
        assert_eq!(response.records.to_bytes().unwrap(), batch(3, 3));
        assert_eq!(response.offsets_checksum, i64::from(OffsetsChecksum::of(&batch(3, 3)).value()));
        assert_eq!(response.cleaned_end, Offset(2));
    }

    #[tokio::test]
    async fn only_an_open_log_can_tell_that_it_lacks_a_record() {
        let partitions = lead(&open(SimDisk::new(1)));
        for (partition, is_unknown) in [(TP.partition, false), (PartitionIndex(99), true)] {
            let topic_id = TP.topic_id;
            let offset = Offset(1000);
            let request = FetchCopiesRequest { broker_epoch: None, topic_id, partition, offset };
            let response = read_copies(&partitions, &request).await;
            assert!(response.records.is_empty());
            assert_eq!(response.offsets_checksum == FetchCopiesResponse::UNKNOWN, is_unknown);
        }
    }
}
