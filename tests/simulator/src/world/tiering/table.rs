//! A compacted topic, and its invariant: each copy in the bucket gives every key the value that the log has
//! given it at the end of that copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_client::ProducerRecord;
use varve_protocol::records::{Batches, DecompressLimits};
use varve_test::simulation::Random;

use super::bucket::{download_all, frozen, partitions};
use super::records::ABORTED;
use super::topics::TABLE;
use crate::world::link::{Link, Run, SECOND};

/// The first few keys change often, so that compaction keeps old values of the others.
const KEYS: u64 = 24;

/// The key and the value at each offset. `None` is a tombstone.
pub(super) type Rows = BTreeMap<i64, (Bytes, Option<Bytes>)>;

/// Held for one response.
#[derive(Clone, Default)]
pub(super) struct Table(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    writers: usize,
    /// Acknowledged, or committed.
    written: Rows,
    /// The keys of records whose outcome is unknown.
    unsure: BTreeSet<Bytes>,
    /// The end and the records of each copy so far.
    copies: Vec<(i64, Rows)>,
}

impl Table {
    pub(super) fn start(run: &Run, random: &mut Random) -> Self {
        let table = Self::default();
        table.0.lock().writers = 3;
        run.spawn(table.clone().write(Link::new(run, random)));
        // Transactions that overlap are open at the last stable offset.
        for id in ["left", "right"] {
            run.spawn(table.clone().write_transactions(Link::new(run, random), id));
        }
        run.spawn(table.clone().collect_copies(run.clone()));
        table
    }

    pub(super) fn has_writers(&self) -> bool {
        self.0.lock().writers > 0
    }

    /// The offset after the last acknowledged record.
    pub(super) fn end(&self) -> i64 {
        self.0.lock().written.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// The writers must have ended.
    pub(super) fn check_copies(&self, run: &Run) {
        let copies = std::mem::take(&mut self.0.lock().copies);
        copies.iter().for_each(|(end, rows)| self.compare(run, *end, rows));
    }

    pub(super) fn compare(&self, run: &Run, end: i64, rows: &Rows) {
        let state = self.0.lock();
        let values = |rows: &Rows| {
            let mut values = BTreeMap::from_iter(rows.range(..end).map(|(_, row)| row.clone()));
            values.retain(|key, value| value.is_some() && !state.unsure.contains(key));
            values
        };
        let (found, expected) = (values(rows), values(&state.written));
        run.check(found == expected, "a copy of a compacted log has the value of each key", || {
            let key = found
                .keys()
                .chain(expected.keys())
                .find(|key| found.get(*key) != expected.get(*key));
            let of_key = |rows: &Rows| {
                Vec::from_iter(
                    rows.iter().filter(|(_, row)| Some(&row.0) == key).map(|(offset, _)| *offset),
                )
            };
            format!(
                "up to {end}, {key:?} is at {:?}, but was written at {:?}",
                of_key(rows),
                of_key(&state.written)
            )
        });
    }

    async fn collect_copies(self, run: Run) {
        let mut known = None;
        loop {
            tokio::time::sleep(SECOND / 5).await;
            let image = run.cluster.newest_image().unwrap_or_default();
            let at = partitions(&image).find(|it| Some(it.name.topic_id) == image.topic_id(TABLE));
            let Some(at) = at.filter(|it| known.replace(it.log) != Some(it.log)) else { continue };
            // The inspector reports missing objects.
            let Ok(batches) = download_all(&frozen(&run), &at).await else { continue };
            let mut rows = Rows::new();
            for batch in Batches::new(batches.into())
                .flatten()
                .filter(|it| !it.header().attributes.is_control())
            {
                for record in
                    batch.records(&DecompressLimits::STORED).expect("it is intact").flatten()
                {
                    let offset = batch.offset_of(&record).0;
                    if record.value.as_ref().is_none_or(|it| it[0] != ABORTED) {
                        rows.insert(offset, (record.key.unwrap_or_default(), record.value));
                    }
                }
            }
            self.0.lock().copies.push((at.log.end.0, rows));
        }
    }

    async fn write(self, mut link: Link) {
        let producer = link.run.producer(None).await;
        while !link.run.is_healed() {
            link.pause(120).await;
            let kind = (!link.random.one_in(3)).then_some(b'p');
            let (record, row) = new_row(&mut link.random, kind);
            match producer.send(record).await {
                Ok(written) => drop(self.0.lock().written.insert(written.offset, row)),
                Err(_) => drop(self.0.lock().unsure.insert(row.0)),
            }
        }
        self.0.lock().writers -= 1;
    }

    async fn write_transactions(self, mut link: Link, id: &'static str) {
        let producer = link.run.producer(Some(id)).await;
        while !link.run.is_healed() {
            link.pause(200).await;
            let Ok(transaction) = producer.begin().await else { break };
            let aborts = link.random.one_in(2);
            let (record, row) =
                new_row(&mut link.random, Some(if aborts { ABORTED } else { b'c' }));
            let sent = transaction.send(record).await;
            // A copy may have it, and only its value shows here whether a record is aborted.
            self.0.lock().unsure.extend(sent.is_err().then(|| row.0.clone()));
            link.pause(600).await;
            match sent.ok().filter(|_| !aborts) {
                None => drop(transaction.abort().await),
                Some(sent) if transaction.commit().await.is_ok() => {
                    drop(self.0.lock().written.insert(sent.offset, row))
                }
                Some(_) => drop(self.0.lock().unsure.insert(row.0)),
            }
        }
        self.0.lock().writers -= 1;
    }
}

/// The value begins with `kind`.
fn new_row(random: &mut Random, kind: Option<u8>) -> (ProducerRecord, (Bytes, Option<Bytes>)) {
    let keys = if random.one_in(2) { 3 } else { KEYS };
    let key = Bytes::from(random.below(keys).to_string());
    let value = kind.map(|kind| Bytes::from(format!("{}{:<80}", char::from(kind), random.draw())));
    let record = match value.clone() {
        Some(value) => ProducerRecord::new(TABLE, value).key(key.clone()),
        None => ProducerRecord::tombstone(TABLE, key.clone()),
    };
    (record, (key, value))
}
