//! Requests that concern the cluster as a whole.

use varve_metadata::record::ClusterIdRecord;
use varve_protocol::vocabulary::{BrokerId, ClusterId};

use crate::change::{Change, ChangeError};
use crate::plan::{ProducerIdBlock, plan_internal_replicas, plan_producer_ids};
use crate::planning::Planning;

/// Gives the cluster its id, if it has none yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EnsureClusterId;

impl Change for EnsureClusterId {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        if planning.image.cluster_id().is_empty() {
            let id = planning.cluster_id.map(str::to_owned);
            let id = id.unwrap_or_else(|| ClusterId(planning.fresh_id().0).to_string());
            planning.apply(vec![ClusterIdRecord { id }.into()]);
        }
        Ok(())
    }
}

/// Adds the replicas that the internal topics lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrowInternalTopics;

impl Change for GrowInternalTopics {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        let voter_count = planning.settings.voter_count;
        let planned = plan_internal_replicas(planning.image, planning.fixed(), voter_count);
        planning.reason = format!("the cluster has {voter_count} voters");
        planning.apply(planned);
        Ok(())
    }
}

/// Takes the next block of producer ids for a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AllocateProducerIds(pub BrokerId);

impl Change for AllocateProducerIds {
    type Outcome = ProducerIdBlock;

    fn plan(self, planning: &mut Planning<'_>) -> Result<ProducerIdBlock, ChangeError> {
        let planned = plan_producer_ids(planning.image, self.0);
        let (record, block) = planned.ok_or(ChangeError::ProducerIdsExhausted)?;
        planning.apply(vec![record]);
        Ok(block)
    }
}
