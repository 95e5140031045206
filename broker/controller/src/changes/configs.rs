//! Requests that concern configuration values.

use crate::change::{Change, ChangeError, check_item_count};
use crate::plan::{
    ConfigChange, ConfigError, ConfigResource, plan_config_change, plan_config_effects,
};
use crate::planning::Planning;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterConfigs {
    pub changes: Vec<ConfigChange>,
    /// Only check the request.
    pub validate_only: bool,
}

impl Change for AlterConfigs {
    type Outcome = Vec<Result<(), ConfigError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        check_item_count(planning.image, self.changes.len())?;
        // The effects of all topics are planned together, because that visits every partition.
        let mut of_topics = Vec::new();
        let mut alter = |change: &ConfigChange| {
            let planned = plan_config_change(planning.image, planning.fixed(), change)?;
            if !self.validate_only {
                planning.apply(planned.clone());
                if matches!(change.resource, ConfigResource::Topic(_)) {
                    of_topics.extend(planned);
                } else {
                    planning.apply(plan_config_effects(planning.image, planning.fixed(), &planned));
                }
            }
            Ok(())
        };
        let results = self.changes.iter().map(&mut alter).collect();
        planning.apply(plan_config_effects(planning.image, planning.fixed(), &of_topics));
        Ok(results)
    }
}
