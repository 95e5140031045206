//! The rounds in which the controller's broker copies what a source has beside its records.
//!
//! Offsets have their own rounds, because those can wait for a long time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use varve_mirror::Failure;
use varve_protocol::codec::Text;
use varve_protocol::messages::ManageMirrorsRequest;
use varve_protocol::messages::describe_mirrors::{MirrorFailure, SyncProgress};
use varve_protocol::messages::manage_mirrors::MirrorFinding;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::clock;

use super::acls::copy_acls;
use super::follow::Following;
use super::note_result;
use super::offsets::{OffsetRound, Scope};
use super::settings::{SettingsRound, copy_settings};
use super::starts::{apply_rules, finding};
use super::strays::Watch;
use crate::broker::Broker;

const ROUND_INTERVAL: Duration = Duration::from_secs(5);
const ROLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Each confirmation writes a record for each compacted partition that has grown.
const ROUNDS_PER_CONFIRMATION: u32 = 4;
/// The groups that a status or a response names.
const LISTED_GROUPS_MAX: usize = 20;
const COPY_OFFSETS: &str = "copy the offsets of groups";
const COPY_SETTINGS: &str = "copy the settings";
const COPY_ACLS: &str = "copy the ACLs";

#[derive(Debug)]
pub(super) struct SyncStatus {
    /// When the last complete round of offsets began. `None` if no mirror follows.
    offsets_read_at: Option<MonotonicMs>,
    /// For each activity: the time of its first failed attempt, and the last cause.
    failures: BTreeMap<&'static str, Option<(MonotonicMs, Text)>>,
    conflicts: Vec<String>,
}

impl SyncStatus {
    pub(super) fn progress(&self, now: MonotonicMs) -> SyncProgress {
        let failure = |(since, text): &(MonotonicMs, Text)| MirrorFailure {
            age_ms: now - *since,
            text: text.clone(),
        };
        SyncProgress {
            offsets_age_ms: self.offsets_read_at.map_or(0, |at| now - at),
            failures: self.failures.values().flatten().map(failure).collect(),
            conflicts: self.conflicts.clone(),
        }
    }
}

/// Invariant: the broker has a status for the source exactly while this value exists.
struct Rounds<'a> {
    following: &'a Following,
}

/// Runs until it is dropped.
pub(super) async fn run_while_controller(following: &Following) {
    let until = async |is_controller| {
        while following.broker.metadata.is_controller() != is_controller {
            tokio::time::sleep(ROLE_CHECK_INTERVAL).await;
        }
    };
    loop {
        until(true).await;
        let rounds = Rounds::new(following);
        tokio::select! {
            biased;
            () = until(false) => {}
            () = rounds.copy_offsets() => {}
            () = rounds.copy_metadata() => {}
        }
    }
}

impl<'a> Rounds<'a> {
    fn new(following: &'a Following) -> Self {
        let offsets_read_at = Some(clock::monotonic());
        let status =
            SyncStatus { offsets_read_at, failures: BTreeMap::new(), conflicts: Vec::new() };
        following.broker.mirrors.syncs.lock().insert(following.name.clone(), status);
        Self { following }
    }

    async fn copy_offsets(&self) {
        let Following { broker, name, .. } = self.following;
        // The first round comes soon, because `varve mirror start` waits for it.
        tokio::time::sleep(2 * ROLE_CHECK_INTERVAL).await;
        loop {
            let began_at = clock::monotonic();
            let is_needed = self.has_following_mirror();
            self.with_status(|status| {
                status.offsets_read_at =
                    is_needed.then(|| status.offsets_read_at.unwrap_or(began_at));
            });
            let on_wait = |cause| self.note(COPY_OFFSETS, &Err(cause));
            let round = async {
                let (source, _) = self.following.source().await?;
                let round = OffsetRound {
                    broker,
                    source: &source,
                    name,
                    scope: Scope::All,
                    on_wait: &on_wait,
                };
                round.run().await
            };
            let result = round.await.and_then(|mut outcome| {
                outcome.conflicts.truncate(LISTED_GROUPS_MAX);
                self.with_status(|status| status.conflicts = outcome.conflicts);
                outcome.failures.into_iter().next().map_or(Ok(()), Err)
            });
            if result.is_ok() {
                self.with_status(|status| status.offsets_read_at = is_needed.then_some(began_at));
            }
            // After the last promotion, the source may be gone.
            self.note(COPY_OFFSETS, &if is_needed { result } else { Ok(()) });
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    }

    async fn copy_metadata(&self) {
        let Following { broker, name, .. } = self.following;
        let mut watch = Watch::default();
        let mut number = 0_u32;
        loop {
            let connected = self.following.source().await.map(|(source, _)| source);
            let source = connected.as_ref().map_err(Failure::clone);
            let is_needed = self.has_following_mirror();
            let round = match number % ROUNDS_PER_CONFIRMATION {
                0 => SettingsRound::Confirming,
                _ => SettingsRound::All,
            };
            let settings = async { copy_settings(broker, source.clone()?, name, round).await };
            self.note(COPY_SETTINGS, &if is_needed { settings.await } else { Ok(()) });
            self.note(COPY_ACLS, &copy_acls(broker, source.clone(), name).await);
            self.note("mirror new topics", &apply_rules(broker, source.clone(), name).await);
            self.note(
                "look for records after the cut",
                &watch.run(broker, source.clone(), name).await,
            );
            number = number.wrapping_add(1);
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    }

    fn has_following_mirror(&self) -> bool {
        let image = self.following.broker.metadata.image();
        image.mirrors_of(&self.following.name).any(|(topic, _)| topic.is_mirror())
    }

    fn note(&self, activity: &'static str, result: &Result<(), Failure>) {
        self.with_status(|status| {
            note_result(status.failures.entry(activity).or_default(), activity, result)
        });
    }

    /// The task of a removed source can end after that of its successor has begun.
    fn with_status(&self, change: impl FnOnce(&mut SyncStatus)) {
        self.following.broker.mirrors.syncs.lock().get_mut(&self.following.name).map(change);
    }
}

impl Drop for Rounds<'_> {
    fn drop(&mut self) {
        self.following.broker.mirrors.syncs.lock().remove(&self.following.name);
    }
}

/// [`MirrorAction::Sync`](varve_protocol::messages::manage_mirrors::MirrorAction::Sync), on the controller.
/// `on_wait` gets what the round waits for.
pub(crate) async fn sync_now(
    broker: &Broker,
    request: &ManageMirrorsRequest,
    on_wait: &(dyn Fn(Failure) + Sync),
) -> Vec<MirrorFinding> {
    let image = broker.metadata.image();
    let source_of = |topic: &String| Some(&*image.topic(topic)?.source.as_ref()?.name);
    if let Some(topic) = request.topics.iter().find(|topic| source_of(topic).is_none()) {
        return vec![finding(topic, true, &varve_controller::MirrorError::NotAMirror)];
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
        let source =
            async { broker.mirrors.sources.read(name).await?.settings.connect().await }.await;
        let source = match source {
            Ok(source) => source,
            Err(failure) => {
                errors.push(failed(COPY_OFFSETS, failure));
                continue;
            }
        };
        if !request.topics.is_empty() {
            let topics = request.topics.iter().map(String::as_str).collect();
            let settings = copy_settings(broker, &source, name, SettingsRound::Only(&topics)).await;
            errors.extend(settings.err().map(|failure| failed(COPY_SETTINGS, failure)));
            errors.extend(
                copy_acls(broker, Ok(&source), name)
                    .await
                    .err()
                    .map(|failure| failed(COPY_ACLS, failure)),
            );
        }
        match (OffsetRound { broker, source: &source, name, scope, on_wait }).run().await {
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
