//! An application that reads a tiered topic, writes its results to a topic that is only backed up, and then
//! commits its offset. The invariants:
//!
//! - No group skips input after a restore: the backup has the result of all input below the restored offset.
//! - A restored topic has the acknowledged records up to the end in its backup, at their offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::sleep;
use varve_client::backups::BackupDescription;
use varve_client::{BackupSource, Client, CommittedOffset, ProducerRecord, TopicPartition};
use varve_test::invariants::CheckResult;
use varve_test::simulation::Random;

use super::records::read_input;
use super::restore::{read_to_new_record, resumed_offset, within};
use super::table::Rows;
use super::topics::{KEPT, RESULTS};
use crate::world::link::{Link, Run, SECOND};

const GROUP: &str = "pipeline";
const RESTORED: &str = "restored-results";

/// Held for one change.
#[derive(Clone, Default)]
pub(super) struct Pipeline(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_running: bool,
    /// The offset of each acknowledged result, and that of its input.
    results: BTreeMap<i64, i64>,
}

impl Pipeline {
    pub(super) fn start(run: &Run, random: &mut Random) -> Self {
        let pipeline = Self::default();
        pipeline.0.lock().is_running = true;
        run.spawn(pipeline.clone().process(Link::new(run, random)));
        pipeline
    }

    pub(super) fn is_running(&self) -> bool {
        self.0.lock().is_running
    }

    async fn process(self, mut link: Link) {
        let producer = link.run.producer(None).await;
        let admin = link.run.client().await.admin();
        let mut position = 0;
        while !link.run.is_healed() {
            link.pause(200).await;
            let (inputs, end) = read_input(&mut link, position).await;
            let mut is_written = true;
            for input in inputs {
                match producer.send(ProducerRecord::new(RESULTS, result_of(input))).await {
                    Ok(written) => drop(self.0.lock().results.insert(written.offset, input)),
                    Err(_) => is_written = false,
                }
            }
            if is_written {
                position = end;
                let commit = [(TopicPartition::new(KEPT, 0), CommittedOffset::new(position))];
                drop(admin.alter_group_offsets(GROUP, &commit).await);
            }
        }
        self.0.lock().is_running = false;
    }

    /// `client` belongs to the cluster that has restored `backup`.
    pub(super) async fn check_restored_cluster(
        &self,
        run: &Run,
        client: &Client,
        backup: &BackupDescription,
    ) -> CheckResult {
        let Some(end) = end_in(backup) else { return Ok(()) };
        let admin = client.admin();
        let resumed =
            within("a restored group is loaded", resumed_offset(&admin, GROUP, 0)).await?;
        let reading = read_to_new_record(client, RESULTS, 0);
        let rows = within("a restored partition is readable", reading).await?;
        self.compare(run, end, &rows);
        let restored: BTreeSet<_> = rows.values().filter_map(|(_, value)| value.clone()).collect();
        let state = self.0.lock();
        let mut processed = state.results.values().filter(|input| Some(**input) < resumed);
        let skipped = processed.find(|input| !restored.contains(&result_of(**input)));
        run.check(skipped.is_none(), "no group skips input after a restore", || {
            format!("the group resumes at {resumed:?}, but the result of {skipped:?} is lost")
        });
        Ok(())
    }

    /// Restores the results under another name, while the controller collects garbage.
    pub(super) async fn check_restored_topic(&self, run: &Run, random: &mut Random) -> CheckResult {
        if !random.one_in(2) {
            return Ok(());
        }
        let client = run.client().await;
        let admin = client.admin();
        // The application has ended, and uploads have caught up. So each attempt gets the same records.
        let end = within("a topic is restored", async {
            while admin.back_up(10 * SECOND).await.is_err() {
                sleep(SECOND).await;
            }
            let mut end = None;
            while run.cluster.newest_image().is_none_or(|image| image.topic(RESTORED).is_none()) {
                let source = BackupSource::default();
                if let Ok(backup) = admin.plan_topic_restore(&source, RESULTS, RESTORED).await {
                    end = end_in(&backup);
                    drop(admin.restore_topic(&backup, RESULTS, RESTORED).await);
                }
                sleep(SECOND / 4).await;
            }
            end
        })
        .await?;
        let reading = read_to_new_record(&client, RESTORED, 0);
        let rows = within("a restored partition is readable", reading).await?;
        let last = self.0.lock().results.last_key_value().map(|(offset, _)| *offset);
        run.check(last < end, "a backup has all acknowledged records", || {
            format!("{last:?}, {end:?}")
        });
        self.compare(run, end.unwrap_or(0), &rows);
        Ok(())
    }

    fn compare(&self, run: &Run, end: i64, rows: &Rows) {
        let state = self.0.lock();
        let lost = state.results.range(..end).find(|(offset, input)| {
            rows.get(offset).and_then(|(_, value)| value.as_ref()) != Some(&result_of(**input))
        });
        run.check(lost.is_none(), "a restored topic has the records of its backup", || {
            format!("{lost:?} is missing below {end}")
        });
    }
}

fn result_of(input: i64) -> Bytes {
    format!("result of {input:<60}").into()
}

fn end_in(backup: &BackupDescription) -> Option<i64> {
    let topic = backup.topics.iter().find(|topic| topic.name == RESULTS)?;
    Some(topic.partitions[0].end.0)
}
