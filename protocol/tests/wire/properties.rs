//! Messages from random bytes: every decoded message survives a round trip.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use varve_protocol::wire::{Reader, RequestHeader, Writer};

use crate::codec::{ALL, Codec};
use crate::differential;

/// A message of the crate, one of its versions, and bytes of which many can be read as such.
fn body() -> impl Strategy<Value = (Codec, i16, Bytes)> {
    (0..ALL.len(), any::<prop::sample::Index>(), vec(any::<u16>(), 0..200)).prop_map(
        |(index, version, numbers)| {
            let versions: Vec<i16> = ALL[index].api.codec_versions().collect();
            let bytes = numbers.into_iter().map(plausible_byte).collect();
            (ALL[index], *version.get(&versions), bytes)
        },
    )
}

/// Small numbers are the most frequent, because they are short strings, short arrays and known
/// tags. This is much faster than `prop_oneof` for each byte.
fn plausible_byte(number: u16) -> u8 {
    let [kind, value] = number.to_be_bytes();
    match kind % 15 {
        0..=3 => 0,
        4..=6 => 1,
        7..=9 => 2,
        10 => 3,
        11 => 4 + value % 16,
        12 => b'a' + value % 26,
        13 => 0xff,
        _ => value,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, ..ProptestConfig::default() })]

    /// `recode` itself asserts that own bytes are read as the same message.
    #[test]
    fn what_can_be_read_is_written_and_read_again((codec, version, bytes) in body()) {
        if let Ok(recoded) = (codec.recode)(bytes.clone(), version) {
            differential::check(&codec, version, &recoded.bytes, &*recoded.message);
            let again = (codec.recode)(recoded.bytes.clone(), version).unwrap();
            prop_assert_eq!(again.bytes, recoded.bytes);
            prop_assert_eq!(again.unread, 0);
        }
    }

    #[test]
    fn request_headers_return(
        api_key in 0..100_i16,
        api_version in 0..20_i16,
        correlation_id: i32,
        client_id in prop::option::of(".{0,20}"),
    ) {
        let header = RequestHeader { api_key, api_version, correlation_id, client_id };
        let mut writer = Writer::new();
        header.encode(&mut writer).unwrap();
        let bytes: Vec<u8> =
            writer.finish().iter().flat_map(|piece| piece.to_bytes().unwrap()).collect();
        let mut reader = Reader::new(bytes.into());
        prop_assert_eq!(RequestHeader::decode(&mut reader).unwrap(), header);
        prop_assert_eq!(reader.remaining(), 0);
    }

    #[test]
    fn any_bytes_as_a_header(bytes in vec(any::<u8>(), 0..40)) {
        drop(RequestHeader::decode(&mut Reader::new(bytes.into())));
    }
}
