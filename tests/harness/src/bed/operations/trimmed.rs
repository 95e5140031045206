//! A topic from which only DeleteRecords removes records. Deleted records do not reappear, and no
//! others disappear.

use rand::RngExt;
use rand::rngs::StdRng;
use varve_client::{Client, TopicPartition};

use super::partition::{NumberedRecords, bounds, create, read_all};

const NAME: &str = "trimmed";
const BATCH_RECORDS: u64 = 50;
const RECORD_BYTES: usize = 500;

/// What was written, and up to where it was deleted.
#[derive(Debug)]
pub(super) struct TrimmedTopic {
    records: NumberedRecords,
    /// The log starts here, or later.
    deleted: i64,
    /// The highest offset that any request named: the log starts here, or earlier.
    requested: i64,
}

impl TrimmedTopic {
    pub(super) fn new() -> Self {
        Self { records: NumberedRecords::new(NAME, RECORD_BYTES), deleted: 0, requested: 0 }
    }

    pub(super) async fn create(client: &Client) -> Result<(), String> {
        create(client, NAME, &[("retention.ms", "-1")]).await
    }

    /// Writes a batch or deletes some of the oldest records.
    pub(super) async fn write_or_delete(&mut self, client: &Client, random: &mut StdRng) -> bool {
        if random.random_ratio(1, 3) {
            self.delete(client, random).await
        } else {
            self.records.append(client, BATCH_RECORDS).await
        }
    }

    async fn delete(&mut self, client: &Client, random: &mut StdRng) -> bool {
        let Some(last) = self.records.offsets().next_back() else { return false };
        let before = random.random_range(self.requested.min(last)..=last);
        self.requested = self.requested.max(before);
        let asked = [(TopicPartition::new(NAME, 0), before)];
        let deleted = client.admin().delete_records(&asked).await.ok();
        let start = deleted.and_then(|results| results.into_iter().next()?.1.ok());
        if let Some(start) = start {
            self.deleted = self.deleted.max(start);
        }
        start.is_some()
    }

    /// Records that exist again, and records that are missing.
    pub(super) async fn check(&mut self, client: &Client) -> Result<Vec<String>, String> {
        let (start, _) = bounds(client, NAME).await?;
        let (deleted, requested) = (self.deleted, self.requested);
        if start < deleted || start > requested {
            return Ok(vec![format!(
                "{NAME}: the log starts at {start}, but records were deleted up to {deleted}, and no request named more than {requested}"
            )]);
        }
        self.records.forget_below(start);
        let missing = self.records.missing_from(&read_all(client, NAME).await?);
        Ok(match missing.first() {
            Some(first) => {
                vec![format!("{NAME}: {} records are missing, the first at {first}", missing.len())]
            }
            None => Vec::new(),
        })
    }
}
