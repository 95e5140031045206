//! Access control lists (KIP-140).

use super::Admin;
use super::call::{ResponseOutcome, check, first_failure};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;
use varve_protocol::acl::{Acl, AclFilter};
use varve_protocol::messages::create_acls::AclCreation;
use varve_protocol::messages::delete_acls::DeleteAclsFilter;
use varve_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};

impl Admin {
    /// Creates ACLs. They are durable on return. Creating one that exists succeeds.
    ///
    /// # Errors
    /// The first rejection, or a failed request. The other ACLs may have been created.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), AdminError> {
        const WHAT: &str = "creating ACLs";
        let request =
            |_| CreateAclsRequest { creations: acls.iter().cloned().map(Acl::into_wire).collect() };
        self.call(WHAT, Target::Controller, request, |response, _| {
            first_failure(
                WHAT,
                response.results.iter().map(|result| (result.error_code, &result.error_message)),
                (),
            )
        })
        .await
    }

    /// The ACLs that match a filter, in order. ACLs with codes that this client does not know are left out.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub async fn describe_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, AdminError> {
        const WHAT: &str = "describing ACLs";
        let request = |_| {
            let DeleteAclsFilter {
                resource_type_filter,
                resource_name_filter,
                pattern_type_filter,
                principal_filter,
                host_filter,
                operation,
                permission_type,
            } = filter.clone().into_wire();
            DescribeAclsRequest {
                resource_type_filter,
                resource_name_filter,
                pattern_type_filter,
                principal_filter,
                host_filter,
                operation,
                permission_type,
            }
        };
        self.call(WHAT, Target::Any, request, |response, _| {
            check(
                WHAT,
                response.error_code,
                response.error_message.as_deref(),
                ErrorContext::default(),
            )?;
            let mut acls = Vec::new();
            for resource in response.resources {
                acls.extend(resource.acls.into_iter().filter_map(|acl| {
                    Acl::from_wire(AclCreation {
                        resource_type: resource.resource_type,
                        resource_name: resource.resource_name.clone(),
                        resource_pattern_type: resource.pattern_type,
                        principal: acl.principal,
                        host: acl.host,
                        operation: acl.operation,
                        permission_type: acl.permission_type,
                    })
                }));
            }
            acls.sort();
            Ok(ResponseOutcome::Done(acls))
        })
        .await
    }

    /// Deletes the ACLs that match any of the filters, and returns them. Durable on return. What an
    /// attempt without a response has deleted is missing in the result.
    ///
    /// # Errors
    /// The first rejection, or a failed request.
    pub async fn delete_acls(&self, filters: &[AclFilter]) -> Result<Vec<Acl>, AdminError> {
        const WHAT: &str = "deleting ACLs";
        let request = |_| DeleteAclsRequest {
            filters: filters.iter().cloned().map(AclFilter::into_wire).collect(),
        };
        self.call(WHAT, Target::Controller, request, |response, _| {
            let matching = response.filter_results.iter().flat_map(|result| &result.matching_acls);
            let deleted = matching.clone().cloned().filter_map(|acl| {
                Acl::from_wire(AclCreation {
                    resource_type: acl.resource_type,
                    resource_name: acl.resource_name,
                    resource_pattern_type: acl.pattern_type,
                    principal: acl.principal,
                    host: acl.host,
                    operation: acl.operation,
                    permission_type: acl.permission_type,
                })
            });
            let results = response
                .filter_results
                .iter()
                .map(|result| (result.error_code, &result.error_message));
            first_failure(
                WHAT,
                results.chain(matching.map(|acl| (acl.error_code, &acl.error_message))),
                deleted.collect(),
            )
        })
        .await
    }
}
