//! An undo needs the rights of its operation, and gives nobody records that they could not read.

use varve_client::history::OperationId;
use varve_client::{CommittedOffset, TopicPartition, Undo};
use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_protocol::ErrorCode;
use varve_protocol::acl::{Acl, AclFilter, Operation, Resource};
use varve_protocol::messages::purge::PurgeScope;
use varve_protocol::messages::{DescribeEventsRequest, PurgeRequest, UndoOperationRequest};

use super::tenant::Tenant;

fn last_operation(tenant: &Tenant) -> OperationId {
    let events = tenant.administer(async |admin| admin.history(None, 0, 1).await).unwrap();
    events[0].operation.as_ref().unwrap().id
}

fn delete(tenant: &mut Tenant, topic: &str) -> OperationId {
    tenant.administer(async |admin| admin.delete_topic(topic).await).unwrap();
    last_operation(tenant)
}

/// Returns the error code and its message.
fn undo(tenant: &Tenant, id: OperationId, name: Option<&str>) -> (ErrorCode, String) {
    let topic_name = name.map(str::to_owned);
    let request = UndoOperationRequest { id, topic_name, ..Default::default() };
    let response = tenant.ann().call(0, &request).unwrap();
    (ErrorCode::from_code(response.error_code), response.error_message.unwrap_or_default())
}

#[test]
fn an_undo_needs_the_rights_of_its_operation() {
    let mut tenant = Tenant::start(&[]);
    for topic in ["payroll", "shared"] {
        tenant.admin.create_topic(topic, 1, &[]).unwrap();
    }
    tenant.allow(Operation::Delete, Resource::topic("shared"));
    tenant.allow(Operation::All, Resource::topic("loot"));
    let payroll = delete(&mut tenant, "payroll");
    let shared = delete(&mut tenant, "shared");

    assert_eq!(undo(&tenant, payroll, None), undo(&tenant, OperationId(1_000), None));
    let request = DescribeEventsRequest { count_max: 100, is_history: true, ..Default::default() };
    let listed = format!("{:?}", tenant.ann().call(0, &request).unwrap());
    assert!(listed.contains("shared") && !listed.contains("payroll"), "{listed}");
    assert_eq!(undo(&tenant, shared, Some("loot")).0, ErrorCode::TopicAuthorizationFailed);
    assert_eq!(undo(&tenant, shared, None).0, ErrorCode::None);

    // The name belongs to somebody else now.
    tenant.allow(Operation::All, Resource::topic("payroll"));
    let (code, message) = undo(&tenant, payroll, None);
    assert!(
        code == ErrorCode::ClusterAuthorizationFailed && message.contains("gained"),
        "{message}"
    );
    wait_for("the audit log", PATIENCE, || {
        tenant.read("data/audit/changes.log").contains("payroll: deleted").then_some(())
    });
}

#[test]
fn the_new_owner_of_a_name_gets_no_former_topic_unless_an_administrator_confirms_it() {
    let mut tenant = Tenant::start(&[]);
    tenant.admin.create_topic("payroll", 1, &[]).unwrap();
    let id = delete(&mut tenant, "payroll");
    tenant.allow(Operation::All, Resource::topic("payroll"));

    let purge =
        |scope| tenant.ann().call(0, &PurgeRequest { scope, ..Default::default() }).unwrap();
    let by_id = purge(PurgeScope::Operation { id });
    assert_eq!(ErrorCode::from_code(by_id.error_code), ErrorCode::TopicAuthorizationFailed);
    let by_name = purge(PurgeScope::Topic { name: "payroll".to_owned() });
    assert_eq!((by_name.dropped.len(), by_name.remains.spared_count), (0, 1));

    let undo = |undo: Undo| tenant.administer(async |admin| admin.undo(&undo).await);
    let error = undo(Undo::of(id)).unwrap_err().to_string();
    assert!(error.contains("User:ann would gain access"), "{error}");
    let readers = undo(Undo::of(id).validate_only(true)).unwrap().new_readers;
    assert_eq!(readers, ["User:ann"]);
    assert!(!undo(Undo::of(id).accept_readers(readers)).unwrap().was_undone);
}

#[test]
fn deleted_acls_return() {
    let mut tenant = Tenant::start(&[]);
    let acl = Acl::allow("User:ann", Operation::Read, Resource::topic("orders"));
    tenant.allow(Operation::Read, Resource::topic("orders"));
    let filter = AclFilter::from(acl.clone());
    tenant
        .administer(async |admin| admin.delete_acls(std::slice::from_ref(&filter)).await)
        .unwrap();
    let id = last_operation(&tenant);
    assert_eq!(undo(&tenant, id, None).0, ErrorCode::ClusterAuthorizationFailed);
    let listed = tenant.administer(async |admin| {
        admin.undo(&varve_client::Undo::of(id)).await?;
        admin.describe_acls(&filter).await
    });
    assert_eq!(listed.unwrap(), [acl]);
}

#[test]
fn a_reset_does_not_reveal_the_topics_of_a_group() {
    let mut tenant = Tenant::start(&[]);
    for offset in [7, 9] {
        let at = |topic| (TopicPartition::new(topic, 0), CommittedOffset::new(offset));
        let offsets = [at("open"), at("closed")];
        tenant.administer(async |admin| admin.alter_group_offsets("open", &offsets).await).unwrap();
    }
    let reset = last_operation(&tenant);
    let request = DescribeEventsRequest { count_max: 100, is_history: true, ..Default::default() };
    let listed = format!("{:?}", tenant.ann().call(0, &request).unwrap());
    assert!(listed.contains("open/0 9 (was 7); 1 more") && !listed.contains("closed"), "{listed}");
    assert_eq!(undo(&tenant, reset, None), (ErrorCode::TopicAuthorizationFailed, String::new()));

    tenant.allow(Operation::Read, Resource::topic("closed"));
    assert_eq!(undo(&tenant, reset, None).0, ErrorCode::None);
    wait_for("the audit log", PATIENCE, || {
        tenant.read("data/audit/audit.log").contains("closed/0 9 (was 7)").then_some(())
    });
}
