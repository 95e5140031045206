//! The jobs with which the controller copies what a source has beside its records.
//!
//! Offsets have their own job, because a round of it can wait for a long time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use varve_controller::MirrorError;
use varve_mirror::Failure;
use varve_protocol::backoff::Backoff;
use varve_protocol::messages::ManageMirrorsRequest;
use varve_protocol::messages::manage_mirrors::MirrorFinding;
use varve_runtime::clock;

use super::acls::copy_acls;
use super::offsets::{OffsetRound, Scope};
use super::scope::{Following, Mirroring, SyncStatus, note_result};
use super::settings::{SettingsRound, copy_settings};
use super::starts::{apply_rules, finding};
use super::strays::Watch;
use crate::failures;
use crate::runner::{Controller, Job, Progress};

const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// `varve mirror start` waits for the first round of offsets.
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(1);
/// Each confirmation writes a record for each compacted partition that has grown.
const ROUNDS_PER_CONFIRMATION: u32 = 4;
/// The groups that a status or a response names.
const LISTED_GROUPS_MAX: usize = 20;
const COPY_OFFSETS: &str = "copy the offsets of groups";
const COPY_SETTINGS: &str = "copy the settings";
const COPY_ACLS: &str = "copy the ACLs";

/// The broker has a status for the source while this job exists.
pub(crate) struct CopyOffsets {
    following: Arc<Following>,
    pause: Duration,
}

pub(crate) struct CopyMetadata {
    following: Arc<Following>,
    watch: Watch,
    round_count: u32,
}

impl Job for CopyOffsets {
    type Scope = Following;
    type Place = Controller;
    const ACTIVITY: &'static str = "copy the offsets of groups from the source of a mirror";
    const INTERVAL: Duration = ROUND_INTERVAL;
    const BACKOFF: Backoff = Backoff::new(ROUND_INTERVAL, ROUND_INTERVAL);
    /// A round waits for mirrors that lag, which report their own failures, and for the open
    /// transactions of tenants.
    const STEP_TIME_MAX: Duration = Duration::from_hours(24 * 365);

    fn start(following: Arc<Following>, _: Controller) -> Self {
        let status =
            SyncStatus { offsets_read_at: Some(clock::monotonic()), ..SyncStatus::default() };
        following.mirroring.state.syncs.lock().insert(following.name.clone(), status);
        Self { following, pause: FIRST_ROUND_DELAY }
    }

    async fn step(&mut self) -> Result<Progress, failures::Failure> {
        let following = &*self.following;
        let Following { mirroring, name, .. } = following;
        let began_at = clock::monotonic();
        let is_needed = following.has_mirror();
        following.with_status(|status| {
            status.offsets_read_at = is_needed.then(|| status.offsets_read_at.unwrap_or(began_at));
        });
        let on_wait = |cause| following.note(COPY_OFFSETS, &Err(cause));
        let round = async {
            let (source, _) = following.source().await?;
            let scope = Scope::All;
            OffsetRound { mirroring, source: &source, name, scope, on_wait: &on_wait }.run().await
        };
        let outcome = round.await;
        let is_fault = outcome.as_ref().map_or(true, |outcome| outcome.has_fault);
        let result = outcome.and_then(|mut outcome| {
            outcome.conflicts.truncate(LISTED_GROUPS_MAX);
            following.with_status(|status| status.conflicts = outcome.conflicts);
            outcome.failures.into_iter().next().map_or(Ok(()), Err)
        });
        if result.is_ok() {
            following.with_status(|status| {
                status.offsets_read_at = is_needed.then_some(began_at);
                status.has_copied = is_needed;
            });
        }
        // After the last promotion, the source may be gone.
        let result = if is_needed { result } else { Ok(()) };
        following.note(COPY_OFFSETS, &result);
        // A tenant can make a single group fail, for example by using its name here.
        result.map_or_else(|_| following.judge(is_fault), |()| Ok(Progress::Idle))
    }

    async fn until_due(&mut self) {
        tokio::time::sleep(std::mem::replace(&mut self.pause, Self::INTERVAL)).await;
    }
}

impl Drop for CopyOffsets {
    fn drop(&mut self) {
        self.following.mirroring.state.syncs.lock().remove(&self.following.name);
    }
}

impl Job for CopyMetadata {
    type Scope = Following;
    type Place = Controller;
    const ACTIVITY: &'static str =
        "copy the settings, the ACLs or the new topics of a mirror's source";
    const INTERVAL: Duration = ROUND_INTERVAL;
    const BACKOFF: Backoff = Backoff::new(ROUND_INTERVAL, ROUND_INTERVAL);
    /// Each request may wait for a dead source.
    const STEP_TIME_MAX: Duration = Duration::from_mins(30);

    fn start(following: Arc<Following>, _: Controller) -> Self {
        Self { following, watch: Watch::default(), round_count: 0 }
    }

    async fn step(&mut self) -> Result<Progress, failures::Failure> {
        let following = &*self.following;
        let Following { mirroring, name, .. } = following;
        let round = match self.round_count % ROUNDS_PER_CONFIRMATION {
            0 => SettingsRound::Confirming,
            _ => SettingsRound::All,
        };
        self.round_count = self.round_count.wrapping_add(1);
        let connected = following.source().await.map(|(source, _)| source);
        let source = connected.as_ref().map_err(Failure::clone);
        let settings = async { copy_settings(mirroring, source.clone()?, name, round).await };
        let settings = if following.has_mirror() { settings.await } else { Ok(()) };
        following.note(COPY_SETTINGS, &settings);
        let acls = copy_acls(mirroring, source.clone(), name).await;
        following.note(COPY_ACLS, &acls);
        let rules = apply_rules(mirroring, source.clone(), name).await;
        let is_fault = settings.and(acls).is_err() || rules.is_err();
        let rules = rules.and_then(|left_out| left_out.map_or(Ok(()), Err));
        following.note("mirror new topics", &rules);
        // After a failover, the source is expected to be gone.
        let strays = self.watch.run(mirroring, source.clone(), name).await;
        following.note("look for records after the cut", &strays);
        if is_fault || rules.is_err() { following.judge(is_fault) } else { Ok(Progress::Idle) }
    }

    async fn until_due(&mut self) {
        if self.round_count > 0 {
            tokio::time::sleep(Self::INTERVAL).await;
        }
    }
}

impl Following {
    fn has_mirror(&self) -> bool {
        self.mirroring.metadata.image().mirrors_of(&self.name).any(|(topic, _)| topic.is_mirror())
    }

    /// The result of a step that has failed. Its error can name topics and groups, so only the status has it.
    fn judge(&self, is_fault: bool) -> Result<Progress, failures::Failure> {
        let image = self.mirroring.metadata.image();
        let mut states = image.mirrors_of(&self.name).flat_map(|(topic, _)| topic.mirror_states());
        let follows = states.any(|(_, state)| state.is_following());
        if !follows && !image.mirror_rules().any(|rule| rule.source == self.name) {
            return Ok(Progress::Paused);
        }
        let error = format!("`varve mirror status` shows why it fails for {}", self.name);
        // A rule can outlast a failover.
        Err(failures::Failure::of_cluster(error).warning_if(!is_fault || !follows))
    }

    fn note(&self, activity: &'static str, result: &Result<(), Failure>) {
        self.with_status(|status| {
            note_result(status.failures.entry(activity).or_default(), activity, result)
        });
    }

    /// The jobs of a removed source can end after those of its successor have begun.
    fn with_status(&self, change: impl FnOnce(&mut SyncStatus)) {
        self.mirroring.state.syncs.lock().get_mut(&self.name).map(change);
    }
}

/// [`MirrorAction::Sync`](varve_protocol::messages::manage_mirrors::MirrorAction::Sync), on the controller.
/// `on_wait` gets what the round waits for.
pub async fn sync_now(
    mirroring: &Mirroring,
    request: &ManageMirrorsRequest,
    on_wait: &(dyn Fn(Failure) + Sync),
) -> Vec<MirrorFinding> {
    let synced = mirroring.metadata.while_controller(sync(mirroring, request, on_wait)).await;
    synced.unwrap_or_else(|| vec![finding("", true, &MirrorError::FormerController)])
}

async fn sync(
    mirroring: &Mirroring,
    request: &ManageMirrorsRequest,
    on_wait: &(dyn Fn(Failure) + Sync),
) -> Vec<MirrorFinding> {
    let image = mirroring.metadata.image();
    let source_of = |topic: &String| Some(&*image.topic(topic)?.source.as_ref()?.name);
    if let Some(topic) = request.topics.iter().find(|topic| source_of(topic).is_none()) {
        return vec![finding(topic, true, &MirrorError::NotAMirror)];
    }
    let (names, scope): (BTreeSet<_>, _) = match request.topics.is_empty() {
        true => (image.mirror_sources(), Scope::Groups(&request.groups)),
        false => (
            request.topics.iter().filter_map(source_of).collect(),
            Scope::Promotion { topics: &request.topics, expected: &request.groups },
        ),
    };
    let mut errors = Vec::new();
    let mut uncopied: BTreeSet<_> =
        request.groups.iter().filter(|_| request.topics.is_empty()).collect();
    for name in names.into_iter().filter(|name| !OffsetRound::is_idle(&image, name)) {
        let failed = |activity, failure| format!("failed to {activity} from {name}: {failure}");
        on_wait(Failure::Request(format!("{name} does not respond")));
        let source = async { mirroring.sources.read(name).await?.settings.connect().await }.await;
        let source = match source {
            Ok(source) => source,
            Err(failure) => {
                errors.push(failed(COPY_OFFSETS, failure));
                continue;
            }
        };
        if !request.topics.is_empty() {
            let topics = request.topics.iter().map(String::as_str).collect();
            let settings =
                copy_settings(mirroring, &source, name, SettingsRound::Only(&topics)).await;
            errors.extend(settings.err().map(|failure| failed(COPY_SETTINGS, failure)));
            errors.extend(
                copy_acls(mirroring, Ok(&source), name)
                    .await
                    .err()
                    .map(|failure| failed(COPY_ACLS, failure)),
            );
        }
        match (OffsetRound { mirroring, source: &source, name, scope, on_wait }).run().await {
            Ok(outcome) => {
                uncopied.retain(|group| !outcome.found.contains(*group));
                errors.extend(
                    outcome.failures.into_iter().map(|failure| failed(COPY_OFFSETS, failure)),
                );
                if request.topics.is_empty() {
                    errors.extend(outcome.inexact);
                    errors.extend(outcome.conflicts.iter().map(|group| {
                        format!("group {group:?} has committed here, and is further at {name}; no copy replaces its own offsets, so delete those first")
                    }));
                }
            }
            Err(failure) => errors.push(failed(COPY_OFFSETS, failure)),
        }
    }
    if errors.is_empty() {
        errors.extend(uncopied.iter().map(|group| {
            format!("no source has offsets of group {group:?} that a mirror takes; check --groups, and allow the user of the brokers Describe on the group")
        }));
    }
    errors.iter().take(LISTED_GROUPS_MAX).map(|error| finding("", true, error)).collect()
}
