//! The producer of the client crate, and the results of its records.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use varve_client::{ProduceError, ProducerRecord, RecordMetadata};
use varve_protocol::messages::produce::ProduceRequest;
use varve_protocol::records::{DecompressLimits, RecordBatch};
use varve_protocol::vocabulary::{Offset, TopicIdPartition};
use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, Sent, violated};

use super::{ApplicationEvent, Report, decode_request};
use crate::spawn;
use crate::world::World;
use crate::world::connections::{decode_response, result};
use crate::world::workloads::administrator::TOPIC;

/// The producer creates no more records while this many have no result.
const OPEN_MAX: usize = 200;
/// tokio's timers have a resolution of a millisecond.
const TIMER_TOLERANCE: Duration = Duration::from_millis(2);

impl World {
    fn build_producer(&mut self, tp: TopicIdPartition) {
        self.invariants.committed.records.set_topic(tp.topic_id);
        let (request_ms, delivery_ms) = match self.profile.delays_retries {
            // Records often expire between two attempts.
            true => (2_500, 3_000),
            false => ([1_500, 2_500][self.random.index(2)], [3_000, 10_000][self.random.index(2)]),
        };
        let request_timeout = Duration::from_millis(request_ms);
        let delivery_timeout = Duration::from_millis(delivery_ms);
        self.applications.delivery_timeout = delivery_timeout;
        let in_flight_max = self.profile.in_flight_max;
        self.build_client(move |client| async move {
            let producer = client.producer().max_in_flight(in_flight_max);
            let producer =
                producer.request_timeout(request_timeout).delivery_timeout(delivery_timeout);
            producer.build().await.map(Report::ProducerBuilt)
        });
    }

    pub(super) fn make_records(&mut self) {
        let delay_us = self.random.skewed(self.profile.produce_every_us);
        self.application_event(delay_us, ApplicationEvent::Produce);
        let tps = self.clients.tps();
        if tps.is_empty() || self.clients.is_stopped() || self.applications.open.len() > OPEN_MAX {
            return;
        }
        if !std::mem::replace(&mut self.applications.has_begun, true) {
            self.build_producer(tps[0]);
        }
        let partition = tps[self.random.index(tps.len())].partition.0;
        let timestamp_ms = self.timestamp().0.max(0);
        for _ in 0..self.random.between(1, 3) {
            let applications = &mut self.applications;
            let Some(producer) = &applications.producer else { return };
            let record = applications.next_record;
            let padding = "x".repeat(self.random.between(1, self.profile.value_bytes_max) as usize);
            let new = ProducerRecord::new(TOPIC, format!("{record}/{padding}"));
            let delivery = match producer
                .try_enqueue(new.partition(partition).timestamp_ms(timestamp_ms))
            {
                Ok(delivery) => delivery,
                Err(error) => {
                    return self.trace.line(self.now_us, format_args!("crate's producer: {error}"));
                }
            };
            applications.next_record += 1;
            applications.open.insert(record, self.now_us);
            let inbox = Arc::clone(&applications.inbox);
            let began = crate::clock::virtual_now();
            spawn::task(async move {
                let result = delivery.await;
                let report = Report::Delivered { record, result, took: began.elapsed() };
                inbox.lock().reports.push_back(report);
            });
        }
    }

    pub(super) fn on_delivered(
        &mut self,
        record: u64,
        result: Result<RecordMetadata, ProduceError>,
        took: Duration,
    ) -> CheckResult {
        let made_us = self.applications.open.remove(&record);
        self.trace
            .line(self.now_us, format_args!("crate's producer: record {record} is {result:?}"));
        if took > self.applications.delivery_timeout + TIMER_TOLERANCE {
            let what = format!("record {record} has its result after {took:?}");
            return violated("a record has its result within delivery_timeout", what);
        }

        match result {
            Ok(RecordMetadata { partition, offset, .. }) => {
                let latest = &mut self.applications.acknowledged_made_us[partition as usize];
                *latest = (*latest).max(made_us);
                if !self.invariants.has_history(self.clients.tp(partition)) {
                    return Ok(());
                }
                self.invariants.committed.records.on_written(record, offset)
            }
            Err(error) if error.possibly_written() => {
                self.coverage.hit(Branch::CrateUnknown);
                Ok(())
            }
            Err(_) => {
                self.coverage.hit(Branch::CrateUnwritten);
                self.invariants.committed.records.on_unwritten(record)
            }
        }
    }

    pub(super) fn on_produce_request(&mut self, request: &ProduceRequest) {
        for (tp, batch) in self.batches(request) {
            let header = batch.header();
            let (epoch, sequence) = (header.producer_epoch.0, header.base_sequence);
            let numbers = record_numbers(&batch);
            let line = format_args!(
                "crate's producer sends {numbers:?}: {tp}, epoch {epoch}, sequence {sequence}"
            );
            self.trace.line(self.now_us, line);

            self.invariants.committed.records.on_sent(tp, header, numbers);
            let first = Sent::of(tp, header, self.now_us);
            let sent = self.applications.sent.entry((epoch, sequence, header.crc)).or_insert(first);
            *sent = sent.attempted(&self.invariants.replicas);
            if sent.at_us < self.now_us {
                self.coverage.hit(Branch::CrateRetried);
            } else if epoch > 0 && sequence == 0 {
                self.coverage.hit(Branch::CrateEpochRaised);
            }
        }
    }

    pub(super) fn on_produce_response(
        &mut self,
        machine: usize,
        request: Bytes,
        response: Bytes,
    ) -> CheckResult {
        let (request, version) = decode_request(request);
        let response = decode_response::<ProduceRequest>(response, version);
        let results = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        for ((_, batch), response) in self.batches(&request).into_iter().zip(results) {
            let header = batch.header();
            let key = (header.producer_epoch.0, header.base_sequence, header.crc);
            let sent = self.applications.sent[&key];
            let result = result(response.error_code).map(|()| Offset(response.base_offset));
            self.check_produced(machine, sent, result)?;
        }
        Ok(())
    }

    fn batches(&self, request: &ProduceRequest) -> Vec<(TopicIdPartition, RecordBatch)> {
        let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
        let batches = partitions.map(|partition| {
            let bytes = partition.records.clone().unwrap_or_default();
            (self.clients.tp(partition.index), RecordBatch::parse(&bytes).expect("it is valid"))
        });
        batches.collect()
    }
}

fn record_numbers(batch: &RecordBatch) -> Vec<u64> {
    let records = batch.records(&DecompressLimits::default()).expect("the batch is valid");
    let numbers = records.map(|record| {
        let value = record.ok()?.value?;
        std::str::from_utf8(&value).ok()?.split('/').next()?.parse().ok()
    });
    numbers.collect::<Option<_>>().expect("each value begins with its number")
}
