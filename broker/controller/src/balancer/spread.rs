//! Evens out the replicas, or the leaders, between the brokers.
//!
//! The broker with the lowest load takes a partition from the one with the highest, until no two
//! brokers differ by more than a tolerance. Every step lowers the imbalance that
//! [`cost_factors`] defines. So the steps end, and the same loads never cause another move.

use std::collections::HashMap;

use varve_protocol::vocabulary::TopicId;
use varve_sabotage::{self as sabotage, Sabotage};

use super::layout::{GAP_MIN, Layout, Weight, add, cost_factors};
use super::moves::MoveReason;
use super::situation::Availability;

/// By how much of their mean the loads of two brokers may differ. Traffic varies more.
const TOLERANCES: Weight = [0.1, 0.25, 0.1];
const REASONS: [MoveReason; 3] = [MoveReason::Bytes, MoveReason::Traffic, MoveReason::Replicas];
/// A partition must not be larger than this share of the gap. Its move would only reverse the gap.
const GAP_SHARE_MAX: f64 = 0.75;
/// A step chooses among this many suitable partitions, or among those of [`SCANNED_MAX`].
const CANDIDATES_MAX: usize = 8;
const SCANNED_MAX: usize = 128;
/// The bound of [`Spread::topic_factor`].
const TOPIC_FACTOR_MAX: f64 = 2.0;
/// If none of this many partitions is suitable, two brokers have nothing to exchange.
const UNSUITABLE_MAX: usize = 512;
/// Steps for one kind of load can enable steps for another one. The next plan does the rest.
const PASSES_MAX: usize = 8;

/// What is spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Replica,
    Leader,
}

struct Spread<'a, 'b> {
    layout: &'a mut Layout<'b>,
    role: Role,
    /// By broker.
    loads: Vec<Weight>,
    /// By broker: the partitions that it may give away, in no order.
    movable: Vec<Vec<Movable>>,
    /// How many partitions of a topic a broker has in this role.
    topic_counts: HashMap<(TopicId, usize), i32>,
    factors: Weight,
    step_count: usize,
}

/// Most partitions are unsuitable by their weight. With a copy of it, the search reads memory in order.
#[derive(Clone, Copy)]
struct Movable {
    index: usize,
    weight: Weight,
}

pub(super) fn even_out(layout: &mut Layout<'_>, role: Role) {
    let mut spread = Spread::new(layout, role);
    for _ in 0..PASSES_MAX {
        let before = spread.step_count;
        (0..3).for_each(|kind| spread.even_out(kind));
        if spread.step_count == before {
            return;
        }
    }
}

impl<'a, 'b> Spread<'a, 'b> {
    fn new(layout: &'a mut Layout<'b>, role: Role) -> Self {
        let mut loads = vec![[0.0; 3]; layout.hosts.len()];
        let mut movable = vec![Vec::new(); layout.hosts.len()];
        let mut topic_counts = HashMap::new();
        for (index, placed) in layout.partitions.iter().enumerate() {
            let is_movable = layout.is_movable(index);
            let weight = weight_in(role, placed.weight);
            let count = if role == Role::Leader { 1 } else { usize::MAX };
            for host in placed.replicas.iter().take(count) {
                add(&mut loads[*host], &weight, 1.0);
                *topic_counts.entry((placed.topic.id, *host)).or_default() += 1;
                movable[*host].extend(is_movable.then_some(Movable { index, weight }));
            }
        }
        for partitions in &mut movable {
            // Any few neighbours are then a sample of all topics.
            partitions.sort_unstable_by_key(|partition| scatter(partition.index));
        }
        let factors = cost_factors(&layout.hosts, loads.iter());
        Self { layout, role, loads, movable, topic_counts, factors, step_count: 0 }
    }

    fn even_out(&mut self, kind: usize) {
        let host_count = self.loads.len();
        let mut is_exhausted = vec![false; host_count * host_count];
        let mut order: Vec<_> = (0..host_count).collect();
        order.sort_by(|left, right| self.loads[*left][kind].total_cmp(&self.loads[*right][kind]));
        loop {
            let is_ready =
                |host: &&usize| self.layout.hosts[**host].availability == Availability::Ready;
            let step = order.iter().filter(is_ready).find_map(|to| {
                let mut sources =
                    order.iter().rev().take_while(|host| self.is_uneven(kind, **host, *to));
                sources.find_map(|from| {
                    let is_exhausted = &mut is_exhausted[from * host_count + to];
                    let position = if *is_exhausted { None } else { self.choose(kind, *from, *to) };
                    *is_exhausted = position.is_none();
                    Some((position?, *from, *to))
                })
            });
            let Some((position, from, to)) = step else { return };
            self.shift(position, from, to, REASONS[kind]);
            order.retain(|host| ![from, to].contains(host));
            for host in [from, to] {
                let is_lower = |other: &usize| self.loads[*other][kind] < self.loads[host][kind];
                order.insert(order.partition_point(is_lower), host);
            }
            if sabotage::is_on(Sabotage::BalanceForEver) {
                return;
            }
        }
    }

    fn is_uneven(&self, kind: usize, from: usize, to: usize) -> bool {
        let high = self.loads[from][kind];
        let low = self.loads[to][kind];
        high - low > GAP_MIN[kind].max(TOLERANCES[kind] * (high + low) / 2.0)
            || (high > low && sabotage::is_on(Sabotage::BalanceForEver))
    }

    /// The position of a partition of `from` whose step lowers the imbalance much.
    fn choose(&self, kind: usize, from: usize, to: usize) -> Option<usize> {
        let partitions = &self.movable[from];
        let start = scatter(self.step_count).checked_rem(partitions.len())?;
        let positions = (start..partitions.len()).chain(0..start).take(UNSUITABLE_MAX);
        let mut best = None;
        let mut found_count = 0;
        for (scanned, position) in positions.enumerate() {
            if found_count == CANDIDATES_MAX || (found_count > 0 && scanned >= SCANNED_MAX) {
                break;
            }
            let Movable { index, weight } = partitions[position];
            let Some(gain) = self.gain(kind, weight, from, to) else { continue };
            if best.is_some_and(|(best, _)| TOPIC_FACTOR_MAX * gain <= best) {
                found_count += 1;
                continue;
            }
            let Some(factor) = self.topic_factor(index, from, to) else { continue };
            let rank = gain * factor;
            found_count += 1;
            if best.is_none_or(|(best, _)| rank > best) {
                best = Some((rank, position));
            }
        }
        best.map(|(_, position)| position)
    }

    /// By how much a step lowers the imbalance. `None` if it does not help.
    fn gain(&self, kind: usize, weight: Weight, from: usize, to: usize) -> Option<f64> {
        let gap = |kind: usize| self.loads[from][kind] - self.loads[to][kind];
        let gain_of = |kind: usize| self.factors[kind] * weight[kind] * (gap(kind) - weight[kind]);
        let gain: f64 = (0..3).map(gain_of).sum();
        let helps = weight[kind] > 0.0 && weight[kind] <= GAP_SHARE_MAX * gap(kind) && gain > 0.0;
        let is_forced = weight[kind] == 1.0 && sabotage::is_on(Sabotage::BalanceForEver);
        (helps || is_forced).then_some(gain)
    }

    /// `None` if the step is not allowed. Topics that `from` has much more of than `to` rank
    /// higher, so that each topic is spread too. A replica ranks lower the more of it must be copied.
    fn topic_factor(&self, index: usize, from: usize, to: usize) -> Option<f64> {
        let placed = &self.layout.partitions[index];
        let is_allowed = match self.role {
            Role::Replica => self.layout.may_relocate(index, from, to),
            Role::Leader => placed.replicas.contains(&to),
        };
        if !is_allowed {
            return None;
        }
        let count = |host| self.topic_counts.get(&(placed.topic.id, host)).copied().unwrap_or(0);
        let surplus = f64::from(count(from) - count(to));
        let uploaded = match self.role {
            Role::Replica if placed.weight[0] > 0.0 => {
                1.0 - placed.copied_bytes as f64 / placed.weight[0]
            }
            _ => 0.0,
        };
        let factor = 1.0 + surplus / (surplus.abs() + 2.0);
        Some(factor + uploaded * (TOPIC_FACTOR_MAX - factor) / 2.0)
    }

    fn shift(&mut self, position: usize, from: usize, to: usize, reason: MoveReason) {
        let Movable { index, weight } = self.movable[from].swap_remove(position);
        self.movable[to].push(Movable { index, weight });
        self.step_count += 1;
        let placed = &self.layout.partitions[index];
        for (host, sign) in [(from, -1), (to, 1)] {
            add(&mut self.loads[host], &weight, f64::from(sign));
            *self.topic_counts.entry((placed.topic.id, host)).or_default() += sign;
        }
        match self.role {
            Role::Replica => self.layout.relocate(index, Some(from), Some(to), reason),
            Role::Leader => self.layout.prefer(index, to),
        }
    }
}

/// A leader stores no more than a follower.
fn weight_in(role: Role, [bytes, traffic, count]: Weight) -> Weight {
    [if role == Role::Leader { 0.0 } else { bytes }, traffic, count]
}

/// Fibonacci hashing.
fn scatter(number: usize) -> usize {
    ((number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize
}
