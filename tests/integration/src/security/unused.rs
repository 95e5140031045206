//! An operator follows the advice of `varve why` when one user has filled a budget.

use std::process::Command;

use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::connection::Connection;
use varve_harness::peers::run;
use varve_harness::process::binary;
use varve_harness::secured::{ADMIN, PASSWORD};
use varve_protocol::acl::{Operation, Resource, ResourceType};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::join_group::JoinGroupRequestProtocol;
use varve_protocol::messages::{
    DeleteUnusedRequest, InitProducerIdRequest, JoinGroupRequest, JoinGroupResponse,
    SyncGroupRequest,
};

use super::limits::{commit, when_loaded};
use super::tenant::Tenant;

/// Runs a command as the administrator. Returns the exit code and the standard output.
fn varve(tenant: &Tenant, arguments: &str) -> (i32, String) {
    let mut command = Command::new(binary());
    command.args(["--brokers", &tenant.broker.address().to_string(), "--user", ADMIN]);
    command.args(arguments.split(' ')).env("VARVE_PASSWORD", PASSWORD);
    let output = run(&mut command, b"", PATIENCE);
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

/// The arguments of the command that `varve why` prints, without its `--dry-run`.
fn advice(tenant: &Tenant) -> String {
    wait_for("the advice", PATIENCE, || {
        let (_, text) = varve(tenant, "why slow");
        let line = text.lines().find(|line| line.contains("delete --owner User:ann"))?;
        line.trim().strip_prefix("varve ")?.strip_suffix(" --dry-run").map(str::to_owned)
    })
}

fn is_used(tenant: &Tenant, key: &str, count: u32) -> bool {
    let series = format!("varve_budget_used{{key=\"{key}\"}} {count}");
    tenant.get(ADMIN, "/metrics").1.lines().any(|line| line == series)
}

/// Returns the connection of the only member of the group, which is static.
fn join(tenant: &Tenant, group: &str) -> Connection {
    let mut connection = tenant.ann();
    let join = JoinGroupRequest {
        group_id: group.to_owned(),
        session_timeout_ms: 1_800_000,
        rebalance_timeout_ms: 30_000,
        group_instance_id: Some("static".to_owned()),
        protocol_type: "other".to_owned(),
        protocols: vec![JoinGroupRequestProtocol { name: "p".to_owned(), ..Default::default() }],
        ..Default::default()
    };
    let JoinGroupResponse { member_id, generation_id, .. } = connection.call(5, &join).unwrap();
    let group_id = join.group_id;
    let sync = SyncGroupRequest { group_id, generation_id, member_id, ..Default::default() };
    assert_eq!(connection.call(3, &sync).unwrap().error_code, 0);
    connection
}

#[test]
fn the_advice_deletes_only_the_unused_groups_of_the_largest_owner() {
    let key = "groups.groups_max";
    let mut tenant = Tenant::start(&[(key, "12"), ("groups.initial_rebalance_delay_ms", "0")]);
    tenant.allow(Operation::All, Resource::group("*"));
    assert_eq!(commit(&mut tenant.admin, "billing", 1), 0);
    let _connected = join(&tenant, "live");
    drop(join(&tenant, "abandoned"));
    for number in 0..6 {
        assert_eq!(commit(&mut tenant.ann(), &format!("old-{number}"), 1), 0);
    }
    let advice = advice(&tenant);

    let request = DeleteUnusedRequest { owner: "User:ann".to_owned(), ..Default::default() };
    let denied = tenant.ann().call(0, &request).unwrap();
    assert_eq!(denied.error_code, ErrorCode::ClusterAuthorizationFailed.code());
    let request =
        DeleteUnusedRequest { deletes: true, names: vec!["billing".to_owned()], ..request };
    let of_other = tenant.admin.call(0, &request).unwrap();
    assert_eq!(of_other.results[0].error_code, ErrorCode::GroupIdNotFound.code());
    assert_ne!(varve(&tenant, "group delete --owner ann --yes").0, 0, "no owner");
    assert_ne!(varve(&tenant, &format!("{advice} --idle 0s")).0, 0, "not confirmed");
    assert_eq!(varve(&tenant, &format!("{advice} --idle 1h --yes")).0, 0);
    assert!(is_used(&tenant, key, 9));

    wait_for("the end of the connection", PATIENCE, || {
        let (_, listed) = varve(&tenant, &format!("{advice} --idle 0s --dry-run"));
        listed.contains("abandoned").then_some(())
    });
    let (code, deleted) = varve(&tenant, &format!("{advice} --idle 0s --prefix old- --yes"));
    assert_eq!(code, 0);
    assert!(deleted.contains("old-0") && !deleted.contains("abandoned"), "{deleted}");
    assert_eq!(varve(&tenant, &format!("{advice} --idle 0s --yes")).0, 0);
    wait_for("a free budget", PATIENCE, || is_used(&tenant, key, 2).then_some(()));
    assert!(varve(&tenant, "group list").1.contains("live"));
    let offsets = tenant.administer(async |admin| admin.list_group_offsets("billing", None).await);
    assert_eq!(offsets.unwrap().len(), 1);
}

#[test]
fn the_advice_deletes_only_the_transactional_ids_of_the_largest_owner() {
    let key = "transactions.ids_max";
    let mut tenant = Tenant::start(&[(key, "12")]);
    tenant.allow(Operation::Write, Resource { kind: ResourceType::TransactionalId, name: "*" });
    let start = |connection: &mut Connection, id: &str| {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.to_owned()),
            transaction_timeout_ms: 1_000,
            ..Default::default()
        };
        let call = |connection: &mut Connection| connection.call(4, &request).unwrap().error_code;
        assert_eq!(when_loaded(connection, 1, call), 0);
    };
    start(&mut tenant.admin, "billing");
    for number in 0..8 {
        start(&mut tenant.ann(), &format!("old-{number}"));
    }
    let advice = advice(&tenant);
    assert_eq!(varve(&tenant, &format!("{advice} --idle 0s --yes")).0, 0);
    wait_for("a free budget", PATIENCE, || is_used(&tenant, key, 1).then_some(()));
    assert!(varve(&tenant, "txn list").1.contains("billing"));
}
