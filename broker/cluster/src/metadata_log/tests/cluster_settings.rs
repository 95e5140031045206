//! Settings of the whole cluster: the metadata stores them, and replication follows the voters.

use std::sync::Arc;

use varve_controller::plan::plan_create_topic;
use varve_controller::{
    AlterConfigs, ConfigChange, ConfigEdits, ConfigResource, NewTopic, PlanSettings,
};
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::StaticConfig;
use varve_protocol::vocabulary::TopicId;

use super::{apply, image_with};
use crate::metadata_log::MetadataHandle;
use crate::metadata_log::testing::{MemoryHost, MemoryLog, with_metadata_of};

/// A broker whose file lacked the unlimited retention of the others deleted their records.
#[test]
fn only_the_first_file_supplies_the_settings_of_the_cluster() {
    let log = MemoryLog::default();
    let host = Arc::new(MemoryHost::default());
    let values = |handle: &MetadataHandle| {
        let image = handle.image();
        let names = ["log.retention.ms", "num.partitions", "max.connections"];
        names.map(|name| handle.layers(&image).broker_integer(name))
    };
    let mut first = StaticConfig::default();
    first.set("log.retention.ms", "-1");
    with_metadata_of(&log, &host, first, async |_| {});
    let mut later = StaticConfig::default();
    later.set("num.partitions", "7");
    later.set("max.connections", "7");
    with_metadata_of(&log, &host, later, async |handle| {
        assert_eq!(values(&handle), [-1, 1, 7]);
        handle.ensure_topic(NewTopic::named("t")).await.unwrap();
        let image = handle.image();
        let topic = image.topic("t").unwrap();
        assert_eq!(topic.partitions.len(), 1);
        assert_eq!(handle.layers(&image).log_config(&topic.configs).retention_ms, -1);
        // AlterConfigs removes all dynamic values that it does not name, but not the first values.
        let edits = ConfigEdits::Replace(vec![("num.partitions".to_owned(), Some("3".to_owned()))]);
        let changes =
            vec![ConfigChange { resource: ConfigResource::Cluster, edits, owner: String::new() }];
        let results = handle.submit(AlterConfigs { changes, validate_only: false }).await;
        assert_eq!(results, Ok(vec![Ok(())]));
        assert_eq!(values(&handle), [-1, 3, 7]);
    });
    let mut restored = MetadataImage::default();
    apply(&mut restored, &log.image().to_records());
    assert_eq!(restored.cluster_settings().unwrap()["log.retention.ms"], "-1");
}

fn create(image: &mut MetadataImage, voter_count: usize, request: &NewTopic) -> i16 {
    let settings = PlanSettings { voter_count, ..PlanSettings::default() };
    let id = TopicId(u128::from(image.topics_created()) + 1);
    let planned = plan_create_topic(image, &settings, request, id).unwrap();
    apply(image, &planned.records);
    planned.replication_factor
}

/// A cluster that grew from one voter to three created topics with one replica.
#[test]
fn new_topics_follow_the_number_of_voters() {
    let mut image = image_with(5, &[]);
    let mut factor = |voters| create(&mut image, voters, &NewTopic::named(format!("t{voters}")));
    assert_eq!([1, 2, 3, 5].map(&mut factor), [1, 3, 3, 3]);
    assert_eq!(create(&mut image_with(2, &[]), 2, &NewTopic::named("pair".to_owned())), 2);
}
