//! Creates a [`ClusterOverview`] of the cluster from the responses of its brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use varve_client::condition::{BrokerFault, Condition};
use varve_client::{Admin, AdminError, ClusterDescription, ConfigEntry, Reassignment};
use varve_controller::overview::{BrokerOverview, ClusterOverview, PartitionOverview};
use varve_metadata::BrokerIntent;
use varve_metadata::topic_config::MAINTENANCE;

/// Timeout for responses of the brokers and of the controller. The requests run in parallel.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The overview of a cluster, and the addresses of its brokers.
#[derive(Debug)]
pub struct Gathered {
    pub overview: ClusterOverview,
    pub cluster: ClusterDescription,
}

/// Requests the state of the whole cluster.
pub async fn gather(admin: &Admin) -> Result<Gathered, AdminError> {
    let cluster = admin.describe_all_brokers().await?;
    // This request times out if the quorum has no leader. The overview then has no controller and
    // no voters.
    let quorum = tokio::time::timeout(RESPONSE_TIMEOUT, admin.describe_quorum());
    let (quorum, brokers, partitions) = tokio::join!(
        quorum,
        describe_brokers(admin, &cluster, RESPONSE_TIMEOUT),
        partitions(admin)
    );
    let quorum = quorum.ok().and_then(Result::ok);
    let controller = quorum.as_ref().map(|quorum| quorum.leader);
    let voters = quorum.iter().flat_map(|quorum| &quorum.voters).map(|voter| voter.id).collect();
    let overview = ClusterOverview::new(controller, brokers?, voters, partitions?);
    Ok(Gathered { overview, cluster })
}

/// Sends a request to all unfenced brokers in parallel. Brokers that do not respond within `timeout`
/// count as fenced. This also finds dead brokers when there is no controller that could fence them.
pub async fn describe_brokers(
    admin: &Admin,
    cluster: &ClusterDescription,
    timeout: Duration,
) -> Result<Vec<BrokerOverview>, AdminError> {
    let ask = |broker: &varve_client::BrokerDescription| {
        let id = broker.id;
        let rack = broker.rack.clone();
        let is_fenced = broker.is_fenced;
        let ejected_for = broker.ejected_for;
        let has_stop_permit = broker.has_stop_permit;
        let intent = match (broker.is_drained, broker.is_decommissioned) {
            (_, true) => BrokerIntent::Decommission,
            (true, _) => BrokerIntent::Drain,
            _ => BrokerIntent::Serve,
        };
        async move {
            let report =
                if is_fenced { Report::Silent } else { report(admin, id, timeout).await? };
            // An ejected broker with a hung disk is alive, but disconnects its clients.
            let is_serving = matches!(report, Report::Serving(..));
            let is_fenced = is_fenced || (!is_serving && ejected_for.is_none());
            let (entries, conditions) = match report {
                Report::Serving(entries, conditions) => (entries, conditions),
                Report::Faulty(fault) => (Vec::new(), vec![Condition::DiskFault { fault }]),
                Report::Silent => (Vec::new(), Vec::new()),
            };
            let in_maintenance = value(&entries, MAINTENANCE) == Some("true");
            Ok(BrokerOverview {
                id,
                rack,
                is_fenced,
                in_maintenance,
                ejected_for,
                intent,
                has_stop_permit,
                conditions,
            })
        }
    };
    join_all(cluster.brokers.iter().map(ask)).await.into_iter().collect()
}

/// What a broker says about itself.
enum Report {
    Serving(Vec<ConfigEntry>, Vec<Condition>),
    Faulty(BrokerFault),
    Silent,
}

async fn report(admin: &Admin, id: i32, timeout: Duration) -> Result<Report, AdminError> {
    let asking = async {
        if let Some(fault) = admin.describe_broker_fault(id).await {
            return Ok(Report::Faulty(fault));
        }
        let described = admin.describe_broker_conditions(id).await;
        described.map(|(entries, conditions)| Report::Serving(entries, conditions))
    };
    tokio::time::timeout(timeout, asking).await.unwrap_or(Ok(Report::Silent))
}

fn value<'a>(entries: &'a [ConfigEntry], name: &str) -> Option<&'a str> {
    entries.iter().find(|entry| entry.name == name)?.value.as_deref()
}

async fn partitions(admin: &Admin) -> Result<Vec<PartitionOverview>, AdminError> {
    let topics = admin.list_topics().await?;
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let replicas = least(admin, &names, "min.insync.replicas").await?;
    let domains = least(admin, &names, "min.insync.domains").await?;
    // Only the controller knows the reassignments. Without a controller, no replicas move.
    let moves = tokio::time::timeout(RESPONSE_TIMEOUT, admin.list_reassignments()).await;
    let moves = moves.unwrap_or_else(|_| Ok(Vec::new()))?;
    let moves: BTreeMap<(&str, i32), &Reassignment> =
        moves.iter().map(|one| ((&*one.partition.topic, one.partition.partition), one)).collect();
    let mut found = Vec::new();
    for (name, described) in admin.describe_topic_partitions(&names).await? {
        // The topic may have been deleted in the meantime.
        let Ok(described) = described else { continue };
        for partition in described.partitions {
            let under_way = moves.get(&(name.as_str(), partition.partition));
            found.push(PartitionOverview {
                topic: name.clone(),
                is_hidden: false,
                partition: partition.partition,
                leader: partition.leader,
                replicas: partition.replicas,
                isr: partition.isr,
                eligible: partition.eligible,
                adding: under_way.map(|one| one.adding.clone()).unwrap_or_default(),
                removing: under_way.map(|one| one.removing.clone()).unwrap_or_default(),
                is_pinned: partition.is_pinned,
                min_insync_replicas: replicas.get(&name).copied().unwrap_or(1),
                min_insync_domains: domains.get(&name).copied().unwrap_or(1),
                lacks_domains: false,
            });
        }
    }
    Ok(found)
}

/// Returns the value of the setting `key` for each topic. If the brokers do not have this setting,
/// the topics are missing. For example, Apache Kafka has no `min.insync.domains`.
async fn least(
    admin: &Admin,
    names: &[&str],
    key: &str,
) -> Result<BTreeMap<String, usize>, AdminError> {
    let values = admin.describe_topic_setting(names, key).await?;
    let number = |(name, value): (String, Result<Option<String>, _>)| {
        Some((name, value.ok()??.parse().ok()?))
    };
    Ok(values.into_iter().filter_map(number).collect())
}
