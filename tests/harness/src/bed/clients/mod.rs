//! The clients that use the cluster during the faults: producers and consumers of the client crate,
//! which run in the bed, and of librdkafka, which run on their own host. All of them send what they
//! do and see to the recorder.
//!
//! There are two topics. Producers without transactions write to the first one. Transactions write
//! to the second one, and some of them process the records of the first one. All consumers read
//! committed records only.

mod context;
mod copier;
mod end_records;
mod librdkafka_process;
mod member;
mod producer;
mod reader;
mod transactions;
mod watcher;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::clock::{now, pause, wait_for};
use crate::runtime::block_on;
use crate::spawn;
pub use context::{CRATE, ClientContext, LIBRDKAFKA, TRANSACTION_TIMEOUT};
use context::{ClientControl, END_LIMIT};
pub use end_records::write_end_records;
use librdkafka_process::LibrdkafkaProcess;
pub use producer::Style;
pub use reader::read_everything;

/// The consumer groups of the client crate and of librdkafka.
const GROUPS: [&str; 2] = ["bed-crate", "bed-librdkafka"];
/// The groups whose members process records exactly once.
const COPIER_GROUPS: [&str; 2] = ["bed-copier-crate", "bed-copier-librdkafka"];
/// The clients of the crate that write and read in transactions. Each name is a transactional ID.
const TRANSACTIONS: [&str; 2] = ["crate-transactions-1", "crate-transactions-2"];
/// The clients of the crate that process records exactly once.
const COPIERS: [&str; 2] = ["crate-copier-1", "crate-copier-2"];
/// The client of librdkafka that processes records exactly once.
const LIBRDKAFKA_COPIER: &str = "librdkafka-copier";
/// A producer that has checked that it may send does so within this time.
const TURN_LIMIT: Duration = Duration::from_millis(50);

/// All clients of a cluster.
#[derive(Debug)]
pub struct ClientThreads {
    control: Arc<ClientControl>,
    threads: Vec<JoinHandle<()>>,
    librdkafka_processes: Vec<LibrdkafkaProcess>,
}

impl ClientThreads {
    /// Starts the clients: one producer of the crate for each `Style`, a reader, two members of a
    /// group, a watcher of offsets, two producers with transactions, and two members of another
    /// group that process records exactly once. With `python`, an interpreter that has librdkafka,
    /// it also starts a producer and a member of each kind with librdkafka, in groups of their own.
    pub fn start(context: &ClientContext, python: Option<&PathBuf>, rate: u64) -> Self {
        let control = Arc::new(ClientControl {
            is_open: AtomicBool::new(true),
            is_over: AtomicBool::new(false),
        });
        let mut threads = Vec::new();
        for style in Style::ALL {
            let name = format!("{style:?} producer");
            threads.push(work(name, context, &control, async move |context, control| {
                producer::work(style, rate, context, control).await;
            }));
        }
        threads.push(work("reader", context, &control, async |context, control| {
            reader::work(context, control).await;
        }));
        for _ in 0..2 {
            threads.push(work("member", context, &control, async |context, control| {
                member::work(GROUPS[0], context, control).await;
            }));
        }
        let groups = if python.is_some() { &GROUPS[..] } else { &GROUPS[..1] };
        threads.push(work("watcher", context, &control, async move |context, control| {
            watcher::work(groups, context, control).await;
        }));
        for name in TRANSACTIONS {
            threads.push(work(name, context, &control, async move |context, control| {
                transactions::work(name, rate, context, control).await;
            }));
        }
        for name in COPIERS {
            threads.push(work(name, context, &control, async move |context, control| {
                copier::work(name, COPIER_GROUPS[0], context, control).await;
            }));
        }
        let start = |what, client, arguments: &[&str]| {
            let python = python?;
            Some(LibrdkafkaProcess::start(python, what, client, arguments, context))
        };
        let output = context.transactional_topic.as_str();
        let librdkafka_processes = [
            start("produce", LIBRDKAFKA, &[&rate.to_string()]),
            start("member", LIBRDKAFKA, &[GROUPS[1]]),
            start("copy", LIBRDKAFKA_COPIER, &[COPIER_GROUPS[1], output]),
        ];
        let librdkafka_processes = librdkafka_processes.into_iter().flatten().collect();
        Self { control, threads, librdkafka_processes }
    }

    /// Whether librdkafka clients are running.
    pub fn has_librdkafka(&self) -> bool {
        !self.librdkafka_processes.is_empty()
    }

    /// The number of producers without transactions.
    pub fn producers(&self) -> usize {
        Style::ALL.len() + usize::from(self.has_librdkafka())
    }

    /// The names of the clients with transactions.
    pub fn transactional(&self) -> Vec<&'static str> {
        let librdkafka = self.has_librdkafka().then_some(LIBRDKAFKA_COPIER);
        [TRANSACTIONS, COPIERS].concat().into_iter().chain(librdkafka).collect()
    }

    /// Stops the producers from sending, and waits until every record and transaction has a result.
    ///
    /// # Errors
    /// If some have no result after `limit`.
    pub fn hold(&self, context: &ClientContext, limit: Duration) -> Result<(), String> {
        self.control.is_open.store(false, Ordering::Release);
        for librdkafka_process in &self.librdkafka_processes {
            librdkafka_process.order("hold");
        }
        let until = now() + limit;
        pause(TURN_LIMIT);
        while context.recorder.waiting() > 0
            || !self.librdkafka_processes.iter().all(LibrdkafkaProcess::is_held)
        {
            if now() > until {
                return Err(format!(
                    "{} records and transactions have no answer after {limit:?}",
                    context.recorder.waiting()
                ));
            }
            pause(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Lets the producers send again.
    pub fn go(&self) {
        for librdkafka_process in &self.librdkafka_processes {
            librdkafka_process.order("go");
        }
        self.control.is_open.store(true, Ordering::Release);
    }

    /// Checks whether a client ended by itself.
    ///
    /// # Errors
    /// The name of the client that ended.
    pub fn check(&mut self) -> Result<(), String> {
        if let Some(thread) = self.threads.iter().find(|thread| thread.is_finished()) {
            return Err(format!(
                "the {} ended by itself",
                thread.thread().name().unwrap_or("client")
            ));
        }
        self.librdkafka_processes.iter_mut().try_for_each(LibrdkafkaProcess::check)
    }

    /// Ends all clients.
    ///
    /// # Panics
    /// If a client does not end in time, or has panicked.
    pub fn stop(self) {
        self.control.is_over.store(true, Ordering::Release);
        drop(self.librdkafka_processes);
        for thread in self.threads {
            let what = format!("the {} to end", thread.thread().name().unwrap_or("client"));
            wait_for(&what, END_LIMIT, || thread.is_finished().then_some(()));
            if let Err(panic) = thread.join() {
                std::panic::resume_unwind(panic);
            }
        }
    }
}

/// Runs a client on its own thread, with its own runtime.
fn work(
    name: impl Into<String>,
    context: &ClientContext,
    control: &Arc<ClientControl>,
    client: impl AsyncFnOnce(&ClientContext, &ClientControl) + Send + 'static,
) -> JoinHandle<()> {
    let (context, control) = (context.clone(), Arc::clone(control));
    spawn::thread(name, move || {
        let control: &ClientControl = &control;
        block_on(async {
            tokio::select! {
                () = client(&context, control) => {}
                // The client is waiting for a cluster that has not recovered.
                () = control.expired() => {}
            }
        });
    })
}
