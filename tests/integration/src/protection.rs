//! The topic settings `deletion.protection` and `read.only` hold for every client.

use varve_client::{
    Admin, AdminError, Client, ConfigChange, ConfigResource, ErrorCode, NewTopic, ProducerRecord,
    TopicPartition,
};
use varve_harness::batches::{batch_of, idempotent_batch};
use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::process::BrokerProcess;

use crate::transports::block_on;

const TOPIC: &str = "orders";

async fn set(
    admin: &Admin,
    resource: &ConfigResource,
    settings: &[(&str, &str)],
) -> Result<(), AdminError> {
    let changes = settings.iter().map(|(name, value)| ConfigChange::set(*name, *value));
    admin.alter_config(resource, &Vec::from_iter(changes), false).await
}

#[track_caller]
fn check_protected(result: Result<(), AdminError>) {
    let error = result.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::PolicyViolation), "{error}");
    assert!(error.to_string().contains("deletion.protection=false"), "{error}");
}

#[test]
fn a_protected_topic_keeps_its_records() {
    let broker = BrokerProcess::temporary(&[]);
    broker.connect().create_topic(TOPIC, 1, &[("deletion.protection", "true")]).unwrap();
    broker.connect().produce(TOPIC, 0, batch_of("kept")).unwrap();
    block_on(async {
        let admin = Client::connect(&broker.address().to_string()).await.unwrap().admin();
        let topic = ConfigResource::Topic(TOPIC.to_owned());
        check_protected(admin.delete_topic(TOPIC).await);
        let trimmed = admin.delete_records(&[(TopicPartition::new(TOPIC, 0), 1)]).await.unwrap();
        assert_eq!(trimmed[0].1.as_ref().unwrap_err().code(), Some(ErrorCode::PolicyViolation));
        for settings in [
            &[("retention.ms", "1000")][..],
            &[("retention.bytes", "1000")],
            &[("cleanup.policy", "compact")],
            &[("deletion.protection", "false"), ("retention.ms", "1000")],
        ] {
            check_protected(set(&admin, &topic, settings).await);
        }
        let short = [("log.retention.ms", "1000")];
        let id = admin.describe_cluster().await.unwrap().brokers[0].id;
        check_protected(set(&admin, &ConfigResource::Cluster, &short).await);
        check_protected(set(&admin, &ConfigResource::Broker(id), &short).await);

        // With its own value, the topic no longer depends on the default.
        set(&admin, &topic, &[("retention.ms", "-1")]).await.unwrap();
        set(&admin, &ConfigResource::Broker(id), &short).await.unwrap();
        let reset = [ConfigChange::delete("retention.ms")];
        check_protected(admin.alter_config(&topic, &reset, false).await);
        assert_eq!(broker.connect().offset_at(TOPIC, 0, -2).unwrap(), 0);

        set(&admin, &topic, &[("deletion.protection", "false")]).await.unwrap();
        admin.delete_topic(TOPIC).await.unwrap();
    });
}

#[test]
fn a_read_only_topic_accepts_only_retries_and_markers() {
    let broker = BrokerProcess::temporary(&[]);
    let mut connection = broker.connect();
    block_on(async {
        let client = Client::connect(&broker.address().to_string()).await.unwrap();
        let admin = client.admin();
        let topic = ConfigResource::Topic(TOPIC.to_owned());
        admin.create_topic(NewTopic::new(TOPIC).partitions(2)).await.unwrap();
        let producer = client.producer().transactional_id("writer").build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new(TOPIC, "open").partition(1)).await.unwrap();
        let mut send = |sequence| {
            let response = connection.produce(TOPIC, 0, idempotent_batch(sequence, -1)).unwrap();
            (ErrorCode::from_code(response.error_code), response.base_offset)
        };
        assert_eq!(send(0), (ErrorCode::None, 0));

        set(&admin, &topic, &[("read.only", "true")]).await.unwrap();
        assert_eq!(send(0), (ErrorCode::None, 0), "a retry gets the offset of its first attempt");
        assert_eq!(send(1), (ErrorCode::PolicyViolation, -1));
        assert_eq!(send(2), (ErrorCode::PolicyViolation, -1), "not an out-of-order error");
        transaction.commit().await.unwrap();
        wait_for("the marker", PATIENCE, || {
            (broker.connect().offset_at(TOPIC, 1, -1).unwrap() == 2).then_some(())
        });

        set(&admin, &topic, &[("read.only", "false")]).await.unwrap();
        assert_eq!(send(1), (ErrorCode::None, 1));
    });
}
