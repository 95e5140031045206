//! One of the two clusters.

use std::time::Duration;

use tokio::sync::Mutex;
use varve_client::{Admin, Client};
use varve_mirror::Source;
use varve_protocol::mirror::MirrorState;
use varve_protocol::vocabulary::PartitionIndex;
use varve_test::TestCluster;
use varve_test::simulation::Random;

use super::link::Link;
use super::log::Log;
use super::model::{Partition, SiteId};

/// The name under which each cluster knows the other one.
pub(super) const OTHER: &str = "other";

pub(super) struct Site {
    pub(super) id: SiteId,
    pub(super) cluster: TestCluster,
    pub(super) client: Client,
    /// From its brokers to the other cluster.
    pub(super) link: Link,
    /// Held during each fault of its machines, so that one does not repair another.
    pub(super) machines: Mutex<()>,
}

impl Site {
    pub(super) async fn start_both(random: &mut Random) -> [Self; 2] {
        let (east, west) = tokio::join!(
            biased;
            Self::start(SiteId::East, random.fork()),
            Self::start(SiteId::West, random.fork())
        );
        let round_trip = Duration::from_millis([0, 10, 80][random.index(3)]);
        east.link.connect(west.cluster.simulation().dialer().with_round_trip(round_trip));
        west.link.connect(east.cluster.simulation().dialer().with_round_trip(round_trip));
        [east, west]
    }

    async fn start(id: SiteId, mut random: Random) -> Self {
        // Most of the time of a run goes to the heartbeats between brokers.
        let broker_count = [1, 1, 3][random.index(3)];
        let link = Link::new(random.fork());
        let cluster = TestCluster::builder()
            .seed(random.draw())
            .brokers(broker_count)
            .source(OTHER, link.client(random.draw()))
            .configure(|config, setup| {
                config.shards = 1;
                config.auto_create_topics = false;
                config.groups.offsets_partitions = 1;
                config.transactions.state_partitions = 1;
                // Compaction waits for a checkpoint.
                setup.storage.checkpoint_interval_ms = 1_000;
            });
        let cluster = cluster.start().await;
        Self { id, client: cluster.client().await, cluster, link, machines: Mutex::default() }
    }

    pub(super) fn admin(&self) -> Admin {
        self.client.admin()
    }

    pub(super) fn as_source(&self) -> Source {
        Source::new(self.client.clone())
    }

    /// By the newest metadata of a running broker.
    pub(super) fn mirror(&self, (topic, index): Partition) -> Option<MirrorState> {
        self.cluster.newest_image()?.topic(topic)?.partition(PartitionIndex(index))?.mirror
    }

    /// The log of the leader, if it runs and knows its high watermark.
    pub(super) fn log(&self, (topic, index): Partition) -> Option<Log> {
        let leader = self.cluster.leader_of(topic, index)?;
        Log::read(&self.cluster, leader, (topic, index)).filter(|log| log.is_current)
    }
}
