//! Requests without the client crate.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use varve_client::Stream;
use varve_protocol::wire::{
    Message, Reader, Request, RequestHeader, ResponseHeader, encode_request,
};

/// Sends a request, and returns its response. `None` if the connection breaks.
///
/// # Panics
/// If the request or the response is invalid.
pub async fn call<R: Request>(
    stream: &mut Box<dyn Stream>,
    version: i16,
    request: &R,
) -> Option<R::Response> {
    let header = RequestHeader {
        api_key: R::API.code(),
        api_version: version,
        correlation_id: 1,
        client_id: None,
    };
    let frame =
        encode_request(&header, request).expect("it is valid").to_bytes().expect("it is in memory");
    stream.write_all(&frame).await.ok()?;
    let mut frame = vec![0; stream.read_u32().await.ok()? as usize];
    stream.read_exact(&mut frame).await.ok()?;
    let mut reader = Reader::new(frame.into());
    ResponseHeader::decode(&mut reader, R::API, version).expect("the response is valid");
    Some(Message::decode(&mut reader, version).expect("the response is valid"))
}
