//! Runs the rows of the comparison, first against varve and then against Apache Kafka.

use crate::brokers::{Brokers, Kafka, Varve, topics};

use super::arguments::Arguments;
use super::client::{Client, Launcher};
use super::job::{Job, Workload};
use super::report::{self, Outcomes};
use super::row::Row;
use crate::Failure;

/// Prints one table for each broker, row by row.
///
/// # Errors
/// A broker failed, or a client failed to do a job. The other rows are measured all the same.
pub fn run(arguments: &Arguments) -> Result<(), Failure> {
    let rows = Row::selected(arguments);
    if rows.is_empty() {
        return Err("no row has such a name; names are like produce/100p/1024B/lz4".into());
    }
    let classes = arguments.folder.join("classes");
    std::fs::create_dir_all(&classes)?;
    let launcher = Launcher::new(&classes)?;
    let mut failures = 0;
    if arguments.broker != "kafka" {
        let mut varve = Varve::new(&arguments.varve, &arguments.folder, 1)?;
        failures += measure_all(arguments, &launcher, &rows, &mut varve)?;
    }
    if arguments.broker != "varve" {
        let mut kafka = Kafka::new(&arguments.folder, 1)?;
        failures += measure_all(arguments, &launcher, &rows, &mut kafka)?;
    }
    match failures {
        0 => Ok(()),
        _ => Err(format!("{failures} jobs failed, and are not part of the tables").into()),
    }
}

/// Measures the rows against one broker. Returns the number of failed jobs.
fn measure_all(
    arguments: &Arguments,
    launcher: &Launcher,
    rows: &[Row],
    broker: &mut dyn Brokers,
) -> Result<usize, Failure> {
    broker.start()?;
    print!("{}", report::header(broker.name()));
    let mut failures = 0;
    for row in rows {
        eprintln!("{}: {row}", broker.name());
        let topic = row.to_string().replace('/', "-");
        let job = row.job(arguments, broker.bootstrap(), &topic);
        topics::create(broker.bootstrap(), &topic, i32::try_from(row.partitions)?, 1, &[])?;
        if row.workload == Workload::Consume {
            // All clients read the same batches.
            let fill = Job { workload: Workload::Produce, warm_up: 0, ..job.clone() };
            launcher.run(Client::Rdkafka, &fill)?;
        }
        let outcomes = measure(launcher, &job, arguments.rounds);
        failures += Client::ALL.len() * arguments.rounds;
        failures -= outcomes.iter().map(Vec::len).sum::<usize>();
        print!("{}", report::lines(row, &job, &outcomes));
        if let Err(error) = topics::delete(broker.bootstrap(), &[topic]) {
            eprintln!("  the topic stays until the end: {error}");
        }
    }
    broker.discard()?;
    Ok(failures)
}

/// Lets the clients do the job in turn. Each round begins with another client.
fn measure(launcher: &Launcher, job: &Job, rounds: usize) -> Outcomes {
    let mut outcomes = Outcomes::default();
    for round in 0..rounds {
        for turn in 0..Client::ALL.len() {
            let index = (round + turn) % Client::ALL.len();
            let client = Client::ALL[index];
            match launcher.run(client, job) {
                Ok(outcome) => outcomes[index].push(outcome),
                Err(error) => eprintln!("  {} failed: {error}", client.name()),
            }
        }
    }
    outcomes
}
