//! The clients under test, each of which does its jobs in processes of its own.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::brokers::{Jars, child_command};

use super::job::{Job, Outcome};
use super::{librdkafka, varve};
use crate::Failure;

/// Ends a process that hangs.
const SECONDS_MAX: &str = "300";

/// A client under test.
#[derive(Clone, Copy)]
pub(crate) enum Client {
    Varve,
    Rdkafka,
    Java,
}

impl Client {
    /// All clients, in the order of the columns of the table.
    pub(crate) const ALL: [Client; 3] = [Client::Varve, Client::Rdkafka, Client::Java];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Client::Varve => "varve-client",
            Client::Rdkafka => "rdkafka",
            Client::Java => "Java client",
        }
    }
}

/// Does a job in this process and prints the outcome.
pub fn run_job(client: &str, job: &str) -> Result<(), Failure> {
    let job: Job = serde_json::from_str(job)?;
    let outcome = match client == Client::Varve.name() {
        true => varve::run(&job)?,
        false => librdkafka::run(&job)?,
    };
    println!("{}", serde_json::to_string(&outcome)?);
    Ok(())
}

/// Starts the processes of the clients.
pub(crate) struct Launcher {
    jars: Jars,
    /// The class path of the compiled `JavaClient`.
    class_path: String,
}

impl Launcher {
    /// Compiles `JavaClient.java` into `folder`. If `java` did that itself, the compiler would count as memory of the
    /// client.
    pub(crate) fn new(folder: &Path) -> Result<Launcher, Failure> {
        let jars = Jars::fetch()?;
        let status = Command::new("javac")
            .args(["--release", "17", "-proc:none", "-cp", &jars.class_path(), "-d"])
            .arg(folder)
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/compare_clients/JavaClient.java"))
            .status()
            .map_err(|error| format!("failed to run javac, which comes with a JDK: {error}"))?;
        if !status.success() {
            return Err("failed to compile JavaClient.java; it needs a JDK 25 or later".into());
        }
        let class_path = format!("{}:{}", folder.display(), jars.class_path());
        Ok(Launcher { jars, class_path })
    }

    /// Runs `job` in a new process of `client`.
    pub(crate) fn run(&self, client: Client, job: &Job) -> Result<Outcome, Failure> {
        let command = self.command(client)?;
        let output = child_command("timeout")
            .args(["--foreground", SECONDS_MAX])
            .arg(command.get_program())
            .args(command.get_args())
            .arg(serde_json::to_string(job)?)
            .stderr(Stdio::inherit())
            .output()?;
        match output.status.success() {
            true => Ok(serde_json::from_slice(&output.stdout)?),
            false => Err(format!("its process ended with {}", output.status).into()),
        }
    }

    fn command(&self, client: Client) -> Result<Command, Failure> {
        if let Client::Java = client {
            let mut java = self.jars.java(&self.class_path);
            // The heap of Kafka's own command-line consumer and producer.
            java.args(["-Xmx512m", "JavaClient"]);
            return Ok(java);
        }
        let mut rust = child_command(std::env::current_exe()?);
        rust.args(["client", client.name()]);
        Ok(rust)
    }
}
