//! The topics that the operator deletes, trims and misconfigures.

use std::sync::Arc;

use varve_client::NewTopic;
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::history::{Action, AdminOperation, SettingChange, SettingsTarget};

use crate::world::link::for_any_clock;

/// The names of all these topics begin with it.
pub(in crate::world) const PREFIX: &str = "undo-";

/// The name of a topic begins with that of its kind, also after an undo has given it another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Plain,
    /// Its retention is short, but has no effect without `delete` in its policy.
    Compacted,
    Tiered,
}

/// A wrong value of a setting. No setting has more than one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WrongSetting {
    pub(super) name: &'static str,
    pub(super) value: &'static str,
    /// What the operator sets if an undo is not possible. `None` stands for the default.
    pub(super) repair: Option<&'static str>,
}

const SHORT_TIME: WrongSetting =
    WrongSetting { name: "retention.ms", value: "300", repair: Some("-1") };
const SMALL_SIZE: WrongSetting =
    WrongSetting { name: "retention.bytes", value: "2000", repair: Some("-1") };
const DELETING_POLICY: WrongSetting =
    WrongSetting { name: "cleanup.policy", value: "compact,delete", repair: Some("compact") };
/// The only one that removes no records.
pub(super) const SHORT_SEGMENTS: WrongSetting =
    WrongSetting { name: "segment.ms", value: "250", repair: None };
pub(super) const SHORT_DEFAULT: WrongSetting =
    WrongSetting { name: "log.retention.ms", value: "300", repair: None };

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Plain, Self::Compacted, Self::Tiered];

    /// `None` for the topics of other clients.
    pub(super) fn of(topic: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| topic.starts_with(kind.name()))
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Plain => "undo-plain",
            Self::Compacted => "undo-compacted",
            Self::Tiered => "undo-tiered",
        }
    }

    pub(super) fn topic(self) -> NewTopic {
        let partitions = if self == Self::Plain { 2 } else { 1 };
        let topic = for_any_clock(self.name(), partitions).config("internal.segment.bytes", "1500");
        match self {
            Self::Plain => topic,
            Self::Compacted => topic
                .config("cleanup.policy", "compact")
                .config("min.cleanable.dirty.ratio", "0.1")
                .config("retention.ms", "200"),
            Self::Tiered => {
                topic.config("remote.storage.enable", "true").config("local.retention.ms", "0")
            }
        }
    }

    /// The same for a later topic. The default retention may be short when it is created.
    pub(super) fn successor(self) -> NewTopic {
        match self {
            Self::Compacted => self.topic(),
            Self::Plain | Self::Tiered => self.topic().config("retention.ms", "-1"),
        }
    }

    pub(super) fn wrong_settings(self) -> &'static [WrongSetting] {
        match self {
            Self::Compacted => &[DELETING_POLICY, DELETING_POLICY, SHORT_SEGMENTS],
            Self::Plain | Self::Tiered => &[SHORT_TIME, SHORT_TIME, SMALL_SIZE, SHORT_SEGMENTS],
        }
    }
}

/// The topics of all kinds that are not deleted.
pub(super) fn own_topics(image: &MetadataImage) -> Vec<&Arc<TopicImage>> {
    image.topics().filter(|topic| topic.name.starts_with(PREFIX)).collect()
}

/// The wrong value that an operation has set.
pub(super) fn wrong_setting(action: &Action) -> Option<(&SettingsTarget, WrongSetting)> {
    let Action::ChangeSettings { target, changes } = action else { return None };
    let candidates = match target {
        SettingsTarget::Cluster => &[SHORT_DEFAULT],
        SettingsTarget::Topic { name, .. } => Kind::of(name)?.wrong_settings(),
        _ => return None,
    };
    let is_set = |wrong: &&WrongSetting| {
        let sets = |change: &SettingChange| {
            change.name == wrong.name && change.new.as_deref() == Some(wrong.value)
        };
        changes.iter().any(sets)
    };
    Some((target, *candidates.iter().find(is_set)?))
}

/// Whether the operator wants to undo an operation.
pub(super) fn is_mistake(operation: &AdminOperation) -> bool {
    match &operation.action {
        Action::DeleteTopic { name, .. } | Action::Trim { name, .. } => name.starts_with(PREFIX),
        action => wrong_setting(action).is_some(),
    }
}
