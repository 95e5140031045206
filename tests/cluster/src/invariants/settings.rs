//! The settings of a topic, including the defaults of its cluster.

use std::sync::LazyLock;

use varve_metadata::topic_config::{StaticConfig, TopicValues};
use varve_metadata::{MetadataImage, TopicImage};

pub(super) fn values<'a>(image: &'a MetadataImage, topic: &'a TopicImage) -> TopicValues<'a> {
    static FIXED: LazyLock<StaticConfig> = LazyLock::new(StaticConfig::default);
    image.config_layers(None, &FIXED).topic_values(&topic.configs)
}
