//! The resources of configuration requests: converts the type and name from the request.

use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{ConfigError, ConfigResource};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_configs::BROKER_RESOURCE;
use varve_protocol::vocabulary::BrokerId;

pub(crate) const TOPIC: i8 = 2;

pub(crate) const BROKER_LOGGER: i8 = 8;
pub(crate) const CLIENT_METRICS: i8 = 16;
pub(crate) const GROUP: i8 = 32;

/// Why a resource cannot be described or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ResourceError {
    /// Kafka has no such resource type either.
    #[error("Unknown resource type {0}")]
    UnknownType(i8),
    /// Kafka has this resource type, but varve does not.
    #[error("{0} configurations are not supported")]
    Unsupported(&'static str),
    /// A group or client metrics resource without a name.
    #[error("A resource of type {0} needs a name")]
    MissingName(i8),
    /// The name of a broker resource is not a number.
    #[error("Broker id must be an integer, but it is: {0}")]
    NotABroker(String),
    /// The request is for another broker. Only that broker knows its own configuration.
    #[error("Unexpected broker id, expected {expected} or empty string, but received {found}")]
    OtherBroker {
        expected: BrokerId,
        /// The requested broker ID.
        found: i32,
    },
    /// The request contains the same resource more than once.
    #[error("Each resource must appear at most once.")]
    Repeated,
    /// The memory for responses is used up.
    #[error("The response is too large; split the request.")]
    ResponseFull,
    /// Only a broker's file can have such a value.
    #[error("A value is longer than a string of the protocol; shorten it in the broker's file.")]
    ValueTooLong,
    /// The operation does not exist in any protocol version.
    #[error("Unknown operation {operation} for configuration {name}")]
    UnknownOperation {
        operation: i8,
        /// The configuration key.
        name: String,
    },
    /// The change was rejected.
    #[error(transparent)]
    Change(#[from] ConfigError),
}

impl ResourceError {
    /// Returns the Kafka error code.
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownType(_)
            | Self::Unsupported(_)
            | Self::MissingName(_)
            | Self::NotABroker(_)
            | Self::ResponseFull
            | Self::ValueTooLong
            | Self::OtherBroker { .. }
            | Self::Repeated => ErrorCode::InvalidRequest,
            // Kafka returns this code too.
            Self::UnknownOperation { .. } => ErrorCode::UnknownServerError,
            Self::Change(error) => error.code(),
        }
    }
}

/// Whether the resource has a type for which varve has no configuration keys. Tools that list its
/// configurations then get an empty list instead of an error.
///
/// # Errors
/// [`ResourceError::MissingName`] if the name is empty, as in Kafka.
pub(crate) fn is_without_keys(kind: i8, name: &str) -> Result<bool, ResourceError> {
    match kind {
        CLIENT_METRICS | GROUP if name.is_empty() => Err(ResourceError::MissingName(kind)),
        CLIENT_METRICS => Ok(true),
        _ => Ok(false),
    }
}

/// Parses a resource whose values this broker knows. It knows only its own broker configuration.
///
/// # Errors
/// [`ResourceError`] if this broker does not have the resource.
pub(crate) fn parse_own_resource(
    metadata: &MetadataHandle,
    kind: i8,
    name: &str,
) -> Result<ConfigResource, ResourceError> {
    let expected = metadata.broker_id();
    match parse_resource(kind, name)? {
        ConfigResource::Broker(found) if found != expected => {
            Err(ResourceError::OtherBroker { expected, found: found.0 })
        }
        resource => Ok(resource),
    }
}

/// Parses a resource that can be changed. The controller can change the configuration of any
/// broker.
///
/// # Errors
/// [`ResourceError`] if the resource type or name is invalid.
pub(crate) fn parse_resource(kind: i8, name: &str) -> Result<ConfigResource, ResourceError> {
    match kind {
        TOPIC => Ok(ConfigResource::Topic(name.to_owned())),
        BROKER_RESOURCE if name.is_empty() => Ok(ConfigResource::Cluster),
        BROKER_RESOURCE => {
            let not_a_broker = |_| ResourceError::NotABroker(name.to_owned());
            let found = name.parse::<i32>().map_err(not_a_broker)?;
            Ok(ConfigResource::Broker(BrokerId(found)))
        }
        BROKER_LOGGER => Err(ResourceError::Unsupported("loggers")),
        CLIENT_METRICS => Err(ResourceError::Unsupported("client metrics")),
        GROUP => Ok(ConfigResource::Group(name.to_owned())),
        _ => Err(ResourceError::UnknownType(kind)),
    }
}
