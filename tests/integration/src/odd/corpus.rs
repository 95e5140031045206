//! The requests, and the recorded responses of Kafka.

use bytes::Bytes;
use serde_json::Value;

/// One request of a case.
pub(super) struct Row {
    /// Requests with the same number belong together.
    pub(super) case: u64,
    /// The index of the request in its case, from 0.
    pub(super) step: usize,
    /// Requests with the same number used the same connection.
    pub(super) connection: u64,
    /// What is unusual about the request.
    pub(super) description: String,
    /// All bytes that were sent, which are not always a frame.
    pub(super) request: Bytes,
    pub(super) response: Recorded,
}

/// The response of Kafka.
pub(super) enum Recorded {
    /// One frame, or several if several requests were sent.
    Frames(Bytes),
    /// The connection was closed.
    Closed,
    /// No response within 1.5 s.
    Silence,
}

/// All requests, in order.
pub(super) fn rows() -> Vec<Row> {
    let packed = include_bytes!("requests.jsonl.zst");
    let lines = zstd::decode_all(packed.as_slice()).expect("the corpus is whole");
    let lines = String::from_utf8(lines).expect("the corpus is text");
    let mut rows: Vec<Row> = Vec::new();
    for line in lines.lines() {
        let value: Value = serde_json::from_str(line).expect("a row is JSON");
        let case = value["case"].as_u64().unwrap();
        let step = match rows.last() {
            Some(last) if last.case == case => last.step + 1,
            _ => 0,
        };
        let response = match value["response"].as_str().unwrap() {
            "closed" => Recorded::Closed,
            "none" => Recorded::Silence,
            hex => Recorded::Frames(unhex(hex)),
        };
        rows.push(Row {
            case,
            step,
            connection: value["connection"].as_u64().unwrap(),
            description: value["description"].as_str().unwrap().to_owned(),
            request: unhex(value["request"].as_str().unwrap()),
            response,
        });
    }
    assert!(rows.len() > 600, "only {} rows", rows.len());
    rows
}

/// The frames in `bytes`, without their length prefixes. Returns `None` if `bytes` contains
/// anything other than complete frames.
pub(super) fn frames(bytes: &Bytes) -> Option<Vec<Bytes>> {
    let mut rest = bytes.clone();
    let mut frames = Vec::new();
    while !rest.is_empty() {
        let size = usize::try_from(i32::from_be_bytes(*rest.first_chunk()?)).ok()?;
        let _ = rest.split_to(4);
        if rest.len() < size {
            return None;
        }
        frames.push(rest.split_to(size));
    }
    Some(frames)
}

fn unhex(text: &str) -> Bytes {
    let digit = |byte: u8| char::from(byte).to_digit(16).unwrap() as u8;
    text.as_bytes()
        .as_chunks::<2>()
        .0
        .iter()
        .map(|two| digit(two[0]) << 4 | digit(two[1]))
        .collect()
}
