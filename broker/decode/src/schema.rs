//! A parsed schema of any type.

use std::fmt;

use crate::avro::AvroSchema;
use crate::decoder::Format;
use crate::error::Invalid;
use crate::json::one_line;
use crate::limits::Budget;
use crate::protobuf::ProtobufSchema;

/// The ID of a schema in its registry. It is positive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SchemaId(pub i32);

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The text of a schema, and the name under which other schemas import it.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) name: String,
    pub(crate) text: String,
}

#[derive(Debug)]
pub(crate) enum Schema {
    Avro(Box<AvroSchema>),
    Protobuf(ProtobufSchema),
    /// JSON can be read without its schema.
    Json,
}

impl Schema {
    /// `kind` is the `schemaType` of the registry. A reference comes after those that it uses.
    pub(crate) fn parse(
        kind: &str,
        text: &str,
        references: &[Source],
        budget: &mut Budget,
    ) -> Result<Self, Invalid> {
        match kind {
            "AVRO" => Ok(Self::Avro(Box::new(AvroSchema::parse(text, references, budget)?))),
            "PROTOBUF" => ProtobufSchema::parse(text, references, budget).map(Self::Protobuf),
            "JSON" => Ok(Self::Json),
            _ => Err(Invalid::malformed(format!("its type {kind} is not supported"))),
        }
    }

    pub(crate) fn format(&self) -> Format {
        match self {
            Self::Avro(_) => Format::Avro,
            Self::Protobuf(_) => Format::Protobuf,
            Self::Json => Format::Json,
        }
    }

    /// Decodes the bytes after the ID of the schema.
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Invalid> {
        match self {
            Self::Avro(schema) => schema.decode(payload),
            Self::Protobuf(schema) => schema.decode(payload),
            Self::Json => one_line(payload),
        }
    }
}

#[cfg(test)]
mod tests;
