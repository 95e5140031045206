//! The shared code of the fuzz targets: one function that checks every message of the protocol, and
//! a data directory whose files are changed.
#![forbid(unsafe_code)]

pub mod disk;

use std::fmt::Debug;

use bytes::Bytes;
use varve_protocol::messages::*;
use varve_protocol::wire::{ApiKey, Message, Reader, Writer, decode_body};

/// The direction of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// A request from the client.
    Request,
    /// A response from the broker.
    Response,
}

macro_rules! check_any {
    ($($section:ident {
        $($api:ident = $key:literal, $versions:expr, $module:ident::{$request:ident, $response:ident};)*
    })*) => {
        /// Decodes a message of `api`. If that succeeds, encoding and decoding it again must return
        /// the same message.
        pub fn check(api: ApiKey, side: Side, version: i16, reader: &mut Reader) {
            match (api, side) {
                $($(
                    (ApiKey::$api, Side::Request) => check_message::<$request>(version, reader),
                    (ApiKey::$api, Side::Response) => check_message::<$response>(version, reader),
                )*)*
            }
        }
    };
}

varve_protocol::with_apis!(check_any);

fn check_message<M: Message + Debug + PartialEq>(version: i16, reader: &mut Reader) {
    let Ok(message) = <M as Message>::decode(reader, version) else { return };
    let bytes = encode(&message, version);
    let again: M = decode_body(bytes.clone(), version).expect("own bytes can be read");
    assert!(again == message, "{message:?} became {again:?}");
    assert_eq!(encode(&again, version), bytes);
}

fn encode<M: Message>(message: &M, version: i16) -> Bytes {
    let mut writer = Writer::new();
    Message::encode(message, &mut writer, version).expect("what was read can be written");
    let pieces = writer.finish();
    pieces.iter().flat_map(|piece| piece.to_bytes().expect("in memory")).collect()
}
