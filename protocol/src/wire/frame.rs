//! Complete frames: length, header and body.

use bytes::Bytes;

use super::{ApiKey, Request, RequestHeader, ResponseHeader};
use crate::codec::{DecodeError, EncodeError, EncodedFrame, Message, Reader, Writer};

/// Encodes a request with its length and header.
///
/// # Errors
/// As [`Message::encode`].
pub fn encode_request<R: Request>(
    header: &RequestHeader,
    request: &R,
) -> Result<EncodedFrame, EncodeError> {
    let mut writer = Writer::new_frame();
    header.encode(&mut writer)?;
    Message::encode(request, &mut writer, header.api_version)?;
    writer.finish_frame()
}

/// Encodes the response to a request of `api` and `version`, with its length and header.
///
/// # Errors
/// As [`Message::encode`].
pub fn encode_response<M: Message>(
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    response: &M,
) -> Result<EncodedFrame, EncodeError> {
    let mut writer = Writer::new_frame();
    ResponseHeader { correlation_id }.encode(&mut writer, api, version);
    Message::encode(response, &mut writer, version)?;
    writer.finish_frame()
}

/// Decodes a message from `body`, which contains nothing else.
///
/// # Errors
/// As [`Message::decode`].
pub fn decode_body<M: Message>(body: Bytes, version: i16) -> Result<M, DecodeError> {
    Message::decode(&mut Reader::new(body), version)
}

/// The size of `message` in `version`, in bytes.
///
/// # Errors
/// As [`Message::encode`].
pub fn encoded_size<M: Message>(message: &M, version: i16) -> Result<usize, EncodeError> {
    let mut writer = Writer::new();
    Message::encode(message, &mut writer, version)?;
    Ok(writer.len())
}
