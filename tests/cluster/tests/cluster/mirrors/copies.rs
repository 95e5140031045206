//! What a mirror takes from its source beside the records: offsets, settings, ACLs and new topics.

use std::time::Duration;

use tokio::time::sleep;
use varve_client::acl::{ANONYMOUS, Acl, AclFilter, Operation, Permission, Resource};
use varve_client::manage_mirrors::{ManageMirrorsRequest, MirrorAction};
use varve_client::mirror::MirrorOptions;
use varve_client::{
    Admin, Client, CommittedOffset, ConfigChange, ErrorCode, NewTopic, OffsetSpec, ProducerRecord,
    Secret,
};
use varve_mirror::{Promote, Source, fail_over};
use varve_test::simulation::{KAFKA_PORT, host};
use varve_test::{TestCluster, TestClusterBuilder};

use super::{COMPACTED, SECOND, WayBack, first_partition, offset, orders, request, with_sites};
use crate::send;

pub(super) const GROUP: &str = "billing";
/// More than two rounds.
const ROUNDS: Duration = SECOND.saturating_mul(12);

pub(super) async fn commit(admin: &Admin, offset: i64) {
    let offsets = [(first_partition(), CommittedOffset::new(offset))];
    admin.alter_group_offsets(GROUP, &offsets).await.unwrap().remove(0).1.unwrap();
}

pub(super) async fn committed(admin: &Admin) -> Option<i64> {
    let listed = admin.list_group_offsets(GROUP, Some(&[first_partition()])).await;
    listed.unwrap().remove(0).1.unwrap().map(|committed| committed.offset)
}

/// The first copy starts the group coordinators, and the thread of the source ends with its last mirror.
#[test]
fn groups_work_after_the_last_mirror_is_deleted() {
    with_sites(&[], async |sites| {
        commit(&sites.client.admin(), 0).await;
        for _ in 0..2 {
            sites.order(MirrorAction::Start).await;
            sleep(ROUNDS).await;
            assert_eq!(committed(&sites.admin).await, Some(0));
            sites.admin.delete_topic("orders").await.unwrap();
            sleep(SECOND).await;
        }
    });
}

/// KAFKA-12468. A copy beyond the end showed a negative lag.
#[test]
fn a_copied_offset_is_not_beyond_a_lagging_mirror() {
    with_sites(&[], async |sites| {
        for _ in 0..40 {
            let noise = Vec::from_iter((0..=u8::MAX).map(|byte| byte.wrapping_mul(167)));
            sites.producer.send(ProducerRecord::new("orders", noise)).await.unwrap();
        }
        commit(&sites.client.admin(), 40).await;
        let options = MirrorOptions { bytes_per_second_max: 300, ..Default::default() };
        let start = ManageMirrorsRequest { options, ..request(MirrorAction::Start) };
        assert_eq!(sites.admin.manage_mirrors(None, &start).await.unwrap().findings, []);
        sleep(ROUNDS).await;
        let copy = committed(&sites.admin).await.unwrap();
        let end = offset(&sites.admin, OffsetSpec::Latest).await;
        assert!(copy <= end && end < 40, "{copy} of {end}");
        sites.check_equal(false).await;
        sleep(ROUNDS).await;
        assert_eq!(committed(&sites.admin).await, Some(40));
    });
}

/// KAFKA-12635. The copy of an emptied partition began at 0, far below its offsets.
#[test]
fn an_emptied_partition_ends_at_the_offset_of_its_group() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..10).await;
        commit(&sites.client.admin(), 10).await;
        sites.trim(10).await;
        sites.order(MirrorAction::Start).await;
        sleep(ROUNDS).await;
        assert_eq!(committed(&sites.admin).await, Some(10));
        assert_eq!(offset(&sites.admin, OffsetSpec::Latest).await, 10);
    });
}

/// Kafka Streams trims its input once it has committed. An open transaction stands for output that lags.
#[test]
fn a_trim_waits_for_the_offsets_of_groups() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..10).await;
        sites.order(MirrorAction::Start).await;
        sites.check_equal(false).await;
        let producer = sites.client.producer().transactional_id("output").build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("orders", "output")).await.unwrap();
        commit(&sites.client.admin(), 8).await;
        sites.trim(8).await;
        sleep(ROUNDS).await;
        assert_eq!(committed(&sites.admin).await, None);
        assert_eq!(offset(&sites.admin, OffsetSpec::Earliest).await, 0);
        transaction.commit().await.unwrap();
        sleep(ROUNDS).await;
        assert_eq!(committed(&sites.admin).await, Some(8));
        assert_eq!(offset(&sites.admin, OffsetSpec::Earliest).await, 8);
        assert!(!sites.check_equal(false).await.has_early_trim());
    });
}

#[test]
fn a_requested_copy_fails_unless_the_group_has_the_offsets_of_its_source() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..10).await;
        commit(&sites.client.admin(), 5).await;
        let options = MirrorOptions { groups: String::new(), ..Default::default() };
        let start = ManageMirrorsRequest { options, ..request(MirrorAction::Start) };
        sites.admin.manage_mirrors(None, &start).await.unwrap();
        sites.check_equal(false).await;
        let groups = vec![GROUP.to_owned()];
        let sync =
            ManageMirrorsRequest { action: MirrorAction::Sync, groups, ..Default::default() };
        let error = async || {
            let findings = sites.admin.manage_mirrors(None, &sync).await.unwrap().findings;
            findings.first().map(|finding| finding.text.to_string()).unwrap_or_default()
        };
        assert!(error().await.contains("check --groups"));
        let group_pattern = Some("bill.*".to_owned());
        let resume = ManageMirrorsRequest { group_pattern, ..request(MirrorAction::Resume) };
        assert_eq!(sites.admin.manage_mirrors(None, &resume).await.unwrap().findings, []);
        sleep(ROUNDS).await;
        assert_eq!(error().await, "");
        assert_eq!(committed(&sites.admin).await, Some(5));
        for (own, expected) in [(4, "is further at east"), (6, "is further than at the source")] {
            commit(&sites.admin, own).await;
            assert!(error().await.contains(expected), "{}", error().await);
        }
    });
}

#[test]
fn a_share_group_continues_at_its_start_offset() {
    with_sites(&[], async |sites| {
        send(&sites.producer, 0..5).await;
        let started =
            sites.client.admin().alter_share_offsets(GROUP, &[(first_partition(), 3)]).await;
        started.unwrap().remove(0).1.unwrap();
        sites.order(MirrorAction::Start).await;
        sites.promote().await.unwrap();
        let copied = sites.admin.list_share_offsets(GROUP).await.unwrap().remove(0).1.unwrap();
        assert_eq!(copied.start, Some(3));
        let client = sites.target.client().await;
        let member = client.share_consumer(GROUP).subscribe(["orders"]).build().await.unwrap();
        assert_eq!(member.recv().await.unwrap().unwrap().value_str(), Some("3"));
    });
}

#[test]
fn a_rule_takes_future_topics_until_it_is_removed() {
    with_sites(&[], async |sites| {
        let rule = |action| ManageMirrorsRequest {
            topics: vec!["orders-.*".to_owned()],
            ..request(action)
        };
        let added = sites.admin.manage_mirrors(None, &rule(MirrorAction::AddRules)).await.unwrap();
        assert_eq!((added.findings, added.topics), (vec![], vec![]));
        for topic in ["orders-eu", "old-orders-eu"] {
            sites.client.admin().create_topic(NewTopic::new(topic).partitions(1)).await.unwrap();
        }
        sites.producer.send(ProducerRecord::new("orders-eu", "first")).await.unwrap();
        sites
            .wait_for("the record", |all| {
                all[0].progress.as_ref().is_some_and(|progress| progress.end.0 == 1)
            })
            .await;

        let removed = sites.admin.manage_mirrors(None, &rule(MirrorAction::RemoveRules)).await;
        assert_eq!(removed.unwrap().findings, []);
        sites.client.admin().create_topic(NewTopic::new("orders-us")).await.unwrap();
        sleep(ROUNDS).await;
        let mirrors = sites.admin.describe_mirrors().await.unwrap().mirrors;
        assert_eq!(Vec::from_iter(mirrors.iter().map(|mirror| &*mirror.name)), ["orders-eu"]);
    });
}

/// The mirror has the records before a round shows it the new setting, and no round runs during the pause.
#[test]
fn a_paused_mirror_does_not_compact_what_its_source_keeps() {
    with_sites(&COMPACTED, async |sites| {
        sites.order(MirrorAction::Start).await;
        sleep(2 * SECOND).await;
        let change = [ConfigChange::set("cleanup.policy", "delete")];
        sites.client.admin().alter_config(&orders(), &change, false).await.unwrap();
        for value in ["a", "b", "c", "d"] {
            sites.producer.send(ProducerRecord::new("orders", value).key("key")).await.unwrap();
            // The mirror closes a segment.
            sleep(SECOND / 2).await;
        }
        sites.check_equal(false).await;
        sites.order(MirrorAction::Pause).await;
        sleep(120 * SECOND).await;
        let image = sites.target.newest_image().unwrap();
        assert_eq!(image.topic("orders").unwrap().configs["cleanup.policy"], "compact");
        assert_eq!(sites.values(4).await, ["a", "b", "c", "d"]);
    });
}

/// Redpanda's pull request 30718.
#[test]
fn a_revoked_acl_goes_and_local_ones_stay() {
    varve_test::run(async {
        let (source, source_admin) = start_with_acls(TestCluster::builder()).await;
        let target = TestCluster::builder().seed(2).source("east", source.client_builder());
        let (_target, admin) = start_with_acls(target).await;
        let right = |user| Acl::allow(user, Operation::Read, Resource::topic("orders"));
        let [kept, revoked, both, local] =
            ["User:kept", "User:revoked", "User:both", "User:local"].map(right);
        source_admin.create_topic(NewTopic::new("orders")).await.unwrap();
        source_admin.create_acls(&[kept, revoked, both.clone()]).await.unwrap();
        admin.create_acls(&[both, local]).await.unwrap();
        let start = request_with_acls();
        assert_eq!(admin.manage_mirrors(None, &start).await.unwrap().findings, []);
        let readers = async || {
            sleep(ROUNDS).await;
            let filter = AclFilter { operation: Some(Operation::Read), ..AclFilter::default() };
            let acls = admin.describe_acls(&filter).await.unwrap();
            let mut users = Vec::from_iter(acls.into_iter().map(|acl| acl.principal));
            users.sort();
            users
        };
        assert_eq!(readers().await, ["User:both", "User:kept", "User:local", "User:revoked"]);
        let filters = ["User:revoked", "User:both"]
            .map(|user| AclFilter { principal: Some(user.to_owned()), ..AclFilter::default() });
        assert_eq!(source_admin.delete_acls(&filters).await.unwrap().len(), 2);
        assert_eq!(readers().await, ["User:both", "User:kept", "User:local"]);
    });
}

#[test]
fn a_mirror_has_its_denials_from_the_start_and_takes_no_acl_of_a_recreated_topic() {
    varve_test::run(async {
        let (source, source_admin) = start_with_acls(TestCluster::builder()).await;
        let target = TestCluster::builder().seed(2).source("east", source.client_builder());
        let (_target, admin) = start_with_acls(target).await;
        let right = Acl::allow("User:eve", Operation::Read, Resource::topic("orders"));
        let denial = [Acl { permission: Permission::Deny, ..right.clone() }];
        source_admin.create_topic(NewTopic::new("orders")).await.unwrap();
        source_admin.create_acls(&denial).await.unwrap();
        admin.manage_mirrors(None, &request_with_acls()).await.unwrap();
        assert_eq!(admin.describe_acls(&of_eve()).await.unwrap(), denial);

        source_admin.delete_topic("orders").await.unwrap();
        source_admin.create_topic(NewTopic::new("orders")).await.unwrap();
        source_admin.delete_acls(&[of_eve()]).await.unwrap();
        source_admin.create_acls(&[right]).await.unwrap();
        sleep(ROUNDS).await;
        assert_eq!(admin.describe_acls(&of_eve()).await.unwrap(), denial);
    });
}

/// One topic moves to the west, so each site copies the ACLs of the other.
#[test]
fn a_revoked_right_goes_at_both_sites_and_does_not_return() {
    varve_test::run(async {
        let [(east, east_admin), (west, west_admin)] = start_sites_with_acls::<false>().await;
        let topics = ["orders", "stays"].map(str::to_owned);
        for topic in &topics {
            east_admin.create_topic(NewTopic::new(topic)).await.unwrap();
        }
        let right = |resource| Acl::allow("User:eve", Operation::Read, resource);
        let rights = [Resource::topic("orders"), Resource::group(GROUP)].map(right);
        east_admin.create_acls(&rights).await.unwrap();
        let start = ManageMirrorsRequest { topics: topics.to_vec(), ..request_with_acls() };
        west_admin.manage_mirrors(None, &start).await.unwrap();
        let promote = Promote {
            own: &Source::new(west.client().await),
            source: &Source::new(east.client().await),
            topics: &topics[..1],
            sets_fence: true,
            reverse_as: Some("west"),
            timeout: 30 * SECOND,
            on_note: &|_| (),
        };
        promote.run().await.unwrap();
        sleep(ROUNDS).await;
        assert_eq!(west_admin.delete_acls(&[of_eve()]).await.unwrap().len(), 2);
        sleep(ROUNDS).await;
        for admin in [&east_admin, &west_admin] {
            assert_eq!(admin.describe_acls(&of_eve()).await.unwrap(), []);
        }
    });
}

/// Each site has found the deleted ACL at the other one, and has copied it back.
#[test]
fn sites_that_copy_from_each_other_follow_each_change_of_the_acls_of_a_group() {
    varve_test::run(async {
        let [(_east, east), (_west, west)] = start_sites_with_acls::<false>().await;
        east.create_topic(NewTopic::new("orders")).await.unwrap();
        west.create_topic(NewTopic::new("stock")).await.unwrap();
        west.manage_mirrors(None, &request_with_acls()).await.unwrap();
        let topics = vec!["stock".to_owned()];
        let back =
            ManageMirrorsRequest { source: "west".to_owned(), topics, ..request_with_acls() };
        east.manage_mirrors(None, &back).await.unwrap();
        // The deletion meets the rounds of the two sites in each order.
        for (second, permission) in
            (0..6).zip([Permission::Deny, Permission::Allow].into_iter().cycle())
        {
            let acl = Acl::allow("User:eve", Operation::Read, Resource::group(GROUP));
            let acl = [Acl { permission, ..acl }];
            east.create_acls(&acl).await.unwrap();
            sleep(ROUNDS + second * SECOND).await;
            assert_eq!(west.describe_acls(&of_eve()).await.unwrap(), acl);
            east.delete_acls(&[of_eve()]).await.unwrap();
            sleep(ROUNDS).await;
            for admin in [&east, &west] {
                assert_eq!(admin.describe_acls(&of_eve()).await.unwrap(), []);
            }
        }
    });
}

/// No round removes them while the source fails, or after the last mirror.
#[test]
fn the_copied_rights_on_a_mirror_are_deleted_with_it() {
    varve_test::run(async {
        let [(_east, east), (cluster, west)] = start_sites_with_acls::<false>().await;
        east.create_topic(NewTopic::new("orders")).await.unwrap();
        let right = |resource| Acl::allow("User:eve", Operation::Read, resource);
        let rights = [Resource::topic("orders"), Resource::group(GROUP)].map(right);
        east.create_acls(&rights).await.unwrap();
        west.manage_mirrors(None, &request_with_acls()).await.unwrap();
        assert_eq!(west.describe_acls(&of_eve()).await.unwrap(), rights[..1]);
        sleep(ROUNDS).await;
        west.delete_topic("orders").await.unwrap();
        assert_eq!(west.describe_acls(&of_eve()).await.unwrap(), rights[1..]);

        // The right on the group is no longer a copy, so a mirror of this cluster takes it.
        let own = Source::new(cluster.client().await).own_acls().await.unwrap();
        assert!(own.unwrap().contains(&rights[1]));
    });
}

/// A failover turns the copies into rights of this cluster, and they outlast the topic.
#[test]
fn a_start_after_a_drill_names_the_rights_that_stay() {
    varve_test::run(async {
        let [(_east, east), (_west, west)] = start_sites_with_acls::<false>().await;
        east.create_topic(NewTopic::new("orders")).await.unwrap();
        east.create_acls(&[Acl::allow("User:eve", Operation::Read, Resource::topic("orders"))])
            .await
            .unwrap();
        let check = async || {
            let check = ManageMirrorsRequest { validate_only: true, ..request_with_acls() };
            let findings = west.manage_mirrors(None, &check).await.unwrap().findings;
            let own = findings
                .iter()
                .find(|finding| finding.text.to_string().contains("rights of its own"));
            own.unwrap().text.to_string()
        };
        // Both sites allow everything without a login.
        assert!(check().await.contains("1 of them"));
        west.manage_mirrors(None, &request_with_acls()).await.unwrap();
        let mirrors = west.describe_mirrors().await.unwrap().mirrors;
        fail_over(&west, &mirrors, 30 * SECOND).await.unwrap();
        west.delete_topic("orders").await.unwrap();
        assert!(check().await.contains("3 of them"));
    });
}

/// It takes `--acls` from the other site's mirror, so its request does not show that it changes ACLs.
#[test]
fn a_resync_needs_the_right_to_change_acls_while_denials_are_only_reported() {
    varve_test::run(async {
        let [(east, east_admin), (_west, west_admin)] = start_sites_with_acls::<true>().await;
        east_admin.create_topic(NewTopic::new("orders")).await.unwrap();
        west_admin.manage_mirrors(None, &request_with_acls()).await.unwrap();
        sleep(ROUNDS).await;
        let mirrors = west_admin.describe_mirrors().await.unwrap().mirrors;
        fail_over(&west_admin, &mirrors, 30 * SECOND).await.unwrap();
        let right = Acl::allow(ANONYMOUS, Operation::Alter, Resource::CLUSTER);
        east_admin.create_acls(&[Acl { permission: Permission::Deny, ..right }]).await.unwrap();
        let resync =
            ManageMirrorsRequest { source: "west".to_owned(), ..request(MirrorAction::Resync) };
        let error = east.client().await.admin().manage_mirrors(None, &resync).await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::ClusterAuthorizationFailed), "{error}");
        let findings = east_admin.manage_mirrors(None, &resync).await.unwrap().findings;
        assert!(findings.iter().all(|finding| !finding.is_error), "{findings:?}");
    });
}

fn request_with_acls() -> ManageMirrorsRequest {
    let options = MirrorOptions { copies_acls: true, ..Default::default() };
    ManageMirrorsRequest { options, ..request(MirrorAction::Start) }
}

fn of_eve() -> AclFilter {
    AclFilter { principal: Some("User:eve".to_owned()), ..AclFilter::default() }
}

/// The first ACL would turn enforcement on, and nobody could log in to delete it.
#[test]
fn a_cluster_without_logins_takes_no_acls() {
    with_sites(&[], async |sites| {
        let start = request_with_acls();
        let error = sites.admin.manage_mirrors(None, &start).await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::SecurityDisabled), "{error}");
    });
}

/// East and west, each a source of the other.
async fn start_sites_with_acls<const EAST_REPORTS: bool>() -> [(TestCluster, Admin); 2] {
    let way_back = WayBack::default();
    let to_west = Client::builder(&format!("{}:{KAFKA_PORT}", host(0))).dial_with(way_back.clone());
    let east = start_in_mode::<EAST_REPORTS>(TestCluster::builder().source("west", to_west)).await;
    let west = TestCluster::builder().seed(2).source("east", east.0.client_builder());
    let west = start_with_acls(west).await;
    way_back.0.set(west.0.simulation().dialer()).unwrap();
    [east, west]
}

/// One broker that enforces ACLs, and its administrator. Clients without a login may do everything.
async fn start_with_acls(builder: TestClusterBuilder) -> (TestCluster, Admin) {
    start_in_mode::<false>(builder).await
}

/// With `REPORTS`, denials are only reported.
async fn start_in_mode<const REPORTS: bool>(builder: TestClusterBuilder) -> (TestCluster, Admin) {
    const PORT: u16 = 9093;
    const PASSWORD: &str = "password";
    let builder = builder.brokers(1).configure(|config, setup| {
        config.security.mode = if REPORTS { "report" } else { "enforce" }.to_owned();
        let mut listener = config.listeners.kafka.clone();
        listener.bind.set_port(PORT);
        listener.advertised = Some(format!("{}:{PORT}", host(0)));
        listener.auth = vec!["password".to_owned()];
        config.listeners.others.insert("login".to_owned(), listener);
        setup.admin_password = Some(Secret::new(PASSWORD));
    });
    let cluster = builder.start().await;
    sleep(SECOND).await;
    let admin = cluster.client_at(PORT).login("admin", PASSWORD).build().await.unwrap().admin();
    let all = [Resource::CLUSTER, Resource::topic("*"), Resource::group("*")];
    admin
        .create_acls(&all.map(|resource| Acl::allow(ANONYMOUS, Operation::All, resource)))
        .await
        .unwrap();
    (cluster, admin)
}
