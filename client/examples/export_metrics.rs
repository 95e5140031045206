//! Prints the metrics of a producer whenever they change: `export_metrics [host:port] [topic]`.
//!
//! Applications install an exporter instead of this recorder. For Prometheus, that is one line:
//! `metrics_exporter_prometheus::PrometheusBuilder::new().install()?`.

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use std::sync::Arc;
use std::time::Duration;
use varve_client::{Client, ProducerRecord};

struct Printer;

struct Line(String);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let broker = arguments.next().unwrap_or_else(|| "localhost:9092".to_owned());
    let topic = arguments.next().unwrap_or_else(|| "orders".to_owned());
    metrics::set_global_recorder(Printer)?;

    let producer = Client::connect(&broker).await?.producer().build().await?;
    for number in 0..30 {
        producer.send(ProducerRecord::new(&topic, format!("order {number}"))).await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    producer.close().await?;
    Ok(())
}

impl Line {
    fn change(&self, by: f64) {
        if by != 0.0 {
            println!("{} {by:+}", self.0);
        }
    }
}

impl CounterFn for Line {
    fn increment(&self, value: u64) {
        self.change(value as f64);
    }

    fn absolute(&self, value: u64) {
        println!("{} {value}", self.0);
    }
}

impl GaugeFn for Line {
    fn increment(&self, value: f64) {
        self.change(value);
    }

    fn decrement(&self, value: f64) {
        self.change(-value);
    }

    fn set(&self, value: f64) {
        println!("{} {value}", self.0);
    }
}

impl HistogramFn for Line {
    fn record(&self, value: f64) {
        println!("{} {value}", self.0);
    }
}

impl Recorder for Printer {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(Arc::new(Line(key.name().to_owned())))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(Arc::new(Line(key.name().to_owned())))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Arc::new(Line(key.name().to_owned())))
    }
}
