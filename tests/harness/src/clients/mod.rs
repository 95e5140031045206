//! The clients that use a cluster during faults. Clients of the client crate and of the wire protocol
//! run on threads, others as child processes. All of them send what they do and see to the recorder.
//!
//! Producers without transactions write to one topic. Transactions write to a second one, and some
//! of them process the records of the first one.

mod context;
mod copier;
mod end_records;
mod kind;
mod member;
mod payload;
mod process;
mod process_history;
mod producer;
mod reader;
mod transactions;
mod verifiable;
mod watcher;
mod wire;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::json;

use crate::clock::{retry, sleep};
use crate::runtime::block_on;
use crate::{peers, spawn};
pub use context::{CRATE, ClientContext, LIBRDKAFKA, TRANSACTION_TIMEOUT, TestTopic};
use context::{ClientControl, END_LIMIT};
pub use copier::{CopyJob, run_copier};
pub use end_records::write_end_records;
pub use kind::ClientKind;
pub use member::MemberStyle;
use process::{ClientProcess, Control};
use process_history::ProcessHistory;
pub use producer::ProducerStyle;
pub use reader::{read_everything, read_uncommitted};
pub use watcher::committed_records;

/// A producer that has checked that it may send does so within this time.
const TURN_LIMIT: Duration = Duration::from_millis(50);

/// Clients that are held and ended together. They also end when this is dropped.
#[derive(Debug)]
pub struct Clients {
    context: ClientContext,
    control: Arc<ClientControl>,
    threads: Vec<JoinHandle<()>>,
    processes: Vec<ClientProcess>,
    /// The program and arguments that run the clients of `peers/librdkafka_history.py`.
    python: Vec<String>,
}

impl Clients {
    pub fn new(context: &ClientContext) -> Self {
        let python = peers::cache().join("venv-librdkafka/bin/python").display().to_string();
        Self {
            context: context.clone(),
            control: Arc::default(),
            threads: Vec::new(),
            processes: Vec::new(),
            python: vec![python],
        }
    }

    /// Starts a producer of any kind, with `rate` records per second.
    pub fn steady_producer(kind: ClientKind, rate: u64, context: &ClientContext) -> Self {
        let mut clients = Self::of_kind(kind, context);
        if kind.is_external() {
            clients.processes.push(verifiable::produce(&kind.to_string(), rate, context));
        } else {
            clients.add_producer(ProducerStyle::Steady, rate);
        }
        clients
    }

    /// Starts a member of any kind.
    pub fn steady_member(kind: ClientKind, group: &str, context: &ClientContext) -> Self {
        let mut clients = Self::of_kind(kind, context);
        if kind.is_external() {
            clients.processes.push(verifiable::consume(&kind.to_string(), group, context));
        } else {
            clients.add_member(MemberStyle::Steady, group);
        }
        clients
    }

    fn of_kind(kind: ClientKind, context: &ClientContext) -> Self {
        let mut clients = Self::new(context);
        if kind == ClientKind::CrateQuic {
            clients.context.bootstrap =
                format!("quic://{}", context.bootstrap.replace(',', ",quic://"));
        }
        clients
    }

    /// Makes this command run the librdkafka clients that are added later.
    pub fn set_launcher(&mut self, command: impl IntoIterator<Item = String>) {
        self.python.splice(..0, command);
    }

    pub fn add_producer(&mut self, style: ProducerStyle, rate: u64) {
        self.add_task("producer", async move |context, control| {
            producer::work(style, rate, context, control).await;
        });
    }

    /// Adds a reader of all partitions. Unless it `may_fail`, an error of a poll ends it.
    pub fn add_reader(&mut self, may_fail: bool) {
        self.add_task("reader", async move |context, control| {
            reader::work(may_fail, context, control).await;
        });
    }

    pub fn add_member(&mut self, style: MemberStyle, group: &str) {
        let group = group.to_owned();
        self.add_task("member", async move |context, control| {
            member::work(style, &group, context, control).await;
        });
    }

    /// Adds a client that requests end offsets, and the committed offsets of these groups.
    pub fn add_watcher(&mut self, groups: &'static [&'static str]) {
        self.add_task("watcher", async move |context, control| {
            watcher::work(groups, context, control).await;
        });
    }

    /// Adds a client that writes and reads in transactions. `name` is also its transactional ID.
    pub fn add_transactions(&mut self, name: &'static str, rate: u64) {
        self.add_task(name, async move |context, control| {
            transactions::work(name, rate, context, control).await;
        });
    }

    pub fn add_copier(&mut self, name: &'static str, job: CopyJob) {
        self.add_task(name, async move |context, control| {
            copier::work(&job, &ProcessHistory::open(&context.recorder, name), control).await;
        });
    }

    /// Adds a copier of the client crate that can be killed. It runs the subcommand `copier` of this
    /// program.
    pub fn add_copier_process(&mut self, job: &CopyJob) {
        let mut command = Command::new(std::env::current_exe().expect("a process has a program"));
        let (command, context) = (command.arg("copier"), &self.context);
        let process = ClientProcess::with_history("copier", Control::Input, command, job, context);
        self.processes.push(process);
    }

    pub fn add_wire_producer(&mut self, seed: u64) {
        self.add_thread("producer", move |context, control| wire::produce(seed, context, control));
    }

    pub fn add_wire_consumer(&mut self, group: &str, seed: u64) {
        let group = group.to_owned();
        self.add_thread("consumer", move |context, control| {
            wire::consume(&group, seed, context, control);
        });
    }

    pub fn add_librdkafka_producer(&mut self, rate: u64) {
        let ClientContext { bootstrap, topic, .. } = &self.context;
        let job = json!({ "bootstrap": bootstrap, "topic": topic, "rate": rate });
        self.add_librdkafka(LIBRDKAFKA, "produce", &job);
    }

    pub fn add_librdkafka_member(&mut self, group: &str) {
        let topics: Vec<_> = self.context.topics().map(|topic| &topic.name).collect();
        let job = json!({ "bootstrap": self.context.bootstrap, "topics": topics, "group": group });
        self.add_librdkafka(LIBRDKAFKA, "member", &job);
    }

    pub fn add_librdkafka_copier(&mut self, name: &str, job: &CopyJob) {
        self.add_librdkafka(name, "copy", job);
    }

    fn add_librdkafka(&mut self, client: &str, role: &str, job: &impl serde::Serialize) {
        let mut command = Command::new(&self.python[0]);
        command.args(&self.python[1..]).arg(peers::script("librdkafka_history.py")).arg(role);
        let control = if role == "member" { Control::Input } else { Control::Commands };
        let process =
            ClientProcess::with_history(client, control, &mut command, job, &self.context);
        self.processes.push(process);
    }

    /// Runs a client on its own thread, with its own runtime.
    fn add_task(
        &mut self,
        name: &str,
        client: impl AsyncFnOnce(&ClientContext, &ClientControl) + Send + 'static,
    ) {
        self.add_thread(name, move |context, control| {
            block_on(async {
                tokio::select! {
                    () = client(context, control) => {}
                    // The client is waiting for a cluster that has not recovered.
                    () = control.expired() => {}
                }
            });
        });
    }

    fn add_thread(
        &mut self,
        name: &str,
        client: impl FnOnce(&ClientContext, &ClientControl) + Send + 'static,
    ) {
        let (context, control) = (self.context.clone(), Arc::clone(&self.control));
        self.threads.push(spawn::thread(name, move || client(&context, &control)));
    }

    /// Kills the oldest child process with SIGKILL.
    ///
    /// # Panics
    /// If there is none, or it had ended by itself.
    pub fn kill_oldest_process(&mut self) {
        self.processes.remove(0).kill();
    }

    /// Stops the producers from sending, and waits until every record and transaction has a result.
    ///
    /// # Errors
    /// If some have no result after `limit`.
    pub fn hold(&self, limit: Duration) -> Result<(), String> {
        self.control.is_held.store(true, Ordering::Release);
        self.processes.iter().for_each(|process| process.order("hold"));
        sleep(TURN_LIMIT);
        retry(limit, || match self.context.recorder.waiting() {
            0 if !self.processes.iter().any(ClientProcess::is_busy) => Ok(()),
            count => Err(format!("{count} records and transactions have no result")),
        })
    }

    /// Lets the producers send again.
    pub fn go(&self) {
        self.processes.iter().for_each(|process| process.order("go"));
        self.control.is_held.store(false, Ordering::Release);
    }

    /// Checks whether a client ended by itself.
    ///
    /// # Errors
    /// The name of the client that ended.
    pub fn check(&mut self) -> Result<(), String> {
        if let Some(thread) = self.threads.iter().find(|thread| thread.is_finished()) {
            return Err(format!("{} ended by itself", thread.thread().name().unwrap_or_default()));
        }
        self.processes.iter_mut().try_for_each(ClientProcess::check)
    }

    /// As [`Self::stop`], for a cluster that works.
    ///
    /// # Panics
    /// Also if a client has ended by itself, or a child process fails.
    pub fn finish(mut self) {
        let ended =
            self.check().and_then(|()| self.processes.iter_mut().try_for_each(ClientProcess::end));
        self.stop();
        ended.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Ends all clients. Producers first wait for the results of their records, for a limited time.
    /// On return, all events are recorded.
    ///
    /// # Panics
    /// If a thread does not end in time, or has panicked.
    pub fn stop(mut self) {
        self.control.is_over.store(true, Ordering::Release);
        self.processes.clear();
        self.threads.drain(..).for_each(|thread| spawn::join(thread, END_LIMIT));
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.control.is_over.store(true, Ordering::Release);
    }
}
