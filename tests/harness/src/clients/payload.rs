//! The payload of a record: its value, the partition that it was sent to, and a checksum over
//! everything. A record that is corrupt, mixed up or delivered from another partition therefore
//! does not count as written by a client.
//!
//! ```text
//! value (16 hex digits) space topic-partition space padding space FNV-1a of all before (16 hex digits)
//! ```
//! `peers/librdkafka_history.py` writes and reads the same format. Kafka's verifiable producer, and
//! the clients that imitate it, write only the number of their process, a dot, and a counter.

use crate::checker::{PartitionName, value};

/// Builds the payload of a value.
pub(super) fn write(value: u64, at: &PartitionName, padding: usize) -> Vec<u8> {
    // The pattern differs for neighbouring values.
    let pad = (0_u64..).zip(0..padding).map(|(index, _)| b'a' + ((value + index) % 26) as u8);
    write_padded(value, at, pad)
}

/// As [`write()`], with this padding, which must be ASCII.
pub(super) fn write_padded(
    value: u64,
    at: &PartitionName,
    padding: impl Iterator<Item = u8>,
) -> Vec<u8> {
    let mut text = format!("{value:016x} {at} ").into_bytes();
    text.extend(padding);
    text.push(b' ');
    let sum = fnv1a(&text);
    text.extend(format!("{sum:016x}").into_bytes());
    text
}

/// Returns the value in a payload that was read from `at`, or `None` if no client wrote this
/// payload there.
pub(super) fn read(payload: &[u8], at: &PartitionName) -> Option<u64> {
    read_checked(payload, at).or_else(|| read_verifiable(payload))
}

fn read_verifiable(payload: &[u8]) -> Option<u64> {
    let (process, count) = str::from_utf8(payload).ok()?.split_once('.')?;
    Some(value(process.parse::<u16>().ok()?.into(), count.parse::<u32>().ok()?.into()))
}

fn read_checked(payload: &[u8], at: &PartitionName) -> Option<u64> {
    let (body, sum) = payload.split_at_checked(payload.len().checked_sub(16)?)?;
    if u64::from_str_radix(str::from_utf8(sum).ok()?, 16).ok()? != fnv1a(body) {
        return None;
    }
    let mut words = str::from_utf8(body).ok()?.split(' ');
    let value = u64::from_str_radix(words.next()?, 16).ok()?;
    (words.next()? == at.to_string()).then_some(value)
}

fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_round_trips_only_in_its_partition() {
        let (at, elsewhere) = (PartitionName::new("bed", 1), PartitionName::new("bed", 2));
        for padding in [0, 1, 300] {
            let payload = write(0x1234, &at, padding);
            assert_eq!(read(&payload, &at), Some(0x1234));
            assert_eq!(read(&payload, &elsewhere), None);
            for index in 0..payload.len() {
                let mut corrupt = payload.clone();
                corrupt[index] ^= 1;
                assert_ne!(read(&corrupt, &at), Some(0x1234), "byte {index}");
            }
        }
        assert_eq!(read(b"", &at), None);
    }

    #[test]
    fn values_of_verifiable_producers_are_read() {
        assert_eq!(read(b"3.14", &PartitionName::new("t", 0)), Some(value(3, 14)));
        for wrong in [&b"3"[..], b"3.", b".1", b"x.1", b"1.2.3", b"\xff.1"] {
            assert_eq!(read(wrong, &PartitionName::new("t", 0)), None);
        }
    }

    /// The expected bytes are what `peers/librdkafka_history.py` writes.
    #[test]
    fn payload_format_matches_the_python_client() {
        let payload = write(0x0000_0300_0000_0007, &PartitionName::new("bed", 2), 5);
        assert_eq!(payload, b"0000030000000007 bed-2 defgh a91a3754fdb38bb3".to_vec());
    }
}
