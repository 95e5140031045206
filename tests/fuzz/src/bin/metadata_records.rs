//! A batch of metadata records, as in an entry of the metadata log. If it can be decoded, encoding
//! and decoding it again must return the same records.
#![no_main]

use libfuzzer_sys::fuzz_target;
use varve_metadata::{decode_batch, encode_batch};
use varve_protocol::release::ClusterVersion;

fuzz_target!(|input: &[u8]| {
    let Ok(records) = decode_batch(input) else { return };
    let bytes = encode_batch(&records, ClusterVersion::NEWEST).expect("what was read can be written");
    assert!(decode_batch(&bytes).expect("own bytes can be read") == records);
});
