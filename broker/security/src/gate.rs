//! The authorization of one request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI16, AtomicU32, Ordering};

use varve_metadata::{Decision, MetadataImage, TopicImage};
use varve_protocol::acl::{Operation, Resource, ResourceType};
use varve_protocol::condition::Condition;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::AdminOperation;
use varve_protocol::messages::describe_security::DeniedAccess;
use varve_protocol::vocabulary::TopicId;
use varve_sabotage::{self as sabotage, Sabotage};

use super::audit::{Event, Outcome};
use super::authority::AclMode;
use super::caller::Caller;

/// Further denials of one request have no message and no line in the audit log. They count as
/// dropped.
const EXPLAINED_MAX: u32 = 32;

/// Otherwise any client could grant itself rights that outlast the mode `report`.
const ALWAYS_ENFORCED: [&str; 4] =
    ["CreateAcls", "DeleteAcls", "AlterUserScramCredentials", "AlterRole"];

/// Decides what the client of one request may do, and writes the audit log. Each decision uses the
/// newest metadata.
#[derive(Debug)]
pub struct Gate {
    pub caller: Arc<Caller>,
    api: &'static str,
    /// The checks that the documentation lists for the API.
    needs: &'static str,
    denial_count: AtomicU32,
    first_code: AtomicI16,
    /// For a trial: whether a check has succeeded.
    trial: Option<AtomicBool>,
}

/// Why an item of a request is not handled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    pub code: ErrorCode,
    /// What was missing.
    pub message: Option<String>,
}

impl From<ErrorCode> for Denial {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

impl Gate {
    pub fn new(caller: Arc<Caller>, api: &'static str, needs: &'static str) -> Self {
        Self {
            caller,
            api,
            needs,
            denial_count: AtomicU32::new(0),
            first_code: AtomicI16::new(0),
            trial: None,
        }
    }

    /// The same rights, to find out how a request would be decided. A trial writes no audit log and
    /// uses no quota.
    pub fn trial(&self) -> Self {
        Self { trial: Some(AtomicBool::new(false)), ..self.fork() }
    }

    pub fn is_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// Whether a trial has denied something and allowed nothing.
    pub fn has_denied_all(&self) -> bool {
        self.first_code() != 0
            && self.trial.as_ref().is_some_and(|has_allowed| !has_allowed.load(Ordering::Relaxed))
    }

    /// The same rights, for work that outlasts the request.
    pub fn fork(&self) -> Self {
        Self::new(Arc::clone(&self.caller), self.api, self.needs)
    }

    /// Checks an operation that the client has asked for. Denials and changes are audited.
    pub fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Denial> {
        self.assert_documented(operation, resource.kind);
        if self.caller.mode() == AclMode::Off {
            return Ok(());
        }
        let image = self.image();
        let decision = self.caller.decide(&image, operation, resource);
        if !decision.is_allowed() {
            return self.deny(operation, resource, decision);
        }
        self.note_allowed();
        use Operation::{Alter, AlterConfigs, ClusterAction, Create, Delete};
        if matches!(operation, Create | Delete | Alter | AlterConfigs | ClusterAction) {
            self.audit(
                Outcome::Allowed,
                &format!("{operation} on {resource}"),
                &decision.to_string(),
            );
        }
        Ok(())
    }

    /// Like [`Self::check`], but `other` on the cluster is enough too.
    pub fn check_or_cluster(
        &self,
        operation: Operation,
        resource: Resource<'_>,
        other: Operation,
    ) -> Result<(), Denial> {
        self.assert_documented(other, ResourceType::Cluster);
        if self.caller.mode() == AclMode::Off {
            return Ok(());
        }
        let image = self.image();
        let decision = self.caller.decide(&image, other, Resource::CLUSTER);
        if !decision.is_allowed() {
            return self.check(operation, resource);
        }
        self.note_allowed();
        if operation != Operation::Describe {
            self.audit(
                Outcome::Allowed,
                &format!("{operation} on {resource}"),
                &decision.to_string(),
            );
        }
        Ok(())
    }

    /// Checks for `operation` on at least one topic, or for `other` on the cluster.
    pub fn check_any_topic(&self, operation: Operation, other: Operation) -> Result<(), Denial> {
        self.assert_documented(operation, ResourceType::Topic);
        let image = self.image();
        let requester = self.caller.requester();
        if requester.is_none_or(|requester| {
            image.security().allows_any(&requester, operation, ResourceType::Topic)
        }) {
            return Ok(());
        }
        self.check(other, Resource::CLUSTER).map_err(|denial| {
            let message =
                denial.message.map(|message| format!("{message}, and {operation} on every topic"));
            Denial { message, ..denial }
        })
    }

    /// Whether a listing shows the resource. What it leaves out is no denial.
    pub fn shows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.assert_documented(operation, resource.kind);
        self.allows(operation, resource)
    }

    /// Removes the names that the client may not describe. Listing users needs Describe on the
    /// cluster.
    pub fn visible(&self, mut conditions: Vec<Condition>) -> Vec<Condition> {
        if !self.allows(Operation::Describe, Resource::CLUSTER) {
            conditions.iter_mut().for_each(Condition::hide_owners);
        }
        Condition::visible(conditions, |resource| self.shows(Operation::Describe, resource))
    }

    /// Whether the client may not describe some topic, or its settings.
    pub fn hides_topics(&self) -> bool {
        self.image().topics().any(|topic| {
            let resource = Resource::topic(&topic.name);
            !self.shows(Operation::Describe, resource)
                || !self.shows(Operation::DescribeConfigs, resource)
        })
    }

    /// Whether [`Self::check`] would neither fail nor report a denial.
    pub fn would_allow(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.caller.mode() == AclMode::Off
            || self.caller.decide(&self.image(), operation, resource).is_allowed()
    }

    /// Whether the client may act on the topic that had this name at the time of `earlier`. Rights on a name are no
    /// rights on its former topics.
    pub fn had_right(&self, operation: Operation, topic: &str, earlier: &AdminOperation) -> bool {
        self.allows(Operation::Alter, Resource::CLUSTER)
            || earlier.actor.principal == self.caller.principal.as_str()
            || self.caller.requester().is_none_or(|requester| {
                let rights = self.caller.security.metadata.committed().rights_at(earlier.id, topic);
                rights.decide(&requester, operation, Resource::topic(topic)).is_allowed()
            })
    }

    /// Whether every check would succeed.
    pub fn allows_everything(&self) -> bool {
        let image = self.image();
        self.caller.mode() != AclMode::Enforce
            || self
                .caller
                .requester()
                .is_none_or(|requester| image.security().is_super_user(&requester))
    }

    /// The allowed operations on a resource, as a bit for each code (KIP-430).
    pub fn operations(&self, resource: Resource<'_>) -> i32 {
        if resource.kind == ResourceType::Cluster && !self.allows(Operation::Describe, resource) {
            return 0;
        }
        let allowed = resource
            .kind
            .operations()
            .iter()
            .filter(|operation| self.allows(**operation, resource));
        allowed.map(|operation| 1 << *operation as i8).sum()
    }

    /// Finds a topic. A client that is denied does not learn whether it exists.
    pub fn topic<'a>(
        &self,
        image: &'a MetadataImage,
        operation: Operation,
        name: &str,
    ) -> Result<&'a Arc<TopicImage>, Denial> {
        self.check(operation, Resource::topic(name))?;
        image.topic(name).ok_or_else(|| ErrorCode::UnknownTopicOrPartition.into())
    }

    /// Finds a topic. A client that may not describe it does not learn its name.
    pub fn topic_by_id<'a>(
        &self,
        image: &'a MetadataImage,
        operation: Operation,
        id: TopicId,
    ) -> Result<&'a Arc<TopicImage>, Denial> {
        let topic = image.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId)?;
        let resource = Resource::topic(&topic.name);
        match self.check(operation, resource) {
            Ok(()) => Ok(topic),
            Err(_) if sabotage::is_on(Sabotage::TrustTopicIds) => Ok(topic),
            Err(denial) if self.allows(Operation::Describe, resource) => Err(denial),
            Err(denial) => Err(denial.code.into()),
        }
    }

    /// Checks a topic that a request identifies by its ID. An unknown ID is denied, because the topic
    /// may appear before the handler runs.
    pub fn check_topic_id(&self, operation: Operation, id: TopicId) -> Result<(), Denial> {
        let image = self.caller.security.metadata.committed();
        self.topic_by_id(&image, operation, id).map(|_| ())
    }

    /// Adds a change of users, roles, ACLs or quotas to the audit log.
    pub fn on_changed(&self, change: &str) {
        self.audit(Outcome::Changed, change, "");
    }

    /// The error code of the first denial; 0 without one.
    pub fn first_code(&self) -> i16 {
        self.first_code.load(Ordering::Relaxed)
    }

    /// Whether [`Self::check`] would succeed.
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.caller.mode() != AclMode::Enforce
            || self.caller.decide(&self.image(), operation, resource).is_allowed()
    }

    fn deny(
        &self,
        operation: Operation,
        resource: Resource<'_>,
        decision: Decision<'_>,
    ) -> Result<(), Denial> {
        let is_enforced =
            self.caller.mode() == AclMode::Enforce || ALWAYS_ENFORCED.contains(&self.api);
        let message = (!self.is_trial()
            && self.denial_count.fetch_add(1, Ordering::Relaxed) < EXPLAINED_MAX)
            .then(|| {
                let action = Event::cut(&format!("{operation} on {resource}"));
                let outcome = if is_enforced { Outcome::Denied } else { Outcome::Reported };
                let event = self.caller.event(self.api, outcome, &action, &decision.to_string());
                let name = Event::cut(resource.name);
                let denied = Some(DeniedAccess { operation, resource_type: resource.kind, name });
                self.caller.security.audit.record(Event { denied, ..event });
                format!("{} lacks {action}", self.caller.principal.as_str())
            });
        if message.is_none() && !self.is_trial() {
            self.caller.security.audit.on_dropped(1);
        }
        if !is_enforced {
            return Ok(());
        }
        let code = resource.kind.denial();
        let _ =
            self.first_code.compare_exchange(0, code.code(), Ordering::Relaxed, Ordering::Relaxed);
        Err(Denial { code, message })
    }

    fn note_allowed(&self) {
        if let Some(has_allowed) = &self.trial {
            has_allowed.store(true, Ordering::Relaxed);
        }
    }

    fn audit(&self, outcome: Outcome, action: &str, reason: &str) {
        if self.is_trial() {
            return;
        }
        self.caller.security.audit.record(self.caller.event(self.api, outcome, action, reason));
    }

    fn image(&self) -> arc_swap::Guard<Arc<MetadataImage>> {
        self.caller.security.metadata.load()
    }

    /// Keeps the table of permissions true. It is too slow for release builds, so it runs only in
    /// those with deliberate bugs.
    fn assert_documented(&self, operation: Operation, kind: ResourceType) {
        // Allocates nothing, because those builds count the allocations of requests.
        let is_documented = || {
            self.needs.split(operation.name()).skip(1).any(|rest| {
                rest.strip_prefix(' ').is_some_and(|rest| rest.starts_with(kind.name()))
            })
        };
        assert!(
            !sabotage::IS_AVAILABLE || self.caller.mode() == AclMode::Off || is_documented(),
            "{} does not document {operation} {kind}",
            self.api
        );
    }
}

#[cfg(any(test, feature = "testing"))]
impl Gate {
    /// The gate of a broker without authentication.
    pub fn open(metadata: &varve_cluster::metadata_log::MetadataHandle) -> Self {
        let security =
            super::authority::Security::new(Arc::default(), metadata.clone(), <_>::default(), 1);
        let caller = Caller::anonymous(&Arc::new(security), "kafka".into(), [127, 0, 0, 1].into());
        Self::new(Arc::new(caller), "test", "")
    }
}
