//! A topic whose `retention.bytes` changes from time to time. The newest records, up to the lowest
//! limit, must exist.

use rand::RngExt;
use rand::rngs::StdRng;
use varve_client::{Client, ConfigChange, ConfigResource};

use super::partition::{NumberedRecords, create, read_all};

const NAME: &str = "sized";
const LOWEST_LIMIT: usize = 2 << 20;
const LIMITS: [usize; 3] = [LOWEST_LIMIT, 3 << 20, 5 << 20];
const BATCH_RECORDS: u64 = 100;
const RECORD_BYTES: usize = 4_000;

/// What was written.
#[derive(Debug)]
pub(super) struct SizedTopic {
    records: NumberedRecords,
}

impl SizedTopic {
    pub(super) fn new() -> Self {
        Self { records: NumberedRecords::new(NAME, RECORD_BYTES) }
    }

    pub(super) async fn create(client: &Client) -> Result<(), String> {
        let limit = LOWEST_LIMIT.to_string();
        create(client, NAME, &[("retention.ms", "-1"), ("retention.bytes", &limit)]).await
    }

    /// Writes a batch or changes the limit.
    pub(super) async fn write_or_alter(&mut self, client: &Client, random: &mut StdRng) -> bool {
        if !random.random_ratio(1, 5) {
            return self.records.append(client, BATCH_RECORDS).await;
        }
        let limit = LIMITS[random.random_range(0..LIMITS.len())].to_string();
        let changes = [ConfigChange::set("retention.bytes", limit)];
        let topic = ConfigResource::Topic(NAME.to_owned());
        client.admin().alter_config(&topic, &changes, false).await.is_ok()
    }

    /// Records that are missing although the limit has room for them.
    pub(super) async fn check(&mut self, client: &Client) -> Result<Vec<String>, String> {
        let found = read_all(client, NAME).await?;
        // The limit counts bytes on the disk. Headers use less than a tenth of them, and records whose outcome is unknown
        // take the place of acknowledged ones.
        let acknowledged: Vec<i64> = self.records.offsets().collect();
        let others =
            found.iter().filter(|record| acknowledged.binary_search(&record.offset).is_err());
        let kept = (LOWEST_LIMIT * 9 / 10 / RECORD_BYTES).saturating_sub(others.count());
        let newest = acknowledged.iter().rev().nth(kept).copied().unwrap_or(-1);
        let missing = self.records.missing_from(&found);
        let violations = missing.into_iter().find(|offset| *offset > newest);
        if let Some(first) = found.first() {
            self.records.forget_below(first.offset);
        }
        Ok(violations
            .map(|offset| {
                format!("{NAME}: offset {offset} is missing, one of the newest {kept} records")
            })
            .into_iter()
            .collect())
    }
}
