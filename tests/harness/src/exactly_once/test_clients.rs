//! The clients of the test itself, which nobody kills: a producer that fills the input, and readers
//! of the output.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use varve_client::{Client, IsolationLevel, OffsetReset, ProducerRecord};

use super::job::{INPUT, INPUT_PARTITIONS, OUTPUT, OUTPUT_PARTITIONS, partition_of};
use super::output::{END, Output};
use crate::clock::now;
use crate::runtime::block_on;

/// The most records that a reader takes at once.
const RECORDS_MAX: usize = 1_000;
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(100);

/// Writes the numbers from 0 to the input, `rate` per second, until `is_over`. Returns how many.
///
/// # Panics
/// If a number is not acknowledged.
pub(super) fn fill_input(bootstrap: &str, rate: u64, is_over: &AtomicBool) -> u64 {
    block_on(async {
        let client = Client::connect(bootstrap).await.expect("the cluster is running");
        let producer = client.producer().linger(Duration::ZERO).build().await;
        let producer = producer.expect("the cluster is running");
        let began = now();
        let mut count = 0;
        while !is_over.load(Ordering::Acquire) {
            let due = began + Duration::from_micros(count * 1_000_000 / rate);
            tokio::time::sleep_until(due.into()).await;
            let partition = partition_of(count, INPUT_PARTITIONS);
            let record = ProducerRecord::new(INPUT, count.to_string()).partition(partition);
            drop(producer.enqueue(record).await.expect("the buffer has room again in time"));
            count += 1;
        }
        producer.flush().await.expect("the last numbers are acknowledged");
        let acknowledged = producer.stats().records_acknowledged;
        assert_eq!(acknowledged, count, "some numbers were not acknowledged");
        count
    })
}

/// Writes the last value to each partition of the output.
///
/// # Panics
/// If a value is not acknowledged.
pub(super) fn end_output(bootstrap: &str) {
    block_on(async {
        let client = Client::connect(bootstrap).await.expect("the cluster is running");
        let producer = client.producer().build().await.expect("the cluster is running");
        for partition in 0..OUTPUT_PARTITIONS {
            let record = ProducerRecord::new(OUTPUT, END).partition(partition);
            producer.send(record).await.expect("the value is acknowledged");
        }
    });
}

/// Reads the output from its start until each partition has returned its last value.
///
/// # Panics
/// If the consumer returns an error.
pub(super) fn read_output(bootstrap: &str, level: IsolationLevel, output: &Mutex<Output>) {
    block_on(async {
        let client = Client::connect(bootstrap).await.expect("the cluster is running");
        let partitions = (0..OUTPUT_PARTITIONS).map(|partition| (OUTPUT, partition));
        let consumer = client.consumer("").assign(partitions).isolation_level(level);
        let consumer = consumer.auto_offset_reset(OffsetReset::Earliest).build().await;
        let mut consumer = consumer.expect("the cluster is running");
        while !output.lock().has_ended() {
            let records = consumer.recv_batch(RECORDS_MAX, RECEIVE_TIMEOUT).await;
            let records = records.expect("the output can be read").unwrap_or_default();
            let mut output = output.lock();
            for record in records {
                let value = record.value.unwrap_or_default();
                output.on_record((record.partition, record.offset), &value, now());
            }
        }
    });
}
