//! Changes to the settings of the topic that the bed's clients write to. None of them allows a record to disappear.

use rand::RngExt;
use rand::rngs::StdRng;
use varve_client::{Client, ConfigChange, ConfigResource};

use super::retry::{repeat, text};

/// Each setting, the values that it alternates between, and its value between rounds.
const SETTINGS: [(&str, &[&str], &str); 4] = [
    ("segment.ms", &["20", "1000", "604800000"], "604800000"),
    ("segment.bytes", &["1048576", "4194304"], "1048576"),
    ("index.interval.bytes", &["512", "4096", "65536"], "4096"),
    (CACHING, &["true", "false"], "false"),
];
/// Lets brokers acknowledge from the page cache. A power cut of all brokers may then lose
/// acknowledged records.
const CACHING: &str = "write.caching";

#[derive(Debug)]
pub(super) struct TopicSettings {
    topic: ConfigResource,
    is_altered: bool,
}

impl TopicSettings {
    pub(super) fn new(topic: &str) -> Self {
        Self { topic: ConfigResource::Topic(topic.to_owned()), is_altered: false }
    }

    pub(super) async fn alter(
        &mut self,
        client: &Client,
        random: &mut StdRng,
        may_cache: bool,
    ) -> bool {
        let (key, values, _) = SETTINGS[random.random_range(0..SETTINGS.len())];
        if key == CACHING && !may_cache {
            return false;
        }
        self.is_altered = true;
        let changes = [ConfigChange::set(key, values[random.random_range(0..values.len())])];
        client.admin().alter_config(&self.topic, &changes, false).await.is_ok()
    }

    /// Resets all settings to their values between rounds.
    pub(super) async fn restore(&mut self, client: &Client) -> Result<(), String> {
        if !self.is_altered {
            return Ok(());
        }
        let changes = SETTINGS.map(|(key, _, value)| ConfigChange::set(key, value));
        let admin = client.admin();
        repeat(async || admin.alter_config(&self.topic, &changes, false).await.map_err(text))
            .await?;
        self.is_altered = false;
        Ok(())
    }
}
