//! A model of where the replicas are. Plans change it step by step, and their moves are its
//! difference from the metadata. Running reassignments count as complete.

use std::collections::BTreeMap;

use varve_metadata::{BrokerIntent, PartitionImage, TopicImage};
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};

use super::moves::{Blocked, Move, MoveReason, Obstacle, Plan};
use super::situation::{Availability, Situation};

/// Bytes, bytes per second, and the number of replicas.
pub(super) type Weight = [f64; 3];

/// Smaller differences between two brokers are never worth a move.
pub(super) const GAP_MIN: Weight = [16.0 * MIB, MIB, 1.0];
/// How much an imbalance of each kind matters.
const PRIORITIES: Weight = [4.0, 2.0, 1.0];
const MIB: f64 = (1 << 20) as f64;
/// A replica of at most this size fits on every broker that accepts records.
const SMALL_REPLICA_BYTES_MAX: f64 = MIB;

/// Brokers are known by their index in `hosts`.
pub(super) struct Layout<'a> {
    pub(super) hosts: Vec<Host>,
    pub(super) partitions: Vec<Placed<'a>>,
    /// See [`cost_factors`].
    factors: Weight,
    blocked: Vec<Blocked>,
    is_bucket_failing: bool,
}

pub(super) struct Host {
    pub(super) id: BrokerId,
    /// Brokers without a rack share one.
    rack: usize,
    pub(super) availability: Availability,
    /// The sum of its replicas.
    pub(super) load: Weight,
    /// What is left once the new replicas have arrived. Removed replicas free nothing yet.
    free_bytes: f64,
    total_bytes: f64,
    /// The records that it keeps for an undo. They give way only to a replica that a partition needs.
    kept_bytes: f64,
}

pub(super) struct Placed<'a> {
    pub(super) name: TopicIdPartition,
    pub(super) topic: &'a TopicImage,
    pub(super) image: &'a PartitionImage,
    /// The preferred leader comes first.
    pub(super) replicas: Vec<usize>,
    pub(super) weight: Weight,
    /// What a new replica copies.
    pub(super) copied_bytes: u64,
    min_domains: usize,
    /// The most urgent reason for which `replicas` has changed.
    reason: Option<MoveReason>,
}

impl<'a> Layout<'a> {
    pub(super) fn of(situation: &Situation<'a>) -> Self {
        let mut racks = BTreeMap::new();
        let hosts = situation.image.brokers().map(|broker| {
            let space = situation.loads.space(broker.id);
            let rack_count = racks.len();
            Host {
                id: broker.id,
                rack: *racks.entry(broker.rack.as_deref()).or_insert(rack_count),
                availability: situation.availability(broker),
                load: [0.0; 3],
                free_bytes: space.map_or(f64::INFINITY, |space| space.free_bytes as f64),
                total_bytes: space.map_or(0.0, |space| space.total_bytes as f64),
                kept_bytes: space.map_or(0.0, |space| space.kept_bytes as f64),
            }
        });
        let mut hosts: Vec<_> = hosts.collect();
        let mut partitions = Vec::with_capacity(situation.image.partition_count());
        // A deleted topic moves only away from brokers that leave.
        let is_leaving = |id| {
            situation
                .image
                .broker(id)
                .is_some_and(|broker| broker.intent != BrokerIntent::default())
        };
        let deleted = situation.image.stored_topics().filter(|topic| topic.deleted_by.is_some());
        for topic in situation.image.topics_by_name().into_iter().chain(deleted) {
            let min_domains =
                situation.settings().topic_values(&topic.configs).min_in_sync().domains();
            for (name, image) in topic.topic_id_partitions().zip(&topic.partitions) {
                if topic.deleted_by.is_some() && !image.target_replicas().any(is_leaving) {
                    continue;
                }
                let load = situation.loads.partition(&name);
                let weight = load.map_or([0.0, 0.0, 1.0], |load| {
                    [load.bytes as f64, load.bytes_per_second, 1.0]
                });
                let index_of = |id| hosts.binary_search_by_key(&id, |host: &Host| host.id).ok();
                let replicas: Vec<_> = image.target_replicas().filter_map(index_of).collect();
                for host in &replicas {
                    let host = &mut hosts[*host];
                    add(&mut host.load, &weight, 1.0);
                    if image.adding.contains(&host.id) && !image.isr.contains(&host.id) {
                        host.free_bytes -= weight[0];
                    }
                }
                let reason = None;
                partitions.push(Placed {
                    copied_bytes: load.map_or(0, |load| load.copied_bytes(image)),
                    name,
                    topic,
                    image,
                    replicas,
                    weight,
                    min_domains,
                    reason,
                });
            }
        }
        let factors = cost_factors(&hosts, hosts.iter().map(|host| &host.load));
        Self {
            hosts,
            partitions,
            factors,
            blocked: Vec::new(),
            is_bucket_failing: situation.loads.is_bucket_failing,
        }
    }

    /// Replaces the replicas of all brokers that leave, and copies that a full disk has stopped. The
    /// largest are placed first, so that the smaller ones can even out the result.
    pub(super) fn evacuate(&mut self) {
        let is_affected = |index: &usize| {
            let mut replicas = self.partitions[*index].replicas.iter();
            replicas.any(|host| self.why_leaving(*index, *host).is_some())
        };
        let mut affected: Vec<_> = (0..self.partitions.len()).filter(is_affected).collect();
        let bytes = |index: &usize| self.partitions[*index].weight[0];
        affected.sort_by(|left, right| bytes(right).total_cmp(&bytes(left)));
        for index in affected {
            for position in 0..self.partitions[index].replicas.len() {
                let from = self.partitions[index].replicas[position];
                let Some(reason) = self.why_leaving(index, from) else { continue };
                match self.choose_host(index, Some(from), reason) {
                    Ok(to) => self.relocate(index, Some(from), Some(to), reason),
                    Err(obstacle) => self.block(index, reason, obstacle),
                }
            }
        }
    }

    fn why_leaving(&self, index: usize, host: usize) -> Option<MoveReason> {
        let Host { id, availability, .. } = &self.hosts[host];
        let image = self.partitions[index].image;
        let is_required = || {
            self.hosts
                .iter()
                .any(|host| host.availability.is_leaving() && image.removing.contains(&host.id))
        };
        let is_copy = image.adding.contains(id) && !image.isr.contains(id);
        match availability {
            Availability::Gone => Some(MoveReason::Gone(*id)),
            Availability::Drained => Some(MoveReason::Drained(*id)),
            // A user who has chosen this broker decides whether to wait.
            Availability::Full if is_copy && (!image.is_pinned || is_required()) => {
                Some(MoveReason::Full(*id))
            }
            _ => None,
        }
    }

    /// Adds or removes replicas until a partition has `factor` of them.
    pub(super) fn set_replication_factor(&mut self, index: usize, factor: usize) {
        let reason = MoveReason::ReplicationFactor(factor);
        while self.partitions[index].replicas.len() < factor {
            match self.choose_host(index, None, reason) {
                Ok(to) => self.relocate(index, None, Some(to), reason),
                Err(obstacle) => return self.block(index, reason, obstacle),
            }
        }
        while self.partitions[index].replicas.len() > factor {
            if self.partitions[index].image.leader.is_none() {
                return self.block(index, reason, Obstacle::Leaderless);
            }
            self.relocate(index, Some(self.choose_surplus(index)), None, reason);
        }
    }

    /// Moves the replicas of pinned partitions back to the brokers that a user has chosen.
    pub(super) fn return_to_chosen(&mut self) {
        for index in 0..self.partitions.len() {
            let chosen = &self.partitions[index].image.chosen_replicas;
            if chosen.len() != self.partitions[index].replicas.len() || !self.is_healthy(index) {
                continue;
            }
            // A replacement has the position of the replica that it has replaced.
            for (position, id) in chosen.iter().enumerate() {
                let Ok(to) = self.hosts.binary_search_by_key(id, |host| host.id) else { continue };
                let placed = &mut self.partitions[index];
                let from = placed.replicas[position];
                if let Some(other) = placed.replicas.iter().position(|host| *host == to) {
                    if other != position {
                        placed.replicas.swap(position, other);
                        placed.note(MoveReason::Chosen);
                    }
                    continue;
                }
                let is_possible = if placed.min_domains > 1 {
                    self.may_relocate(index, from, to)
                } else {
                    self.fits(index, to)
                };
                if is_possible && self.hosts[to].availability == Availability::Ready {
                    self.relocate(index, Some(from), Some(to), MoveReason::Chosen);
                }
            }
        }
    }

    /// Moves replicas that share a rack to racks without a replica of their partition.
    pub(super) fn spread_over_racks(&mut self) {
        for index in 0..self.partitions.len() {
            while self.is_movable(index)
                && self.rack_count(index) < self.partitions[index].replicas.len()
            {
                let mut staying =
                    self.hosts.iter().filter(|host| host.availability == Availability::Ready);
                if staying.all(|host| self.has_rack(index, host.rack, None)) {
                    break;
                }
                let from = self.choose_surplus(index);
                let to = self.choose_host(index, Some(from), MoveReason::Racks).ok();
                if to.is_none_or(|to| self.has_rack(index, self.hosts[to].rack, None))
                    || !self.has_rack(index, self.hosts[from].rack, Some(from))
                {
                    break;
                }
                self.relocate(index, Some(from), to, MoveReason::Racks);
            }
        }
    }

    /// Whether the balancer may change a partition. It must be healthy, and no user has placed it.
    pub(super) fn is_movable(&self, index: usize) -> bool {
        let is_pinned =
            self.partitions[index].image.is_pinned && !sabotage::is_on(Sabotage::MovePinned);
        let needs_own_logs =
            self.is_bucket_failing && self.partitions[index].image.remote.served().has_records();
        !is_pinned && !needs_own_logs && self.is_healthy(index)
    }

    fn is_healthy(&self, index: usize) -> bool {
        let Placed { image, replicas, reason, .. } = &self.partitions[index];
        let is_healthy = |host: &usize| {
            let Host { id, availability, .. } = &self.hosts[*host];
            let is_planned = reason.is_some() && !image.replicas.contains(id);
            let is_in_sync = *availability == Availability::Ready && image.isr.contains(id);
            is_in_sync || is_planned || *availability == Availability::Full
        };
        image.leader.is_some() && !image.is_reassigning() && replicas.iter().all(is_healthy)
    }

    /// Whether the balancer may move a replica: the partition keeps as many racks, and it fits.
    pub(super) fn may_relocate(&self, index: usize, from: usize, to: usize) -> bool {
        let source = self.hosts[from].rack;
        let target = self.hosts[to].rack;
        !self.partitions[index].replicas.contains(&to)
            && (!self.has_rack(index, target, Some(from))
                || self.has_rack(index, source, Some(from)))
            && self.fits(index, to)
    }

    /// Adds a replica, removes one, or replaces one at its position.
    pub(super) fn relocate(
        &mut self,
        index: usize,
        from: Option<usize>,
        to: Option<usize>,
        reason: MoveReason,
    ) {
        let placed = &mut self.partitions[index];
        let position = placed.replicas.iter().position(|host| Some(*host) == from);
        let range = position.map_or(placed.replicas.len()..placed.replicas.len(), |at| at..at + 1);
        placed.replicas.splice(range, to);
        placed.note(reason);
        for (host, sign) in [(from, -1.0), (to, 1.0)] {
            let Some(host) = host.map(|host| &mut self.hosts[host]) else { continue };
            add(&mut host.load, &placed.weight, sign);
            if !placed.image.replicas.contains(&host.id) {
                host.free_bytes -= sign * placed.weight[0];
            }
        }
    }

    /// Makes one of the replicas the preferred leader.
    pub(super) fn prefer(&mut self, index: usize, leader: usize) {
        let placed = &mut self.partitions[index];
        let position = placed.replicas.iter().position(|host| *host == leader);
        placed.replicas.swap(0, position.expect("a leader has a replica"));
        placed.note(MoveReason::Leaders);
    }

    pub(super) fn has_changed(&self) -> bool {
        self.partitions.iter().any(|placed| placed.reason.is_some())
    }

    pub(super) fn into_plan(self) -> Plan {
        let to_move = |placed: &Placed<'_>| {
            let reason = placed.reason?;
            let from: Vec<_> = placed.image.target_replicas().collect();
            let to: Vec<_> = placed.replicas.iter().map(|host| self.hosts[*host].id).collect();
            let partition = placed.name;
            let topic = placed.topic.name.clone();
            let replica_bytes = placed.copied_bytes;
            (from != to).then_some(Move { partition, topic, from, to, replica_bytes, reason })
        };
        let mut moves: Vec<_> = self.partitions.iter().filter_map(to_move).collect();
        moves.sort_by_key(|planned| planned.reason);
        Plan { moves, blocked: self.blocked }
    }

    /// The broker for one more replica, or for the one on `from`. It is in a new rack if possible,
    /// and has the lowest load there. Only a partition that has lost a replica does not wait for a
    /// broker in a better rack.
    fn choose_host(
        &self,
        index: usize,
        from: Option<usize>,
        reason: MoveReason,
    ) -> Result<usize, Obstacle> {
        let placed = &self.partitions[index];
        if placed.image.leader.is_none() {
            return Err(Obstacle::Leaderless);
        }
        let is_new_rack = |host: &usize| {
            let is_staying = |other: &&usize| !self.hosts[**other].availability.is_leaving();
            let mut others =
                placed.replicas.iter().filter(|replica| Some(**replica) != from).filter(is_staying);
            others.all(|other| self.hosts[*other].rack != self.hosts[*host].rack)
        };
        let free = (0..self.hosts.len()).filter(|host| {
            !self.hosts[*host].availability.is_leaving() && !placed.replicas.contains(host)
        });
        let is_needed = placed.min_domains > 1
            && self.rack_count(index) <= placed.min_domains
            && from.is_some_and(|from| !self.has_rack(index, self.hosts[from].rack, Some(from)));
        let has_new_rack = free.clone().any(|host| is_new_rack(&host));
        let needs_new_rack = is_needed || (has_new_rack && !matches!(reason, MoveReason::Gone(_)));
        let suitable = free.clone().filter(|host| !needs_new_rack || is_new_rack(host));
        let availability = |host: &usize| self.hosts[*host].availability;
        let fitting = suitable.clone().filter(|host| {
            availability(host) == Availability::Ready
                && self.fits_with(index, *host, self.hosts[*host].kept_bytes)
        });
        let ranked = fitting.map(|host| {
            ((!is_new_rack(&host), !self.fits(index, host)), self.cost(index, host), host)
        });
        let best =
            ranked.min_by(|left, right| left.0.cmp(&right.0).then(left.1.total_cmp(&right.1)));
        best.map(|(.., host)| host).ok_or_else(|| match () {
            () if free.count() == 0 => Obstacle::NoBroker,
            () if suitable.clone().count() == 0 => Obstacle::BelowMinDomains,
            () if suitable.clone().any(|host| availability(&host) == Availability::Away) => {
                Obstacle::BrokersAway
            }
            () => Obstacle::NoSpace,
        })
    }

    /// The replica that a partition needs least.
    fn choose_surplus(&self, index: usize) -> usize {
        let Placed { replicas, image, .. } = &self.partitions[index];
        let rank = |host: usize| {
            let Host { id, rack, availability, .. } = &self.hosts[host];
            let is_behind = image.replicas.contains(id) && !image.isr.contains(id);
            let shares_rack = self.has_rack(index, *rack, Some(host));
            let is_away = *availability == Availability::Away;
            (availability.is_leaving(), is_behind, is_away, shares_rack, image.leader != Some(*id))
        };
        let surplus = replicas.iter().copied().max_by(|left, right| {
            let by_load = || self.cost(index, *left).total_cmp(&self.cost(index, *right));
            rank(*left).cmp(&rank(*right)).then_with(by_load)
        });
        surplus.expect("a partition has a replica")
    }

    /// How much a replica on this broker adds to the imbalance.
    fn cost(&self, index: usize, host: usize) -> f64 {
        let weight = &self.partitions[index].weight;
        let load = &self.hosts[host].load;
        (0..3).map(|kind| self.factors[kind] * weight[kind] * load[kind]).sum()
    }

    fn fits(&self, index: usize, host: usize) -> bool {
        self.fits_with(index, host, 0.0)
    }

    /// A new replica must leave a tenth of the disk free, after `freed_bytes` are deleted.
    fn fits_with(&self, index: usize, host: usize, freed_bytes: f64) -> bool {
        let bytes = self.partitions[index].weight[0];
        let host = &self.hosts[host];
        let free_bytes = host.free_bytes + freed_bytes;
        let is_small = bytes <= SMALL_REPLICA_BYTES_MAX && free_bytes >= bytes;
        is_small || free_bytes - bytes >= host.total_bytes / 10.0
    }

    fn has_rack(&self, index: usize, rack: usize, except: Option<usize>) -> bool {
        let mut replicas = self.partitions[index].replicas.iter();
        replicas.any(|host| Some(*host) != except && self.hosts[*host].rack == rack)
    }

    pub(super) fn rack_count(&self, index: usize) -> usize {
        let replicas = &self.partitions[index].replicas;
        let rack = |position: usize| self.hosts[replicas[position]].rack;
        (0..replicas.len()).filter(|at| (0..*at).all(|before| rack(before) != rack(*at))).count()
    }

    fn block(&mut self, index: usize, reason: MoveReason, obstacle: Obstacle) {
        let Placed { name, topic, .. } = &self.partitions[index];
        self.blocked.push(Blocked {
            partition: *name,
            topic: topic.name.clone(),
            reason,
            obstacle,
        });
    }
}

impl Placed<'_> {
    fn note(&mut self, reason: MoveReason) {
        self.reason = Some(self.reason.map_or(reason, |known| known.min(reason)));
    }
}

/// The imbalance of a cluster is the sum of `factor * load * load` over all brokers and kinds of
/// load. Each kind is relative to its mean, unless the mean is too small to matter.
pub(super) fn cost_factors<'a>(hosts: &[Host], loads: impl Iterator<Item = &'a Weight>) -> Weight {
    let staying = hosts.iter().filter(|host| !host.availability.is_leaving()).count().max(1);
    let mut mean = [0.0; 3];
    loads.for_each(|load| add(&mut mean, load, 1.0 / staying as f64));
    [0, 1, 2].map(|kind| PRIORITIES[kind] / mean[kind].max(10.0 * GAP_MIN[kind]).powi(2))
}

pub(super) fn add(sum: &mut Weight, weight: &Weight, factor: f64) {
    (0..3).for_each(|kind| sum[kind] += factor * weight[kind]);
}
