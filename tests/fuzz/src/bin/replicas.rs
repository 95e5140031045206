//! Three replicas and their committed records, with any sequence of messages, crashes and
//! elections; see `varve_search::walk`.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| varve_search::walk(input).unwrap());
