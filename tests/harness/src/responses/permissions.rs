//! Every API in every version, for users with no, some and all rights.
//!
//! The scripts compare what served requests return. This compares only which items are denied, with which code, which
//! items a response shows, and `authorized_operations`.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use varve_protocol::ErrorCode;
use varve_protocol::acl::{Acl, Operation, PatternType, Resource, ResourceType};
use varve_protocol::messages::{
    CreateAclsRequest, DescribeAclsRequest, ListGroupsRequest, ListTransactionsRequest,
    MetadataRequest,
};
use varve_protocol::vocabulary::TopicId;
use varve_protocol::wire::ApiKey;

use super::brokers::{Kafka, start_varve, wait_for_coordinators};
use super::report::Report;
use super::requests::init_producer_id;
use super::script_run::Step;
use super::value::Value;
use super::versions::{CommonVersions, announced};
use crate::clock::wait_for;
use crate::connection::{Connection, commit_request};
use crate::generated::{NAMES, Values};
use crate::secured::{ADMIN, PASSWORD, password_settings, set_password};

pub(super) const NAME: &str = "permissions";
/// `partial` may do everything with the first of [`NAMES`], and nothing else.
const USERS: [&str; 4] = ["none", "describe", "partial", "full"];
/// The other codes mean that an item was not denied.
const DENIALS: [ErrorCode; 6] = [
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::GroupAuthorizationFailed,
    ErrorCode::ClusterAuthorizationFailed,
    ErrorCode::TransactionalIdAuthorizationFailed,
    ErrorCode::DelegationTokenAuthorizationFailed,
    ErrorCode::DelegationTokenAuthDisabled,
];

pub(super) fn compare(folder: &Path, report: &mut Report) -> Result<(), String> {
    let users: String =
        USERS.iter().chain([&ADMIN]).map(|user| format!(" user_{user}=\"{PASSWORD}\"")).collect();
    let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
    let settings = [
        "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name=PLAINTEXT",
        "sasl.enabled.mechanisms=PLAIN",
        "sasl.mechanism.inter.broker.protocol=PLAIN",
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users=User:admin;User:ANONYMOUS",
        &format!(
            "listener.name.plaintext.plain.sasl.jaas.config={module} required username=\"{ADMIN}\" password=\"{PASSWORD}\"{users};"
        ),
    ];
    let kafka = Kafka::start(folder, &settings)?;
    let settings = password_settings(folder);
    let varve = start_varve(
        folder,
        &settings.iter().map(|(key, value)| (*key, &**value)).collect::<Vec<_>>(),
    );
    USERS.iter().for_each(|user| set_password(&mut log_in(varve.address(), ADMIN), user));
    let ours = announced(varve.address());
    let theirs = announced(kafka.address);
    let common = CommonVersions::new(&ours, &theirs);
    let brokers = [kafka.address, varve.address()].map(|address| (address, prepare(address)));
    // A second login is a matter of the connection.
    let is_compared = |api: &&ApiKey| {
        theirs.iter().any(|it| it.api_key == api.code()) && !api.name().starts_with("Sasl")
    };
    for user in USERS {
        let mut players = brokers.map(|(address, topic_ids)| Player {
            connection: log_in(address, user),
            address,
            user,
            topic_ids,
        });
        for api in ApiKey::ALL.iter().filter(is_compared) {
            for version in common.of(*api) {
                let [kafka, varve] = players.each_mut().map(|player| player.play(*api, version));
                report.add(NAME, &format!("{user} v{version}"), &kafka, &varve);
            }
        }
    }
    Ok(())
}

fn log_in(address: SocketAddr, user: &str) -> Connection {
    let mut connection = Connection::open(address).expect("the broker accepts connections");
    connection.log_in(user, PASSWORD).expect("the user exists");
    connection
}

/// Creates the ACLs, and a topic, a group and a transactional ID with each name.
fn prepare(address: SocketAddr) -> [TopicId; 2] {
    let mut admin = log_in(address, ADMIN);
    wait_for_coordinators(&mut admin);
    let mut acls = vec![
        Acl::allow("User:describe", Operation::Describe, Resource::CLUSTER),
        Acl::allow("User:full", Operation::All, Resource::CLUSTER),
    ];
    for kind in [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId] {
        let (all, open) = (Resource { kind, name: "*" }, Resource { kind, name: NAMES[0] });
        acls.extend([
            Acl::allow("User:describe", Operation::Describe, all),
            Acl::allow("User:full", Operation::All, all),
        ]);
        acls.push(Acl {
            pattern_type: PatternType::Prefixed,
            ..Acl::allow("User:partial", Operation::All, open)
        });
    }
    let creations = acls.into_iter().map(Acl::into_wire).collect();
    admin.call(2, &CreateAclsRequest { creations }).expect("a response");
    let every_acl = DescribeAclsRequest {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    wait_for("the ACLs", Duration::from_secs(30), || {
        (!admin.call(2, &every_acl).ok()?.resources.is_empty()).then_some(())
    });
    NAMES.map(|name| {
        admin.create_topic(name, 1, &[]).expect("it is created");
        let id = wait_for("the topic", Duration::from_secs(30), || admin.topic_metadata(name).ok())
            .topic_id;
        admin.call(8, &commit_request(name, name, &[(0, 0)])).expect("a response");
        admin.call(4, &init_producer_id(Some(name))).expect("a response");
        id
    })
}

struct Player {
    connection: Connection,
    address: SocketAddr,
    user: &'static str,
    topic_ids: [TopicId; 2],
}

impl Player {
    /// Sends the request once with each name first. Also lists everything, if the API can.
    fn play(&mut self, api: ApiKey, version: i16) -> Vec<Step> {
        let mut responses: Vec<_> = (0..NAMES.len())
            .map(|first| {
                let response =
                    Values::new(api, self.topic_ids, first).call(&mut self.connection, version);
                response
                    .map(|text| Value::of(&format_args!("{text}")))
                    .inspect_err(|_| self.connection = log_in(self.address, self.user))
            })
            .collect();
        let connection = &mut self.connection;
        responses.extend(match api {
            ApiKey::Metadata => {
                let topics = (version == 0).then(Vec::new);
                Some(
                    connection
                        .call(version, &MetadataRequest { topics, ..Default::default() })
                        .map(|it| Value::of(&it)),
                )
            }
            ApiKey::ListGroups => Some(
                connection.call(version, &ListGroupsRequest::default()).map(|it| Value::of(&it)),
            ),
            ApiKey::ListTransactions => Some(
                connection
                    .call(version, &ListTransactionsRequest::default())
                    .map(|it| Value::of(&it)),
            ),
            _ => None,
        });
        let facts = |response: std::io::Result<Value>| {
            response.map_or_else(|_| vec!["closed".to_owned()], |it| facts(&it))
        };
        responses
            .into_iter()
            .map(|response| Step {
                name: api.name().to_owned(),
                facts: facts(response),
                has_side_effect: false,
            })
            .collect()
    }
}

fn facts(response: &Value) -> Vec<String> {
    let fact = |(field, value): &(String, Value)| {
        let Value::Word(word) = value else { return None };
        if field.ends_with("error_code") {
            let code = ErrorCode::from_code(word.parse().ok()?);
            return DENIALS.contains(&code).then(|| format!("{field}: {code:?}"));
        }
        let is_name = NAMES.iter().any(|name| word.starts_with(&format!("\"{name}")))
            && !field.ends_with("message");
        let is_set = field.ends_with("authorized_operations") && *word != i32::MIN.to_string();
        (is_name || is_set).then(|| format!("{field}: {word}"))
    };
    let structs = response
        .structs()
        .into_iter()
        .map(|(name, fields)| (name, fields.iter().filter_map(fact).collect::<Vec<_>>()));
    structs
        .filter(|(_, facts)| !facts.is_empty())
        .map(|(name, facts)| format!("{name} {{ {} }}", facts.join(", ")))
        .collect()
}
