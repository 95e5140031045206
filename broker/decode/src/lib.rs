//! Decodes keys and values to JSON, for the console and for `varve consume`.
//!
//! Confluent's serializers write a zero, the ID of a schema in four bytes, and then Avro, Protobuf
//! or JSON. A schema registry has the schema for each ID.
//!
//! Records, schemas and the responses of the registry are hostile input. The console decodes them
//! inside the broker, which a stack overflow or a failed allocation would abort. So the libraries get
//! only those parts of a schema that decoding needs, and `limits` bounds their work.
//!
//! ```text
//! decoder    chooses the format, and checks who may use a schema
//! record     a record with its decoded key and value, and its line of JSON
//! registry   caches schemas; `download` fetches one with its references
//! schema     a parsed schema: `avro` or `protobuf`
//! ```
#![forbid(unsafe_code)]

mod avro;
mod decoder;
mod download;
mod error;
mod json;
mod limits;
mod protobuf;
mod record;
mod registry;
mod schema;

pub use decoder::{Decoded, Decoder, Format};
pub use error::{DecodeError, Invalid, OpenError};
pub use record::{DecodedRecord, Outcome};
pub use registry::Registry;
pub use schema::SchemaId;
