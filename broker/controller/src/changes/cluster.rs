//! Requests that concern the cluster as a whole.

use varve_metadata::record::{ClusterIdRecord, ClusterVersionRecord};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, ClusterId};

use crate::change::{Change, ChangeError};
use crate::plan::{ProducerIdBlock, UpgradeError, plan_producer_ids, plan_upgrade};
use crate::planning::Planning;

/// Gives a new cluster its id and its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EnsureClusterId;

impl Change for EnsureClusterId {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        if planning.image.cluster_id().is_empty() {
            let id = planning.cluster_id.map(str::to_owned);
            let id = id.unwrap_or_else(|| ClusterId(planning.fresh_id().0).to_string());
            planning.apply(vec![ClusterIdRecord { id }.into()]);
            let version = planning.settings.newest_version;
            if version > planning.image.cluster_version() {
                planning.apply(vec![ClusterVersionRecord { version }.into()]);
            }
        }
        Ok(())
    }
}

/// Raises the cluster version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FinalizeUpgrade {
    pub version: ClusterVersion,
    pub validate_only: bool,
}

impl Change for FinalizeUpgrade {
    type Outcome = Result<(), UpgradeError>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        Ok(plan_upgrade(planning.image, self.version).map(|planned| {
            if !self.validate_only {
                planning.apply(planned);
            }
        }))
    }
}

/// Takes the next block of producer ids for a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AllocateProducerIds(pub BrokerId);

impl Change for AllocateProducerIds {
    type Outcome = ProducerIdBlock;

    fn plan(self, planning: &mut Planning<'_>) -> Result<ProducerIdBlock, ChangeError> {
        let planned = plan_producer_ids(planning.image, self.0, &mut planning.ids);
        let (record, block) = planned.ok_or(ChangeError::ProducerIdsExhausted)?;
        planning.apply(vec![record]);
        Ok(block)
    }
}
