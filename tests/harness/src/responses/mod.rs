//! Compares the responses of varve and Apache Kafka to the requests of transactions and groups, and to denied requests.
//!
//! Each script sends the same requests to both brokers, in every version that both announce. Ids
//! that the brokers choose are replaced before the responses are compared. After each rejected request,
//! the logs and transactions of the script must be the same as before, unless Apache Kafka changes
//! them too.

mod brokers;
mod differences;
mod facts;
mod permissions;
mod report;
mod requests;
mod script_run;
mod scripts;
mod value;
mod versions;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::thread::JoinHandle;

use varve_protocol::messages::api_versions::ApiVersion;
use varve_protocol::wire::ApiKey;

use crate::connection::Connection;
use crate::spawn;
use brokers::{Kafka, start_varve, wait_for_coordinators};
use script_run::{ScriptRun, Step};
use scripts::Script;
use versions::{CommonVersions, TransactionVersion, Versions, announced};

pub use facts::MEANINGLESS_WITH_ERROR;
pub use report::Report;
pub use value::Value;

/// The name under which the report lists the announced versions. They are always compared.
const ANNOUNCED_VERSIONS: &str = "announced-versions";

/// A script with the versions of its requests.
#[derive(Clone, Debug)]
struct Run {
    script: &'static Script,
    version: i16,
    versions: Versions,
}

impl Run {
    /// The versions of the run.
    fn label(&self) -> String {
        match self.versions.transaction_version {
            TransactionVersion::V1 => format!("v{}-tv1", self.version),
            TransactionVersion::V2 => format!("v{}-tv2", self.version),
        }
    }

    fn play(&self, address: SocketAddr) -> Vec<Step> {
        let name = format!("{}-{}", self.script.name, self.label());
        let mut session = ScriptRun::new(address, name, self.versions.clone());
        (self.script.run)(&mut session);
        session.finish()
    }
}

/// The names of the comparisons that contain `only`.
pub fn names(only: &str) -> Vec<&'static str> {
    let scripts = scripts::ALL.iter().map(|script| script.name);
    [ANNOUNCED_VERSIONS, permissions::NAME]
        .into_iter()
        .chain(scripts)
        .filter(|name| name.contains(only))
        .collect()
}

/// Starts both brokers in `folder`, and compares their responses to the scripts whose names contain
/// `only`.
///
/// # Errors
/// Apache Kafka is not available on this machine.
///
/// # Panics
/// If a broker does not start, or rejects a request that must succeed.
pub fn compare(folder: &Path, only: &str) -> Result<Report, String> {
    let mut report = Report::default();
    if names(only) != [permissions::NAME] {
        compare_scripts(folder, only, &mut report)?;
    }
    if names(only).contains(&permissions::NAME) {
        permissions::compare(&folder.join(permissions::NAME), &mut report)?;
    }
    Ok(report)
}

fn compare_scripts(folder: &Path, only: &str, report: &mut Report) -> Result<(), String> {
    let (kafka, varve) = (Kafka::start(folder, &[])?, start_varve(folder, &[]));
    for address in [kafka.address, varve.address()] {
        wait_for_coordinators(
            &mut Connection::open(address).expect("the broker accepts connections"),
        );
    }
    let (ours, theirs) = (announced(varve.address()), announced(kafka.address));
    let common = CommonVersions::new(&ours, &theirs);
    let runs = runs(&common, only);
    let players = [kafka.address, varve.address()].map(|address| play(runs.clone(), address));
    let [kafka_steps, varve_steps] = players.map(|player| player.join().expect("a script failed"));
    let (ours, theirs) = (describe_versions(&ours), describe_versions(&theirs));
    report.add(ANNOUNCED_VERSIONS, "ApiVersions", &theirs, &ours);
    for ((run, kafka), varve) in runs.iter().zip(&kafka_steps).zip(&varve_steps) {
        report.add(run.script.name, &run.label(), kafka, varve);
    }
    Ok(())
}

/// The announced versions of the APIs in the scripts, as if each was the response to a request.
fn describe_versions(announced: &[ApiVersion]) -> Vec<Step> {
    let apis: BTreeSet<ApiKey> = scripts::ALL.iter().map(|script| script.api).collect();
    let step = |api: ApiKey| {
        let found = announced.iter().find(|found| found.api_key == api.code());
        let versions = found.map(|found| format!("{} to {}", found.min_version, found.max_version));
        Step {
            name: api.name().to_owned(),
            facts: versions.into_iter().collect(),
            has_side_effect: false,
        }
    };
    apis.into_iter().map(step).collect()
}

/// Each script in all versions of its API, and with both versions of the transaction protocol.
fn runs(common: &CommonVersions, only: &str) -> Vec<Run> {
    let mut runs = Vec::new();
    for script in scripts::ALL.iter().filter(|script| script.name.contains(only)) {
        for version in common.of(script.api) {
            for transaction_version in [TransactionVersion::V1, TransactionVersion::V2] {
                let versions = common.choose(script.api, version, transaction_version);
                runs.extend(versions.map(|versions| Run { script, version, versions }));
            }
        }
    }
    runs
}

/// Sends the requests of all runs to one broker.
fn play(runs: Vec<Run>, address: SocketAddr) -> JoinHandle<Vec<Vec<Step>>> {
    spawn::thread(format!("scripts {address}"), move || {
        runs.iter().map(|run| run.play(address)).collect()
    })
}
