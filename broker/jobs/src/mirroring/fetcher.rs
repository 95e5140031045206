//! The exchanges with one broker of a source. Each has the checks that are due, a fetch, and its appends.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use varve_mirror::{
    Edge, Failure, FetchLimits, Link, Located, PartitionMirror, Phase, Position, Source, Step,
};
use varve_partition::reader::PartitionReader;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::AlterMirrorsRequest;
use varve_protocol::messages::fetch::PartitionData;
use varve_protocol::mirror::MirrorReport;
use varve_protocol::records::RecordBatch;
use varve_protocol::vocabulary::{MonotonicMs, Offset};
use varve_replication::Mirrored;
use varve_runtime::clock;

use super::leader_partition::{LeaderPartition, edit};
use super::scope::Following;
use crate::tiering::commit_start;

/// The longest wait of a fetch, and so of a partition that joins its group.
const WAIT_MS_MAX: i64 = 500;
/// The shortest wait for the commit of an earlier response.
const WAIT_MS_MIN: i64 = 2;
/// The same as [`WAIT_MS_MAX`], for the group without a leader.
const LOOKUP_WAIT_MS_MAX: i64 = 20;
/// How often the source is asked for new partitions.
const METADATA_INTERVAL_MS: i64 = 5_000;
/// The other partitions of the group wait this long for the controller.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
const PARTITION_BYTES_MAX: usize = 4 << 20;
/// With a rate limit, a partition fetches this fraction of a second's bytes at once.
const PACED_FETCH_DIVISOR: u64 = 8;

/// A group of partitions, and its connection.
pub(super) struct SourceFetcher {
    following: Arc<Following>,
    /// The broker of the source. `None` for the group that looks for leaders.
    leader: Option<i32>,
    /// With the generation of its settings. Invariant: each check of `partitions` was made on it.
    link: Option<(Link, u64)>,
    /// In the order in which they get the room in a response.
    partitions: Vec<LeaderPartition>,
    located_at: MonotonicMs,
}

impl SourceFetcher {
    pub(super) fn new(following: Arc<Following>, leader: Option<i32>) -> Self {
        Self { following, leader, link: None, partitions: Vec::new(), located_at: MonotonicMs(0) }
    }

    pub(super) fn leader(&self) -> Option<i32> {
        self.leader
    }

    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    pub(super) fn add(&mut self, partitions: Vec<LeaderPartition>) {
        self.partitions.extend(partitions);
    }

    /// Drops the partitions that no longer follow, and returns those of other groups.
    pub(super) fn take_leaving(&mut self) -> Vec<LeaderPartition> {
        self.partitions.retain_mut(LeaderPartition::refresh);
        let leader = self.leader;
        self.partitions.extract_if(.., |led| source_broker(led) != leader).collect()
    }

    /// The groups of a source share the memory for fetches.
    pub(super) async fn run(mut self, group_count: usize) -> Self {
        let result = match self.leader {
            Some(leader) => self.follow(leader, group_count).await,
            None => self.look_up().await,
        };
        if let Err(failure) = result {
            if failure == Failure::OtherCluster {
                self.following.disconnect().await;
            }
            self.link = None;
            self.partitions.iter_mut().for_each(|led| led.on_failure(&failure));
        }
        self
    }

    async fn look_up(&mut self) -> Result<(), Failure> {
        let now = clock::monotonic();
        let due = self.indexes(|led| led.retry_at <= now);
        if due.is_empty() {
            tokio::time::sleep(millis(LOOKUP_WAIT_MS_MAX)).await;
            return Ok(());
        }
        let (source, _) = self.following.source().await?;
        let located = source.locate(&self.topics(&due)).await?;
        self.on_metadata(due, &located).await;
        Ok(())
    }

    async fn follow(&mut self, leader: i32, group_count: usize) -> Result<(), Failure> {
        let (source, generation) = self.following.source().await?;
        let link = self.take_link(&source, leader, generation).await?;
        self.check(&link).await?;
        let fetched = self.fetch(&link, group_count).await;
        for led in &mut self.partitions {
            self.following.trim(led).await;
        }
        fetched?;
        self.link = Some((link, generation));
        Ok(())
    }

    async fn take_link(
        &mut self,
        source: &Source,
        leader: i32,
        generation: u64,
    ) -> Result<Link, Failure> {
        match self.link.take() {
            Some((link, known)) if known == generation => Ok(link),
            Some(_) => Err(Failure::Request("the file of the source has changed".to_owned())),
            None => source.link(leader).await,
        }
    }

    async fn check(&mut self, link: &Link) -> Result<(), Failure> {
        let now = clock::monotonic();
        let is_all_due = now - self.located_at >= METADATA_INTERVAL_MS;
        if is_all_due {
            self.located_at = now;
        }
        let is_checking =
            |led: &LeaderPartition| matches!(led.mirror().phase(), Phase::Checking(_));
        let due = self.indexes(|led| is_all_due || is_checking(led));
        if due.is_empty() {
            return Ok(());
        }
        let located = link.locate(&self.topics(&due)).await?;
        self.on_metadata(due, &located).await;

        let due = self.indexes(is_checking);
        if due.is_empty() {
            return Ok(());
        }
        let epochs: Vec<_> = (due.iter())
            .map(|index| {
                self.partitions[*index].input(|_, local| PartitionMirror::epoch_to_check(local))
            })
            .collect();
        let positions: Vec<_> =
            due.iter().map(|index| position(&self.partitions[*index], Offset(0))).collect();
        let wanted: Vec<_> = positions
            .iter()
            .zip(&epochs)
            .filter_map(|(at, epoch)| Some((*at, (*epoch)?)))
            .collect();
        let ends = if wanted.is_empty() { Vec::new() } else { link.epoch_ends(&wanted).await? };
        let mut ends = ends.into_iter();
        let starts = link.offsets(&positions, Edge::Start).await?;
        let found = starts.into_iter().zip(epochs).map(|(start, epoch)| {
            let epoch_end = epoch.and_then(|_| ends.next()).transpose()?;
            Ok((epoch_end, start?))
        });
        let inputs = due.into_iter().zip(found).collect();
        self.perform(inputs, |led, found: &Result<_, Failure>| match found {
            Ok((end, start)) => led.input(|mirror, local| mirror.on_positions(local, *end, *start)),
            Err(failure) => Step::Retry(failure.clone()),
        })
        .await;
        Ok(())
    }

    async fn on_metadata(&mut self, due: Vec<usize>, located: &Located) {
        let now = clock::monotonic();
        let inputs = due.into_iter().map(|index| (index, ())).collect();
        self.perform(inputs, |led, ()| {
            led.input(|mirror, local| mirror.on_metadata(local, located, now))
        })
        .await;
    }

    async fn fetch(&mut self, link: &Link, group_count: usize) -> Result<(), Failure> {
        let mirroring = Arc::clone(&self.following.mirroring);
        // The remaining space is for the producers of other topics.
        if mirroring.vitals.is_space_low() {
            return Err(Failure::Request("the disk of this broker is low on space".to_owned()));
        }
        let (due, mut limits) = self.plan_fetch();
        if due.is_empty() {
            // If all partitions leave the group, they must not wait.
            if self.partitions.iter().any(|led| source_broker(led) == self.leader) {
                tokio::time::sleep(limits.wait).await;
            }
            return Ok(());
        }
        // A response and its converted copy are in memory together.
        limits.bytes_max = mirroring.bytes_max() / 2 / group_count;
        let positions: Vec<_> =
            due.iter().map(|(index, offset)| position(&self.partitions[*index], *offset)).collect();
        let asked_at = clock::now();
        let responses = link.fetch(&positions, limits).await.map_err(|failure| match failure {
            // The connection also closes if the response is too large.
            Failure::Request(error) => Failure::Request(format!(
                "{error}; a batch of the source must fit into limits.request_bytes_max"
            )),
            failure => failure,
        })?;

        let mut inputs = Vec::with_capacity(due.len());
        let mut served = BTreeSet::new();
        let mut first_served = usize::MAX;
        for ((index, _), data) in due.into_iter().zip(responses) {
            let led = &mut self.partitions[index];
            match data {
                Ok(data) => {
                    if !data.records.is_empty() {
                        served.insert(led.handle.partition());
                        first_served = first_served.min(index);
                    }
                    let last = self.following.on_response(led, &data).await;
                    inputs.push((index, (data, last)));
                }
                Err(failure) => led.on_failure(&failure),
            }
        }
        let decompress = mirroring.sources.decompress_limits();
        let performed = self
            .perform(inputs, |led, (data, last)| {
                led.input(|mirror, local| {
                    mirror.on_fetched(local, data, last.as_ref(), &decompress)
                })
            })
            .await;
        let mut has_progress = false;
        for (index, has_appended) in performed {
            self.partitions[index].on_response(has_appended, index <= first_served);
            has_progress |= has_appended;
        }
        self.partitions.sort_by_key(|led| served.contains(&led.handle.partition()));
        if !has_progress {
            // A source that responds at once must not keep this thread busy.
            tokio::time::sleep_until((asked_at + millis(WAIT_MS_MIN)).into()).await;
        }
        Ok(())
    }

    /// The partitions that may fetch now, with their offsets. The fetch ends when another one may be ready.
    fn plan_fetch(&mut self) -> (Vec<(usize, Offset)>, FetchLimits) {
        let now = clock::monotonic();
        let mut wait_ms = WAIT_MS_MAX;
        let mut partition_bytes_max = PARTITION_BYTES_MAX;
        let mut due = Vec::new();
        let topics = self.following.topics.lock();
        for (index, led) in self.partitions.iter_mut().enumerate() {
            let offset = led.input(|mirror, local| mirror.fetch_offset(local));
            let Some(offset) = offset.filter(|_| source_broker(led) == self.leader) else {
                wait_ms = WAIT_MS_MIN;
                continue;
            };
            let topic = topics.get(&led.handle.partition().topic_id).copied().unwrap_or_default();
            if led.handle.high_watermark() < led.awaited_end {
                wait_ms = wait_ms.min(now - led.appended_at);
            } else if topic.wait_ms(now) > 0 {
                wait_ms = wait_ms.min(topic.wait_ms(now));
            } else {
                if topic.bytes_per_second > 0 {
                    let bytes = usize::try_from(topic.bytes_per_second / PACED_FETCH_DIVISOR);
                    partition_bytes_max =
                        partition_bytes_max.min(bytes.unwrap_or(usize::MAX).max(1));
                }
                due.push((index, offset));
            }
        }
        let wait = millis(wait_ms.max(WAIT_MS_MIN));
        (due, FetchLimits { wait, bytes_max: 0, partition_bytes_max, is_read_committed: false })
    }

    /// Gives partitions their inputs, and performs the steps. Returns the partitions that have not
    /// failed, and whether each has appended batches.
    async fn perform<I>(
        &mut self,
        inputs: Vec<(usize, I)>,
        step: impl Fn(&mut LeaderPartition, &I) -> Step,
    ) -> Vec<(usize, bool)> {
        let mut steps: Vec<_> =
            inputs.iter().map(|(index, input)| step(&mut self.partitions[*index], input)).collect();
        let mut edits = Vec::new();
        for ((index, _), step) in inputs.iter().zip(&steps) {
            let led = &self.partitions[*index];
            let reports = match step {
                Step::Commit(reports) => reports.clone(),
                Step::Halt(reason, cause) => {
                    let cause =
                        cause.as_ref().map_or_else(|| reason.to_string(), Failure::to_string);
                    led.warn("halting a mirror; `varve mirror status` names the remedy", &cause);
                    vec![MirrorReport::Halt { reason: *reason }]
                }
                Step::Continue | Step::Append(_) | Step::Retry(_) => Vec::new(),
            };
            edits.extend(reports.into_iter().map(|report| edit(&led.handle, led.epoch, report)));
        }
        let mut rejection = None;
        if !edits.is_empty() {
            let request = AlterMirrorsRequest { edits, ..Default::default() };
            rejection = match self
                .following
                .mirroring
                .controller
                .edit_mirrors(request, COMMIT_TIMEOUT)
                .await
            {
                Ok(rejections) => rejections.into_iter().flatten().next(),
                Err(code) => Some(code.to_string()),
            };
            for ((index, input), known) in inputs.iter().zip(&mut steps) {
                let led = &mut self.partitions[*index];
                if matches!(known, Step::Commit(_)) && led.refresh() {
                    *known = step(led, input);
                }
            }
        }
        let appends = inputs.iter().zip(&steps).map(|((index, _), step)| {
            let led = &self.partitions[*index];
            let offset = led.handle.log_end();
            async move {
                let Step::Append(batches) = step else { return Ok(None) };
                let mirrored =
                    Mirrored { epoch: led.epoch, offset, batches: Bytes::clone(batches) };
                led.handle.append_mirrored(mirrored).await.map(|()| Some(offset))
            }
        });
        let appended = join_all(appends).await;
        let mut performed = Vec::with_capacity(inputs.len());
        for (((index, _), step), appended) in inputs.into_iter().zip(steps).zip(appended) {
            let led = &mut self.partitions[index];
            match (step, appended) {
                (_, Err(error)) => {
                    led.on_failure(&format_args!("failed to append records: {error}"))
                }
                (Step::Retry(failure), _) => led.on_failure(&failure),
                (Step::Halt(reason, _), _) => led.on_failure(&reason),
                (Step::Commit(_), _) => {
                    let cause = rejection.as_deref().unwrap_or("it is not applied yet");
                    led.on_failure(&format_args!("failed to change the metadata: {cause}"));
                }
                (Step::Continue | Step::Append(_), Ok(former_end)) => {
                    if let Some(former_end) = former_end {
                        led.awaited_end = former_end;
                        led.appended_at = clock::monotonic();
                    }
                    performed.push((index, former_end.is_some()));
                }
            }
        }
        performed
    }

    /// The partitions that still belong to this group, and meet a condition.
    fn indexes(&self, is_wanted: impl Fn(&LeaderPartition) -> bool) -> Vec<usize> {
        let partitions = self.partitions.iter().enumerate();
        let wanted =
            partitions.filter(|(_, led)| source_broker(led) == self.leader && is_wanted(led));
        wanted.map(|(index, _)| index).collect()
    }

    fn topics(&self, indexes: &[usize]) -> Vec<&str> {
        let names = indexes.iter().map(|index| &*self.partitions[*index].source.topic);
        BTreeSet::from_iter(names).into_iter().collect()
    }
}

impl Following {
    /// Accounts for a response. Returns the last batch of the mirror, if the response must be compared with it.
    async fn on_response(
        &self,
        led: &mut LeaderPartition,
        data: &PartitionData,
    ) -> Option<RecordBatch> {
        if data.error_code != ErrorCode::None.code() {
            return None;
        }
        led.on_source_range(Offset(data.log_start_offset), Offset(data.high_watermark));
        let name = led.handle.partition();
        if let Some(topic) =
            self.topics.lock().get_mut(&name.topic_id).filter(|topic| topic.bytes_per_second > 0)
        {
            let rate = topic.bytes_per_second as f64;
            topic.fetched.take(data.records.len() as f64, rate, clock::monotonic());
        }
        if data.records.is_empty() || !matches!(led.mirror().phase(), Phase::Comparing(_)) {
            return None;
        }
        let reader = PartitionReader::new(&led.handle, &*self.mirroring.remote);
        let read = reader.read_batch(Offset(led.handle.log_end().0 - 1)).await.ok()?;
        let mut last = None;
        read.visit(name, |bytes| RecordBatch::parse(&bytes).map(|batch| last = Some(batch)))
            .ok()?;
        last
    }

    /// After a failure, the next exchange repeats the trim.
    async fn trim(&self, led: &mut LeaderPartition) {
        let now = clock::monotonic();
        let Some(start) = led.input(|mirror, local| mirror.trim_offset(local, now)) else {
            return led.on_trimmed(Ok(()));
        };
        let committed = tokio::time::timeout(
            COMMIT_TIMEOUT,
            commit_start(&self.mirroring.metadata, &self.mirroring.controller, &led.handle, start),
        );
        let committed = committed.await.unwrap_or(Err(ErrorCode::RequestTimedOut));
        if committed.is_ok() {
            drop(led.handle.start_deletion(Some(start), Duration::ZERO).await);
        }
        led.on_trimmed(committed);
    }
}

fn source_broker(led: &LeaderPartition) -> Option<i32> {
    led.mirror().phase().leader().map(|leader| leader.broker)
}

fn position(led: &LeaderPartition, offset: Offset) -> Position<'_> {
    let leader = led.mirror().phase().leader().expect("the partitions of a link have a leader");
    Position {
        topic: &led.source.topic,
        partition: led.handle.partition().partition,
        leader,
        offset,
    }
}

fn millis(count: i64) -> Duration {
    Duration::from_millis(count.unsigned_abs())
}
