//! Requests that concern configuration values.

use crate::change::{Change, ChangeError};
use crate::plan::{ConfigChange, ConfigError, plan_config_change, plan_config_effects};
use crate::planning::Planning;

/// Changes configuration values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterConfigs {
    /// Whose and which.
    pub changes: Vec<ConfigChange>,
    /// Only check the request.
    pub validate_only: bool,
}

impl Change for AlterConfigs {
    type Outcome = Vec<Result<(), ConfigError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let mut alter = |change: &ConfigChange| {
            let planned = plan_config_change(planning.image, planning.fixed(), change)?;
            if !self.validate_only {
                planning.apply(planned.clone());
                let effects = plan_config_effects(planning.image, planning.fixed(), &planned);
                planning.apply(effects);
            }
            Ok(())
        };
        Ok(self.changes.iter().map(&mut alter).collect())
    }
}
