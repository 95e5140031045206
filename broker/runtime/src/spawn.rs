//! Starts the threads and tasks of a broker, and decides what a panic in them does.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use futures_util::future::{AbortHandle, Abortable};
use tokio::runtime::RuntimeFlavor;
use tokio::sync::{mpsc, oneshot};

use crate::current::with_environment;
use crate::environment::{BoxFuture, Executor, ThreadKind};

/// The executor of the calling task.
#[must_use]
pub fn executor() -> Arc<dyn Executor> {
    with_environment(|environment| environment.executor())
}

/// A thread that does not run its main task yet.
#[derive(Debug)]
pub struct Thread(Arc<dyn Executor>);

impl Thread {
    /// Starts a named thread.
    ///
    /// # Errors
    /// If the system cannot start another thread.
    pub fn start(name: &str, kind: ThreadKind) -> io::Result<Self> {
        with_environment(|environment| environment.start_thread(name, kind)).map(Self)
    }

    /// Runs other tasks on this thread.
    #[must_use]
    pub fn executor(&self) -> Arc<dyn Executor> {
        Arc::clone(&self.0)
    }

    /// Runs a [`critical`] task that may block the thread. The thread ends with it.
    pub fn run(self, name: &'static str, main: impl Future<Output = ()> + Send + 'static) {
        critical_on(&*self.executor(), name, async move {
            main.await;
            drop(self);
        });
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Call this before a sync that blocks a [`Thread`]; see [`crate::Environment::disk_latency`].
pub(crate) async fn disk_latency() {
    if let Some(latency) = with_environment(|environment| environment.disk_latency()) {
        latency.await;
    }
}

/// Starts code that may block on disk I/O, or use the CPU for long, on a blocking thread. The
/// returned future resolves to its result.
pub fn blocking<T: Send + 'static>(
    body: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> + Send + 'static {
    let (sender, done) = oneshot::channel();
    executor().spawn_blocking(Box::new(move || {
        drop(sender.send(catch_unwind(AssertUnwindSafe(body))));
    }));
    async move {
        match done.await {
            Ok(done) => done.unwrap_or_else(|panic| resume_unwind(panic)),
            // The executor is shutting down, and will drop the waiting task.
            Err(_) => std::future::pending().await,
        }
    }
}

/// Runs code that uses the CPU for long on the calling thread. A network worker first passes its
/// other tasks to another thread, so that they do not wait.
pub fn long_work<T>(body: impl FnOnce() -> T) -> T {
    let runtime = tokio::runtime::Handle::try_current();
    match runtime.map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(body),
        _ => body(),
    }
}

/// Starts a task that the broker must not continue without. A panic in it aborts the process.
pub fn critical(name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    critical_on(&*executor(), name, task);
}

/// Like [`critical`], on another executor than that of the caller.
pub fn critical_on(
    executor: &dyn Executor,
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) {
    executor.spawn(name, guarded(name, Box::pin(task), AbortOnPanic));
}

/// Like [`critical_on`], for a task with a result. The task ends when the result is dropped.
pub fn run_on<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    executor: &dyn Executor,
    name: &'static str,
    task: F,
) -> impl Future<Output = T> + use<T, F> {
    let (mut sender, done) = oneshot::channel();
    let running = async move {
        let result = tokio::select! {
            biased;
            () = sender.closed() => return,
            result = task => result,
        };
        drop(sender.send(result));
    };
    critical_on(executor, name, running);
    async move {
        match done.await {
            Ok(result) => result,
            // The broker is shutting down.
            Err(_) => std::future::pending().await,
        }
    }
}

/// Starts a task that the broker can run without. A panic in it is logged.
pub fn noncritical(name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    executor().spawn(name, guarded(name, Box::pin(task), ReportPanic));
}

/// Runs `task` with a guard for each poll. If its owner panics and drops the task, no guard exists.
fn guarded<G: 'static>(
    name: &'static str,
    mut task: BoxFuture<()>,
    guard: fn(&'static str) -> G,
) -> BoxFuture<()> {
    Box::pin(std::future::poll_fn(move |context| {
        let _guard = guard(name);
        task.as_mut().poll(context)
    }))
}

/// Starts a task at once. The returned future resolves to its result, or to `None` if it panicked.
pub fn started<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = Option<T>> + Send {
    let (sender, done) = oneshot::channel();
    executor().spawn("request", Box::pin(async move { drop(sender.send(task.await)) }));
    async move { done.await.ok() }
}

/// Aborts the process if the current task panics. For code whose state would be undefined after a
/// panic.
#[derive(Debug)]
pub struct AbortOnPanic(pub &'static str);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(task = self.0, "critical task panicked, aborting the process");
            with_environment(|environment| environment.abort());
        }
    }
}

struct ReportPanic(&'static str);

impl Drop for ReportPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(task = self.0, "task panicked, continuing without it");
        }
    }
}

/// Tasks that are aborted when their owner is dropped.
#[derive(Debug)]
pub struct Tasks {
    /// That of the owner. Whoever starts a task may run on a thread that ends earlier.
    executor: Arc<dyn Executor>,
    running: BTreeMap<u64, AbortHandle>,
    next_number: u64,
    /// Holds at most one number for each entry of `running`.
    finished: mpsc::UnboundedReceiver<u64>,
    finishing: mpsc::UnboundedSender<u64>,
}

impl Tasks {
    /// Creates an empty set, whose tasks run on the executor of the caller.
    #[must_use]
    pub fn new() -> Tasks {
        let (finishing, finished) = mpsc::unbounded_channel();
        Tasks {
            executor: executor(),
            running: BTreeMap::new(),
            next_number: 0,
            finished,
            finishing,
        }
    }

    /// Starts a [`critical`] task.
    pub fn spawn_critical(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = guarded(name, self.own(Box::pin(task)), AbortOnPanic);
        self.executor.spawn(name, task);
    }

    /// Starts a [`noncritical`] task.
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(&*Arc::clone(&self.executor), name, task);
    }

    /// Like [`Self::spawn`], on another executor than that of the set.
    pub fn spawn_on(
        &mut self,
        executor: &dyn Executor,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        executor.spawn(name, guarded(name, self.own(Box::pin(task)), ReportPanic));
    }

    fn own(&mut self, task: BoxFuture<()>) -> BoxFuture<()> {
        struct Finish(mpsc::UnboundedSender<u64>, u64);
        impl Drop for Finish {
            fn drop(&mut self) {
                // An error means that the owner is gone.
                let _ = self.0.send(self.1);
            }
        }
        self.forget_finished();
        let (handle, registration) = AbortHandle::new_pair();
        self.next_number += 1;
        self.running.insert(self.next_number, handle);
        let finish = Finish(self.finishing.clone(), self.next_number);
        let task = Abortable::new(task, registration);
        Box::pin(async move {
            let _finish = finish;
            let _ = task.await;
        })
    }

    /// The number of tasks that have not finished.
    pub fn running_count(&mut self) -> usize {
        self.forget_finished();
        self.running.len()
    }

    fn forget_finished(&mut self) {
        while let Ok(number) = self.finished.try_recv() {
            self.running.remove(&number);
        }
    }

    /// Waits until all tasks have finished.
    pub async fn join_all(&mut self) {
        while !self.running.is_empty()
            && let Some(number) = self.finished.recv().await
        {
            self.running.remove(&number);
        }
    }
}

impl Default for Tasks {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.running.values().for_each(AbortHandle::abort);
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

    /// The thread of a mirror started the group coordinators, and they ended with it.
    #[tokio::test]
    async fn an_owned_task_outlives_the_thread_that_starts_it() {
        let mut tasks = Tasks::new();
        let (wake, woken) = oneshot::channel();
        let (finish, finished) = oneshot::channel();
        #[expect(
            clippy::disallowed_methods,
            reason = "the test must wait until the runtime has ended"
        )]
        let caller = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let _entered = runtime.enter();
            tasks.spawn_critical("test", async { finish.send(woken.await).unwrap() });
            tasks
        });
        let _tasks = caller.join().unwrap();
        assert_eq!(wake.send(()), Ok(()));
        assert_eq!(finished.await, Ok(Ok(())));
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
            let _entered = runtime.enter();
            critical("test", async move {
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
