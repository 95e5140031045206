//! What users with few rights get from every API and from the HTTP port.

use varve_harness::batches::batch_of;
use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::connection::{FETCH_VERSION, commit_request, fetch_request};
use varve_harness::generated::{NAMES, Values};
use varve_harness::http::{get, get_with};
use varve_harness::peers::run;
use varve_harness::process::binary;
use varve_harness::runtime::block_on;
use varve_harness::secured::{self, ADMIN, PASSWORD};
use varve_protocol::acl::{Acl, Operation, Permission, Resource};
use varve_protocol::consumer_protocol::Subscription;
use varve_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use varve_protocol::messages::join_group::JoinGroupRequestProtocol;
use varve_protocol::messages::manage_backups::action;
use varve_protocol::messages::{
    ConsumerGroupHeartbeatRequest, DescribeGroupsRequest, FetchRequest, FindCoordinatorRequest,
    IncrementalAlterConfigsRequest, InitProducerIdRequest, JoinGroupRequest, ManageBackupsRequest,
    MetadataRequest,
};
use varve_protocol::wire::ApiKey;

use std::process::Command;
use std::time::Duration;

use super::tenant::Tenant;

const ROUTES: [&str; 6] = [
    "/metrics",
    "/metrics/partitions",
    "/v1/cluster/health",
    "/v1/brokers",
    "/v1/brokers/1/safe-to-stop",
    "/v1/partitions",
];

/// Kafka CVE-2026-41115, Pulsar CVE-2024-29834.
#[test]
fn the_documented_permissions_come_from_the_code() {
    let table = varve_server::permissions_table();
    assert!(
        include_str!("../../../../docs/reference/permissions.md").contains(&table),
        "docs/reference/permissions.md needs this table:\n{table}"
    );
}

/// Pulsar CVE-2026-105934, redpanda#30989.
#[test]
fn a_user_without_acls_is_denied_everywhere() {
    let mut tenant = Tenant::start(&[]);
    secured::set_password(&mut tenant.admin, "nobody");
    let topic_ids = NAMES.map(|name| tenant.admin.topic_metadata(name).unwrap().topic_id);
    let events = |tenant: &Tenant| {
        let events = tenant.administer(async |admin| admin.describe_events(None, 0, 1_000).await);
        Vec::from_iter(events.unwrap().into_iter().map(|event| (event.time_ms, event.change)))
    };
    let (before, mut nobody, mut served) =
        (events(&tenant), secured::log_in(&tenant.broker, "nobody"), Vec::new());
    for api in ApiKey::ALL.iter().filter(|api| !api.name().starts_with("Sasl")) {
        for version in api
            .codec_versions()
            .filter(|it| (api.announced().min_version..=api.announced().max_version).contains(it))
        {
            let response = Values::new(*api, topic_ids, 0).call(&mut nobody, version).unwrap();
            if !["29", "30", "31", "53"]
                .iter()
                .any(|code| response.contains(&format!("error_code: {code}")))
            {
                served.push(api.name());
            }
        }
    }
    served.dedup();
    // Listings are empty, and DescribeLogDirs has no error code in old versions.
    let expected = "ListGroups ApiVersions DescribeLogDirs CreateDelegationToken RenewDelegationToken ExpireDelegationToken \
                    DescribeDelegationToken DescribeCluster ListTransactions";
    assert_eq!(served.join(" "), expected);
    assert_eq!(events(&tenant), before);
    for route in ROUTES {
        let statuses = [
            get(tenant.broker.http(), route),
            tenant.get("unknown", route),
            tenant.get("nobody", route),
        ]
        .map(|it| it.0);
        assert_eq!(statuses, [401, 401, 403], "{route}");
    }
    assert_eq!(
        ["/livez", "/readyz", "/startupz"].map(|probe| get(tenant.broker.http(), probe).0),
        [200; 3]
    );
}

/// Regression: the HTTP port gave the rights of `User:*` to clients that no listener would admit.
#[test]
fn the_rights_of_all_users_need_a_login() {
    let mut tenant = Tenant::start(&[]);
    let everybody = Acl::allow("User:*", Operation::Describe, Resource::CLUSTER);
    secured::create_acls(&mut tenant.admin, [everybody]);
    assert_eq!(tenant.get("ann", "/metrics").0, 200);
    assert_eq!(ROUTES.map(|route| get(tenant.broker.http(), route).0), [401; 6]);
}

/// Pulsar CVE-2022-34321, CVE-2026-105931.
#[test]
fn http_hides_the_names_that_a_user_may_not_describe() {
    let mut tenant = Tenant::start(&[("http.hosts", "[\"known.example\"]")]);
    tenant.allow(Operation::Describe, Resource::CLUSTER);
    for name in NAMES {
        tenant.admin.produce(name, 0, batch_of("a")).unwrap();
        wait_for("the coordinator", PATIENCE, || {
            tenant
                .admin
                .call(2, &FindCoordinatorRequest { key: name.to_owned(), ..Default::default() })
                .unwrap();
            (tenant.admin.call(8, &commit_request(name, name, &[(0, 0)])).unwrap().topics[0]
                .partitions[0]
                .error_code
                == 0)
                .then_some(())
        });
    }
    let shown = |user| {
        let text = ROUTES.map(|route| tenant.get(user, route).1).concat();
        ["topic=\"open", "topic=\"closed", "group=\"closed", "\"closed\""]
            .map(|name| text.contains(name))
    };
    wait_for("the metrics of the groups", PATIENCE, || (shown(ADMIN) == [true; 4]).then_some(()));
    assert_eq!(shown("ann"), [true, false, false, false]);
    let status = |host| get_with(tenant.broker.http(), "/metrics", &format!("Host: {host}:9644")).0;
    assert_eq!((status("known.example"), status("evil.example")), (401, 421));
}

/// Regression: a backup needed Alter on the cluster, which can also create administrators.
#[test]
fn a_backup_needs_no_right_that_creates_administrators() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("\"file://{}\"", bucket.path().display());
    let mut tenant = Tenant::start(&[("remote_storage_url", &url)]);
    let mut ann = tenant.ann();
    let mut ask = |action, url: Option<&str>| {
        let url = url.map(str::to_owned);
        ann.call(0, &ManageBackupsRequest { action, url, ..Default::default() }).unwrap().error_code
    };
    assert_eq!(ask(action::WRITE, None), 31);
    tenant.allow(Operation::AlterConfigs, Resource::CLUSTER);
    wait_for("a hidden topic", PATIENCE, || (ask(action::PREVIEW, None) == 29).then_some(()));
    tenant.allow(Operation::Describe, Resource::topic("*"));
    wait_for("a backup", PATIENCE, || (ask(action::WRITE, None) == 0).then_some(()));
    assert_eq!(ask(action::DESCRIBE, Some(url.trim_matches('"'))), 0);
    assert_eq!(ask(action::DESCRIBE, Some("file:///other")), 31);
    assert_eq!(ask(action::RESTORE, None), 31);
}

/// Regression: the filter hid only warnings that recommended `varve topic`, and only on the HTTP
/// port. Those about the bucket named any topic.
#[test]
fn warnings_about_the_bucket_hide_the_names_that_a_user_may_not_describe() {
    let bucket = tempfile::tempdir().unwrap();
    let url = format!("\"file://{}\"", bucket.path().display());
    let mut tenant = Tenant::start(&[("remote_storage_url", &url)]);
    tenant.allow(Operation::Describe, Resource::CLUSTER);
    tenant.allow(Operation::DescribeConfigs, Resource::CLUSTER);
    tenant.admin.create_topic("salaries", 1, &[("remote.storage.enable", "true")]).unwrap();
    tenant.admin.produce("salaries", 0, batch_of("a")).unwrap();
    let backup = tenant.administer(async |admin| admin.back_up(PATIENCE).await).unwrap();
    let topic = backup.topics.iter().find(|topic| topic.name == "salaries").unwrap();
    let objects = bucket.path().join("p");
    std::fs::rename(&objects, bucket.path().join("moved")).unwrap();
    // With a broken link, the objects are missing, and the broker cannot upload them again.
    std::os::unix::fs::symlink("nowhere", &objects).unwrap();
    tenant.administer(async |admin| admin.verify_backup(&backup, topic, 0, |_| ()).await).unwrap();

    tenant.admin.produce("salaries", 0, batch_of("b")).unwrap();
    let _ = tenant.administer(async |admin| admin.back_up(Duration::from_millis(300)).await);
    for user in [ADMIN, "ann"] {
        let (conditions, failures) = wait_for("a failed upload", PATIENCE, || {
            block_on(async {
                let admin = tenant.builder().login(user, PASSWORD).build().await.unwrap().admin();
                let (_, conditions) = admin.describe_broker_conditions(1).await.unwrap();
                let failures = admin.describe_tiering(None, None, false).await.unwrap().failures;
                let [conditions, failures] = [conditions, failures]
                    .map(|list| list.iter().map(ToString::to_string).collect::<String>());
                failures.contains("cannot upload records").then_some((conditions, failures))
            })
        });
        assert_eq!(failures.contains("salaries"), user == ADMIN, "{user}: {failures}");
        let (status, health) = tenant.get(user, "/v1/cluster/health");
        assert_eq!(status, 503, "{user}: {health}");
        for text in [health, tenant.get(user, "/ui").1, conditions] {
            assert!(text.contains("the bucket lacks offsets"), "{user}: {text}");
            assert_eq!(text.contains("salaries"), user == ADMIN, "{user}: {text}");
        }
    }
}

/// Regression: the command line left out the hidden topics, and reported that a broker can be stopped.
#[test]
fn commands_give_no_all_clear_while_topics_are_hidden() {
    let mut tenant = Tenant::start(&[]);
    let address = tenant.broker.address().to_string();
    let varve = |arguments: &str| {
        let mut command = Command::new(binary());
        command.args(["--brokers", &address, "--user", "ann", "cluster"]);
        command.args(arguments.split(' ')).env("VARVE_PASSWORD", PASSWORD);
        let output = run(&mut command, b"", PATIENCE);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    tenant.allow(Operation::All, Resource::CLUSTER);
    for missing in [Operation::Describe, Operation::DescribeConfigs] {
        assert!(varve("health").contains("counted but not named"));
        for command in ["safe-to-stop 1", "maintenance status"] {
            let text = varve(command);
            assert!(text.contains("failed to check all partitions"), "{command}: {text}");
        }
        assert!(varve("brokers").contains("replicas are not counted"));
        tenant.allow(missing, Resource::topic("*"));
    }
    assert!(!varve("health").contains("not named"));
    assert!(!varve("brokers").contains("not counted"));
    let text = varve("safe-to-stop 1");
    assert!(text.contains("closed/0"), "{text}");
}

#[test]
fn caches_and_fetch_sessions_grant_nothing() {
    let mut tenant = Tenant::start(&[]);
    let (mut ann, everything) =
        (tenant.ann(), MetadataRequest { topics: None, ..MetadataRequest::default() });
    for _ in 0..3 {
        assert_eq!(
            [&mut tenant.admin, &mut ann].map(|it| it.call(12, &everything).unwrap().topics.len()),
            [2, 1]
        );
    }
    let first = |topic| FetchRequest { session_epoch: 0, ..fetch_request(topic, &[(0, 0)], 0) };
    let next = |session_id| FetchRequest {
        session_id,
        session_epoch: 1,
        max_bytes: 1_000,
        ..FetchRequest::default()
    };
    let foreign = tenant.admin.call(FETCH_VERSION, &first("closed")).unwrap().session_id;
    assert_eq!(ann.call(FETCH_VERSION, &next(foreign)).unwrap().error_code, 70);
    let own = ann.call(FETCH_VERSION, &first("open")).unwrap().session_id;
    let denial = Acl {
        permission: Permission::Deny,
        ..Acl::allow("User:ann", Operation::Read, Resource::topic("open"))
    };
    secured::create_acls(&mut tenant.admin, [denial]);
    tenant.admin.produce("open", 0, batch_of("a")).unwrap();
    assert_eq!(
        ann.call(FETCH_VERSION, &next(own)).unwrap().responses[0].partitions[0].error_code,
        29
    );
}

/// Kafka CVE-2026-112375.
#[test]
fn a_denied_change_is_not_validated_and_names_what_is_missing() {
    let tenant = Tenant::start(&[]);
    let resource = |name: &str| {
        let configs = vec![AlterableConfig {
            name: "retention.ms".to_owned(),
            config_operation: 0,
            value: Some("x".to_owned()),
        }];
        AlterConfigsResource { resource_type: 2, resource_name: name.to_owned(), configs }
    };
    let request = IncrementalAlterConfigsRequest {
        resources: ["open", "closed", "missing"].map(resource).into(),
        validate_only: false,
    };
    let results = tenant.ann().call(1, &request).unwrap().responses;
    assert_eq!(results.iter().map(|it| it.error_code).collect::<Vec<_>>(), [40, 29, 29]);
    assert_eq!(
        results[1].error_message.as_deref(),
        Some("User:ann lacks AlterConfigs on Topic:closed")
    );
}

/// redpanda#3366.
#[test]
fn writing_to_a_topic_is_enough_for_a_producer_id() {
    let mut tenant = Tenant::start(&[]);
    secured::set_password(&mut tenant.admin, "writer");
    let (mut writer, request) = (
        secured::log_in(&tenant.broker, "writer"),
        InitProducerIdRequest { transactional_id: None, ..Default::default() },
    );
    assert_eq!(writer.call(4, &request).unwrap().error_code, 31);
    secured::create_acls(
        &mut tenant.admin,
        [Acl::allow("User:writer", Operation::Write, Resource::topic("open"))],
    );
    assert_eq!(writer.call(4, &request).unwrap().error_code, 0);
}

#[test]
fn report_mode_serves_denied_requests_and_the_audit_log_has_them() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit");
    let tenant = Tenant::start(&[
        ("security.mode", "\"report\""),
        ("security.audit_file", &format!("{file:?}")),
        ("security.audit_bytes_max", "\"64KiB\""),
    ]);
    let mut ann = tenant.ann();
    assert_eq!(ann.produce("closed", 0, batch_of("a")).unwrap().error_code, 0);
    let audit = wait_for("the line", PATIENCE, || {
        std::fs::read_to_string(&file).ok().filter(|it| it.contains("reported"))
    });
    for part in [
        "Write on Topic:closed",
        "set the password of ann",
        "Allow User:ann All on Topic:open",
        "Create on Topic:open",
        "PLAIN",
    ] {
        assert!(audit.contains(part), "{part} is not in {audit}");
    }
    wait_for("a second file", PATIENCE, || {
        (0..100)
            .for_each(|_| drop(ann.produce(&rand::random::<u64>().to_string(), 0, batch_of("a"))));
        file.with_extension("1").exists().then_some(())
    });
    // Denials do not push changes out.
    let changes = tenant.read("data/audit/changes.log");
    assert!(changes.contains("Create on Topic:open") && !changes.contains("reported"), "{changes}");
}

#[test]
fn a_configuration_without_a_login_opens_nothing() {
    let mut tenant = Tenant::start(&[]);
    tenant.broker.kill();
    tenant.broker = varve_harness::process::BrokerProcess::start(tenant.folder.path(), &[]);
    let request = varve_harness::connection::metadata_request("closed");
    let topic = tenant.broker.connect().call(12, &request).unwrap().topics.remove(0);
    assert_eq!(
        topic.error_code,
        varve_protocol::error_code::ErrorCode::TopicAuthorizationFailed.code()
    );
    assert_eq!(varve_harness::http::get(tenant.broker.http(), "/metrics").0, 401);
}

/// Regression: in a consumer group, a classic member was assigned the partitions of hidden topics.
#[test]
fn a_classic_member_subscribes_to_no_hidden_topic() {
    let tenant = Tenant::start(&[("groups.initial_rebalance_delay_ms", "0")]);
    let topics = NAMES.map(str::to_owned).to_vec();
    let metadata = Subscription { topics, ..Default::default() }.encode();
    let join = JoinGroupRequest {
        group_id: "open".to_owned(),
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".to_owned(), metadata }],
        ..Default::default()
    };
    let mut ann = tenant.ann();
    let joined = wait_for("the join", PATIENCE, || {
        ann.call(3, &join).ok().filter(|joined| joined.error_code == 0)
    });
    let stored = Subscription::decode(joined.members[0].metadata.clone()).unwrap();
    assert_eq!(stored.topics, ["open"]);
}

#[test]
fn a_group_reveals_and_writes_no_topic_without_the_right() {
    let mut tenant = Tenant::start(&[]);
    let join = ConsumerGroupHeartbeatRequest {
        group_id: "open".to_owned(),
        member_id: "member".to_owned(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![NAMES[1].to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    wait_for("the join", PATIENCE, || {
        (tenant.admin.call(1, &join).ok()?.error_code == 0).then_some(())
    });
    let mut owner = tenant.ann();
    let described = owner
        .call(5, &DescribeGroupsRequest { groups: vec!["open".to_owned()], ..Default::default() })
        .unwrap();
    assert_eq!(described.groups[0].members.len(), 1);
    assert!(!format!("{described:?}").contains(NAMES[1]), "{described:?}");
    let (name, value) =
        ("errors.deadletterqueue.topic.name".to_owned(), Some("dlq.other".to_owned()));
    let configs = vec![AlterableConfig { name, value, ..Default::default() }];
    let resources =
        vec![AlterConfigsResource { resource_type: 32, resource_name: "open".to_owned(), configs }];
    let altered =
        owner.call(1, &IncrementalAlterConfigsRequest { resources, validate_only: false }).unwrap();
    assert_eq!(altered.responses[0].error_code, 29);
}
