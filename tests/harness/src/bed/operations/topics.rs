//! Topics that are created and deleted while brokers are away.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;
use varve_client::{Client, NewTopic};

use super::retry::{repeat, text};

const PREFIX: &str = "short-lived-";
const PARTITIONS: i32 = 10;
const TOPICS_MAX: usize = 6;

/// Which topics must exist.
#[derive(Debug, Default)]
pub(super) struct ShortLivedTopics {
    created: u32,
    existing: BTreeSet<String>,
    deleted: BTreeSet<String>,
    /// The response was lost, so these topics may or may not exist.
    unknown: BTreeSet<String>,
}

impl ShortLivedTopics {
    /// Creates a topic or deletes one.
    pub(super) async fn create_or_delete(&mut self, client: &Client, random: &mut StdRng) -> bool {
        let count = self.existing.len();
        let deletes = count > 0 && (count >= TOPICS_MAX || random.random_ratio(1, 2));
        if deletes {
            let name = self.existing.iter().nth(random.random_range(0..count)).cloned();
            let name = name.expect("the number is below the count");
            self.existing.remove(&name);
            let is_deleted = client.admin().delete_topic(&name).await.is_ok();
            if is_deleted { &mut self.deleted } else { &mut self.unknown }.insert(name);
            return is_deleted;
        }
        self.created += 1;
        let name = format!("{PREFIX}{}", self.created);
        let topic = NewTopic::new(&name).partitions(PARTITIONS).replication_factor(3);
        let is_created = client.admin().create_topic(topic).await.is_ok();
        if is_created { &mut self.existing } else { &mut self.unknown }.insert(name);
        is_created
    }

    /// Topics that are missing, and topics that exist again after their deletion.
    pub(super) async fn check(&mut self, client: &Client) -> Result<Vec<String>, String> {
        let listed = repeat(async || client.admin().list_topics().await.map_err(text)).await?;
        let listed: BTreeSet<String> = listed
            .into_iter()
            .map(|topic| topic.name)
            .filter(|name| name.starts_with(PREFIX))
            .collect();
        let mut violations = Vec::new();
        for name in self.existing.difference(&listed) {
            violations.push(format!("{name} does not exist, although nobody deleted it"));
        }
        for name in self.deleted.intersection(&listed) {
            violations.push(format!("{name} exists again after its deletion"));
        }
        self.unknown.clear();
        self.existing = listed;
        Ok(violations)
    }
}
