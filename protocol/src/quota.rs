//! Whom a client quota applies to, and what it limits (KIP-546).

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use crate::codec::{DecodeError, EncodeError, Field, NEVER, Reader, Writer, message};

/// The entity type of users on the wire.
pub const USER: &str = "user";
/// The entity type of client IDs on the wire.
pub const CLIENT_ID: &str = "client-id";
/// The entity type of addresses on the wire.
pub const IP: &str = "ip";

/// What a quota limits. Each broker counts for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKey {
    /// Bytes of Produce requests per second (KIP-13).
    ProducerByteRate,
    /// Bytes of records in Fetch responses per second (KIP-13).
    ConsumerByteRate,
    /// Processor time; 100 is one thread (KIP-124).
    RequestPercentage,
    /// Partitions that are created or deleted per second (KIP-599).
    ControllerMutationRate,
    /// New connections of an address per second (KIP-612).
    ConnectionCreationRate,
}

impl QuotaKey {
    /// All keys.
    pub const ALL: [Self; 5] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::RequestPercentage,
        Self::ControllerMutationRate,
        Self::ConnectionCreationRate,
    ];

    /// The name on the wire.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::RequestPercentage => "request_percentage",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::ConnectionCreationRate => "connection_creation_rate",
        }
    }

    /// The key with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.name() == name)
    }
}

impl Field for QuotaKey {
    fn decode(reader: &mut Reader, _: i16, _: bool) -> Result<Self, DecodeError> {
        let position = reader.position();
        let found = i8::decode(reader, 0, false)?;
        let key = Self::ALL.into_iter().find(|key| *key as i8 == found);
        key.ok_or(DecodeError::UnknownVariant { position, found })
    }

    fn encode(&self, writer: &mut Writer, _: i16, _: bool) -> Result<(), EncodeError> {
        (*self as i8).encode(writer, 0, false)
    }
}

/// One part of a [`QuotaEntity`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntityName {
    /// The entity does not have this part, so all names share the quota.
    Absent,
    /// Each name without a quota of its own gets this one.
    Default,
    /// Only this name.
    Named(Arc<str>),
}

impl Field for EntityName {
    fn decode(reader: &mut Reader, _: i16, _: bool) -> Result<Self, DecodeError> {
        let position = reader.position();
        match i8::decode(reader, 0, false)? {
            0 => Ok(Self::Absent),
            1 => Ok(Self::Default),
            2 => Ok(Self::Named(String::decode(reader, 0, false)?.into())),
            found => Err(DecodeError::UnknownVariant { position, found }),
        }
    }

    fn encode(&self, writer: &mut Writer, _: i16, _: bool) -> Result<(), EncodeError> {
        match self {
            Self::Absent => 0_i8.encode(writer, 0, false),
            Self::Default => 1_i8.encode(writer, 0, false),
            Self::Named(name) => {
                writer.put(&[2]);
                name.to_string().encode(writer, 0, false)
            }
        }
    }
}

message! {
    /// A user, a client ID, both, or an address.
    #[derive(Eq, PartialOrd, Ord, Hash)]
    pub struct QuotaEntity, versions 0..=0, flexible NEVER {
        /// The name of the user, without `User:`.
        user: EntityName = EntityName::Absent, 0..;
        /// A client chooses its ID freely, so only a quota of a user protects other users.
        client_id: EntityName = EntityName::Absent, 0..;
        /// An IP address.
        ip: EntityName = EntityName::Absent, 0..;
    }
}

impl QuotaEntity {
    /// The entity of one user.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Self { user: EntityName::Named(name.into()), ..Self::default() }
    }

    /// Reads the types and names of the wire.
    ///
    /// # Errors
    /// Why they are not an entity.
    pub fn from_wire(
        parts: impl IntoIterator<Item = (String, Option<String>)>,
    ) -> Result<Self, &'static str> {
        let mut entity = Self::default();
        for (kind, mut name) in parts {
            let part = match kind.as_str() {
                USER => &mut entity.user,
                CLIENT_ID => &mut entity.client_id,
                IP => &mut entity.ip,
                _ => return Err("the entity type must be user, client-id or ip"),
            };
            if let Some(name) = name.as_mut().filter(|_| kind == IP) {
                let address: IpAddr = name.parse().map_err(|_| "the name is not an IP address")?;
                *name = address.to_canonical().to_string();
            }
            let name = name.map_or(EntityName::Default, |name| EntityName::Named(name.into()));
            if std::mem::replace(part, name) != EntityName::Absent {
                return Err("the entity has a type twice");
            }
        }
        match entity.parts().count() {
            0 => Err("the entity is empty"),
            2.. if entity.ip != EntityName::Absent => {
                Err("an address cannot be combined with a user or a client ID")
            }
            _ => Ok(entity),
        }
    }

    /// The types and names of the wire. `None` is the default.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        let all = [(USER, &self.user), (CLIENT_ID, &self.client_id), (IP, &self.ip)];
        all.into_iter().filter_map(|(kind, name)| match name {
            EntityName::Absent => None,
            EntityName::Default => Some((kind, None)),
            EntityName::Named(name) => Some((kind, Some(&**name))),
        })
    }
}

impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (kind, name)) in self.parts().enumerate() {
            let separator = if index == 0 { "" } else { ", " };
            write!(f, "{separator}{kind}={}", name.unwrap_or("<default>"))?;
        }
        Ok(())
    }
}
