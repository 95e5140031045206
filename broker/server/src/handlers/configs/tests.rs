//! Compares the handlers for configurations with Apache Kafka 4.3.1. The expected responses were
//! recorded from a Kafka cluster of three brokers. The tests use a single broker.

use futures_util::FutureExt;
use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_cluster::metadata_log::testing::with_topic;
use varve_protocol::codec::{Message, Writer};
use varve_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse,
};
use varve_protocol::messages::{alter_configs as alter, incremental_alter_configs as incremental};
use varve_protocol::wire::decode_body;

use super::{alter_configs, describe_configs};

#[derive(Debug)]
struct Described {
    error_code: i16,
    error_message: Option<String>,
    configs: Vec<DescribeConfigsResourceResult>,
}

/// For requests that need only one step.
fn describe_all(
    handle: &MetadataHandle,
    request: DescribeConfigsRequest,
    reserve: impl Fn(usize) -> bool,
) -> Vec<Described> {
    let response = describe_configs::respond(handle, request, 4, reserve).now_or_never().unwrap();
    let mut writer = Writer::new();
    Message::encode(&response, &mut writer, 4).unwrap();
    let response: DescribeConfigsResponse = decode_body(writer.into_bytes(), 4).unwrap();
    let described = response.results.into_iter().map(|result| Described {
        error_code: result.error_code,
        error_message: result.error_message,
        configs: result.configs.into_value(),
    });
    described.collect()
}

fn describe(handle: &MetadataHandle, kind: i8, name: &str, keys: Option<&[&str]>) -> Described {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: kind,
            resource_name: name.to_owned(),
            configuration_keys: keys.map(|keys| keys.iter().map(|key| (*key).to_owned()).collect()),
        }],
        include_synonyms: true,
        include_documentation: true,
        include_conditions: false,
    };
    describe_all(handle, request, |_| true).remove(0)
}

#[test]
fn configurations_are_described() {
    with_topic(async |handle| {
        let chosen = describe(&handle, 2, "odd-a", Some(&["retention.ms", "no.such"]));
        let [entry] = &chosen.configs[..] else { panic!("{chosen:?}") };
        assert_eq!((chosen.error_code, chosen.error_message.as_deref()), (0, Some("")));
        assert_eq!(
            (entry.name.as_str(), entry.value.as_deref()),
            ("retention.ms", Some("604800000"))
        );
        assert_eq!((entry.config_source, entry.config_type), (5, 5));
        assert_eq!(entry.synonyms[0].name, "log.retention.ms");
        assert!(entry.documentation.as_ref().is_some_and(|text| !text.is_empty()));
        assert_eq!(describe(&handle, 2, "odd-a", None).configs.len(), 46);
        assert_eq!(describe(&handle, 2, "odd-a", Some(&[])).configs.len(), 46);
        let broker = describe(&handle, 4, "1", None);
        assert!(
            broker.configs.iter().any(|config| config.name == "num.partitions" && config.read_only)
        );
        assert!(describe(&handle, 4, "", None).configs.is_empty());
    });
}

/// Regression: groups that do not exist have settings too, so the response had no limit.
#[test]
fn resources_beyond_the_memory_for_the_response_get_an_error() {
    with_topic(async |handle| {
        let group = |name: &str| DescribeConfigsResource {
            resource_type: 32,
            resource_name: name.to_owned(),
            configuration_keys: None,
        };
        let resources = ["a", "b", "c"].map(group).into();
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let has_room = std::sync::atomic::AtomicBool::new(true);
        let reserve = |_| has_room.swap(false, std::sync::atomic::Ordering::Relaxed);
        let results = describe_all(&handle, request, reserve);
        let found = results.iter().map(|result| (result.error_code, result.configs.is_empty()));
        assert_eq!(Vec::from_iter(found), [(0, false), (42, true), (42, true)]);
    });
}

/// Regression: a topic took 14 KB, and a request built all its descriptions in one step.
#[test]
fn descriptions_are_small_and_many_distinct_ones_take_several_steps() {
    with_topic(async |handle| {
        let request = |resources| DescribeConfigsRequest {
            resources,
            include_synonyms: true,
            ..Default::default()
        };
        let resource = |resource_type, name: &str, configuration_keys| DescribeConfigsResource {
            resource_type,
            resource_name: name.to_owned(),
            configuration_keys,
        };
        let topic = request(vec![resource(2, "odd-a", None)]);
        assert_eq!(describe_all(&handle, topic, |bytes| bytes < 4 << 10)[0].error_code, 0);

        let names = || (0..100).map(|number| number.to_string());
        let equal = request(names().map(|name| resource(32, &name, None)).collect());
        let results = describe_all(&handle, equal, |_| true);
        assert!(results.iter().all(|result| !result.configs.is_empty()));

        let distinct = names().map(|name| resource(32, &name, Some(vec![name.clone()])));
        let response = describe_configs::respond(&handle, request(distinct.collect()), 4, |_| true);
        assert!(response.now_or_never().is_none());
    });
}

#[test]
fn a_resource_is_described_once() {
    with_topic(async |handle| {
        let resource = || DescribeConfigsResource {
            resource_type: 2,
            resource_name: "odd-a".to_owned(),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest {
            resources: vec![resource(), resource()],
            ..DescribeConfigsRequest::default()
        };
        let results = describe_all(&handle, request, |_| true);
        let reported = results.iter().map(|reported| (reported.error_code, reported.configs.len()));
        assert_eq!(reported.collect::<Vec<_>>(), [(0, 46), (42, 0)]);
    });
}

#[test]
fn messages_fit_every_version() {
    with_topic(async |handle| {
        let long = "ä".repeat(16_000);
        let request = alter::AlterConfigsRequest {
            resources: vec![replace(2, "odd-a", &[(&long, Some("1"))])],
            validate_only: false,
        };
        let response = alter_configs::respond(&handle, None, &Owner::Unknown, request).await;
        let message = response.responses[0].error_message.clone().unwrap();
        assert!(message.starts_with("Unknown topic config name: ä") && message.len() < 2_100);
    });
}

#[test]
fn resources_that_cannot_be_described() {
    with_topic(async |handle| {
        let reported = |kind, name| {
            let result = describe(&handle, kind, name, None);
            assert!(result.configs.is_empty());
            (result.error_code, result.error_message.unwrap())
        };
        assert_eq!(reported(2, "odd-unknown").0, 3);
        assert_eq!(
            reported(2, "a b"),
            (
                17,
                "Topic name is invalid: 'a b' contains one or more characters other than ASCII \
                 alphanumerics, '.', '_' and '-'"
                    .to_owned()
            )
        );
        for kind in [0, 99, 8] {
            assert_eq!(reported(kind, "x").0, 42);
        }
        // varve has no keys for client metrics (16). Groups (32) need a name too.
        assert_eq!([reported(16, "x").0, reported(16, "").0, reported(32, "").0], [0, 42, 42]);
        let other = "Unexpected broker id, expected 1 or empty string, but received 2";
        assert_eq!(reported(4, "2"), (42, other.to_owned()));
        let text = "Broker id must be an integer, but it is: abc";
        assert_eq!(reported(4, "abc"), (42, text.to_owned()));
    });
}

fn replace(kind: i8, name: &str, configs: &[(&str, Option<&str>)]) -> alter::AlterConfigsResource {
    let config = |(name, value): &(&str, Option<&str>)| alter::AlterableConfig {
        name: (*name).to_owned(),
        value: value.map(str::to_owned),
    };
    alter::AlterConfigsResource {
        resource_type: kind,
        resource_name: name.to_owned(),
        configs: configs.iter().map(config).collect(),
    }
}

#[test]
fn configurations_are_replaced() {
    with_topic(async |handle| {
        let respond = async |resource| {
            let request =
                alter::AlterConfigsRequest { resources: vec![resource], validate_only: false };
            let response = alter_configs::respond(&handle, None, &Owner::Unknown, request).await;
            let reported = &response.responses[0];
            (reported.error_code, reported.error_message.clone())
        };
        let value = || {
            let found = describe(&handle, 2, "odd-a", Some(&["retention.ms"]));
            (found.configs[0].value.clone().unwrap(), found.configs[0].config_source)
        };
        let set = replace(2, "odd-a", &[("retention.ms", Some("86400000"))]);
        assert_eq!(respond(set).await, (0, None));
        assert_eq!(value(), ("86400000".to_owned(), 1));
        let check = async |resource, code: i16, message: &str| {
            assert_eq!(respond(resource).await, (code, Some(message.to_owned())));
        };
        let invalid = "Invalid value x for configuration retention.ms: Not a number of type LONG";
        check(replace(2, "odd-a", &[("retention.ms", Some("x"))]), 40, invalid).await;
        let unknown = replace(2, "odd-a", &[("no.such", Some("x"))]);
        check(unknown, 40, "Unknown topic config name: no.such").await;
        let null = replace(2, "odd-a", &[("retention.ms", None)]);
        check(null, 42, "Null value not supported for : retention.ms").await;
        let twice = [("retention.ms", Some("1")), ("retention.ms", Some("2"))];
        check(replace(2, "odd-a", &twice), 42, "Error due to duplicate config keys").await;
        let missing = replace(2, "odd-unknown", &[("retention.ms", Some("1"))]);
        check(missing, 3, "The topic 'odd-unknown' does not exist.").await;
        check(replace(99, "x", &[]), 42, "Unknown resource type 99").await;
        assert_eq!(respond(replace(2, "odd-a", &[])).await, (0, None));
        assert_eq!(value(), ("604800000".to_owned(), 5));
    });
}

#[test]
fn configurations_are_edited() {
    with_topic(async |handle| {
        let resource = |configs: &[(&str, i8, Option<&str>)]| incremental::AlterConfigsResource {
            resource_type: 2,
            resource_name: "odd-a".to_owned(),
            configs: configs
                .iter()
                .map(|(name, config_operation, value)| incremental::AlterableConfig {
                    name: (*name).to_owned(),
                    config_operation: *config_operation,
                    value: value.map(str::to_owned),
                })
                .collect(),
        };
        let respond = async |resources, validate_only| {
            let request = incremental::IncrementalAlterConfigsRequest { resources, validate_only };
            let response =
                alter_configs::respond_incremental(&handle, None, &Owner::Unknown, request).await;
            let reported = response.responses.into_iter();
            reported
                .map(|reported| (reported.error_code, reported.error_message))
                .collect::<Vec<_>>()
        };
        let value =
            |key| describe(&handle, 2, "odd-a", Some(&[key])).configs[0].value.clone().unwrap();
        let one = |configs| vec![resource(configs)];
        for (operation, argument, validate_only, expected) in [
            (2, Some("compact"), true, "delete"),
            (2, Some("compact"), false, "delete,compact"),
            (3, Some("delete"), false, "compact"),
            (1, None, false, "delete"),
        ] {
            let edit = resource(&[("cleanup.policy", operation, argument)]);
            assert_eq!(respond(vec![edit], validate_only).await, [(0, None)]);
            assert_eq!(value("cleanup.policy"), expected, "{operation} {validate_only}");
        }
        assert_eq!(respond(one(&[]), false).await, [(0, None)]);
        assert_eq!(respond(one(&[("retention.ms", 9, Some("1"))]), false).await[0].0, -1);
        let null = "Null value not supported for : retention.ms";
        assert_eq!(
            respond(one(&[("retention.ms", 0, None)]), false).await,
            [(42, Some(null.to_owned()))]
        );
        let twice = [("retention.ms", 0, Some("5000")), ("retention.ms", 1, None)];
        let duplicate = "Error due to duplicate config keys";
        assert_eq!(respond(one(&twice), false).await, [(42, Some(duplicate.to_owned()))]);
        let set = resource(&[("retention.ms", 0, Some("7777777"))]);
        let once = (42, Some("Each resource must appear at most once.".to_owned()));
        assert_eq!(respond(vec![set.clone(), set], false).await, [once.clone(), once]);
        assert_eq!(value("retention.ms"), "604800000");
    });
}
