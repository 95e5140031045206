//! Requests to other brokers and their responses, as frames.

use bytes::Bytes;
use varve_protocol::wire::{
    DecodeError, EncodeError, EncodedFrame, Message, Reader, Request, RequestHeader,
    ResponseHeader, encode_request,
};

pub fn encode<R: Request>(correlation_id: i32, request: &R) -> Result<EncodedFrame, EncodeError> {
    let header = RequestHeader {
        api_key: R::API.code(),
        api_version: R::API.broker_version(),
        correlation_id,
        client_id: None,
    };
    encode_request(&header, request)
}

/// Decodes a response and the correlation id of its request.
pub fn decode<R: Request>(frame: Bytes) -> Result<(i32, R::Response), DecodeError> {
    let version = R::API.broker_version();
    let mut reader = Reader::new(frame);
    let header = ResponseHeader::decode(&mut reader, R::API, version)?;
    Ok((header.correlation_id, Message::decode(&mut reader, version)?))
}
