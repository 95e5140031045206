//! Describes the records of the metadata log for operators.

use std::collections::{BTreeMap, BTreeSet};

use varve_protocol::acl::Acl;
use varve_protocol::codec::{Float64, Text};
use varve_protocol::history::{
    Action, Actor, AdminOperation, DropReason, OffsetChanges, OffsetsCause, OperationId,
    OperationState, QuotaChange, SettingChange, SettingsTarget,
};
use varve_protocol::messages::describe_events::{AdminEvent, Subject, Transition};
use varve_protocol::mirror::{HaltReason, MirrorState};
use varve_protocol::vocabulary::{BrokerId, TimestampMs};

use crate::image::MetadataImage;
use crate::record::MirrorRuleRecord;
use crate::record::{
    BrokerChangeRecord, CauseRecord, ConfigTarget, MetadataRecord, PartitionChangeRecord,
    RemoteLogRecord, TrimRecord,
};
use crate::topic_image::PartitionImage;

/// The reason of a change that has no other one.
pub const CLIENT_REASON: &str = "requested by a client";
/// The settings, ACLs or quotas that the event of one operation names.
const ITEMS_MAX: usize = 10;
/// Further events of one kind in one entry are only counted.
const LISTED_MAX: usize = 100;
/// Longer configuration values are cut.
const VALUE_CHARACTERS_MAX: usize = 100;

/// One change of the metadata, or the count of many.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// By the controller's clock.
    pub time: TimestampMs,
    pub kind: EventKind,
    pub subject: Subject,
    pub transition: Transition,
    /// Such as "leader 1 -> 2".
    pub change: Text,
    pub reason: Text,
    /// Empty unless a client has requested the change.
    pub actor: Actor,
    /// The operation in the history that this event begins.
    pub operation: Option<OperationId>,
    /// A topic besides the subject that `change` names.
    pub other_topic: Option<String>,
}

impl Event {
    fn new(cause: &CauseRecord, kind: EventKind, subject: Subject, change: impl ToString) -> Self {
        Self {
            time: cause.time,
            kind,
            subject,
            transition: Transition::Other,
            change: Text::new(change),
            reason: Text::new(&cause.reason),
            actor: cause.actor.clone(),
            operation: None,
            other_topic: None,
        }
    }

    #[must_use]
    pub fn of_admin(cause: &CauseRecord, event: &AdminEvent) -> Self {
        let kind = EventKind::of(&event.subject);
        let other_topic = event.other_topic.clone();
        Self { other_topic, ..Self::new(cause, kind, event.subject.clone(), &event.change) }
    }

    /// The event with which an operation has begun.
    #[must_use]
    pub fn of_operation(operation: &AdminOperation) -> Self {
        let (kind, subject, change) = describe_action(&operation.action, ITEMS_MAX);
        Self {
            time: operation.time,
            kind,
            subject,
            transition: match operation.action {
                Action::DeleteTopic { .. } => Transition::TopicDeleted,
                Action::Trim { .. } => Transition::Trimmed,
                _ => Transition::Other,
            },
            change: Text::new(change),
            reason: Text::new(CLIENT_REASON),
            actor: operation.actor.clone(),
            operation: Some(operation.id),
            other_topic: None,
        }
    }

    /// Adds the names of the topics to the event of an operation on several mirrors.
    #[must_use]
    pub fn with_topics(self, names: &[&String], names_max: usize) -> Self {
        if self.subject != Subject::Cluster || names.is_empty() {
            return self;
        }
        let names = items(names, names_max, ToString::to_string);
        Self { change: Text::new(format_args!("{}: {names}", self.change)), ..self }
    }

    /// The same event with all settings, ACLs, quotas, offsets or mirrors of its operation.
    #[must_use]
    pub fn in_full(&self, image: &MetadataImage) -> Self {
        let operation = self.operation.and_then(|id| image.history().get(id));
        match operation.map(|operation| &operation.action) {
            None => self.clone(),
            Some(Action::ChangeMirrors { topics, .. }) => {
                self.clone().with_topics(&Vec::from_iter(topics), usize::MAX)
            }
            Some(action) => {
                Self { change: Text::new(describe_action(action, usize::MAX).2), ..self.clone() }
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    Backup,
    Broker,
    Config,
    Election,
    Group,
    Isr,
    Move,
    Security,
    Topic,
    Transaction,
}

impl EventKind {
    /// Of an [`AdminEvent`]. Those of the whole cluster concern its bucket.
    fn of(subject: &Subject) -> Self {
        match subject {
            Subject::Topic { .. } | Subject::Partition { .. } | Subject::Mirrors => Self::Topic,
            Subject::Group { .. } => Self::Group,
            Subject::TransactionalId { .. } => Self::Transaction,
            Subject::Acls | Subject::User { .. } => Self::Security,
            Subject::Broker { .. } => Self::Broker,
            Subject::Cluster | Subject::More { .. } | Subject::Other => Self::Backup,
        }
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Broker => "broker",
            Self::Config => "config",
            Self::Election => "election",
            Self::Group => "group",
            Self::Isr => "isr",
            Self::Move => "move",
            Self::Security => "security",
            Self::Topic => "topic",
            Self::Transaction => "transaction",
        }
    }
}

/// Collects the events of one log entry. An entry without a cause has none.
#[derive(Debug, Default)]
pub struct EntryEvents {
    cause: Option<CauseRecord>,
    /// Whether the entry has an operation. Its event replaces those of single settings, ACLs and quotas.
    has_operation: bool,
    /// The new operations.
    operations: Vec<Event>,
    /// The old and the new start of each trimmed partition, by topic.
    starts: BTreeMap<String, Vec<String>>,
    counts: BTreeMap<EventKind, usize>,
    listed: Vec<Event>,
    /// What a client has changed beyond [`LISTED_MAX`]. Partitions are by topic.
    unlisted: Vec<Event>,
    unlisted_partitions: BTreeMap<(EventKind, String), Vec<i32>>,
    /// The names of the topics whose purge has an event.
    purged: BTreeSet<String>,
    /// The topic of the last topic record. Its partitions are no events of their own.
    created: Option<varve_protocol::vocabulary::TopicId>,
}

impl EntryEvents {
    /// For an entry with these records.
    #[must_use]
    pub fn new(records: &[MetadataRecord]) -> Self {
        let is_operation = |record| matches!(record, &MetadataRecord::Operation(_));
        Self { has_operation: records.iter().any(is_operation), ..Self::default() }
    }

    /// Call it before the record is applied to `image`.
    pub fn on_record(&mut self, record: &MetadataRecord, image: &MetadataImage) {
        if let MetadataRecord::Cause(cause) = record {
            self.cause = Some(cause.clone());
        } else if self.cause.is_some() {
            self.note_start(record, image);
            self.describe(record, image);
        }
    }

    /// What a client has changed beyond the events of [`Self::finish`], for the audit log: the
    /// trimmed offsets, and the subjects that are not listed.
    #[must_use]
    pub fn audit_details(&self) -> Vec<Event> {
        let Some(cause) = &self.cause else { return Vec::new() };
        let of_topic = |kind, name: &String, change: String| {
            Event::new(cause, kind, Subject::Topic { name: name.clone() }, change)
        };
        let starts = self.starts.iter();
        let starts =
            starts.map(|(name, starts)| of_topic(EventKind::Topic, name, starts.join("; ")));
        let partitions = self.unlisted_partitions.iter().map(|((kind, name), indexes)| {
            let indexes: Vec<_> = indexes.iter().map(i32::to_string).collect();
            of_topic(*kind, name, format!("also changed partitions {}", indexes.join(",")))
        });
        starts.chain(self.unlisted.iter().cloned()).chain(partitions).collect()
    }

    /// `None` unless a client moves the start of a partition with this record, and not routinely.
    fn note_start(&mut self, record: &MetadataRecord, image: &MetadataImage) -> Option<()> {
        self.cause.as_ref().filter(|cause| !cause.actor.principal.is_empty())?;
        let (topic_id, index, old, new) = match record {
            MetadataRecord::Trim(TrimRecord { topic_id, partition, trim }) => {
                image.history().get(trim.operation).filter(|operation| !operation.is_routine)?;
                (*topic_id, *partition, trim.start, trim.end)
            }
            MetadataRecord::RemoteLog(RemoteLogRecord { topic_id, partition, log }) => {
                let known = image.topic_by_id(*topic_id)?.partition(*partition)?;
                let old = known.remote.log_start.max(known.hidden_end());
                (*topic_id, *partition, old, log.log_start)
            }
            _ => return None,
        };
        let topic = image.topic_by_id(topic_id).filter(|_| old < new)?;
        let starts = self.starts.entry(topic.name.to_string()).or_default();
        starts.push(format!("partition {} starts at {new} (was {old})", index.0));
        Some(())
    }

    /// The events in the order of the records, then the counts of those that are not listed.
    pub fn finish(self) -> impl Iterator<Item = Event> {
        let cause = self.cause.unwrap_or_default();
        let reason = Text::new(&cause.reason);
        let operations = self.operations.into_iter();
        let operations = operations.map(move |event| Event { reason: reason.clone(), ..event });
        let unlisted = self.counts.into_iter().filter(|(_, count)| *count > LISTED_MAX);
        let unlisted = unlisted.map(move |(kind, count)| {
            let subject = Subject::More { count: (count - LISTED_MAX) as u64 };
            Event::new(&cause, kind, subject, "not listed")
        });
        operations.chain(self.listed).chain(unlisted)
    }

    fn is_by_client(&self) -> bool {
        self.cause.as_ref().is_some_and(|cause| !cause.actor.principal.is_empty())
    }

    /// `None` if the record does not fit the image.
    fn describe(&mut self, record: &MetadataRecord, image: &MetadataImage) -> Option<()> {
        // Nobody needs the elections of deleted topics.
        let name = |id| image.topic_by_id(id).map(|topic| topic.name.to_string());
        let transition = transition(record, image).unwrap_or(Transition::Other);
        let has_operation = self.has_operation;
        let mut of_broker = |id: BrokerId, change: &str| {
            self.push(EventKind::Broker, transition.clone(), Subject::Broker { id: id.0 }, || {
                change.to_owned()
            });
        };
        match record {
            MetadataRecord::Operation(operation) => self.describe_operation(operation, image),
            MetadataRecord::Config(_)
            | MetadataRecord::GroupConfig(_)
            | MetadataRecord::Acl(_)
            | MetadataRecord::Quota(_)
                if has_operation => {}
            MetadataRecord::RegisterBroker(broker) => of_broker(broker.id, "registered"),
            MetadataRecord::BrokerChange(change) => of_broker(change.id, broker_change(change)?),
            MetadataRecord::Ejection(ejection) if ejection.fault.is_some() => {
                of_broker(ejection.id, "ejected")
            }
            MetadataRecord::Ejection(ejection) => of_broker(ejection.id, "no longer ejected"),
            MetadataRecord::BrokerIntent(change) => of_broker(change.id, change.intent.state()),
            MetadataRecord::StopPermit(stop) if stop.permit.is_some() => {
                of_broker(stop.id, "may stop")
            }
            MetadataRecord::StopPermit(stop) => of_broker(stop.id, "permit to stop ended"),
            MetadataRecord::Voter(voter) if voter.is_voter => {
                of_broker(voter.id, "added to the voters")
            }
            MetadataRecord::Voter(voter) => of_broker(voter.id, "removed from the voters"),
            MetadataRecord::RemoveBroker(removal) => of_broker(removal.id, "removed"),
            MetadataRecord::Topic(topic) => {
                self.created = Some(topic.id);
                let subject = Subject::Topic { name: topic.name.clone() };
                self.push(EventKind::Topic, transition, subject, || "created".to_owned());
            }
            MetadataRecord::RemoveTopic(topic) => {
                self.push(
                    EventKind::Topic,
                    transition,
                    Subject::Topic { name: name(topic.id)? },
                    || "deleted".to_owned(),
                );
            }
            MetadataRecord::Partition(partition) if self.created != Some(partition.topic_id) => {
                let subject = Subject::Partition {
                    topic: name(partition.topic_id)?,
                    index: partition.partition.0,
                };
                self.push(EventKind::Topic, transition, subject, || {
                    format!("created on {}", list(&partition.replicas))
                });
            }
            MetadataRecord::PartitionChange(change) => {
                let old = image.topic_by_id(change.topic_id)?.partition(change.partition)?;
                let subject =
                    Subject::Partition { topic: name(change.topic_id)?, index: change.partition.0 };
                match partition_kind(old, change) {
                    Some(kind) => {
                        self.push(kind, transition, subject, || partition_change(old, change));
                    }
                    // The election follows later, and has no user. An operation explains its own.
                    None if change.is_handover_due == Some(true)
                        && self.is_by_client()
                        && !has_operation =>
                    {
                        let change = || "handover to the preferred leader requested".to_owned();
                        self.push(EventKind::Election, transition, subject, change);
                    }
                    None => {}
                }
            }
            MetadataRecord::Event(event) => self.push_admin_event(event),
            MetadataRecord::Erasure(erasure) => {
                if self.is_by_client() && self.purged.insert(erasure.name.clone()) {
                    let subject = Subject::Topic { name: erasure.name.clone() };
                    let change = || "removed records purged".to_owned();
                    self.push(EventKind::Topic, transition, subject, change);
                }
            }
            MetadataRecord::RestoreTopic(restored) => {
                let former = image.stored_topic(restored.id)?.name.to_string();
                if former != restored.name {
                    self.push_admin_event(&AdminEvent {
                        subject: Subject::Topic { name: restored.name.clone() },
                        change: Text::new(format_args!("restored from deleted topic {former}")),
                        other_topic: Some(former),
                    });
                }
            }
            MetadataRecord::MirrorRule(MirrorRuleRecord { rule, is_present }) => {
                let verb = if *is_present { "added" } else { "removed" };
                let pattern = rule.pattern.escape_debug();
                self.push(EventKind::Topic, transition, Subject::Cluster, || {
                    format!("rule {verb}: mirror {pattern} of source {}", rule.source)
                });
            }
            MetadataRecord::MirrorState(mirror) => {
                let old = image.topic_by_id(mirror.topic_id)?.partition(mirror.partition)?.mirror?;
                let change = mirror_change(&old, &mirror.state)?;
                let subject =
                    Subject::Partition { topic: name(mirror.topic_id)?, index: mirror.partition.0 };
                self.push(EventKind::Topic, transition, subject, || change);
            }
            MetadataRecord::Config(config) => {
                let subject = match config.target {
                    ConfigTarget::Topic(id) => Subject::Topic { name: name(id)? },
                    ConfigTarget::Broker(id) => Subject::Broker { id: id.0 },
                    ConfigTarget::Cluster => Subject::Cluster,
                };
                self.push(EventKind::Config, transition, subject, || {
                    config_change(&config.name, config.value.as_deref())
                });
            }
            MetadataRecord::GroupConfig(config) => {
                let subject = Subject::Group { name: config.group.clone() };
                self.push(EventKind::Config, transition, subject, || {
                    config_change(&config.name, config.value.as_deref())
                });
            }
            MetadataRecord::ClusterVersion(change) => {
                self.push(EventKind::Config, transition, Subject::Cluster, || {
                    format!("cluster version {}", change.version)
                });
            }
            MetadataRecord::Acl(_)
            | MetadataRecord::User(_)
            | MetadataRecord::RoleMember(_)
            | MetadataRecord::Quota(_) => {
                let (subject, change) = security_change(record, image)?;
                self.push(EventKind::Security, transition, subject, || change);
            }
            MetadataRecord::Partition(_)
            | MetadataRecord::Secret(_)
            | MetadataRecord::RemoteLog(_)
            | MetadataRecord::Bucket(_)
            | MetadataRecord::SessionTimeout(_)
            | MetadataRecord::Cause(_)
            | MetadataRecord::ClusterId(_)
            | MetadataRecord::ClusterSettings(_)
            | MetadataRecord::LostDirectories(_)
            | MetadataRecord::ProducerIdBlock(_)
            | MetadataRecord::HideTopic(_)
            | MetadataRecord::Trim(_)
            | MetadataRecord::FormerRetention(_)
            | MetadataRecord::Release(_)
            | MetadataRecord::History(_)
            | MetadataRecord::MirrorSource(_)
            | MetadataRecord::MirrorAcl(_)
            | MetadataRecord::TopicsCreated(_) => {}
        }
        Some(())
    }

    /// An operation has an event when it begins, when it is undone, and when its records are destroyed.
    fn describe_operation(&mut self, operation: &AdminOperation, image: &MetadataImage) {
        let id = operation.id;
        let Some(old) = image.history().get(id) else {
            return self.operations.push(Event::of_operation(operation));
        };
        let change = match &operation.state {
            OperationState::Undone => format!("operation {id} undone"),
            OperationState::Dropped { reason } if !old.is_routine && image.keeps_records(old) => {
                format!("records of operation {id} destroyed: {reason}")
            }
            OperationState::Dropped { reason: DropReason::Purged }
                if !old.is_routine && old.is_kept() =>
            {
                format!("operation {id} purged")
            }
            _ => return,
        };
        let (kind, subject, _) = describe_action(&operation.action, 0);
        self.push(kind, Transition::Other, subject, || change);
    }

    fn push(
        &mut self,
        kind: EventKind,
        transition: Transition,
        subject: Subject,
        change: impl FnOnce() -> String,
    ) {
        self.push_event(kind, subject, |cause, subject| Event {
            transition,
            ..Event::new(cause, kind, subject, change())
        });
    }

    fn push_admin_event(&mut self, event: &AdminEvent) {
        let kind = EventKind::of(&event.subject);
        self.push_event(kind, event.subject.clone(), |cause, _| Event::of_admin(cause, event));
    }

    fn push_event(
        &mut self,
        kind: EventKind,
        subject: Subject,
        event: impl FnOnce(&CauseRecord, Subject) -> Event,
    ) {
        let is_by_client = self.is_by_client();
        let Some(cause) = &self.cause else { return };
        let count = self.counts.entry(kind).or_default();
        *count += 1;
        match subject {
            subject if *count <= LISTED_MAX => self.listed.push(event(cause, subject)),
            _ if !is_by_client => {}
            Subject::Partition { topic, index } => {
                self.unlisted_partitions.entry((kind, topic)).or_default().push(index);
            }
            subject => self.unlisted.push(event(cause, subject)),
        }
    }
}

fn describe_action(action: &Action, items_max: usize) -> (EventKind, Subject, String) {
    let topic = |name: &String| Subject::Topic { name: name.clone() };
    match action {
        Action::DeleteTopic { name, .. } => (EventKind::Topic, topic(name), "deleted".to_owned()),
        Action::Trim { name, .. } => (EventKind::Topic, topic(name), "trimmed".to_owned()),
        Action::ChangeSettings { target, changes } => {
            let subject = match target {
                SettingsTarget::Cluster => Subject::Cluster,
                SettingsTarget::Broker { id } => Subject::Broker { id: id.0 },
                SettingsTarget::Topic { name, .. } => topic(name),
                SettingsTarget::Group { name } => Subject::Group { name: name.clone() },
                SettingsTarget::Other => Subject::Other,
            };
            let describe = |SettingChange { name, old, new }: &SettingChange| {
                let old = old.as_deref().map_or("the default".to_owned(), shown_value);
                format!("{} (was {old})", config_change(name, new.as_deref()))
            };
            (EventKind::Config, subject, items(changes, items_max, describe))
        }
        Action::ChangeAcls { acls, are_created } => {
            let describe = |acl: &Acl| acl_change(acl, *are_created);
            (EventKind::Security, Subject::Acls, items(acls, items_max, describe))
        }
        Action::ChangeQuotas { changes } => {
            let value = |value: Float64| match value.get() {
                value if value > 0.0 => value.to_string(),
                _ => "none".to_owned(),
            };
            let describe = |QuotaChange { entity, key, old, new }: &QuotaChange| {
                let entity = entity.to_string();
                let entity = entity.escape_debug();
                format!("{} of {entity}: {} (was {})", key.name(), value(*new), value(*old))
            };
            (EventKind::Security, Subject::Cluster, items(changes, items_max, describe))
        }
        Action::ChangeOffsets { changes } => {
            let subject = Subject::Group { name: changes.group.clone() };
            (EventKind::Group, subject, describe_offsets(changes, items_max))
        }
        Action::ChangeMirrors { change, source, topics } => match &topics[..] {
            [name] => (EventKind::Topic, topic(name), format!("mirror of {source} {change}")),
            // The reader may not be allowed to describe them.
            _ => {
                let text = format!("{} mirrors of {source} {change}", topics.len());
                (EventKind::Topic, Subject::Cluster, text)
            }
        },
        Action::Other => (EventKind::Config, Subject::Other, String::new()),
    }
}

fn describe_offsets(changes: &OffsetChanges, items_max: usize) -> String {
    let what = match &changes.cause {
        OffsetsCause::Reset | OffsetsCause::Other => "offsets reset".to_owned(),
        OffsetsCause::Commit => "offsets committed without a member".to_owned(),
        OffsetsCause::Deletion => "offsets deleted".to_owned(),
        OffsetsCause::GroupDeletion => "deleted with its offsets".to_owned(),
        OffsetsCause::Undo { operation } => format!("offsets restored from operation {operation}"),
    };
    let shown = |offset: i64| if offset < 0 { "none".to_owned() } else { offset.to_string() };
    let listed = changes.partitions().take(items_max).map(|(topic, change)| {
        let name = &topic.name;
        format!("{name}/{} {} (was {})", change.partition, shown(change.new), shown(change.old))
    });
    let more = changes.partitions().skip(items_max).count() as u64 + changes.unlisted;
    let more = (more > 0).then(|| format!("{more} more"));
    format!("{what}: {}", listed.chain(more).collect::<Vec<_>>().join("; "))
}

fn items<T>(all: &[T], items_max: usize, describe: impl Fn(&T) -> String) -> String {
    let more = (all.len() > items_max).then(|| format!("{} more", all.len() - items_max));
    all.iter().take(items_max).map(describe).chain(more).collect::<Vec<_>>().join("; ")
}

fn transition(record: &MetadataRecord, image: &MetadataImage) -> Option<Transition> {
    match record {
        MetadataRecord::BrokerChange(change) => match change.is_fenced {
            Some(true) => Some(Transition::Fenced),
            Some(false) => Some(Transition::Unfenced),
            None => change
                .in_controlled_shutdown
                .map(|_| Transition::ShuttingDown { has_failed_disk: change.has_failed_disk }),
        },
        MetadataRecord::Ejection(ejection) => ejection.fault.map(|_| Transition::Ejected),
        MetadataRecord::PartitionChange(change) => {
            let old = image.topic_by_id(change.topic_id)?.partition(change.partition)?;
            let begins_move = old.adding.is_empty() && change.adding.is_some();
            let has_changed = change.leader.is_some_and(|leader| leader != old.leader)
                || change.isr.is_some()
                || change.replicas.is_some();
            has_changed.then_some(Transition::Replicas { begins_move })
        }
        _ => None,
    }
}

/// `None` for the routine changes of a mirror, and for those of an operation.
fn mirror_change(old: &MirrorState, new: &MirrorState) -> Option<String> {
    let strays = |state: &MirrorState| state.cut?.strays();
    if let (None, Some(reason)) = (old.halt, new.halt) {
        return (reason != HaltReason::Paused).then(|| format!("mirror halted: {reason}"));
    }
    if let (None, Some(strays)) = (strays(old), strays(new)) {
        return Some(format!("the source has records after the cut, from offset {}", strays.start));
    }
    (new.start > old.start && new.missed_start < new.start)
        .then(|| format!("mirror missed offsets {} to {}", new.missed_start, new.start.0 - 1))
}

/// `None` for other records than those of ACLs, users, roles and quotas.
fn security_change(record: &MetadataRecord, image: &MetadataImage) -> Option<(Subject, String)> {
    Some(match record {
        MetadataRecord::Acl(change) => (Subject::Acls, acl_change(&change.acl, change.is_present)),
        MetadataRecord::User(user) => {
            let old = image.security().users.get(&user.name);
            let change = match old.map(|old| old.credentials.len()) {
                _ if user.credentials.is_empty() => "deleted",
                None => "created",
                Some(count) if user.credentials.len() < count => "password removed for a mechanism",
                Some(_) => "password set",
            };
            (Subject::User { name: user.name.clone() }, change.to_owned())
        }
        MetadataRecord::RoleMember(member) => {
            let verb = if member.is_member { "added to" } else { "removed from" };
            let change = format!("{verb} role {}", member.role.escape_debug());
            (Subject::User { name: member.user.clone() }, change)
        }
        MetadataRecord::Quota(quota) => {
            let change = format!("{} of {}: {}", quota.key.name(), quota.entity, quota.value.get());
            (Subject::Cluster, change)
        }
        _ => return None,
    })
}

fn acl_change(acl: &Acl, is_created: bool) -> String {
    let verb = if is_created { "created" } else { "deleted" };
    format!("ACL {verb}: {}", acl.to_string().escape_debug())
}

/// The record that starts or ends maintenance follows the change of its configuration value.
fn broker_change(change: &BrokerChangeRecord) -> Option<&'static str> {
    let fencing = change.is_fenced.map(|is_fenced| if is_fenced { "fenced" } else { "unfenced" });
    fencing.or(change.in_controlled_shutdown.map(|_| "shutting down"))
}

fn partition_kind(old: &PartitionImage, change: &PartitionChangeRecord) -> Option<EventKind> {
    let lists = [&change.replicas, &change.adding, &change.removing];
    if lists.iter().any(|list| list.is_some()) || change.is_pinned.is_some() {
        Some(EventKind::Move)
    } else if change.leader.is_some_and(|leader| leader != old.leader) {
        Some(EventKind::Election)
    } else {
        change.isr.as_ref().map(|_| EventKind::Isr)
    }
}

fn partition_change(old: &PartitionImage, change: &PartitionChangeRecord) -> String {
    let leader = change.leader.filter(|leader| *leader != old.leader);
    let fields = [
        ("leader", old.leader.as_slice(), leader.as_ref().map(Option::as_slice)),
        ("in sync", &old.isr, change.isr.as_deref()),
        ("replicas", &old.replicas, change.replicas.as_deref()),
        ("adding", &old.adding, change.adding.as_deref()),
        ("removing", &old.removing, change.removing.as_deref()),
    ];
    let changed = fields
        .into_iter()
        .filter_map(|(name, old, new)| Some(format!("{name} {} -> {}", list(old), list(new?))));
    let pin = change.is_pinned.map(|is_pinned| if is_pinned { "pinned" } else { "released" });
    let is_unclean =
        leader.flatten().is_some_and(|id| old.is_unclean_election(id, change.recovery));
    let loss = is_unclean.then_some("unclean, so acknowledged records may be lost");
    changed.chain(pin.into_iter().chain(loss).map(str::to_owned)).collect::<Vec<_>>().join("; ")
}

fn config_change(name: &str, value: Option<&str>) -> String {
    let name = name.escape_debug();
    value.map_or(format!("{name} reset"), |value| format!("{name}={}", shown_value(value)))
}

/// Values come from clients, so control characters are escaped.
fn shown_value(value: &str) -> String {
    let shown: String = value.chars().take(VALUE_CHARACTERS_MAX).collect();
    let rest = if shown.len() < value.len() { "..." } else { "" };
    format!("{}{rest}", shown.escape_debug())
}

/// Brokers for people to read, such as `1,2,3` or `none`.
#[must_use]
pub fn list(brokers: &[BrokerId]) -> String {
    let ids: Vec<_> = brokers.iter().map(ToString::to_string).collect();
    if ids.is_empty() { "none".to_owned() } else { ids.join(",") }
}

#[cfg(test)]
mod tests {
    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;
    use crate::record::{
        CauseRecord, ConfigRecord, PartitionRecord, RoleMemberRecord, TopicRecord,
    };

    const TOPIC: TopicId = TopicId(1);

    /// Applies one entry, and returns its events as text.
    fn apply(image: &mut MetadataImage, records: Vec<MetadataRecord>) -> Vec<String> {
        let mut events = EntryEvents::default();
        let cause =
            CauseRecord { time: TimestampMs(7), reason: "a test".to_owned(), ..Default::default() };
        for record in std::iter::once(cause.into()).chain(records) {
            events.on_record(&record, image);
            image.apply_all(&[record]).unwrap();
        }
        let text = |Event { time, kind, subject, change, reason, .. }| {
            assert_eq!((time, reason), (TimestampMs(7), Text::new("a test")));
            format!("{} {subject}: {change}", EventKind::name(kind))
        };
        events.finish().map(text).collect()
    }

    fn create(image: &mut MetadataImage, partition_count: i32) -> Vec<String> {
        let replicas = vec![BrokerId(1), BrokerId(2)];
        let partition = |index| PartitionRecord {
            topic_id: TOPIC,
            partition: PartitionIndex(index),
            leader: Some(BrokerId(1)),
            isr: replicas.clone(),
            replicas: replicas.clone(),
            ..PartitionRecord::default()
        };
        let topic = TopicRecord { id: TOPIC, name: "t".to_owned(), is_internal: false };
        let partitions = (0..partition_count).map(|index| partition(index).into());
        apply(image, std::iter::once(topic.into()).chain(partitions).collect())
    }

    fn fail_over(index: i32) -> MetadataRecord {
        let leader = Some(Some(BrokerId(2)));
        let isr = Some(vec![BrokerId(2)]);
        let unchanged = PartitionChangeRecord::new(TOPIC, PartitionIndex(index));
        PartitionChangeRecord { leader, isr, ..unchanged }.into()
    }

    #[test]
    fn events_name_the_topic_and_both_states() {
        let mut image = MetadataImage::default();
        assert_eq!(create(&mut image, 2), ["topic t: created"]);
        let expected = ["election t/1: leader 1 -> 2; in sync 1,2 -> 2"];
        assert_eq!(apply(&mut image, vec![fail_over(1)]), expected);
        let target = ConfigTarget::Topic(TOPIC);
        let value = Some(format!("\x1b{}", "x".repeat(200)));
        let config = ConfigRecord { target, name: "n".to_owned(), value };
        let expected = format!("config t: n=\\u{{1b}}{}...", "x".repeat(99));
        assert_eq!(apply(&mut image, vec![config.into()]), [expected]);
    }

    #[test]
    fn events_name_users_and_roles() {
        let member =
            RoleMemberRecord { role: "ops".to_owned(), user: "ann".to_owned(), is_member: true };
        let deleted = crate::User { name: "bob".to_owned(), id: 1, credentials: Vec::new() };
        let events = apply(&mut MetadataImage::default(), vec![member.into(), deleted.into()]);
        assert_eq!(events, ["security user ann: added to role ops", "security user bob: deleted"]);
    }

    #[test]
    fn the_audit_log_gets_the_subjects_that_are_not_listed() {
        let actor = Actor { principal: "User:ann".to_owned(), ..Actor::default() };
        let mut image = MetadataImage::default();
        create(&mut image, 102);
        let mut events = EntryEvents::default();
        events.on_record(&CauseRecord { actor, ..CauseRecord::default() }.into(), &image);
        (0..102).for_each(|index| events.on_record(&fail_over(index), &image));
        let details = events.audit_details().into_iter();
        let details =
            Vec::from_iter(details.map(|event| format!("{}: {}", event.subject, event.change)));
        assert_eq!(details, ["t: also changed partitions 100,101"]);
    }

    #[test]
    fn thousands_of_events_are_summarised() {
        let mut image = MetadataImage::default();
        create(&mut image, 3_000);
        let events = apply(&mut image, (0..3_000).map(fail_over).collect());
        assert_eq!(events[LISTED_MAX..], ["election 2900 more: not listed"]);
    }
}
