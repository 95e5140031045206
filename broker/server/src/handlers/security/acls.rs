//! DescribeAcls, CreateAcls and DeleteAcls (APIs 29 to 31; KIP-140).

use std::sync::Arc;

use varve_controller::{CreateAcls, DeleteAcls};
use varve_protocol::acl::{Acl, AclFilter};
use varve_protocol::messages::create_acls::{
    AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};
use varve_protocol::messages::delete_acls::{
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest,
    DeleteAclsResponse,
};
use varve_protocol::messages::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};

use super::items::{finish, invalid, rejected, require_acls, submit_each};
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

const DISABLED: &str = "No Authorizer is configured.";
const UNKNOWN_CODE: &str =
    "the resource type, pattern type, operation or permission is not valid here";

impl Handler for DescribeAclsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let filter = AclFilter::from_wire(DeleteAclsFilter {
            resource_type_filter: self.resource_type_filter,
            resource_name_filter: self.resource_name_filter,
            pattern_type_filter: self.pattern_type_filter,
            principal_filter: self.principal_filter,
            host_filter: self.host_filter,
            operation: self.operation,
            permission_type: self.permission_type,
        });
        let mut resources = Vec::new();
        let found =
            require_acls(context, "No Authorizer is configured on the broker").and_then(|()| {
                let filter = filter.ok_or_else(|| invalid(UNKNOWN_CODE))?;
                let image = broker.metadata.load();
                let mut acls: Vec<&Acl> =
                    image.security().acls.iter().filter(|acl| filter.matches(acl)).collect();
                acls.sort_unstable();
                let is_same = |left: &&Acl, right: &&Acl| {
                    (left.resource_type, left.pattern_type, &left.name)
                        == (right.resource_type, right.pattern_type, &right.name)
                };
                resources = acls.chunk_by(is_same).map(describe).collect();
                Ok(())
            });
        let (error_code, error_message) = finish(context, found, None);
        DescribeAclsResponse { error_code, error_message, resources, ..Default::default() }
    }
}

/// `acls` have the same pattern.
fn describe(acls: &[&Acl]) -> DescribeAclsResource {
    let entry = |acl: &&Acl| AclDescription {
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation as i8,
        permission_type: acl.permission as i8,
    };
    DescribeAclsResource {
        resource_type: acls[0].resource_type as i8,
        resource_name: acls[0].name.clone(),
        pattern_type: acls[0].pattern_type as i8,
        acls: acls.iter().map(entry).collect(),
    }
}

impl Handler for CreateAclsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let parse = |wire| {
            require_acls(context, DISABLED)?;
            Acl::from_wire(wire).ok_or_else(|| invalid(UNKNOWN_CODE))
        };
        let acls: Vec<_> = self.creations.into_iter().map(parse).collect();
        let outcomes = submit_each(broker, context, acls.clone(), CreateAcls).await;
        let results = outcomes.into_iter().zip(acls).map(|(outcome, acl)| {
            let change = acl.ok().map(|acl| format!("created ACL {acl}"));
            let (error_code, error_message) =
                finish(context, outcome.and_then(|result| result.map_err(rejected)), change);
            AclCreationResult { error_code, error_message }
        });
        CreateAclsResponse { results: results.collect(), ..Default::default() }
    }
}

impl Handler for DeleteAclsRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let parse = |wire| {
            require_acls(context, DISABLED)?;
            AclFilter::from_wire(wire).ok_or_else(|| invalid(UNKNOWN_CODE))
        };
        let filters = self.filters.into_iter().map(parse).collect();
        let deleted = |acl: Acl| {
            context.gate.on_changed(&format!("deleted ACL {acl}"));
            DeleteAclsMatchingAcl {
                error_code: 0,
                error_message: None,
                resource_type: acl.resource_type as i8,
                resource_name: acl.name,
                pattern_type: acl.pattern_type as i8,
                principal: acl.principal,
                host: acl.host,
                operation: acl.operation as i8,
                permission_type: acl.permission as i8,
            }
        };
        let results =
            submit_each(broker, context, filters, DeleteAcls).await.into_iter().map(|outcome| {
                let mut matching_acls = Vec::new();
                let outcome =
                    outcome.map(|acls| matching_acls.extend(acls.into_iter().map(deleted)));
                let (error_code, error_message) = finish(context, outcome, None);
                DeleteAclsFilterResult { error_code, error_message, matching_acls }
            });
        DeleteAclsResponse { filter_results: results.collect(), ..Default::default() }
    }
}
