//! Does a job with varve-client.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::time::timeout;
use varve_client::{
    Client, ClientConfig, Consumer, ConsumerConfig, ConsumerRecord, Event, Producer,
    ProducerConfig, ProducerRecord, Topic,
};

use super::job::{IDLE, Job, Measurement, Outcome, Payloads, SETTLING, Workload};
use crate::Failure;

/// How many acknowledgements may be outstanding: as many as in librdkafka by default.
const OUTSTANDING_MAX: usize = 100_000;

pub(crate) fn run(job: &Job) -> Result<Outcome, Failure> {
    Runtime::new()?.block_on(async {
        let config = ClientConfig::from_properties(&job.properties)?;
        let client = Client::with_config(config).await?;
        match job.workload {
            Workload::Produce => produce(&client, job).await,
            Workload::Consume => consume(&client, job).await,
            Workload::Latency => latency(&client, job).await,
            Workload::EndToEnd => end_to_end(&client, job).await,
            Workload::Idle => idle(&client, job).await,
        }
    })
}

async fn producer(client: &Client, job: &Job) -> Result<Producer, Failure> {
    let config = ProducerConfig::from_properties(&job.properties)?;
    Ok(client.producer().config(config).build().await?)
}

async fn consumer(client: &Client, job: &Job, pass: &str) -> Result<Consumer, Failure> {
    let config = ConsumerConfig::from_properties(&job.properties)?;
    let builder = client.consumer(job.group(pass)).subscribe([job.topic.as_str()]);
    Ok(builder.config(config).build().await?)
}

async fn produce(client: &Client, job: &Job) -> Result<Outcome, Failure> {
    let producer = producer(client, job).await?;
    let (topic, payloads) = (Topic::from(&job.topic), Payloads::new(job));
    send(&producer, &topic, &payloads, job.warm_up).await?;
    let measurement = Measurement::begin();
    send(&producer, &topic, &payloads, job.records).await?;
    measurement.end()
}

/// Sends `count` records and checks the acknowledgement of each.
async fn send(
    producer: &Producer,
    topic: &Topic,
    payloads: &Payloads,
    count: usize,
) -> Result<(), Failure> {
    let mut deliveries = VecDeque::with_capacity(OUTSTANDING_MAX);
    for index in 0..count {
        if deliveries.len() == OUTSTANDING_MAX
            && let Some(oldest) = deliveries.pop_front()
        {
            oldest.await?;
        }
        deliveries.push_back(producer.enqueue(record(topic, payloads, index)).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(())
}

fn record(topic: &Topic, payloads: &Payloads, index: usize) -> ProducerRecord {
    let record = ProducerRecord::new(topic.clone(), payloads.value(index).clone());
    match payloads.key(index) {
        Some(key) => record.key(key.clone()),
        None => record,
    }
}

async fn consume(client: &Client, job: &Job) -> Result<Outcome, Failure> {
    read(client, job, "warm-up", job.warm_up).await?;
    read(client, job, "measured", job.records).await
}

/// Reads `count` records. The measurement begins with the first one.
async fn read(client: &Client, job: &Job, pass: &str, count: usize) -> Result<Outcome, Failure> {
    let mut consumer = consumer(client, job, pass).await?;
    receive(&mut consumer).await?;
    let measurement = Measurement::begin();
    for _ in 1..count {
        receive(&mut consumer).await?;
    }
    measurement.end()
}

async fn receive(consumer: &mut Consumer) -> Result<ConsumerRecord, Failure> {
    Ok(consumer.recv().await?.ok_or("the consumer has stopped")?)
}

async fn latency(client: &Client, job: &Job) -> Result<Outcome, Failure> {
    let producer = producer(client, job).await?;
    let (topic, payloads) = (Topic::from(&job.topic), Payloads::new(job));
    one_by_one(job, async |index: usize| -> Result<(), Failure> {
        producer.send(record(&topic, &payloads, index)).await?;
        Ok(())
    })
    .await
}

async fn end_to_end(client: &Client, job: &Job) -> Result<Outcome, Failure> {
    let producer = producer(client, job).await?;
    let mut consumer = consumer(client, job, "end-to-end").await?;
    let (topic, payloads) = (Topic::from(&job.topic), Payloads::new(job));
    one_by_one(job, async |index: usize| -> Result<(), Failure> {
        let key = Job::unique_key(index);
        drop(producer.enqueue(record(&topic, &payloads, index).key(key.clone())).await?);
        // The topic also contains the records of earlier processes.
        while receive(&mut consumer).await?.key_str() != Some(key.as_str()) {}
        Ok(())
    })
    .await
}

/// Measures `step` for each record.
async fn one_by_one(
    job: &Job,
    mut step: impl AsyncFnMut(usize) -> Result<(), Failure>,
) -> Result<Outcome, Failure> {
    for index in 0..job.warm_up {
        step(index).await?;
    }
    let mut measurement = Measurement::begin();
    for index in job.warm_up..job.warm_up + job.records {
        let began = Instant::now();
        step(index).await?;
        measurement.latencies.record(began.elapsed());
    }
    measurement.end()
}

async fn idle(client: &Client, job: &Job) -> Result<Outcome, Failure> {
    let mut consumer = consumer(client, job, "idle").await?;
    let mut events = consumer.events();
    let mut assigned = 0;
    while assigned < job.partitions {
        poll_empty(&mut consumer, Duration::from_millis(100)).await?;
        while let Some(event) = events.try_next() {
            if let Event::Assigned(partitions) = event {
                assigned += partitions.len();
            }
        }
    }
    poll_empty(&mut consumer, SETTLING).await?;
    let measurement = Measurement::begin();
    poll_empty(&mut consumer, IDLE).await?;
    measurement.end()
}

/// Waits for a record, which must not arrive within `time`.
async fn poll_empty(consumer: &mut Consumer, time: Duration) -> Result<(), Failure> {
    match timeout(time, receive(consumer)).await {
        Err(_) => Ok(()),
        Ok(Ok(_)) => Err("received a record from an empty topic".into()),
        Ok(Err(error)) => Err(error),
    }
}
