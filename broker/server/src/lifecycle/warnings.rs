//! Conditions of a broker that an operator should see. Warnings do not make the cluster unhealthy.
//!
//! DescribeConfigs returns them as read-only values. The command line and the other brokers request them in this way.

use varve_controller::disk_fault;
use varve_metadata::topic_config::CLEANUP_PAUSED;
use varve_runtime::clock;

use crate::broker::Broker;
use crate::overview::SelfReport;

impl Broker {
    pub(crate) fn self_report(&self) -> SelfReport {
        let fault = disk_fault(&self.health_report()).map(|fault| fault.to_string());
        SelfReport { fault, warnings: self.warnings() }
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let disk = self.vitals.disk();
        let items = disk.set_aside.items;
        let bytes = disk.set_aside.bytes;
        if items > 0 {
            let noun = if items == 1 { "item" } else { "items" };
            let dir = self.config.data_dir.display();
            warnings.push(format!(
                "has set aside {items} {noun} of {bytes} bytes; see `varve storage set-aside {dir}`"
            ));
        }
        let count = disk.unreadable_logs;
        if count > 0 {
            let noun = if count == 1 { "partition" } else { "partitions" };
            warnings.push(format!(
                "has unreadable records in {count} {noun}; if other replicas do not repair them, \
                 see \"Recover from corrupt data\" in docs/operations.md"
            ));
        }
        if self.metadata.clock().is_wrong(clock::both()) {
            warnings.push(
                "has paused compaction and expiry, because its clock does not agree with a \
                 majority of the brokers; synchronize the clocks"
                    .to_owned(),
            );
        }
        if self.is_cleanup_paused {
            warnings.push(
                "has paused retention and compaction, because its settings are from a backup; \
                 correct the settings of the cluster and its topics, then restart it"
                    .to_owned(),
            );
        }
        if self.metadata.layers(&self.metadata.image()).broker_boolean(CLEANUP_PAUSED) {
            warnings.push(format!(
                "has paused retention and compaction; check the settings of all topics, then run \
                 `varve cluster config reset {CLEANUP_PAUSED}`"
            ));
        }
        warnings.extend(self.voter_warning().map(str::to_owned));
        warnings.extend(self.only_replica_warning());
        warnings.extend(self.security.warnings());
        warnings.extend(self.remote.warnings());
        warnings
    }

    /// Adding voters does not add replicas to the topics of users.
    fn only_replica_warning(&self) -> Option<String> {
        if self.metadata.quorum_status().membership.voters.len() < 3 {
            return None;
        }
        let own = self.metadata.broker_id();
        let image = self.metadata.image();
        let mut topics = image
            .topics()
            .filter(|topic| topic.partitions.iter().any(|partition| *partition.replicas == [own]));
        let name = &topics.next()?.name;
        let others = match topics.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        Some(format!(
            "has the only replica of partitions of topic {name}{others}, so the loss of its disk \
             loses their records; add replicas with `varve topic alter {name} --replication-factor 3`"
        ))
    }

    /// A cluster that has grown from one broker can still depend on the disk of that broker.
    fn voter_warning(&self) -> Option<&'static str> {
        let own = self.metadata.broker_id();
        let voters = self.metadata.quorum_status().membership.voters.clone();
        let listed = &self.config.cluster.voters;
        if !listed.is_empty()
            && !voters.iter().any(|id| listed.iter().any(|broker| broker.id == id.0))
        {
            return Some(
                "lists no current voter in cluster.voters, so brokers with empty disks could create a \
                 second cluster; put the voters of `varve cluster quorum` in its file, and restart it",
            );
        }
        if voters == [own] {
            return (self.metadata.image().brokers().count() >= 3).then_some(
                "is the only voter, so the loss of its disk stops the cluster and can lose committed \
                 offsets; set quorum.auto.voters.enable and wait for balancer.delay.ms, or run `varve \
                 cluster quorum add-voter`",
            );
        }
        matches!(&listed[..], [voter] if voter.id == own.0).then_some(
            "would create a new cluster if it started with an empty disk; add the other voters to \
             cluster.voters in its file, and restart it",
        )
    }
}
