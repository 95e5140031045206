//! The cluster: its brokers, and their disks.

use super::call::{ResponseOutcome, check};
use super::{Admin, PerSubject};
use crate::error::{AdminError, ConnectError, ErrorContext};
use crate::net::{Lane, Target};
use varve_protocol::condition::BrokerFault;
use varve_protocol::messages::update_features::FeatureUpdate;
use varve_protocol::messages::{DescribeLogDirsRequest, MetadataRequest, UpdateFeaturesRequest};
use varve_protocol::release::ClusterVersion;

/// A cluster and its brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterDescription {
    /// Its ID, if the broker returns it.
    pub cluster_id: Option<String>,
    /// The broker to send administrative requests to, if there is one at present.
    pub controller: Option<i32>,
    /// Its brokers, by number.
    pub brokers: Vec<BrokerDescription>,
    /// The cluster version of a varve cluster. Only [`Admin::describe_all_brokers`] returns it.
    pub cluster_version: Option<i16>,
}

/// A broker of the cluster, and its address for clients.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BrokerDescription {
    /// The broker's `node.id`.
    pub id: i32,
    /// The host that it advertises.
    pub host: String,
    /// The port that it advertises.
    pub port: i32,
    /// The broker's `broker.rack`, if it is set.
    pub rack: Option<String>,
    /// Whether it is fenced. Only [`Admin::describe_all_brokers`] returns fenced brokers.
    pub is_fenced: bool,
    /// The fault for which a varve cluster has ejected it, such as "slow disk". Only
    /// [`Admin::describe_all_brokers`] returns it.
    pub ejected_for: Option<BrokerFault>,
    /// Its release of varve, such as "0.1.0". Only [`Admin::describe_all_brokers`] returns it.
    pub release: Option<String>,
    /// The highest cluster version that this release supports.
    pub newest_version: Option<i16>,
    /// Whether a varve cluster moves its replicas away. Only [`Admin::describe_all_brokers`] returns
    /// this and the next two fields.
    pub is_drained: bool,
    /// Whether it will then be removed from the cluster.
    pub is_decommissioned: bool,
    /// Whether an operator may stop it at any moment.
    pub has_stop_permit: bool,
}

/// One log directory of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogDirDescription {
    /// The absolute path of the directory on the broker.
    pub path: String,
    /// The size of its file system in bytes, if the broker returns it.
    pub total_bytes: Option<i64>,
    /// The free bytes of its file system, if the broker returns them.
    pub usable_bytes: Option<i64>,
    /// The replicas in it.
    pub partitions: Vec<LogDirPartition>,
}

/// One replica in a log directory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogDirPartition {
    /// The name of the topic.
    pub topic: String,
    /// The index of the partition, from 0.
    pub partition: i32,
    /// Bytes of its log.
    pub size_bytes: i64,
    /// How far its end lies behind the high watermark, or behind the present replica for a future
    /// one.
    pub offset_lag: i64,
    /// Whether it is being moved here from another directory.
    pub is_future: bool,
}

impl Admin {
    /// Why a varve broker serves no clients. `None` if it serves them, or does not respond.
    pub async fn describe_broker_fault(&self, broker: i32) -> Option<BrokerFault> {
        match self.client.cluster().connection(broker, Lane::Shared).await {
            Err(ConnectError::BrokerFaults { faulty, .. }) => Some(faulty.first()?.fault),
            _ => None,
        }
    }

    /// The cluster's id, controller and brokers.
    ///
    /// # Errors
    /// A failed request.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, AdminError> {
        // Metadata without topics returns the same as DescribeCluster, and every broker supports
        // it.
        self.call(
            "describing the cluster",
            Target::Any,
            |_version| MetadataRequest {
                topics: Some(Vec::new()),
                allow_auto_topic_creation: false,
                ..Default::default()
            },
            |response, _| {
                let mut brokers: Vec<BrokerDescription> = response
                    .brokers
                    .into_iter()
                    .map(|broker| BrokerDescription {
                        id: broker.node_id,
                        host: broker.host,
                        port: broker.port,
                        rack: broker.rack,
                        is_fenced: false,
                        ejected_for: None,
                        release: None,
                        newest_version: None,
                        is_drained: false,
                        is_decommissioned: false,
                        has_stop_permit: false,
                    })
                    .collect();
                brokers.sort_by_key(|broker| broker.id);
                Ok(ResponseOutcome::Done(ClusterDescription {
                    cluster_id: response.cluster_id,
                    controller: Some(response.controller_id).filter(|id| *id >= 0),
                    brokers,
                    cluster_version: None,
                }))
            },
        )
        .await
    }

    /// Raises the cluster version of a varve cluster (KIP-778). Releases that do not support it can
    /// never start again. With `validate_only`, nothing changes. Durable on return.
    ///
    /// # Errors
    /// `INVALID_UPDATE_VERSION` if a broker is down or does not support the version, or a failed
    /// request. After a failed request, the version may have been raised.
    pub async fn finalize_upgrade(
        &self,
        version: i16,
        validate_only: bool,
    ) -> Result<(), AdminError> {
        const WHAT: &str = "finalizing the upgrade";
        let request = |_version| UpdateFeaturesRequest {
            feature_updates: vec![FeatureUpdate {
                feature: ClusterVersion::FEATURE.to_owned(),
                max_version_level: version,
                ..Default::default()
            }],
            validate_only,
            ..Default::default()
        };
        self.call(WHAT, Target::Controller, request, |response, _| {
            let message = response.error_message.as_deref();
            check(WHAT, response.error_code, message, ErrorContext::default())?;
            Ok(ResponseOutcome::Done(()))
        })
        .await
    }

    /// The log directories of brokers, with every replica in them. Empty `brokers` means all.
    ///
    /// # Errors
    /// The call as a whole; each broker's own failure is in the result.
    pub async fn describe_log_dirs(
        &self,
        brokers: &[i32],
    ) -> Result<PerSubject<i32, Vec<LogDirDescription>>, AdminError> {
        let brokers = match brokers {
            [] => self.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect(),
            brokers => brokers.to_vec(),
        };
        let mut results = Vec::with_capacity(brokers.len());
        for broker in brokers {
            results.push((broker, self.log_dirs_of(broker).await));
        }
        Ok(results)
    }

    async fn log_dirs_of(&self, broker: i32) -> Result<Vec<LogDirDescription>, AdminError> {
        const WHAT: &str = "describing log directories";
        self.call(
            WHAT,
            Target::Broker(broker),
            |_version| DescribeLogDirsRequest { topics: None, ..Default::default() },
            |response, _| {
                let context = ErrorContext { broker: Some(broker), ..Default::default() };
                check(WHAT, response.error_code, None, context.clone())?;
                let mut directories = Vec::with_capacity(response.results.len());
                for directory in response.results {
                    check(WHAT, directory.error_code, Some(&directory.log_dir), context.clone())?;
                    let mut partitions = Vec::new();
                    for topic in directory.topics {
                        partitions.extend(topic.partitions.into_iter().map(|partition| {
                            LogDirPartition {
                                topic: topic.name.clone(),
                                partition: partition.partition_index,
                                size_bytes: partition.partition_size,
                                offset_lag: partition.offset_lag,
                                is_future: partition.is_future_key,
                            }
                        }));
                    }
                    directories.push(LogDirDescription {
                        path: directory.log_dir,
                        total_bytes: Some(directory.total_bytes).filter(|bytes| *bytes >= 0),
                        usable_bytes: Some(directory.usable_bytes).filter(|bytes| *bytes >= 0),
                        partitions,
                    });
                }
                Ok(ResponseOutcome::Done(directories))
            },
        )
        .await
    }
}
