//! `varve dev`: runs a cluster on this machine for development. Each broker is a process and has
//! its own rack. Without `--persist`, all files are removed on exit.

mod cluster;
mod folder;
mod internal_transport;
mod kill_revive;
mod sites;

use std::io::{BufRead, IsTerminal, Write};
use std::path::PathBuf;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use self::cluster::{DevCluster, Ended, KAFKA_PORT, Protection, Started};
use self::folder::{BrokerEntry, Folder, NODES_MAX, take_restart_request};
use self::internal_transport::InternalTransport;
use super::exit::CliError;
use super::profile::{Profile, Profiles};
use super::style::Style;

/// The default number of brokers. The cluster stays available when one of them fails.
const NODES_DEFAULT: u16 = 3;
/// Maximum number of typed lines that wait to be handled.
const LINES_MAX: usize = 16;

/// The options of `varve dev`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DevArgs {
    #[command(subcommand)]
    command: Option<DevCommand>,
    /// Number of brokers: 1, 3 or 5, each in its own rack [default: 3, or as many as the directory
    /// has]
    #[arg(long, value_name = "N")]
    nodes: Option<u16>,
    /// Keep the data in this directory, and resume with the data that it has
    #[arg(long, value_name = "DIR")]
    persist: Option<PathBuf>,
    /// Port for clients; further brokers use the next ports
    #[arg(long, default_value_t = KAFKA_PORT, value_name = "PORT")]
    port: u16,
    /// Use any free ports
    #[arg(long, conflicts_with = "port")]
    any_port: bool,
    /// Use TLS, passwords and ACLs; other commands log in as the administrator
    #[arg(long)]
    secure: bool,
    /// Give the cluster a directory as its bucket, for topics with remote.storage.enable=true
    #[arg(long)]
    tiered: bool,
    /// Start two clusters of one broker each, east and west, which can mirror each other's topics
    #[arg(long, conflicts_with_all = ["nodes", "secure", "tiered", "internal_transport"])]
    sites: bool,
    /// Transport between the brokers
    #[arg(long, value_enum, default_value_t, value_name = "TRANSPORT")]
    internal_transport: InternalTransport,
    /// Set a configuration key of all brokers, such as --set memory.page_cache_bytes_max=256MiB;
    /// repeat it at each start
    #[arg(long = "set", value_name = "KEY=VALUE")]
    sets: Vec<String>,
    /// Do not write the profile, which other commands use to find these brokers
    #[arg(long)]
    no_profile: bool,
}

#[derive(Debug, clap::Subcommand)]
enum DevCommand {
    /// Kill a broker of a running `varve dev` with SIGKILL
    Kill(kill_revive::BrokerSelector),
    /// Restart a killed broker
    Revive(kill_revive::BrokerSelector),
}

pub(crate) fn run(arguments: &DevArgs) -> Result<(), CliError> {
    match &arguments.command {
        Some(DevCommand::Kill(selector)) => kill_revive::kill(selector),
        Some(DevCommand::Revive(selector)) => kill_revive::revive(selector),
        None => serve(arguments),
    }
}

/// The metadata has the absolute path of the bucket, so a copy of the folder would use the bucket of the original.
/// `record` is the file with that path.
fn check_bucket_is_own(bucket: &std::path::Path, record: &std::path::Path) -> Result<(), CliError> {
    let Ok(used) = std::fs::read_to_string(record) else { return Ok(()) };
    if bucket.to_string_lossy() == used {
        return Ok(());
    }
    let help = format!(
        "move the folder back, or start an empty varve dev and run varve cluster restore --url file://{}",
        bucket.display()
    );
    Err(CliError::usage(format!(
        "this folder was copied or moved, and its cluster uses the bucket {used}"
    ))
    .help(help))
}

fn serve(arguments: &DevArgs) -> Result<(), CliError> {
    if let Some(nodes) = arguments.nodes.filter(|nodes| !matches!(nodes, 1 | 3 | 5)) {
        return Err(CliError::usage(format!("--nodes {nodes}: must be 1, 3 or 5"))
            .help("an even number of brokers tolerates no more failures than one broker less"));
    }
    let folder = Folder::open(arguments.persist.as_deref())?;
    let _lock = folder.lock()?;
    let port = if arguments.any_port { 0 } else { arguments.port };
    let (sender, started) = mpsc::channel(NODES_MAX.into());
    let mut clusters = match arguments.sites {
        true => sites::prepare(folder.path(), port, &arguments.sets, &sender)?,
        false => vec![prepare(arguments, &folder, port, sender)?],
    };
    // Installs the signal handlers before the brokers start, so that an early signal stops them
    // cleanly.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let signals = runtime.block_on(async { Signals::catch() })?;
    let has_prompt = clusters[0].entries().len() > 1 && std::io::stdin().is_terminal();
    let mut events = Events { signals, started, lines: has_prompt.then(prompt_lines) };
    // With two sites, each command must name its cluster.
    let has_profile = !arguments.no_profile && !arguments.sites;
    let on_ready = |clusters: &[DevCluster]| match clusters {
        [cluster] => {
            let option = has_profile.then(|| save_profile(&folder, cluster)).flatten();
            welcome(&folder, cluster, option, has_prompt);
        }
        _ => print_line(&sites::welcome(&folder, clusters)),
    };
    let outcome = clusters
        .iter_mut()
        .try_for_each(DevCluster::start)
        .and_then(|()| runtime.block_on(watch(&mut clusters, &mut events, on_ready)));
    let ended = runtime.block_on(end(&mut clusters, &mut events.signals, outcome.is_ok()));
    if has_profile {
        // The next start replaces a profile that remains.
        let _ = Profiles::update(|profiles| {
            if profiles.dev_folder() == Some(folder.path()) {
                profiles.end_dev();
            }
            Ok(())
        });
        if Profiles::load().is_ok_and(|profiles| profiles.current().is_err()) {
            crate::output::print_note("To use another cluster: varve profile use NAME");
        }
    }
    outcome.and(ended)
}

/// Writes the files of a single cluster.
fn prepare(
    arguments: &DevArgs,
    folder: &Folder,
    port: u16,
    started: mpsc::Sender<Started>,
) -> Result<DevCluster, CliError> {
    let nodes = node_count(arguments.nodes, folder)?;
    check_sets(&arguments.sets, nodes)?;
    let mut sets = arguments.sets.clone();
    let bucket = std::path::absolute(folder.path().join("bucket"))?;
    let record = folder.path().join("bucket-path");
    check_bucket_is_own(&bucket, &record)?;
    if arguments.tiered {
        if folder.broker_count() > 0 && !bucket.exists() {
            crate::output::print_note(&format!(
                "warning: --tiered applies only to a new cluster; for this one, run varve cluster config set remote.storage.url=file://{}",
                bucket.display()
            ));
        }
        std::fs::create_dir_all(&bucket)?;
        std::fs::write(&record, bucket.as_os_str().as_encoded_bytes())?;
        sets.insert(0, format!("remote_storage_url=file://{}", bucket.display()));
    }
    let protection =
        Protection { transport: arguments.internal_transport, is_secure: arguments.secure };
    DevCluster::prepare(folder.path(), nodes, port, protection, &sets, started)
}

/// Rejects settings that cannot have the same value on several brokers.
fn check_sets(sets: &[String], nodes: u16) -> Result<(), CliError> {
    let mut keys = sets.iter().filter_map(|set| set.split_once('=')).map(|(key, _)| key.trim());
    let is_individual = |key: &&str| {
        matches!(*key, "node.id" | "data_dir" | "rack" | "cluster.voters")
            || matches!(key.rsplit('.').next(), Some("bind" | "advertised"))
    };
    match keys.find(is_individual) {
        Some(key) if nodes > 1 => Err(CliError::usage(format!(
            "--set {key}: `varve dev` chooses this value for each of its {nodes} brokers"
        ))
        .help("use --nodes 1, or start each broker with `varve broker`")),
        _ => Ok(()),
    }
}

/// The requested number of brokers. If the directory already has a cluster, the number must match.
fn node_count(asked: Option<u16>, folder: &Folder) -> Result<u16, CliError> {
    match (asked, folder.broker_count()) {
        (asked, 0) => Ok(asked.unwrap_or(NODES_DEFAULT)),
        (Some(asked), found) if asked != found => Err(CliError::usage(format!(
            "--nodes {asked}: {} has a cluster of {found} brokers",
            folder.path().display()
        ))
        .help(format!("use --nodes {found}, omit it, or choose another directory"))),
        (_, found) => Ok(found),
    }
}

/// Returns the option with which other terminals find these brokers. `None` if there is no profile.
fn save_profile(folder: &Folder, cluster: &DevCluster) -> Option<String> {
    let scheme = if cluster.admin.is_some() { "tls://" } else { "" };
    let brokers =
        cluster.entries().iter().map(|entry| format!("{scheme}{}", entry.kafka)).collect();
    let profile = Profile { brokers, ..cluster.admin.clone().unwrap_or_default() };
    let saved = Profiles::update(|profiles| {
        if let Some(other) = profiles.dev_folder().filter(|other| folder.is_other_in_use(other)) {
            eprintln!("the profile still belongs to the `varve dev` in {}", other.display());
            return Ok(None);
        }
        let saved =
            profiles.start_dev(Profile { dev_folder: Some(folder.path().to_owned()), ..profile });
        Ok(Some(match saved.is_private {
            true => format!(" --profile {}", saved.name),
            false => String::new(),
        }))
    });
    saved.inspect_err(CliError::print).ok().flatten()
}

fn welcome(
    folder: &Folder,
    cluster: &DevCluster,
    profile_option: Option<String>,
    has_prompt: bool,
) {
    let brokers = &cluster.entries()[..];
    let style = Style::of_stdout();
    let list: Vec<&str> = brokers.iter().map(|broker| broker.kafka.as_str()).collect();
    let certificates = folder.path().join(internal_transport::CERTIFICATES).display().to_string();
    let option = match (profile_option, cluster.admin.is_some()) {
        (Some(option), _) => option,
        (None, false) => format!(" --brokers {}", list.join(",")),
        (None, true) => format!(
            " --brokers tls://{} --ca {certificates}/ca.pem --user admin --password-file {certificates}/admin-password",
            list[0]
        ),
    };
    let other_client = match cluster.admin {
        Some(_) => format!(
            "varve security user create app --consume greetings --for kcat{option} > app.conf\n  \
             kcat -F app.conf -L"
        ),
        None => format!("kcat -b {} -L", list[0]),
    };
    let mut text = match brokers {
        [one] => style.success(&format!("Broker ready on {}", one.kafka)),
        _ => style.success(&format!(
            "Cluster of {} brokers ready on {}",
            brokers.len(),
            list.join(",")
        )),
    };
    for BrokerEntry { id, pid, kafka, http } in brokers {
        let http = http.as_deref().map_or_else(String::new, |http| {
            format!("  http://{http}/readyz  http://{http}/metrics")
        });
        let rack = if brokers.len() > 1 { format!("  rack-{id}") } else { String::new() };
        let process = match pid {
            0 => "stopped".to_owned(),
            pid => format!("process {pid}"),
        };
        text.push_str(&format!("\n  broker {id}{rack}  {kafka}  ({process}){http}"));
    }
    if let Some(http) = brokers.iter().find_map(|broker| broker.http.as_ref()) {
        text.push_str(&format!("\n  console {}", style.bold(&format!("http://{http}/ui"))));
        if cluster.admin.is_some() {
            text.push_str(&format!(
                "  as admin, with the password in {certificates}/admin-password"
            ));
        }
    }
    let kept = folder.lifetime();
    let folder = folder.path().display();
    let replicas = if brokers.len() > 1 { " -r 3" } else { "" };
    text.push_str(&format!(
        "\n  files {folder} ({kept})\n\n\
         Now in another terminal:\n  \
         varve topic create greetings -p 3{replicas}{option}\n  \
         echo 'hello varve' | varve produce greetings{option}\n  \
         varve consume greetings -o start{option}\n  \
         {other_client}        # every Kafka client works\n",
    ));
    if brokers.len() > 1 {
        text.push_str(&format!(
            "\nWatch a failover:\n  \
             varve dev kill 1 --persist {folder}\n  \
             varve topic describe greetings{option}\n  \
             varve dev revive 1 --persist {folder}\n"
        ));
    }
    if has_prompt {
        text.push_str("\nOr here: kill ID, revive ID, quit.");
    }
    text.push_str(match brokers {
        [_] => "\nCtrl-C ends the broker.",
        _ => "\nCtrl-C ends the brokers.",
    });
    print_line(&text);
}

/// Prints a text. Ignores errors, because the brokers keep running when standard output is closed.
fn print_line(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}

/// Reads the lines that the user types.
fn prompt_lines() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    super::spawn::thread(move || {
        for line in std::io::stdin().lock().lines() {
            let Ok(line) = line else { return };
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

struct Signals {
    end: ShutdownSignals,
    /// SIGUSR1: `varve dev revive` requests a restart.
    revive: Signal,
    child_ended: Signal,
}

/// Each of these signals stops the cluster.
struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Signals {
    fn catch() -> std::io::Result<Self> {
        let end = ShutdownSignals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
        };
        let revive = signal(SignalKind::user_defined1())?;
        Ok(Self { end, revive, child_ended: signal(SignalKind::child())? })
    }
}

impl ShutdownSignals {
    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }
}

/// The sources of the events that [`watch`] handles.
struct Events {
    signals: Signals,
    started: mpsc::Receiver<Started>,
    /// The lines that the user types, if there is a prompt.
    lines: Option<mpsc::Receiver<String>>,
}

/// An event that [`watch`] handles.
enum Event {
    End,
    /// A broker may have exited, or `varve dev revive` has requested a restart.
    CheckBrokers,
    Started(Started),
    Line(String),
}

impl Events {
    async fn next(&mut self) -> Event {
        let Self { signals, started, lines } = self;
        let line = async {
            match lines {
                Some(lines) => lines.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = signals.end.next() => Event::End,
            _ = signals.revive.recv() => Event::CheckBrokers,
            _ = signals.child_ended.recv() => Event::CheckBrokers,
            Some(started) = started.recv() => Event::Started(started),
            line = line => line.map_or(Event::End, Event::Line),
        }
    }
}

/// Monitors the brokers, and handles events until the user stops them. Calls `on_ready` once.
async fn watch(
    clusters: &mut [DevCluster],
    events: &mut Events,
    on_ready: impl Fn(&[DevCluster]),
) -> Result<(), CliError> {
    let mut is_ready = false;
    loop {
        clusters.iter_mut().try_for_each(|cluster| check_brokers(cluster, is_ready))?;
        if !is_ready && clusters.iter().all(DevCluster::is_serving) {
            is_ready = true;
            on_ready(clusters);
        }
        match events.next().await {
            Event::CheckBrokers => {}
            Event::End => return Ok(()),
            Event::Started(started) => {
                for cluster in &mut *clusters {
                    if cluster.on_started(&started)? && is_ready {
                        print_line(&format!("broker {} is ready again", started.id));
                    }
                }
            }
            Event::Line(line) => match line.split_whitespace().collect::<Vec<_>>()[..] {
                [] => {}
                ["quit" | "exit"] => return Ok(()),
                ["kill", id] => {
                    print_outcome(number(id).and_then(|id| clusters[0].kill(id)), "killed")
                }
                ["revive", id] => {
                    print_outcome(number(id).and_then(|id| clusters[0].revive(id)), "starting")
                }
                _ => print_line("commands: kill ID, revive ID, quit"),
            },
        }
    }
}

/// Reports the brokers that have exited, and restarts those for which `varve dev revive` has asked.
fn check_brokers(cluster: &mut DevCluster, is_ready: bool) -> Result<(), CliError> {
    let is_single = cluster.entries().len() == 1;
    for Ended { id, status, failure, .. } in cluster.take_ended()? {
        match failure {
            // If a broker fails before the cluster is ready, the start of the cluster has
            // failed.
            Some(failure) if !is_ready => return Err(failure),
            Some(failure) => failure.print(),
            None if is_single && !is_ready => {
                return Err(CliError::failed(format!("the broker stopped unexpectedly: {status}")));
            }
            None => {
                let folder = cluster.folder.display();
                print_line(&format!(
                    "broker {id} stopped ({status}); restart it: varve dev revive {id} \
                         --persist {folder}"
                ));
            }
        }
    }
    for BrokerEntry { id, .. } in cluster.entries() {
        if take_restart_request(&cluster.folder, id)
            && let Err(error) = cluster.revive(id)
        {
            error.print();
        }
    }
    Ok(())
}

/// Shuts the brokers down. A second signal kills them. If `is_requested` is false, the cluster
/// stops because of an error, and this function prints nothing.
async fn end(
    clusters: &mut [DevCluster],
    signals: &mut Signals,
    is_requested: bool,
) -> Result<(), CliError> {
    let running_count =
        |clusters: &[DevCluster]| -> usize { clusters.iter().map(DevCluster::running_count).sum() };
    let count = running_count(clusters);
    if is_requested {
        print_line(&format!(
            "\nStopping {} …",
            if count == 1 { "the broker" } else { "the brokers" }
        ));
    }
    clusters.iter().for_each(DevCluster::terminate);
    let mut failed = Vec::new();
    while running_count(clusters) > 0 {
        let ended: Result<Vec<_>, _> = clusters.iter_mut().map(DevCluster::take_ended).collect();
        for Ended { id, status, has_served, .. } in ended?.into_iter().flatten() {
            // A broker that was still starting has no requests to finish, so its exit status does
            // not matter.
            if has_served && !status.success() {
                failed.push(format!("broker {id}: {status}"));
            }
        }
        if running_count(clusters) > 0 {
            tokio::select! {
                () = signals.end.next() => clusters.iter().for_each(DevCluster::kill_all),
                _ = signals.child_ended.recv() => {}
            }
        }
    }
    if !failed.is_empty() {
        return Err(CliError::failed(format!(
            "not all brokers shut down cleanly: {}",
            failed.join(", ")
        )));
    }
    if is_requested {
        print_line(if count == 1 { "The broker shut down." } else { "The brokers shut down." });
    }
    Ok(())
}

fn print_outcome(outcome: Result<(), CliError>, done: &str) {
    match outcome {
        Ok(()) => print_line(done),
        Err(error) => error.print(),
    }
}

fn number(text: &str) -> Result<u16, CliError> {
    text.parse().map_err(|_| CliError::usage(format!("invalid broker id {text}")))
}
