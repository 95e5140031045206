//! The metadata of one partition, as far as its replicas need it.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::mirror::MirrorState;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset};

use crate::evidence::{LogEnd, Recovery};

/// The replicas, the leader and the acknowledgement rules of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Assignment {
    /// The leader; none while no eligible replica is alive.
    pub leader: Option<BrokerId>,
    /// Increases with every change of the leader.
    pub leader_epoch: LeaderEpoch,
    /// Increases with every change of the partition.
    pub partition_epoch: i32,
    /// All replicas and the failure domain of each.
    pub replicas: Vec<(BrokerId, Domain)>,
    /// Those of `replicas` that a reassignment is adding.
    pub adding: Vec<BrokerId>,
    /// The in-sync replicas that the controller committed.
    pub isr: Vec<BrokerId>,
    /// The eligible leader replicas: those that have left the ISR since it last could commit (KIP-966).
    pub elr: Vec<BrokerId>,
    /// The last election of a leader that may lack committed records.
    pub recovery: Option<Recovery>,
    /// What the bucket has of the partition.
    pub remote: RemoteLog,
    /// Clients cannot read below this offset. The log keeps those records, so that they can return.
    pub hidden_end: Offset,
    /// If it is set, the leader appends only the batches of another cluster, until a promotion.
    pub mirror: Option<MirrorState>,
    /// The replicas on sick brokers. They join the ISR only while it is too small without them.
    pub ejected: Vec<BrokerId>,
    /// Whether the controller waits for the leader to hand over.
    pub is_handover_due: bool,
    /// The requirements of `acks=all`.
    pub rule: AckRule,
}

/// A failure domain (`broker.rack`). Brokers without one are in the same domain.
pub type Domain = Option<Arc<str>>;

/// The requirements of `acks=all` for the in-sync replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AckRule {
    /// The minimum number of replicas (`min.insync.replicas`).
    pub replicas_min: usize,
    /// The minimum number of failure domains (`min.insync.domains`).
    pub domains_min: usize,
}

impl Default for AckRule {
    fn default() -> Self {
        Self { replicas_min: 1, domains_min: 1 }
    }
}

/// Older than all metadata.
impl Default for Assignment {
    fn default() -> Self {
        Self {
            leader: None,
            leader_epoch: LeaderEpoch(-1),
            partition_epoch: -1,
            replicas: Vec::new(),
            adding: Vec::new(),
            isr: Vec::new(),
            elr: Vec::new(),
            recovery: None,
            remote: RemoteLog::default(),
            hidden_end: Offset(0),
            mirror: None,
            ejected: Vec::new(),
            is_handover_due: false,
            rule: AckRule::default(),
        }
    }
}

impl Assignment {
    /// The brokers that have a replica.
    pub fn brokers(&self) -> impl Iterator<Item = BrokerId> {
        self.replicas.iter().map(|(id, _)| *id)
    }

    #[must_use]
    pub fn has_replica(&self, broker: BrokerId) -> bool {
        self.brokers().any(|id| id == broker)
    }

    /// The end of the elected log, while the last election is undecided: the partition has not
    /// been able to commit since, so a better log can still take over.
    #[must_use]
    pub fn elected_end(&self) -> Option<LogEnd> {
        self.recovery?.log_end
    }

    /// Whether these replicas satisfy `acks=all`.
    pub fn satisfies_min_isr(&self, in_sync: impl Iterator<Item = BrokerId>) -> bool {
        // Each append asks, and most topics require no domains.
        if self.rule.domains_min <= 1 {
            return in_sync.count() >= self.rule.replicas_min;
        }
        let mut count = 0;
        let mut domains = BTreeSet::new();
        for id in in_sync {
            count += 1;
            domains.insert(
                self.replicas
                    .iter()
                    .find(|(known, _)| *known == id)
                    .and_then(|(_, domain)| domain.as_deref()),
            );
        }
        count >= self.rule.replicas_min && domains.len() >= self.rule.domains_min
    }

    /// The smallest ISR that can commit records: `min.insync.replicas`, but never more than there
    /// are replicas. A replica that leaves a smaller ISR stays eligible, so records of a smaller
    /// ISR must not become visible (KIP-966).
    #[must_use]
    pub fn effective_min_isr(&self) -> usize {
        self.rule.replicas_min.min(self.replicas.len()).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(racks: &[Option<&str>], rule: (usize, usize), in_sync: &[i32], expected: bool) {
        let replicas = (1..).map(BrokerId).zip(racks.iter().map(|rack| rack.map(Arc::from)));
        let rule = AckRule { replicas_min: rule.0, domains_min: rule.1 };
        let assignment = Assignment { replicas: replicas.collect(), rule, ..Assignment::default() };
        let in_sync = in_sync.iter().map(|id| BrokerId(*id));
        assert_eq!(assignment.satisfies_min_isr(in_sync), expected);
    }

    #[test]
    fn replicas_and_domains_are_counted() {
        let racks = [Some("a"), Some("a"), Some("b")];
        check(&racks, (2, 1), &[1], false);
        check(&racks, (2, 1), &[1, 2], true);
        check(&racks, (2, 2), &[1, 2], false);
        check(&racks, (2, 2), &[1, 3], true);
        check(&racks, (3, 2), &[1, 3], false);
        check(&[None, None], (1, 2), &[1, 2], false);
        check(&[None, Some("b")], (1, 2), &[1, 2], true);
    }
}
