//! The common part of AlterConfigs and IncrementalAlterConfigs: applies the changes of each
//! resource.

use std::collections::HashMap;

use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::plan::plan_config_change;
use varve_controller::{AlterConfigs, ConfigChange, ConfigEdits, ConfigError, ConfigResource};
use varve_jobs::tiering::check_bucket;
use varve_metadata::record::{ConfigRecord, MetadataRecord};
use varve_metadata::topic_config::REMOTE_URL;
use varve_protocol::error_code::ErrorCode;

use super::config_resource::{ResourceError, parse_resource};
use crate::broker::Broker;
use crate::handlers::message::message;

/// The changes of one resource in a request.
pub(crate) struct ResourceChange {
    pub(crate) kind: i8,
    pub(crate) name: String,
    pub(crate) edits: Result<ConfigEdits, ResourceError>,
}

/// The result for one resource.
pub(crate) struct ResourceOutcome {
    pub(crate) kind: i8,
    pub(crate) name: String,
    pub(crate) error_code: i16,
    pub(crate) error_message: Option<String>,
}

/// Applies the changes of each resource independently. The results have the order of the request.
/// `broker` tests a new bucket first.
pub(crate) async fn apply_changes(
    metadata: &MetadataHandle,
    broker: Option<&Broker>,
    owner: &Owner,
    resources: Vec<ResourceChange>,
    validate_only: bool,
) -> Vec<ResourceOutcome> {
    let mut counts: HashMap<(i8, String), usize> = HashMap::new();
    for resource in &resources {
        *counts.entry((resource.kind, resource.name.clone())).or_default() += 1;
    }
    let mut outcomes = Vec::with_capacity(resources.len());
    let mut changes = Vec::new();
    let mut indexes = Vec::new();
    for (index, ResourceChange { kind, name, edits }) in resources.into_iter().enumerate() {
        let is_repeated = counts.get(&(kind, name.clone())).is_some_and(|count| *count > 1);
        let change = if is_repeated {
            Err(ResourceError::Repeated)
        } else {
            edits.and_then(|edits| {
                let resource = parse_resource(kind, &name)?;
                Ok(ConfigChange { resource, edits, owner: owner.to_string() })
            })
        };
        let change = match (change, broker) {
            (Ok(change), Some(broker)) => test_bucket(broker, &change).await.map(|()| change),
            (change, _) => change,
        };
        let outcome = match change {
            Ok(change) => {
                changes.push(change);
                indexes.push(index);
                ResourceOutcome { kind, name, error_code: 0, error_message: None }
            }
            Err(error) => failed(kind, name, &error),
        };
        outcomes.push(outcome);
    }
    if changes.is_empty() {
        return outcomes;
    }
    let results = match metadata.submit(AlterConfigs { changes, validate_only }).await {
        Ok(results) => results,
        Err(error) => indexes
            .iter()
            .map(|_| Err(ConfigError::Unavailable(error.code(), error.to_string())))
            .collect(),
    };
    for (index, result) in indexes.into_iter().zip(results) {
        if let Err(error) = result {
            let ResourceOutcome { kind, name, .. } = &outcomes[index];
            outcomes[index] = failed(*kind, name.clone(), &ResourceError::Change(error));
        }
    }
    outcomes
}

async fn test_bucket(broker: &Broker, change: &ConfigChange) -> Result<(), ResourceError> {
    if change.resource != ConfigResource::Cluster {
        return Ok(());
    }
    // Only a valid change has records, and only for the values that differ.
    let planned = plan_config_change(&broker.metadata.committed(), broker.metadata.fixed(), change);
    for record in planned.unwrap_or_default() {
        if let MetadataRecord::Config(ConfigRecord { name, value: Some(url), .. }) = record
            && name == REMOTE_URL
        {
            let explain = |error| {
                ConfigError::Unavailable(
                    ErrorCode::InvalidConfig,
                    format!("Cannot use {url}: {error}"),
                )
            };
            check_bucket(&broker.jobs.tiering, &url).await.map_err(explain)?;
        }
    }
    Ok(())
}

fn failed(kind: i8, name: String, error: &ResourceError) -> ResourceOutcome {
    let error_code = error.code().code();
    let error_message = message(error);
    ResourceOutcome { kind, name, error_code, error_message }
}
