//! What operators do during the faults: they create and delete topics, delete records, change
//! settings, and rely on retention and compaction. Each operation has its own topic and knows the
//! rule by which records may disappear there. Any other missing record is a violation.
//!
//! One thread runs one operation after another. It stops between rounds, so that no topic changes
//! during a check.

mod compacted;
mod kept;
mod partition;
mod retry;
mod settings;
mod sized;
mod topics;
mod trimmed;

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use varve_client::Client;

use self::compacted::CompactedTopic;
use self::kept::KeptTopic;
use self::retry::{repeat, text};
use self::settings::TopicSettings;
use self::sized::SizedTopic;
use self::topics::ShortLivedTopics;
use self::trimmed::TrimmedTopic;
use crate::runtime::block_on;
use crate::spawn;

/// The longest pause between two operations.
const INTERVAL_MS_MAX: u64 = 200;

/// The thread that operates the cluster.
#[derive(Debug)]
pub(super) struct Operator {
    commands: mpsc::Sender<Command>,
    thread: JoinHandle<()>,
}

/// What a check found.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Operations that succeeded since the last check.
    pub(super) operations: u32,
    /// Records or topics that are missing, or exist again, against the rules in force.
    pub(super) violations: Vec<String>,
}

#[derive(Debug)]
enum Command {
    /// Operate until the next check. With `may_cache`, the main topic may acknowledge from the page cache.
    Run {
        may_cache: bool,
    },
    Check(mpsc::Sender<Result<Report, String>>),
}

impl Operator {
    /// Creates the topics, fills them, and waits for [`Self::run`]. `main_topic` is the one that the clients of the bed use.
    ///
    /// # Errors
    /// What could not be created in time.
    pub(super) fn start(bootstrap: &str, main_topic: &str, seed: u64) -> Result<Self, String> {
        let (commands, received) = mpsc::channel();
        let (ready, started) = mpsc::channel();
        let (bootstrap, main_topic) = (bootstrap.to_owned(), main_topic.to_owned());
        let thread = spawn::thread("operator", move || {
            block_on(async {
                match Operations::prepare(&bootstrap, &main_topic, seed).await {
                    Ok(mut operations) => {
                        let _ = ready.send(Ok(()));
                        operations.serve(&received).await;
                    }
                    Err(error) => {
                        let _ = ready.send(Err(error));
                    }
                }
            });
        });
        started.recv().map_err(|_| "the operator's thread ended".to_owned())??;
        Ok(Self { commands, thread })
    }

    pub(super) fn run(&self, may_cache: bool) {
        // A thread that has ended is reported by the next check.
        let _ = self.commands.send(Command::Run { may_cache });
    }

    /// Stops operating and checks all topics.
    ///
    /// # Errors
    /// What could not be read in time, although the cluster should be healthy.
    pub(super) fn check(&self) -> Result<Report, String> {
        let (reports, report) = mpsc::channel();
        let _ = self.commands.send(Command::Check(reports));
        report.recv().map_err(|_| "the operator's thread ended".to_owned())?
    }

    /// Ends the thread.
    ///
    /// # Panics
    /// If the thread has panicked.
    pub(super) fn stop(self) {
        drop(self.commands);
        if let Err(panic) = self.thread.join() {
            std::panic::resume_unwind(panic);
        }
    }
}

/// All operations, as their thread owns them.
#[derive(Debug)]
struct Operations {
    client: Client,
    random: StdRng,
    /// Since the last check.
    succeeded: u32,
    kept: [KeptTopic; 2],
    compacted: CompactedTopic,
    trimmed: TrimmedTopic,
    sized: SizedTopic,
    topics: ShortLivedTopics,
    settings: TopicSettings,
}

impl Operations {
    async fn prepare(bootstrap: &str, main_topic: &str, seed: u64) -> Result<Self, String> {
        let client = repeat(async || Client::connect(bootstrap).await.map_err(text)).await?;
        let operations = Self {
            random: StdRng::seed_from_u64(seed),
            succeeded: 0,
            kept: [KeptTopic::old_records(), KeptTopic::records_without_time()],
            compacted: CompactedTopic::default(),
            trimmed: TrimmedTopic::new(),
            sized: SizedTopic::new(),
            topics: ShortLivedTopics::default(),
            settings: TopicSettings::new(main_topic),
            client,
        };
        for topic in &operations.kept {
            topic.create(&operations.client).await?;
        }
        CompactedTopic::create(&operations.client).await?;
        TrimmedTopic::create(&operations.client).await?;
        SizedTopic::create(&operations.client).await?;
        Ok(operations)
    }

    /// Follows commands until their sender is gone.
    async fn serve(&mut self, commands: &mpsc::Receiver<Command>) {
        let mut running = None;
        loop {
            let command = match running {
                Some(may_cache) => {
                    self.succeeded += u32::from(self.operate(may_cache).await);
                    let interval_ms = self.random.random_range(0..INTERVAL_MS_MAX);
                    match commands.recv_timeout(Duration::from_millis(interval_ms)) {
                        Ok(command) => command,
                        Err(RecvTimeoutError::Timeout) => continue,
                        Err(RecvTimeoutError::Disconnected) => return,
                    }
                }
                None => match commands.recv() {
                    Ok(command) => command,
                    Err(_) => return,
                },
            };
            match command {
                Command::Run { may_cache } => running = Some(may_cache),
                Command::Check(reports) => {
                    running = None;
                    let _ = reports.send(self.check().await);
                }
            }
        }
    }

    /// One operation. Returns whether it succeeded: the cluster may reject it while a fault holds.
    async fn operate(&mut self, may_cache: bool) -> bool {
        let Self { client, random, .. } = self;
        match random.random_range(0..10) {
            0..3 => self.compacted.write(client, random).await,
            3..5 => self.trimmed.write_or_delete(client, random).await,
            5..7 => self.sized.write_or_alter(client, random).await,
            7..9 => self.topics.create_or_delete(client, random).await,
            _ => self.settings.alter(client, random, may_cache).await,
        }
    }

    async fn check(&mut self) -> Result<Report, String> {
        let client = &self.client;
        self.settings.restore(client).await?;
        let mut violations = Vec::new();
        for topic in &self.kept {
            violations.extend(repeat(async || topic.check(client).await).await?);
        }
        violations.extend(repeat(async || self.compacted.check(client).await).await?);
        violations.extend(repeat(async || self.trimmed.check(client).await).await?);
        violations.extend(repeat(async || self.sized.check(client).await).await?);
        violations.extend(self.topics.check(client).await?);
        Ok(Report { operations: std::mem::take(&mut self.succeeded), violations })
    }
}
