//! `varve dev --sites`: two clusters of one broker each. Each is a source for the mirrors of the other.

use std::path::Path;

use tokio::sync::mpsc;

use super::check_sets;
use super::cluster::{DevCluster, Protection, Started, nth_port};
use super::folder::{BrokerEntry, Folder};
use crate::exit::CliError;
use crate::style::Style;

/// The names of the sites, of their folders, and of the sources.
const NAMES: [&str; 2] = ["east", "west"];
/// The `mirror.sources_dir` of both sites.
const SOURCES: &str = "sources";

/// Writes the files of both sites. The second one uses the port after `port`.
pub(super) fn prepare(
    folder: &Path,
    port: u16,
    sets: &[String],
    started: &mpsc::Sender<Started>,
) -> Result<Vec<DevCluster>, CliError> {
    check_sets(sets, NAMES.len() as u16)?;
    let sources = folder.join(SOURCES);
    std::fs::create_dir_all(&sources)?;
    let sets = [&[format!("mirror.sources_dir={}", sources.display())], sets].concat();
    let site = |(number, name): (u16, &str)| {
        let folder = folder.join(name);
        std::fs::create_dir_all(&folder)?;
        let port = nth_port(port, number)?;
        let cluster =
            DevCluster::prepare(&folder, 1, port, Protection::default(), &sets, started.clone())?;
        let properties = format!("bootstrap.servers={}\n", cluster.entries()[0].kafka);
        std::fs::write(sources.join(format!("{name}.properties")), properties)?;
        Ok(cluster)
    };
    (1..).zip(NAMES).map(site).collect()
}

/// The addresses of the sites, and the commands to try.
pub(super) fn welcome(folder: &Folder, clusters: &[DevCluster]) -> String {
    let brokers: Vec<_> = clusters.iter().flat_map(DevCluster::entries).collect();
    let files = folder.path().display();
    let mut text = Style::of_stdout().success("Two sites ready");
    for (name, BrokerEntry { kafka, http, .. }) in NAMES.iter().zip(&brokers) {
        text.push_str(&format!("\n  {name}  {kafka}  {files}/{SOURCES}/{name}.properties"));
        text.extend(http.iter().map(|http| format!("  http://{http}/ui/mirrors")));
    }
    let east = format!("-b {}", brokers[0].kafka);
    let west = format!("-b {}", brokers[1].kafka);
    text + &format!(
        "\n  files {files} ({})\n\n\
         In another terminal, let west mirror a topic of east:\n  \
         varve topic create orders {east}\n  \
         echo 'hello varve' | varve produce orders {east}\n  \
         varve mirror start east orders {west}\n  \
         varve mirror status {west}\n\n\
         Move the topic to west, and let east follow:\n  \
         varve mirror promote orders --reverse west --source-config {files}/{SOURCES}/east.properties {west}\n  \
         varve mirror status --wait {east}\n\n\
         Lose west, and fail over to east:\n  \
         varve dev kill 1 --persist {files}/west\n  \
         varve mirror failover --all --yes {east}\n\n\
         Bring west back as a mirror:\n  \
         varve dev revive 1 --persist {files}/west\n  \
         varve mirror resync east --all {west}\n\n\
         Ctrl-C ends the brokers.",
        folder.lifetime()
    )
}
