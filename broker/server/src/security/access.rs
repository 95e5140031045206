//! Operations and resources. Each handler names those of its request, by the table "Operations and
//! resources on protocols" of Kafka's documentation.
//!
//! Some rules need more than that, and belong in the handlers once there are ACLs: requests that list
//! everything that the client may see (ListGroups, Metadata of all topics), fetch sessions, whose later requests
//! name no topics, and operations that another one can replace (Create on the cluster instead of the topic).

use std::fmt;

use varve_protocol::vocabulary::TopicId;

/// What a client wants to do (Kafka's `AclOperation`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}

impl Operation {
    /// This operation on each of the resources.
    pub(crate) fn on<'a>(
        self,
        resources: impl IntoIterator<Item = Resource<'a>>,
    ) -> impl Iterator<Item = Access<'a>> {
        resources.into_iter().map(move |resource| Access { operation: self, resource })
    }
}

/// The object of an operation (Kafka's `ResourceType` and a name).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource<'a> {
    Cluster,
    Topic(&'a str),
    /// Newer clients name topics by their ids. An authorizer finds the name in the metadata.
    TopicId(TopicId),
    Group(&'a str),
    TransactionalId(&'a str),
}

impl<'a> Resource<'a> {
    /// The topic that a handler uses: by its id where the request has one, otherwise by its name.
    pub(crate) fn topic(name: &'a str, id: TopicId) -> Self {
        if id == TopicId::ZERO { Self::Topic(name) } else { Self::TopicId(id) }
    }

    /// The resource of a configuration, by the type and the name in the request.
    pub(crate) fn of_config(resource_type: i8, name: &'a str) -> Self {
        const TOPIC: i8 = 2;
        const GROUP: i8 = 32;
        match resource_type {
            TOPIC => Self::Topic(name),
            GROUP => Self::Group(name),
            _ => Self::Cluster,
        }
    }
}

/// One operation on one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Access<'a> {
    pub(crate) operation: Operation,
    pub(crate) resource: Resource<'a>,
}

impl fmt::Display for Access<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} on ", self.operation)?;
        match self.resource {
            Resource::Cluster => f.write_str("the cluster"),
            Resource::Topic(name) => write!(f, "topic {name}"),
            Resource::TopicId(id) => write!(f, "topic id {id}"),
            Resource::Group(name) => write!(f, "group {name}"),
            Resource::TransactionalId(id) => write!(f, "transactional id {id}"),
        }
    }
}
