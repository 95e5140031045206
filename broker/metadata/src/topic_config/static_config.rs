//! The broker's configuration file, with Kafka's names.

use std::collections::BTreeMap;

use super::broker::broker_config;

/// The values of the broker's configuration file, by the names in the broker table. Values that are
/// equal to the built-in default are omitted, so that the reported source shows whether a value was
/// set explicitly.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StaticConfig {
    values: BTreeMap<&'static str, String>,
}

impl StaticConfig {
    pub(crate) const EMPTY: Self = Self { values: BTreeMap::new() };

    /// Sets one key of the broker table.
    ///
    /// # Panics
    /// If the table does not contain the key. That is a bug.
    pub fn set(&mut self, name: &str, value: impl Into<String>) {
        let definition = broker_config(name).expect("the broker table has the key");
        let value = value.into();
        if definition.default == Some(value.as_str()) {
            self.values.remove(definition.name);
        } else {
            self.values.insert(definition.name, value);
        }
    }

    /// Returns the value of a key, if it differs from the built-in default.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }
}
