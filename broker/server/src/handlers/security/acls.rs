//! DescribeAcls, CreateAcls and DeleteAcls (APIs 29 to 31): return the same error as Kafka without
//! an authorizer.

use std::sync::Arc;

use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::create_acls::{
    AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};
use varve_protocol::messages::delete_acls::{
    DeleteAclsFilterResult, DeleteAclsRequest, DeleteAclsResponse,
};
use varve_protocol::messages::describe_acls::{DescribeAclsRequest, DescribeAclsResponse};

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::security::{Access, Operation, Resource};

const CODE: ErrorCode = ErrorCode::SecurityDisabled;
const CHANGE_MESSAGE: &str = "No Authorizer is configured.";

impl Handler for DescribeAclsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    fn accesses(&self) -> impl Iterator<Item = Access<'_>> {
        Operation::Describe.on([Resource::Cluster])
    }

    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        context.note_error(CODE);
        DescribeAclsResponse {
            error_code: CODE.code(),
            error_message: Some("No Authorizer is configured on the broker".to_owned()),
            ..DescribeAclsResponse::default()
        }
    }
}

impl Handler for CreateAclsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    fn accesses(&self) -> impl Iterator<Item = Access<'_>> {
        Operation::Alter.on([Resource::Cluster])
    }

    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        context.note_error(CODE);
        let rejected = |_| AclCreationResult {
            error_code: CODE.code(),
            error_message: Some(CHANGE_MESSAGE.to_owned()),
        };
        CreateAclsResponse {
            results: self.creations.into_iter().map(rejected).collect(),
            ..CreateAclsResponse::default()
        }
    }
}

impl Handler for DeleteAclsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    fn accesses(&self) -> impl Iterator<Item = Access<'_>> {
        Operation::Alter.on([Resource::Cluster])
    }

    async fn handle(self, _broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        context.note_error(CODE);
        let rejected = |_| DeleteAclsFilterResult {
            error_code: CODE.code(),
            error_message: Some(CHANGE_MESSAGE.to_owned()),
            ..DeleteAclsFilterResult::default()
        };
        DeleteAclsResponse {
            filter_results: self.filters.into_iter().map(rejected).collect(),
            ..DeleteAclsResponse::default()
        }
    }
}
