//! Records as files: the bytes of one key or value, or the records of a page as lines of JSON.

use std::time::Duration;

use axum::Extension;
use axum::extract::{Path, Query};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;
use varve_client::RecordPage;
use varve_decode::DecodeError;
use varve_runtime::clock;

use crate::page::Page;
use crate::records::{find, read_record};
use crate::scan::{ROWS_MAX, SCAN_TIME_MAX, SCHEMA_WAIT_MAX};
use crate::visit::Visit;
use crate::widgets::url;

/// Below the share of one user in the unread responses of the HTTP port.
const FILE_BYTES_MAX: usize = 12 << 20;

#[derive(Debug, Deserialize)]
pub(crate) struct RecordPlaces {
    /// Partitions and offsets, such as `0:17,1:4`.
    records: String,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Field {
    Key,
    Value,
}

/// The address of a file with exactly these records, whatever is produced later.
pub(crate) fn records_url(topic: &str, places: impl Iterator<Item = (i32, i64)>) -> String {
    let places: Vec<_> =
        places.map(|(partition, offset)| format!("{partition}:{offset}")).collect();
    url(&format!("/ui/topics/{topic}/download"), &[("records", &places.join(","))])
}

/// The lines are those of `varve consume --decode`.
pub(crate) async fn records(
    Extension(visit): Extension<Visit>,
    Path(topic): Path<String>,
    Query(RecordPlaces { records }): Query<RecordPlaces>,
) -> Result<Response, Page> {
    let parse = |place: &str| {
        let (partition, offset) = place.split_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    };
    let places: Option<Vec<_>> = records.split(',').map(parse).collect();
    let places = places.filter(|places| places.len() <= ROWS_MAX).ok_or_else(|| {
        Page::invalid(format!("Name at most {ROWS_MAX} records, each as partition:offset."))
    })?;
    visit.admin.describe_topic(&topic).await?;
    let mut decoder = visit.decoder(SCHEMA_WAIT_MAX);
    let mut decoding_time = Duration::ZERO;
    let mut file = Vec::new();
    for (partition, offset) in places {
        let record = read_record(&visit, &topic, partition, offset).await?;
        if record.headers.len() == RecordPage::HEADERS_MAX {
            return Err(Page::invalid(
                "A record has too many headers for the console. Use varve consume.",
            ));
        }
        // All users share this thread.
        if decoding_time >= SCAN_TIME_MAX {
            return Err(Page::invalid("The records take too long to decode. Use varve consume."));
        }
        let began = clock::now();
        let decoded = decoder.decode(&record).await;
        if let Some(error) =
            decoded.errors().find(|error| matches!(error, DecodeError::Unavailable { .. }))
        {
            return Err(Page::unavailable(error));
        }
        serde_json::to_writer(&mut file, &decoded).map_err(Page::invalid)?;
        decoding_time += clock::since(began);
        file.push(b'\n');
        check_size(file.len())?;
    }
    Ok(attachment(&format!("{topic}.jsonl"), file.into()))
}

pub(crate) async fn field(
    Extension(visit): Extension<Visit>,
    Path((topic, partition, offset, field)): Path<(String, i32, i64, Field)>,
) -> Result<Response, Page> {
    let record = find(&visit, Path((topic, partition, offset))).await?;
    let (name, bytes) = match field {
        Field::Key => ("key", &record.key),
        Field::Value => ("value", &record.value),
    };
    let bytes =
        bytes.as_ref().ok_or_else(|| Page::invalid(format!("The record has no {name}.")))?;
    check_size(bytes.len())?;
    // The record holds its whole batch in memory.
    let copy = Bytes::copy_from_slice(bytes);
    Ok(attachment(&format!("{}-{partition}-{offset}-{name}.bin", record.topic), copy))
}

fn check_size(size_bytes: usize) -> Result<(), Page> {
    let mebibytes = FILE_BYTES_MAX >> 20;
    match size_bytes <= FILE_BYTES_MAX {
        true => Ok(()),
        false => {
            Err(Page::invalid(format!("The file would exceed {mebibytes} MiB. Use varve consume.")))
        }
    }
}

/// A browser must save the hostile content, and never show it. The name of a topic needs no escapes.
fn attachment(name: &str, content: Bytes) -> Response {
    let disposition = format!("attachment; filename=\"{name}\"");
    let kind = "application/octet-stream".to_owned();
    ([(header::CONTENT_TYPE, kind), (header::CONTENT_DISPOSITION, disposition)], content)
        .into_response()
}
