//! Requests and responses on a connection: API keys, versions, headers and frames.
//!
//! The types of [`crate::codec`] that a user of frames needs are available here too.
//!
//! Source: Kafka protocol guide; KIP-511 (ApiVersions).

mod api_key;
mod frame;
mod header;

#[cfg(test)]
mod tests;

pub use api_key::{ApiKey, ApiRange, Request};
pub use frame::{decode_body, encode_request, encode_response, encoded_size};
pub use header::{RequestHeader, ResponseHeader};

pub use crate::codec::{
    DecodeError, EncodeError, EncodedFrame, Field, FieldName, FieldValues, Float64, FramePiece,
    Message, Reader, RecordPiece, RecordSet, RecordSource, Writer,
};
