//! The point between decoding a request and handling it at which access is decided.
//!
//! There are no ACLs yet, so every broker uses [`AllowAll`].

use super::access::Access;
use super::principal::Principal;

/// Decides which operations a principal may perform on which resources.
pub(crate) trait Authorizer: std::fmt::Debug + Send + Sync {
    /// Whether every access of every client is allowed, so that requests need not be examined.
    fn allows_everything(&self) -> bool {
        false
    }

    /// Whether the principal may do this.
    fn is_allowed(&self, principal: &Principal, access: &Access<'_>) -> bool;
}

/// Allows everything, like Kafka without an authorizer.
#[derive(Debug)]
pub(crate) struct AllowAll;

impl Authorizer for AllowAll {
    fn allows_everything(&self) -> bool {
        true
    }

    fn is_allowed(&self, _: &Principal, _: &Access<'_>) -> bool {
        true
    }
}

/// Checks all accesses that a request needs.
///
/// # Errors
/// The first access that is not allowed, for the log.
pub(crate) fn authorize<'a>(
    authorizer: &dyn Authorizer,
    principal: &Principal,
    mut accesses: impl Iterator<Item = Access<'a>>,
) -> Result<(), String> {
    if authorizer.allows_everything() {
        return Ok(());
    }
    match accesses.find(|access| !authorizer.is_allowed(principal, access)) {
        Some(access) => Err(format!("{principal} is not authorized for {access}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::messages::produce::TopicProduceData;
    use varve_protocol::messages::{HeartbeatRequest, ListGroupsRequest, ProduceRequest};

    use super::super::access::{Operation, Resource};
    use super::*;
    use crate::handlers::Handler;
    use crate::handlers::records::produce;

    /// Allows one user to write to one topic.
    #[derive(Debug)]
    struct OneWriter;

    impl Authorizer for OneWriter {
        fn is_allowed(&self, principal: &Principal, access: &Access<'_>) -> bool {
            let is_writer = principal.to_string() == "User:CN=writer";
            is_writer
                && access.operation == Operation::Write
                && access.resource == Resource::Topic("orders")
        }
    }

    fn produce_to(topics: &[&str]) -> ProduceRequest {
        let topic = |name: &&str| TopicProduceData {
            name: (*name).to_owned(),
            ..TopicProduceData::default()
        };
        ProduceRequest {
            topic_data: topics.iter().map(topic).collect(),
            ..ProduceRequest::default()
        }
    }

    #[test]
    fn every_resource_of_a_request_must_be_allowed() {
        let writer = Principal::parse("User:CN=writer");
        let check = |principal: &Principal, topics: &[&str]| {
            authorize(&OneWriter, principal, produce::accesses(&produce_to(topics)))
        };
        assert_eq!(check(&writer, &["orders"]), Ok(()));
        let denied = check(&writer, &["orders", "payments"]).unwrap_err();
        assert_eq!(denied, "User:CN=writer is not authorized for Write on topic payments");
        assert!(check(&Principal::anonymous(), &["orders"]).is_err());
    }

    #[test]
    fn requests_without_a_resource_need_no_permission() {
        let anonymous = Principal::anonymous();
        let (list, heartbeat) = (ListGroupsRequest::default(), HeartbeatRequest::default());
        assert_eq!(authorize(&OneWriter, &anonymous, list.accesses()), Ok(()));
        assert!(authorize(&OneWriter, &anonymous, heartbeat.accesses()).is_err());
        assert_eq!(authorize(&AllowAll, &anonymous, heartbeat.accesses()), Ok(()));
    }
}
