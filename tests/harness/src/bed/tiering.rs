//! A cluster with tiered topics. The store runs on the host of the clients, so their partitions affect it too.

use std::net::SocketAddr;
use std::time::Duration;

use varve_client::{
    Admin, AdminError, Client, ConfigChange, ConfigResource, IsolationLevel, OffsetSpec,
    TopicPartition,
};

use crate::bed::network;
use crate::clock::retry;
use crate::minio::URL;
use crate::runtime::block_on;

const LIMIT: Duration = Duration::from_secs(60);
/// Garbage is collected every twelve seconds.
const CLUSTER: [(&str, &str); 3] = [
    ("remote.storage.url", URL),
    ("remote.upload.interval.ms", "1000"),
    ("remote.backup.interval.ms", "1000"),
];
/// The operator's topics whose rules do not depend on the sizes of segments.
const OF_OPERATOR: [&str; 4] = ["kept-forever", "kept-without-time", "compacted", "trimmed"];

pub(super) fn store_address() -> SocketAddr {
    network::socket(network::CLIENTS, 9000)
}

fn with_admin<T>(
    bootstrap: &str,
    call: impl AsyncFn(Admin) -> Result<T, AdminError>,
) -> Result<T, String> {
    retry(LIMIT, || {
        block_on(async {
            let client = Client::connect(bootstrap).await.map_err(|it| it.to_string())?;
            call(client.admin()).await.map_err(|it| it.to_string())
        })
    })
}

/// Replicas keep their records for a few seconds, so most reads need the bucket.
pub(super) fn enable(bootstrap: &str, topics: &[&str]) -> Result<(), String> {
    with_admin(bootstrap, async |admin| {
        admin
            .alter_config(
                &ConfigResource::Cluster,
                &CLUSTER.map(|(key, value)| ConfigChange::set(key, value)),
                false,
            )
            .await?;
        let changes = [
            ConfigChange::set("remote.storage.enable", "true"),
            ConfigChange::set("local.retention.ms", "3000"),
        ];
        for topic in topics.iter().chain(&OF_OPERATOR) {
            admin
                .alter_config(&ConfigResource::Topic((*topic).to_owned()), &changes, false)
                .await?;
        }
        Ok(())
    })
}

/// Writes a backup and verifies it. Returns what is wrong.
pub(super) fn check_bucket(bootstrap: &str) -> Result<Vec<String>, String> {
    with_admin(bootstrap, async |admin| {
        let (backup, mut violations) = (admin.back_up(LIMIT).await?, Vec::new());
        for topic in &backup.topics {
            for (partition, _) in (0..).zip(&topic.partitions) {
                let damage = admin.verify_backup(&backup, topic, partition, drop).await?;
                violations.extend(
                    damage
                        .into_iter()
                        .map(|it| format!("{}-{partition}: {}", topic.name, it.reason)),
                );
            }
        }
        Ok(violations)
    })
}

/// Waits until a read from the start needs the bucket.
/// After a short run, the first segment expires only when the producers wait.
pub(super) fn wait_for_local_deletion(bootstrap: &str, topic: &str) -> Result<(), String> {
    let wanted = [(TopicPartition::new(topic, 0), OffsetSpec::EarliestLocal)];
    retry(LIMIT, || {
        let local_start = with_admin(bootstrap, async |admin| {
            admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted).await?.remove(0).1
        })?;
        match local_start.offset {
            0 => Err(format!("no record of {topic}-0 is only in the bucket")),
            _ => Ok(()),
        }
    })
}
