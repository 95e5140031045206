//! The requests about placement, and the checks of its result.

use std::collections::BTreeSet;

use varve_metadata::topic_config::{BALANCER_DELAY, REPLACEMENT_DELAY, VOTERS_AUTO};
use varve_metadata::{BrokerImage, BrokerIntent, MetadataImage, PartitionImage};
use varve_protocol::messages::alter_placement as action;
use varve_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use varve_protocol::messages::{AlterPlacementRequest, AlterStopPermitRequest};
use varve_protocol::vocabulary::BrokerId;
use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, violated};

use crate::world::World;
use crate::world::convergence::STILL_US;
use crate::world::workloads::administrator::requests::new_topic;
use crate::world::workloads::administrator::{BROKER_RESOURCE, TOPIC};

/// It is created after the faults, on the same brokers for all partitions.
const PINNED_TOPIC: &str = "pinned";
const PINNED_PARTITIONS: i32 = 5;
/// The controller adds replicas to internal topics up to this number.
const INTERNAL_REPLICAS_MAX: usize = 3;

impl World {
    /// Returns whether the operator has requested a change.
    pub(crate) fn place_replicas(&mut self) -> bool {
        let image = self.invariants.newest.image.clone();
        let replacement_ms = if self.is_healed { -1 } else { self.seed as i64 % 4 * 500 };
        let settings = [
            (VOTERS_AUTO, self.profile.replaces_voters().to_string()),
            (BALANCER_DELAY, "300".to_owned()),
            (REPLACEMENT_DELAY, replacement_ms.to_string()),
        ];
        let is_set =
            |(name, value): &(&str, String)| image.cluster_configs().get(*name) == Some(value);
        if let Some((name, value)) = settings.iter().find(|setting| !is_set(setting)) {
            self.set_config(BROKER_RESOURCE, "", name, value);
            return true;
        }
        if self.is_healed {
            return self.create_pinned_topic(&image);
        }
        let (broker_id, route) =
            (1 + self.random.index(self.machines.len()) as i32, self.any_broker());
        let (topic, replication_factor) = (TOPIC.to_owned(), 3 + self.random.index(2) as i16);
        let of = |action| AlterPlacementRequest {
            action,
            broker_id,
            topic: topic.clone(),
            replication_factor,
            allow_fewer_racks: true,
            ..Default::default()
        };
        match self.random.index(16) {
            0 | 1 => self.submit(route, &of(action::DRAIN), |it| {
                (it.error_code == 0).then_some(Branch::BrokerDrained)
            }),
            2 => self.submit(route, &of(action::RECOMMISSION), |_| None),
            3 => self.submit(route, &of(action::RELEASE), |_| None),
            4 => self.submit(route, &of(action::SET_REPLICATION_FACTOR), |it| {
                (!it.moves.is_empty()).then_some(Branch::FactorChanged)
            }),
            5 => {
                self.submit(route, &AlterStopPermitRequest { broker_id, is_wanted: true }, |_| None)
            }
            _ => return false,
        }
        true
    }

    /// Also returns the permits, and the brokers that a later change has made indispensable.
    fn create_pinned_topic(&mut self, image: &MetadataImage) -> bool {
        let route = self.any_broker();
        if let Some(holder) = image.brokers().find(|broker| broker.stop_permit.is_some()) {
            self.submit(
                route,
                &AlterStopPermitRequest { broker_id: holder.id.0, is_wanted: false },
                |_| None,
            );
            return true;
        }
        let serving: Vec<_> = image.brokers().filter(|it| is_serving(it)).map(|it| it.id).collect();
        if partitions(image).any(|it| it.target_replicas().count() > serving.len()) {
            let broker_id = image.brokers().find(|it| !is_serving(it)).map_or(-1, |it| it.id.0);
            let request = AlterPlacementRequest {
                action: action::RECOMMISSION,
                broker_id,
                ..Default::default()
            };
            self.submit(route, &request, |_| None);
            return true;
        }
        if image.topic(PINNED_TOPIC).is_some() {
            return false;
        }
        let broker_ids = vec![serving[0].0, serving[1].0];
        let assignment = |partition_index| CreatableReplicaAssignment {
            partition_index,
            broker_ids: broker_ids.clone(),
        };
        let assignments = (0..PINNED_PARTITIONS).map(assignment).collect();
        self.create_topics(vec![CreatableTopic {
            assignments,
            replication_factor: -1,
            ..new_topic(PINNED_TOPIC, -1, &[])
        }]);
        true
    }

    /// Returns what the controller still has to do. Call it when all brokers are healthy.
    pub(crate) fn why_not_balanced(&mut self) -> Option<String> {
        let image = self.invariants.newest.image.clone();
        if image.topic(PINNED_TOPIC).is_none() {
            return Some("the pinned topic does not exist".to_owned());
        }
        if self.placement.balanced.is_none() {
            if let Some(what) = imbalance(&image).or_else(|| self.crowded_voters(&image)) {
                return Some(what);
            }
            self.invariants.newest.on_balanced();
            self.placement.balanced = Some((self.now_us, self.invariants.newest.move_count));
        }
        let (since_us, _) = self.placement.balanced?;
        if self.now_us < since_us + STILL_US {
            return Some("the balanced cluster must stay still".to_owned());
        }
        self.coverage.hit(Branch::Balanced);
        None
    }

    pub(crate) fn check_placement(&mut self) -> CheckResult {
        let newest = &self.invariants.newest;
        let is_calm = newest.image.brokers().all(|broker| broker.is_ready());
        // A request from before the end of the faults can take effect seconds later.
        let count = newest
            .image
            .topic(TOPIC)
            .map(|it| it.partitions.iter().map(|it| it.target_replicas().count()).sum());
        let serving_count = newest.image.brokers().filter(|broker| is_serving(broker)).count();
        let pinned_count =
            partitions(&newest.image).filter(|partition| partition.is_pinned).count();
        let requested = (count, serving_count, pinned_count);
        let is_requested = std::mem::replace(&mut self.placement.requested, requested) != requested;
        // If a request removes replicas of an internal topic, the controller adds them again.
        let lacking = lacking_internal_replicas(&newest.image);
        let has_grown = lacking < std::mem::replace(&mut self.placement.lacking_count, lacking);
        if !is_calm || is_requested || has_grown || self.full_disks.is_under_way() {
            self.placement.balanced = None;
        }
        if self.placement.balanced.is_some_and(|(_, count)| count != newest.move_count) {
            return violated("a balanced cluster stays still", format!("{:?}", newest.image));
        }
        let Some(topic) = newest.image.topic(PINNED_TOPIC) else { return Ok(()) };
        for (tp, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
            let target: Vec<_> = partition.target_replicas().collect();
            let pinned_on = &mut self.placement.pinned_on;
            if pinned_on.is_empty() {
                // The partition can move before the first check.
                let chosen = &partition.chosen_replicas;
                pinned_on.clone_from(if chosen.is_empty() { &target } else { chosen });
            }
            // docs/tasks/operations/move-partitions.md: "The controller moves it only off a broker
            // that is drained or gone." A late request can allow that after the faults.
            // `imbalance` checks the return.
            let has_moved = pinned_on.iter().zip(&target).any(|(chosen, actual)| {
                chosen != actual && !newest.replaceable.contains(&(tp, *chosen))
            });
            if has_moved || target.len() != pinned_on.len() {
                return violated("pinned partitions stay where they are", format!("{partition:?}"));
            }
        }
        Ok(())
    }

    /// After a change by hand, the controller leaves the voters alone for minutes.
    fn crowded_voters(&self, image: &MetadataImage) -> Option<String> {
        let status = self.machines[0].broker.as_ref()?.metadata().status;
        let voters = &status.membership.voters;
        let best = rack_count(image, image.brokers().map(|it| it.id)).min(voters.len());
        let is_fine = voters.len() % 2 == 1 && rack_count(image, voters.iter().copied()) == best;
        let is_automatic = self.profile.replaces_voters() && !self.profile.changes_voters;
        (is_automatic && !is_fine).then(|| format!("the voters are {voters:?}"))
    }
}

/// The logs are too small for their bytes to matter, so only the numbers count.
fn imbalance(image: &MetadataImage) -> Option<String> {
    let mut stored = image.stored_topics().flat_map(|topic| &topic.partitions);
    if let Some(moving) = stored.find(|partition| partition.is_reassigning()) {
        return Some(format!("a move is running: {moving:?}"));
    }
    let (serving, drained): (Vec<_>, Vec<_>) = image.brokers().partition(|it| is_serving(it));
    let replicas = |id| partitions(image).filter(|it| it.replicas.contains(&id)).count();
    if let Some(broker) = drained.iter().find(|broker| replicas(broker.id) > 0) {
        return Some(format!("the drained broker {} has replicas", broker.id));
    }
    let may_return = |it: &&PartitionImage| {
        let serves = |id: &BrokerId| serving.iter().any(|broker| broker.id == *id);
        let mut positions = it.chosen_replicas.iter().zip(&it.replicas);
        it.chosen_replicas.len() == it.replicas.len()
            && positions.any(|(chosen, actual)| chosen != actual && serves(chosen))
    };
    if let Some(pinned) = partitions(image).find(may_return) {
        return Some(format!("a pinned partition has not returned: {pinned:?}"));
    }
    let leaders = |id| partitions(image).filter(|it| it.replicas[0] == id).count();
    let is_uneven = |high: usize, low: usize| high > low + 1 && 20 * (high - low) > high + low;
    // docs/explanation/guarantees.md: "The balancer leaves partitions with uploaded records in
    // place."
    let is_movable = |partition: &&PartitionImage| {
        let needs_own_logs =
            !image.bucket().problem.is_empty() && partition.remote.served().has_records();
        !partition.is_pinned && !needs_own_logs
    };
    for partition in partitions(image).filter(is_movable) {
        let racks = rack_count(image, partition.replicas.iter().copied());
        for (from, to) in
            partition.replicas.iter().flat_map(|from| serving.iter().map(|to| (*from, to.id)))
        {
            let is_better = if partition.replicas.contains(&to) {
                from == partition.replicas[0] && is_uneven(leaders(from), leaders(to))
            } else {
                let moved = partition.replicas.iter().map(|id| if *id == from { to } else { *id });
                let moved = rack_count(image, moved);
                moved > racks || (moved == racks && is_uneven(replicas(from), replicas(to)))
            };
            if is_better {
                return Some(format!("{to} should take over from {from} in {partition:?}"));
            }
        }
    }
    None
}

fn lacking_internal_replicas(image: &MetadataImage) -> usize {
    let internal = image.topics().filter(|topic| topic.is_internal);
    let counts = internal
        .flat_map(|topic| &topic.partitions)
        .map(|partition| partition.target_replicas().count());
    counts.map(|count| INTERNAL_REPLICAS_MAX.saturating_sub(count)).sum()
}

fn partitions(image: &MetadataImage) -> impl Iterator<Item = &PartitionImage> {
    image.topics().flat_map(|topic| &topic.partitions)
}

fn is_serving(broker: &BrokerImage) -> bool {
    broker.intent == BrokerIntent::Serve
}

fn rack_count(image: &MetadataImage, brokers: impl Iterator<Item = BrokerId>) -> usize {
    brokers.map(|id| image.broker(id).map(|it| &it.rack)).collect::<BTreeSet<_>>().len()
}
