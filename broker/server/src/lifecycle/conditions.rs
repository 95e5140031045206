//! Collects the conditions of this broker. The command line and the other brokers request them with
//! DescribeConfigs.

use std::collections::{BTreeMap, BTreeSet};

use varve_controller::disk_fault;
use varve_metadata::topic_config::CLEANUP_PAUSED;
use varve_partition::shard::ReplicaRole;
use varve_protocol::codec::Text;
use varve_protocol::condition::{Condition, PartitionFault, SetupRisk};
use varve_protocol::vocabulary::TopicIdPartition;
use varve_runtime::clock;
use varve_runtime::metrics::{Exposition, Kind};
use varve_runtime::vitals::SetAsideSize;

use crate::broker::Broker;

/// The share groups whose dead letters one broker reports.
const DEAD_LETTER_GROUPS_MAX: usize = 100;

impl Broker {
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let fault = disk_fault(&self.health_report());
        let mut conditions = Vec::from_iter(fault.map(|fault| Condition::DiskFault { fault }));
        conditions.extend(self.unavailable_partitions());
        let disk = self.vitals.disk();
        let SetAsideSize { items, bytes } = disk.set_aside;
        if items > 0 {
            let data_dir = Text::new(self.config.data_dir.display());
            conditions.push(Condition::SetAside { items, bytes, data_dir });
        }
        if disk.unreadable_logs > 0 {
            conditions.push(Condition::UnreadableLogs { count: disk.unreadable_logs });
        }
        if disk.failed_compactions > 0 {
            conditions.push(Condition::FailedCompactions { count: disk.failed_compactions });
        }
        let is_paused = self.metadata.layers(&self.metadata.image()).broker_boolean(CLEANUP_PAUSED);
        let risks = [
            self.metadata.clock().is_wrong(clock::both()).then_some(SetupRisk::WrongClock),
            self.is_cleanup_paused.then_some(SetupRisk::RestoredSettings),
            is_paused.then_some(SetupRisk::CleanupPaused),
            self.voter_risk(),
            self.lease.is_too_short().then_some(SetupRisk::ShortLease),
        ];
        conditions.extend(risks.into_iter().flatten().map(|risk| Condition::RiskySetup { risk }));
        conditions.extend(self.only_replica());
        let lookups =
            self.forwarder.iter().flat_map(|forwarder| forwarder.peers().lookup_failures());
        // DNS drops the name of a stopped container, which is not a second problem.
        let image = self.metadata.image();
        let lookups =
            lookups.filter(|(id, _)| image.broker(*id).is_none_or(|broker| !broker.is_fenced));
        conditions.extend(lookups.map(|(broker, error)| Condition::LookupFailure {
            broker: broker.0,
            error: Text::new(error),
        }));
        conditions.extend(self.budgets.conditions());
        conditions.extend(self.config.overcommitted_memory().map(|sum| {
            Condition::MemoryOvercommitted {
                budget_bytes: sum.0,
                bytes_max: self.config.memory.bytes_max.0,
            }
        }));
        conditions.extend(self.security.conditions());
        conditions.extend(self.jobs.conditions());
        conditions.extend(self.dead_letters());
        conditions
    }

    pub(super) fn write_conditions(&self, out: &mut Exposition) {
        let (mut job_count, mut partition_count) = (0, 0);
        for condition in self.jobs.conditions().into_iter().chain(self.unavailable_partitions()) {
            match condition {
                Condition::FailedJob { is_fault, .. }
                | Condition::FailedPartitionJob { is_fault, .. } => {
                    job_count += u64::from(is_fault)
                }
                Condition::UnavailablePartitions { partitions, .. } => {
                    partition_count += partitions.len() as u64;
                }
                _ => {}
            }
        }
        for (name, help, count) in [
            (
                "varve_failed_jobs",
                "Background jobs of this broker whose failure makes the cluster unhealthy.",
                job_count,
            ),
            (
                "varve_unavailable_partitions",
                "Partitions that this broker leads, but cannot serve or cannot read completely.",
                partition_count,
            ),
        ] {
            out.family(name, Kind::Gauge, help);
            out.count(name, &[], count);
        }
    }

    /// One condition for each fault and topic.
    fn unavailable_partitions(&self) -> Vec<Condition> {
        let reads = self.partitions.failed_reads().lasting().into_iter();
        let reads = reads.map(|(name, read)| (name, read.fault, read.error));
        let loads = self.groups.failed_loads().into_iter().chain(self.transactions.failed_loads());
        let loads = loads.map(|(name, error)| (name, PartitionFault::FailedCoordinator, error));
        let logs = self.unready_logs().into_iter();
        let logs = logs.map(|(name, fault)| (name, fault, Text::default()));
        let mut by_topic = BTreeMap::new();
        for (name, fault, error) in reads.chain(loads).chain(logs) {
            let found = by_topic.entry((fault, name.topic_id)).or_insert((BTreeSet::new(), error));
            found.0.insert(name.partition);
        }
        let image = self.metadata.image();
        let conditions = by_topic.into_iter().filter_map(|((fault, id), (partitions, error))| {
            let topic = image.topic_by_id(id)?.name.to_string();
            let partitions = Vec::from_iter(partitions);
            Some(Condition::UnavailablePartitions { fault, topic, partitions, error })
        });
        conditions.collect()
    }

    /// The partitions for which the metadata names this broker as the leader, but no log can serve.
    fn unready_logs(&self) -> Vec<(TopicIdPartition, PartitionFault)> {
        let own = Some(self.metadata.broker_id());
        let image = self.metadata.image();
        let partitions =
            image.topics().flat_map(|topic| topic.topic_id_partitions().zip(&topic.partitions));
        let led = partitions.filter(|(_, partition)| partition.leader == own);
        let unready = led.filter_map(|(name, _)| match self.partitions.get(&name) {
            None => Some((name, PartitionFault::MissingLog)),
            Some(handle) if handle.role().name == ReplicaRole::Loading => {
                Some((name, PartitionFault::Loading))
            }
            Some(_) => None,
        });
        let mut unready: Vec<_> = unready.collect();
        // The broker deletes a log after it has published the image without that replica.
        let later = self.metadata.image();
        unready.retain(|(name, _)| later.partition(name).is_some_and(|now| now.leader == own));
        unready
    }

    /// Each group has its own condition, because a user may see only some groups.
    fn dead_letters(&self) -> Vec<Condition> {
        let measured = self.lag.latest();
        let groups = measured.groups.iter().filter(|lag| lag.is_share() && lag.dead_letters() > 0);
        let groups = groups.take(DEAD_LETTER_GROUPS_MAX);
        groups.map(|lag| Condition::DeadLetters { group: lag.group.clone() }).collect()
    }

    /// Adding voters does not add replicas to the topics of users.
    fn only_replica(&self) -> Option<Condition> {
        if self.metadata.quorum_status().membership.voters.len() < 3 {
            return None;
        }
        let own = self.metadata.broker_id();
        let image = self.metadata.image();
        let mut topics = image
            .topics()
            .filter(|topic| topic.partitions.iter().any(|partition| *partition.replicas == [own]));
        let topic = topics.next()?.name.to_string();
        Some(Condition::OnlyReplica { topic, other_count: topics.count() as u64 })
    }

    /// A cluster that has grown from one broker can still depend on the disk of that broker.
    fn voter_risk(&self) -> Option<SetupRisk> {
        let own = self.metadata.broker_id();
        let voters = self.metadata.quorum_status().membership.voters.clone();
        let listed = &self.config.cluster.voters;
        if !listed.is_empty()
            && !voters.iter().any(|id| listed.iter().any(|broker| broker.id == id.0))
        {
            return Some(SetupRisk::ListsNoVoter);
        }
        if voters == [own] {
            return (self.metadata.image().brokers().count() >= 3).then_some(SetupRisk::OnlyVoter);
        }
        matches!(&listed[..], [voter] if voter.id == own.0).then_some(SetupRisk::ListsOnlyItself)
    }
}
