//! The settings of a topic, including the defaults of its cluster.

use std::sync::LazyLock;

use varve_metadata::topic_config::{StaticConfig, TopicValues};
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::history::Action;

static FIXED: LazyLock<StaticConfig> = LazyLock::new(StaticConfig::default);

pub(super) fn values<'a>(image: &'a MetadataImage, topic: &'a TopicImage) -> TopicValues<'a> {
    image.config_layers(None, &FIXED).topic_values(&topic.configs)
}

/// How long an operation can be undone.
#[must_use]
pub fn undo_retention_ms(image: &MetadataImage, action: &Action) -> i64 {
    image.undo_retention_ms(action, &image.config_layers(None, &FIXED))
}
