//! One of the two clusters, and how the task of the feature reaches its [`World`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::oneshot;
use varve_client::{Admin, Client, ConnectError};
use varve_mirror::{Source, SourceSettings};
use varve_protocol::mirror::MirrorState;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex};
use varve_test::ClusterHandle;
use varve_test::simulation::KAFKA_PORT;

use super::link::Link;
use super::log::Log;
use super::model::Partition;
use crate::profile::SiteId;
use crate::world::link::repeat;
use crate::world::{Event, World, index_of};

/// The name under which each cluster knows the other one.
pub(super) const OTHER: &str = "other";
/// Longer than any run.
const DAY_US: u64 = 86_400_000_000;

pub(super) struct Site {
    pub(super) id: SiteId,
    pub(super) cluster: ClusterHandle,
    /// From its brokers to the other cluster.
    pub(super) link: Link,
    client: Client,
    state: Rc<RefCell<SiteState>>,
}

/// What a world shares with the task of the feature.
#[derive(Clone)]
pub(in crate::world) struct SiteHandle {
    cluster: ClusterHandle,
    link: Link,
    state: Rc<RefCell<SiteState>>,
}

/// The world updates it after each of its events.
#[derive(Default)]
struct SiteState {
    is_healed: bool,
    /// The brokers whose disk is damaged now.
    damaged: Vec<BrokerId>,
    /// The world performs these after its next event.
    actions: Vec<Action>,
}

type Action = Box<dyn FnOnce(&mut World)>;

impl Site {
    pub(super) async fn new(id: SiteId, SiteHandle { cluster, link, state }: SiteHandle) -> Self {
        let client = repeat(|| cluster.client_at(KAFKA_PORT).build()).await;
        Self { id, cluster, link, client, state }
    }

    pub(super) fn admin(&self) -> Admin {
        self.client.admin()
    }

    pub(super) fn as_source(&self) -> Source {
        Source::new(self.client.clone())
    }

    pub(super) async fn new_client(&self) -> Result<Client, ConnectError> {
        self.cluster.client_at(KAFKA_PORT).build().await
    }

    /// By the newest metadata of a running broker.
    pub(super) fn mirror(&self, (topic, index): Partition) -> Option<MirrorState> {
        self.cluster.newest_image()?.topic(topic)?.partition(PartitionIndex(index))?.mirror
    }

    /// The log of the leader, if it runs and knows its high watermark.
    pub(super) fn log(&self, (topic, index): Partition) -> Option<Log> {
        let leader = self.cluster.leader_of(topic, index)?;
        self.replica(leader, (topic, index)).filter(|log| log.is_current)
    }

    /// `None` while the disk is damaged, because only a request verifies what it reads.
    pub(super) fn replica(&self, broker: BrokerId, partition: Partition) -> Option<Log> {
        let is_intact = !self.state.borrow().damaged.contains(&broker);
        is_intact.then(|| Log::read(&self.cluster, broker, partition))?
    }

    pub(super) fn has_faults(&self) -> bool {
        !self.state.borrow().is_healed
    }

    pub(super) async fn end_faults(&self) {
        self.act(|world| world.after(0, Event::Heal)).await;
        super::until(|| !self.has_faults()).await;
    }

    /// All machines lose their power. The other clients of a run rely on the end of its faults, so none follows that.
    pub(super) async fn cut_power(&self, lasting: Duration) {
        self.act(move |world| {
            if world.is_healed && !world.profile.is_secondary {
                return;
            }
            let until_us = world.now_us + lasting.as_micros() as u64;
            for index in 0..world.machines.len() {
                let machine = &mut world.machines[index];
                machine.down_until_us = machine.down_until_us.max(until_us);
                world.lose_power(index);
            }
        })
        .await;
    }

    /// Kills a broker, which stays down until [`Self::restart`].
    pub(super) async fn stop(&self, broker: BrokerId) {
        self.act(move |world| {
            world.machines[index_of(broker)].down_until_us = DAY_US;
            world.kill(index_of(broker));
        })
        .await;
    }

    pub(super) async fn restart(&self, broker: BrokerId) {
        self.act(move |world| {
            world.machines[index_of(broker)].down_until_us = 0;
            world.start(index_of(broker));
        })
        .await;
    }

    /// Returns once the world has performed the action.
    pub(super) async fn act(&self, action: impl FnOnce(&mut World) + 'static) {
        let (reply, done) = oneshot::channel();
        self.state.borrow_mut().actions.push(Box::new(move |world| {
            action(world);
            _ = reply.send(());
        }));
        done.await.expect("the world outlives its clients");
    }
}

impl SiteHandle {
    /// Connects the links in both directions.
    pub(super) fn connect(&self, other: &Self, round_trip: Duration) {
        for (from, to) in [(self, other), (other, self)] {
            from.link.connect(to.cluster.simulation().dialer().with_round_trip(round_trip));
        }
    }
}

impl World {
    /// Gives the brokers their source, before they start.
    pub(in crate::world) fn begin_site(&mut self) {
        let link = Link::new(self.random.fork());
        for machine in &mut self.machines {
            let source = SourceSettings(link.client(self.random.draw()));
            machine.setup.sources = Some(BTreeMap::from([(OTHER.to_owned(), source)]));
            // The other site has no administrator who creates the internal topics.
            machine.config.groups.offsets_partitions = 1;
            machine.config.transactions.state_partitions = 1;
            // Compaction waits for a checkpoint.
            machine.setup.storage.checkpoint_interval_ms = 1_000;
        }
        let cluster = self.cluster.clone();
        self.features.site = Some(SiteHandle { cluster, link, state: Rc::default() });
    }

    /// Performs the actions of the feature, and shows it the current faults.
    pub(in crate::world) fn update_site(&mut self) {
        let Some(state) = self.features.site.as_ref().map(|site| Rc::clone(&site.state)) else {
            return;
        };
        let actions = std::mem::take(&mut state.borrow_mut().actions);
        actions.into_iter().for_each(|action| action(self));
        let mut state = state.borrow_mut();
        state.is_healed = self.is_healed;
        let brokers = self.machines.iter().map(|machine| machine.id);
        state.damaged = brokers.filter(|id| self.damages.has(index_of(*id))).collect();
    }
}
