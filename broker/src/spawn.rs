//! The only file of the broker that starts threads and tasks. docs/internals/tasks.md lists them.
#![expect(clippy::disallowed_methods, reason = "this is the one file that spawns")]

use std::future::Future;
use std::io;
use std::thread::JoinHandle;

use tokio::runtime::RuntimeFlavor;
use tokio::task::JoinSet;

/// Starts a named OS thread.
///
/// # Errors
/// If the system cannot start another thread.
pub(crate) fn thread<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(body)
}

/// Like [`thread`], but with a low priority. For work that uses a lot of CPU time.
///
/// # Errors
/// Same as [`thread`].
pub(crate) fn background_thread(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    const NICE: i32 = 10;
    thread(name, move || {
        // On Linux, this sets the priority of the calling thread only. Ignore an error: the thread
        // then runs with normal priority.
        let _ = rustix::process::setpriority_process(None, NICE);
        body();
    })
}

/// Runs code that may block on disk I/O, or use the CPU for long, on a blocking thread, outside the
/// network workers.
pub(crate) async fn blocking<T: Send + 'static>(body: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(body).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and will drop the waiting task.
        Err(_) => std::future::pending().await,
    }
}

/// Runs code that uses the CPU for long on the calling thread. A network worker first passes its
/// other tasks to another thread, so that they do not wait.
pub(crate) fn long_work<T>(body: impl FnOnce() -> T) -> T {
    let runtime = tokio::runtime::Handle::try_current();
    match runtime.map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(body),
        _ => body(),
    }
}

/// Runs code that may block on disk I/O on a blocking thread of `runtime`. For callers outside the
/// runtime. `body` must report its own completion.
pub(crate) fn blocking_on(runtime: &tokio::runtime::Handle, body: impl FnOnce() + Send + 'static) {
    drop(runtime.spawn_blocking(body));
}

/// Starts a task on the current runtime. The task must report its own completion.
#[cfg(test)]
pub(crate) fn detached(task: impl Future<Output = ()> + Send + 'static) {
    drop(tokio::spawn(task));
}

/// Starts a task on the current runtime that replication or cluster membership depends on. A panic
/// in it aborts the process, because the broker must not continue without the task.
pub(crate) fn critical(name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    critical_on(&tokio::runtime::Handle::current(), name, task);
}

/// Like [`critical`], for callers outside the runtime.
pub(crate) fn critical_on(
    runtime: &tokio::runtime::Handle,
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) {
    drop(runtime.spawn(or_abort(name, task)));
}

/// Runs `task`, and aborts the process if it panics. Only polling the task is guarded. If its owner
/// panics and drops the task, the process is not aborted here.
async fn or_abort(name: &'static str, task: impl Future<Output = ()>) {
    let mut task = std::pin::pin!(task);
    std::future::poll_fn(|context| {
        let _abort = AbortOnPanic(name);
        task.as_mut().poll(context)
    })
    .await;
}

/// Starts a task on the current runtime that the broker can run without. A panic in it is logged.
/// The task does not run again until the next start.
pub(crate) fn noncritical(name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    drop(tokio::spawn(or_report(name, task)));
}

async fn or_report(name: &'static str, task: impl Future<Output = ()>) {
    struct Report(&'static str);
    impl Drop for Report {
        fn drop(&mut self) {
            if std::thread::panicking() {
                tracing::error!(
                    task = self.0,
                    "background task panicked, it stays stopped until the broker restarts"
                );
            }
        }
    }
    let mut task = std::pin::pin!(task);
    std::future::poll_fn(|context| {
        let _report = Report(name);
        task.as_mut().poll(context)
    })
    .await;
}

/// Runs a task on another runtime, and waits for it. The task is aborted if the returned future is
/// dropped.
pub(crate) async fn on_runtime(
    runtime: &tokio::runtime::Handle,
    task: impl Future<Output = ()> + Send + 'static,
) {
    let mut set = JoinSet::new();
    set.spawn_on(task, runtime);
    if let Some(Err(error)) = set.join_next().await
        && error.is_panic()
    {
        std::panic::resume_unwind(error.into_panic());
    }
}

/// Starts a task on the current runtime at once. The returned future resolves to its result, or to
/// `None` if it panicked.
pub(crate) fn started<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = Option<T>> + Send {
    let task = tokio::spawn(task);
    async move { task.await.ok() }
}

/// Aborts the process if the current thread or task panics. For tasks whose state would be
/// undefined after a panic.
pub(crate) struct AbortOnPanic(pub(crate) &'static str);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(task = self.0, "critical task panicked, aborting the process");
            std::process::abort();
        }
    }
}

/// Tasks that are aborted when their owner is dropped.
#[derive(Debug, Default)]
pub(crate) struct Tasks {
    set: JoinSet<()>,
}

impl Tasks {
    pub(crate) fn new() -> Tasks {
        Tasks::default()
    }

    /// Starts a task on the current runtime that the broker cannot run without. A panic in it
    /// aborts the process.
    pub(crate) fn spawn_critical(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.set.spawn(or_abort(name, task));
    }

    /// Starts a task on the current runtime that the broker can run without. A panic in it is
    /// logged at once. The task does not run again until the next start.
    pub(crate) fn spawn_noncritical(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.set.spawn(or_report(name, task));
    }

    /// Starts the task of one connection on the current runtime. A panic closes that connection
    /// only. It is logged when the owner calls [`Self::forget_finished`] or [`Self::join_all`].
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.set.spawn(task);
    }

    /// The number of tasks, including finished ones that were not removed yet.
    pub(crate) fn len(&self) -> usize {
        self.set.len()
    }

    /// Removes finished tasks.
    pub(crate) fn forget_finished(&mut self) {
        while let Some(result) = self.set.try_join_next() {
            report(result);
        }
    }

    /// Waits until all tasks have finished.
    pub(crate) async fn join_all(&mut self) {
        while let Some(result) = self.set.join_next().await {
            report(result);
        }
    }
}

fn report(result: Result<(), tokio::task::JoinError>) {
    if let Err(error) = result
        && error.is_panic()
    {
        tracing::error!(%error, "connection task panicked, connection closed");
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};
    use std::time::Duration;

    use super::*;

    const INSIDE: &str = "VARVE_TEST_VITAL_TASK";
    const SIGABRT: i32 = 6;

    #[test]
    fn other_tasks_do_not_wait_for_long_work() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).build().unwrap();
        runtime.block_on(async {
            let (sender, receiver) = std::sync::mpsc::channel();
            let (begun, has_begun) = tokio::sync::oneshot::channel();
            let working = started(async move {
                long_work(|| {
                    begun.send(()).unwrap();
                    receiver.recv_timeout(Duration::from_secs(10)).is_ok()
                })
            });
            has_begun.await.unwrap();
            let other = started(async move { sender.send(()).is_ok() });
            assert_eq!((working.await, other.await), (Some(true), Some(true)));
        });
    }

    /// Runs `test` of this file in a separate process, where [`INSIDE`] is set.
    #[track_caller]
    fn check_ended(test: &str, signal: Option<i32>) {
        let mut itself = Command::new(std::env::current_exe().unwrap());
        itself.args(["--exact", &format!("spawn::tests::{test}")]);
        let ended = itself.env(INSIDE, "1").stdout(Stdio::null()).stderr(Stdio::null()).status();
        assert_eq!(ended.unwrap().signal(), signal);
    }

    #[test]
    fn a_panic_in_a_critical_task_ends_the_process() {
        if std::env::var_os(INSIDE).is_some() {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let (lives, ended) = tokio::sync::oneshot::channel::<()>();
            critical_on(runtime.handle(), "test", async move {
                let _lives = lives;
                panic!("on purpose");
            });
            let _ = runtime.block_on(ended);
            return;
        }
        check_ended("a_panic_in_a_critical_task_ends_the_process", Some(SIGABRT));
    }

    /// A panic ended the tasks of the group coordinators and the publisher of metadata changes
    /// silently. The broker continued without them.
    #[test]
    fn a_panic_in_an_owned_critical_task_ends_the_process() {
        if std::env::var_os(INSIDE).is_some() {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let mut tasks = Tasks::new();
                tasks.spawn_critical("test", async { panic!("on purpose") });
                tasks.join_all().await;
            });
            return;
        }
        check_ended("a_panic_in_an_owned_critical_task_ends_the_process", Some(SIGABRT));
    }

    #[test]
    fn dropping_a_critical_task_while_its_owner_panics_does_not_end_the_process() {
        if std::env::var_os(INSIDE).is_some() {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let mut tasks = Tasks::new();
                tasks.spawn_critical("test", std::future::pending());
                tokio::task::yield_now().await;
                panic!("on purpose");
            });
        }
        check_ended(
            "dropping_a_critical_task_while_its_owner_panics_does_not_end_the_process",
            None,
        );
    }
}
