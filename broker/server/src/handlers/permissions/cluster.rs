//! The permissions for configurations, brokers and security.

use varve_metadata::topic_config::REMOTE_URL;
use varve_protocol::acl::Operation::{self, Alter, AlterConfigs, Describe, DescribeConfigs};
use varve_protocol::acl::{Resource, ResourceType};
use varve_protocol::messages::*;
use varve_security::{Denial, Gate};

use super::verdict::{Permissions, Verdict, take_denied, unchecked_requests, whole_requests};
use crate::handlers::context::RequestContext;

unchecked_requests! {
    ApiVersionsRequest: "nothing, not even a login";
    SaslHandshakeRequest: "nothing, not even a login";
    SaslAuthenticateRequest: "nothing, not even a login";
    DescribeClusterRequest: "nothing";
    CreateDelegationTokenRequest: "nothing; it always fails";
    RenewDelegationTokenRequest: "nothing; it always fails";
    ExpireDelegationTokenRequest: "nothing; it always fails";
    DescribeDelegationTokenRequest: "nothing; it always fails";
}

whole_requests! {
    DescribeAclsRequest: "Describe Cluster", Describe, |_| Resource::CLUSTER, error_message;
    DescribeSecurityRequest: "Describe Cluster", Describe, |_| Resource::CLUSTER, error_message;
    DescribeQuorumRequest: "Describe Cluster", Describe, |_| Resource::CLUSTER, error_message;
    DescribeLogDirsRequest: "Describe Cluster", Describe, |_| Resource::CLUSTER;
    ListPartitionReassignmentsRequest: "Describe Cluster", Describe, |_| Resource::CLUSTER, error_message;
    DescribeUserScramCredentialsRequest: "Describe Cluster", Describe, |_| Resource::CLUSTER, error_message;
    DescribeClientQuotasRequest: "DescribeConfigs Cluster", DescribeConfigs, |_| Resource::CLUSTER, error_message;
    ListConfigResourcesRequest: "DescribeConfigs Cluster", DescribeConfigs, |_| Resource::CLUSTER;
    DescribeMirrorsRequest: "Describe Cluster. Lists those with Describe Topic or Describe Group, and the failures of sources with Alter Cluster", Describe, |_| Resource::CLUSTER, error_message;
    ManageMirrorsRequest: "Alter Cluster", Alter, |_| Resource::CLUSTER, error_message;
    UpdateFeaturesRequest: "Alter Cluster", Alter, |_| Resource::CLUSTER, error_message;
    UnregisterBrokerRequest: "Alter Cluster", Alter, |_| Resource::CLUSTER, error_message;
    AddRaftVoterRequest: "Alter Cluster", Alter, |_| Resource::CLUSTER, error_message;
    RemoveRaftVoterRequest: "Alter Cluster", Alter, |_| Resource::CLUSTER, error_message;
    AlterStopPermitRequest: "Alter Cluster", Alter, |_| Resource::CLUSTER, error_message;
    AlterRoleRequest: "Alter Cluster", Alter, |_| Resource::CLUSTER, error_message;
}

fn on_cluster(context: &RequestContext, operation: Operation) -> Result<(), Denial> {
    context.gate.check(operation, Resource::CLUSTER)
}

/// Checks the resource of a configuration, by the type and the name in the request.
fn on_config(
    context: &RequestContext,
    operation: Operation,
    kind: i8,
    name: &str,
) -> Result<(), Denial> {
    const TOPIC: i8 = 2;
    const GROUP: i8 = 32;
    match kind {
        TOPIC => context.gate.check(operation, Resource::topic(name)),
        GROUP => context.gate.check(operation, Resource::group(name)),
        _ => on_cluster(context, operation),
    }
}

/// The broker writes dead letters for the user that has chosen their topic.
pub(crate) fn on_value(gate: &Gate, key: &str, value: Option<&str>) -> Result<(), Denial> {
    match value
        .map(str::trim)
        .filter(|topic| key == "errors.deadletterqueue.topic.name" && !topic.is_empty())
    {
        Some(topic) => gate.check(Operation::Write, Resource::topic(topic)),
        None => Ok(()),
    }
}

/// For requests with a result for each resource of a configuration.
macro_rules! config_requests {
    ($($request:ty: $needs:literal, $operation:ident, $list:ident: $module:ident::$result:ident $(, $values:ident)?;)*) => {$(
        impl Permissions for $request {
            const NEEDS: &'static str = $needs;

            #[allow(clippy::needless_update, reason = "results have different fields")]
            fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
                let denied = take_denied(
                    &mut self.resources,
                    |resource| {
                        on_config(context, $operation, resource.resource_type, &resource.resource_name)?;
                        $(resource.$values.iter().try_for_each(|config| on_value(&context.gate, &config.name, config.value.as_deref()))?;)?
                        Ok(())
                    },
                    |resource, error_code, error_message| {
                        let resource_type = resource.resource_type;
                        let resource_name = resource.resource_name.clone();
                        $module::$result { error_code, error_message, resource_type, resource_name, ..Default::default() }
                    },
                );
                Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.$list)
            }
        }
    )*};
}

config_requests! {
    DescribeConfigsRequest: "DescribeConfigs Topic, DescribeConfigs Group or DescribeConfigs Cluster, by the resource. Warnings name those with Describe Topic or Describe Group",
        DescribeConfigs, results: describe_configs::DescribeConfigsResult;
    AlterConfigsRequest: "AlterConfigs Topic, AlterConfigs Group or AlterConfigs Cluster, by the resource. Write Topic for a dead-letter topic",
        AlterConfigs, responses: alter_configs::AlterConfigsResourceResponse, configs;
    IncrementalAlterConfigsRequest: "AlterConfigs Topic, AlterConfigs Group or AlterConfigs Cluster, by the resource. Write Topic for a dead-letter topic",
        AlterConfigs, responses: incremental_alter_configs::AlterConfigsResourceResponse, configs;
}

impl Permissions for DescribeTieringRequest {
    const NEEDS: &'static str = "DescribeConfigs Cluster. Lists those with Describe Topic. For only the unreadable partitions of a topic: Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let deny = |error_code, error_message| Self::Response {
            error_code,
            error_message,
            ..Default::default()
        };
        let gate = &context.gate;
        let is_visible = |topic: &String| gate.shows(Describe, Resource::topic(topic));
        if self.tests_bucket
            || gate.allows(DescribeConfigs, Resource::CLUSTER)
            || !self.topic.as_ref().is_some_and(is_visible)
        {
            return Verdict::of(on_cluster(context, DescribeConfigs), deny);
        }
        Verdict::Allowed.filtered(gate, |response: &mut Self::Response, _| {
            let unreadable = std::mem::take(&mut response.unreadable);
            *response = Self::Response { unreadable, ..Default::default() };
        })
    }
}

impl Permissions for UndoOperationRequest {
    const NEEDS: &'static str = "Those of the operation: Delete Topic, AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster or Alter Cluster; for offsets, Read Group or Delete Group, and Read Topic. The history must list it: Describe Topic, Describe Group, Describe Cluster, DescribeConfigs Topic, DescribeConfigs Group or DescribeConfigs Cluster, as for DescribeEvents. For another name: Read Topic on the old one, and Write Topic and Create Topic (or Create Cluster) on the new one. If users may have gained the right to read the records since: Alter Cluster";

    /// The handler finds the operation, and then checks.
    fn authorize(&mut self, _: &RequestContext) -> Verdict<Self::Response> {
        Verdict::Allowed
    }
}

impl Permissions for PurgeRequest {
    const NEEDS: &'static str = "For a topic: Delete Topic. For a deleted topic, the user must have had the right before; for one that only backups have: Alter Cluster. Otherwise those of each operation: Delete Topic, AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster or Alter Cluster; for offsets, Read Group or Delete Group, and Read Topic. For one operation, the history must list it: Describe Topic, Describe Group, Describe Cluster, DescribeConfigs Topic, DescribeConfigs Group or DescribeConfigs Cluster, as for DescribeEvents";

    /// The handler finds the operations, and then checks.
    fn authorize(&mut self, _: &RequestContext) -> Verdict<Self::Response> {
        Verdict::Allowed
    }
}

impl Permissions for DescribeEventsRequest {
    const NEEDS: &'static str = "DescribeConfigs Cluster. Lists those with Describe Topic, Describe Group or Describe TransactionalId, and ACLs and users with Describe Cluster. The history of topics, groups and transactional IDs needs no right on the cluster; its settings then need DescribeConfigs Topic or DescribeConfigs Group";

    /// The handler filters the events, before it counts them.
    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let checked = if self.is_history { Ok(()) } else { on_cluster(context, DescribeConfigs) };
        Verdict::of(checked, |error_code, error_message| DescribeEventsResponse {
            error_code,
            error_message,
            ..Default::default()
        })
    }
}

impl Permissions for DescribeActivityRequest {
    const NEEDS: &'static str = "Describe Cluster. Lists those with Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let verdict = Verdict::of(on_cluster(context, Describe), |error_code, error_message| {
            DescribeActivityResponse { error_code, error_message, ..Default::default() }
        });
        verdict.filtered(&context.gate, |response, gate| {
            let shows = |topic: &str| gate.shows(Describe, Resource::topic(topic));
            let activity = &mut response.broker;
            activity.topics.retain(|topic| shows(&topic.topic));
            activity.followers.retain(|follower| shows(&follower.topic));
            activity.incidents.retain(|incident| gate.shows(Describe, incident.kind.resource()));
        })
    }
}

impl Permissions for DescribeLagRequest {
    const NEEDS: &'static str = "Describe Group. Lists those with Describe Topic";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let check = |group| context.gate.check(Describe, Resource::group(group));
        let checked = self.group.as_deref().map_or(Ok(()), check);
        let verdict = Verdict::of(checked, |error_code, error_message| DescribeLagResponse {
            error_code,
            error_message,
            ..Default::default()
        });
        verdict.filtered(&context.gate, |response, gate| {
            response.groups.retain(|group| gate.shows(Describe, Resource::group(&group.group)));
            let shows = |topic: &str| gate.shows(Describe, Resource::topic(topic));
            for group in &mut response.groups {
                if group.topics.extract_if(.., |topic| !shows(&topic.topic)).count() > 0 {
                    group.history.clear();
                }
                group.missing_topics.retain(|topic| shows(topic));
            }
        })
    }
}

/// The response shows owners, so the request needs Describe on the cluster.
impl Permissions for DeleteUnusedRequest {
    const NEEDS: &'static str = "Describe Cluster. Lists all groups, and the IDs with Describe TransactionalId. To delete, also Delete Group or Write TransactionalId";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        if let Err(denial) = on_cluster(context, Describe) {
            return Verdict::Denied(DeleteUnusedResponse {
                error_code: denial.code.code(),
                error_message: denial.message,
                ..Default::default()
            });
        }
        let (operation, kind) = if self.is_transactional {
            (Operation::Write, ResourceType::TransactionalId)
        } else {
            (Operation::Delete, ResourceType::Group)
        };
        let check = |name: &String| context.gate.check(operation, Resource { kind, name });
        let denied = take_denied(&mut self.names, check, |name, error_code, error_message| {
            delete_unused::UnusedResult { name: name.clone(), error_code, error_message }
        });
        Verdict::with_denied(denied, |response: &mut Self::Response| &mut response.results)
    }
}

/// Alter on the cluster can create administrators, so a job that makes backups must not need it.
/// AlterConfigs already decides where backups go, and how often.
impl Permissions for ManageBackupsRequest {
    const NEEDS: &'static str = "AlterConfigs Cluster and Describe Topic for all topics, or Alter Cluster. To restore, to repair, or for another bucket: Alter Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use manage_backups::action::{CUT, DESCRIBE, LIST, PREVIEW, UPLOAD, VERIFY, WRITE};
        let deny = |error_code, error_message| ManageBackupsResponse {
            error_code,
            error_message,
            ..Default::default()
        };
        let gate = &context.gate;
        let metadata = &gate.caller.security.metadata;
        let image = metadata.committed();
        let is_own_bucket = self.url.as_deref().is_none_or(|url| {
            let layers = metadata.layers(&image);
            layers.broker_value(REMOTE_URL).is_some_and(|(own, _)| own.trim() == url.trim())
        });
        let is_routine =
            [DESCRIBE, PREVIEW, UPLOAD, CUT, WRITE, LIST, VERIFY].contains(&self.action);
        if !is_routine || !is_own_bucket || gate.would_allow(Alter, Resource::CLUSTER) {
            return Verdict::of(on_cluster(context, Alter), deny);
        }
        // A shorter list would let the client take a part of the backup for the whole.
        Verdict::of(on_cluster(context, AlterConfigs), deny).filtered(
            gate,
            move |response: &mut Self::Response, gate| {
                let pending = response.backup.cut.pending.iter().map(|partition| &partition.topic);
                let mut names =
                    response.backup.topics.iter().map(|topic| &topic.name).chain(pending);
                let denial =
                    names.find_map(|name| gate.check(Describe, Resource::topic(name)).err());
                if let Some(denial) = denial {
                    let message = "A backup names all topics, so it needs Describe on all of them.";
                    *response = deny(denial.code.code(), Some(message.to_owned()));
                }
            },
        )
    }
}

impl Permissions for AlterPlacementRequest {
    const NEEDS: &'static str = "Alter Cluster. To describe the plan: Describe Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        let operation = if self.action == alter_placement::DESCRIBE { Describe } else { Alter };
        Verdict::of(on_cluster(context, operation), |error_code, error_message| {
            AlterPlacementResponse { error_code, error_message, ..Default::default() }
        })
    }
}

impl Permissions for ElectLeadersRequest {
    const NEEDS: &'static str = "Alter Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use elect_leaders::{PartitionResult, ReplicaElectionResult};
        Verdict::of(on_cluster(context, Alter), |error_code, mut message| {
            let topics = self.topic_partitions.iter().flatten().map(|topic| {
                let partitions = topic.partitions.iter();
                let partitions = partitions.map(|id| PartitionResult {
                    partition_id: *id,
                    error_code,
                    error_message: message.take(),
                });
                ReplicaElectionResult {
                    topic: topic.topic.clone(),
                    partition_result: partitions.collect(),
                }
            });
            ElectLeadersResponse {
                error_code,
                replica_election_results: topics.collect(),
                ..Default::default()
            }
        })
    }
}

impl Permissions for AlterPartitionReassignmentsRequest {
    const NEEDS: &'static str = "Alter Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use alter_partition_reassignments::{
            ReassignablePartitionResponse, ReassignableTopicResponse,
        };
        Verdict::of(on_cluster(context, Alter), |error_code, error_message| {
            let topics = self.topics.iter().map(|topic| {
                let partitions =
                    topic.partitions.iter().map(|partition| ReassignablePartitionResponse {
                        partition_index: partition.partition_index,
                        error_code,
                        error_message: None,
                    });
                ReassignableTopicResponse {
                    name: topic.name.clone(),
                    partitions: partitions.collect(),
                }
            });
            AlterPartitionReassignmentsResponse {
                error_code,
                error_message,
                responses: topics.collect(),
                ..Default::default()
            }
        })
    }
}

impl Permissions for AlterReplicaLogDirsRequest {
    const NEEDS: &'static str = "Alter Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        Verdict::of(on_cluster(context, Alter), |error_code, _| self.failed(error_code))
    }
}

impl Permissions for CreateAclsRequest {
    const NEEDS: &'static str = "Alter Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        Verdict::of(on_cluster(context, Alter), |error_code, mut message| {
            let result =
                |_| create_acls::AclCreationResult { error_code, error_message: message.take() };
            CreateAclsResponse {
                results: self.creations.iter().map(result).collect(),
                ..Default::default()
            }
        })
    }
}

impl Permissions for DeleteAclsRequest {
    const NEEDS: &'static str = "Alter Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        Verdict::of(on_cluster(context, Alter), |error_code, mut message| {
            let result = |_| delete_acls::DeleteAclsFilterResult {
                error_code,
                error_message: message.take(),
                matching_acls: Vec::new(),
            };
            DeleteAclsResponse {
                filter_results: self.filters.iter().map(result).collect(),
                ..Default::default()
            }
        })
    }
}

impl Permissions for AlterUserScramCredentialsRequest {
    const NEEDS: &'static str = "Alter Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        use alter_user_scram_credentials::AlterUserScramCredentialsResult;
        Verdict::of(on_cluster(context, Alter), |error_code, mut message| {
            let users = self
                .deletions
                .iter()
                .map(|deletion| &deletion.name)
                .chain(self.upsertions.iter().map(|upsertion| &upsertion.name));
            let users = std::collections::BTreeSet::from_iter(users).into_iter().cloned();
            let results = users.map(|user| AlterUserScramCredentialsResult {
                user,
                error_code,
                error_message: message.take(),
            });
            AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
        })
    }
}

impl Permissions for AlterClientQuotasRequest {
    const NEEDS: &'static str = "AlterConfigs Cluster";

    fn authorize(&mut self, context: &RequestContext) -> Verdict<Self::Response> {
        Verdict::of(on_cluster(context, AlterConfigs), |error_code, mut message| {
            let entries = self.entries.drain(..).map(|entry| alter_client_quotas::EntryResult {
                error_code,
                error_message: message.take(),
                entity: entry.entity,
            });
            AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
        })
    }
}
