//! The program of a copier that uses the client crate.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use varve_client::{Client, ConsumerRecord, ProducerRecord, Topic, Transaction};

use super::copied_record::{Attempt, CopiedRecord};
use super::job::{Job, partition_of};
use crate::runtime::block_on;
use crate::spawn;

/// The first argument of a process that is a copier. The second one is its job.
pub const COPIER: &str = "copier";
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often the copier checks whether it should stop.
const STOP_INTERVAL: Duration = Duration::from_millis(20);

type Failure = Box<dyn Error + Send + Sync>;

/// Copies the input to the output exactly once, until the standard input closes.
///
/// # Panics
/// If `job` is not valid.
pub fn run_copier(job: &str) {
    let job: Job = serde_json::from_str(job).expect("the parent process passes a valid job");
    let is_over = Arc::new(AtomicBool::new(false));
    let over = Arc::clone(&is_over);
    spawn::thread("standard input", move || {
        // The input also closes if the parent process dies.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        over.store(true, Ordering::Release);
    });
    block_on(async {
        let mut attempts = 0;
        while !is_over.load(Ordering::Acquire) {
            if let Err(error) = copy(&job, &is_over, &mut attempts).await {
                eprintln!("the copier starts again after an error: {error}");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    });
}

async fn copy(job: &Job, is_over: &AtomicBool, attempts: &mut u32) -> Result<(), Failure> {
    let client = Client::connect(&job.bootstrap).await?;
    let session_timeout = Duration::from_millis(job.session_timeout_ms);
    let transaction_timeout = Duration::from_millis(job.transaction_timeout_ms);
    let stop = async {
        while !is_over.load(Ordering::Acquire) {
            tokio::time::sleep(STOP_INTERVAL).await;
        }
    };
    client
        .exactly_once(job.group.as_str())
        .read([job.input.as_str()])
        .consumer(|consumer| {
            consumer.session_timeout(session_timeout).heartbeat_interval(session_timeout / 3)
        })
        .producer(|producer| producer.transaction_timeout(transaction_timeout))
        .run_until(stop, async |records, transaction| {
            *attempts += 1;
            write_copies(job, *attempts, records, transaction).await
        })
        .await?;
    Ok(())
}

/// Writes the copies. Makes the transaction fail if it should be aborted.
async fn write_copies(
    job: &Job,
    number: u32,
    records: Vec<ConsumerRecord>,
    transaction: &Transaction,
) -> Result<(), Failure> {
    let attempt = Attempt { process: std::process::id(), number };
    let is_aborted = number.is_multiple_of(job.abort_every);
    let output = Topic::from(&job.output);
    for record in records {
        let number: u64 = record.value_str().unwrap_or_default().parse()?;
        let copy = CopiedRecord { number, attempt, is_aborted }.to_string();
        let partition = partition_of(number, job.output_partitions);
        let copy = ProducerRecord::new(output.clone(), copy).partition(partition);
        transaction.enqueue(copy).await?;
    }
    tokio::time::sleep(Duration::from_millis(job.open_ms)).await;
    if is_aborted {
        // After an error of the application alone, the copier would have to join its group again.
        transaction.send(ProducerRecord::new(&job.refusing, "a record without a key")).await?;
    }
    Ok(())
}
