//! A host of the bed: a network namespace, a disk, and a broker process.
//! [`crate::process::BrokerProcess`] panics when a broker ends by itself. A host reports that to
//! its caller, because some faults cause it on purpose.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::bed::disk::Disk;
use crate::bed::{network, tiering};
use crate::clock::{now, sleep, wait_for};
use crate::minio;
use crate::process::binary;
use crate::spawn;

/// The port for clients.
pub const KAFKA_PORT: u16 = 9092;
/// The default port for other brokers.
const INTERNAL_PORT: u16 = 9192;
/// How long a broker may take to end after SIGTERM.
const END_LIMIT: Duration = Duration::from_secs(30);
/// How long a broker may take to stop after SIGSTOP.
const FREEZE_LIMIT: Duration = Duration::from_secs(10);
/// How many lines of its log are reported when a broker ended by itself.
const LAST_LINES: usize = 12;

/// The common settings of all brokers. Files are small, so that they roll and fill within seconds.
/// Limits are short enough for a round to wait for them.
const SETTINGS: &str = "\
    shards = 2\n\
    workers = 2\n\
    cluster.replica_lag_max_ms = \"5s\"\n\
    security.allow_insecure_kafka = true\n\
    security.allow_insecure_internal = true\n\
    security.allow_insecure_http = true\n\
    storage.free_bytes_min = \"24MiB\"\n\
    storage.maintenance_ms = \"2s\"\n\
    groups.initial_rebalance_delay_ms = 0\n\
    groups.offsets_partitions = 2\n\
    transactions.state_partitions = 2\n";

/// Settings of a broker that may differ from one start to the next.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The port of `listeners.internal.bind`, and the port at which the broker expects the others.
    pub internal_port: u16,
    /// `storage.journal_bytes`, in MiB.
    pub journal_mib: u32,
    /// `storage.journal_append_bytes_max`, in KiB.
    pub journal_append_kib_max: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Self { internal_port: INTERNAL_PORT, journal_mib: 4, journal_append_kib_max: 64 }
    }
}

/// A host and its broker. The kernel removes both when the sandbox ends.
#[derive(Debug)]
pub struct Host {
    number: u8,
    /// The number of brokers in the cluster.
    count: u8,
    settings: Settings,
    folder: PathBuf,
    disk: Disk,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    child: Child,
    /// Receives the line that the broker prints when it serves.
    serves: mpsc::Receiver<String>,
    is_serving: bool,
    begun: Instant,
}

impl Host {
    /// Creates the host of broker `number` of `count`. It does not start the broker.
    ///
    /// # Panics
    /// If a system call or command fails.
    pub fn make(number: u8, count: u8, folder: &Path) -> Self {
        fs::create_dir_all(folder).expect("the bed's folder can be written to");
        let disk = Disk::make(folder);
        let settings = Settings::default();
        let host = Self { number, count, settings, folder: folder.to_owned(), disk, running: None };
        host.write_config();
        host
    }

    fn write_config(&self) {
        let Self { number, count, settings, .. } = self;
        let socket = |voter| network::socket(voter, settings.internal_port);
        let voters: Vec<String> =
            (1..=*count).map(|voter| format!("\"{voter}@{}\"", socket(voter))).collect();
        let config = format!(
            "node.id = {number}\nrack = \"rack-{number}\"\ndata_dir = {:?}\n\
             listeners.kafka.bind = \"{}\"\nlisteners.internal.bind = \"{}\"\nhttp.bind = \"off\"\n\
             storage.journal_bytes = \"{}MiB\"\nstorage.journal_append_bytes_max = \"{}KiB\"\n\
             cluster.voters = [{}]\n{SETTINGS}",
            self.data().display().to_string(),
            self.address(),
            socket(*number),
            settings.journal_mib,
            settings.journal_append_kib_max,
            voters.join(", "),
        );
        fs::write(self.folder.join("varve.toml"), config)
            .expect("the bed's folder can be written to");
    }

    /// The settings for the next start of the broker.
    pub const fn settings(&self) -> Settings {
        self.settings
    }

    /// Changes the settings. They apply from the next start of the broker.
    ///
    /// # Panics
    /// If the configuration cannot be written.
    pub fn configure(&mut self, settings: Settings) {
        self.settings = settings;
        self.write_config();
    }

    /// The number of the host, which is also the number of its broker.
    pub const fn number(&self) -> u8 {
        self.number
    }
    pub const fn disk(&self) -> &Disk {
        &self.disk
    }

    /// The data directory of the broker.
    pub fn data(&self) -> PathBuf {
        self.disk.path().join("data")
    }

    /// The place for a copy of the data directory. It is not on the host's disk.
    pub fn backup(&self) -> PathBuf {
        self.folder.join("backup")
    }

    /// The address at which the broker serves clients.
    pub fn address(&self) -> SocketAddr {
        network::socket(self.number, KAFKA_PORT)
    }

    /// The process id of the broker, if it is running.
    pub fn process(&self) -> Option<u32> {
        self.running.as_ref().map(|running| running.child.id())
    }

    /// Starts the broker with these environment variables. [`Self::is_serving`] shows when it
    /// serves.
    ///
    /// # Panics
    /// If the program cannot be run.
    pub fn start(&mut self, environment: &[(&str, String)]) {
        self.spawn(environment);
        self.begin();
    }

    /// Starts the process of the broker, which then waits for [`Self::begin`].
    ///
    /// # Panics
    /// If the program cannot be run.
    pub fn spawn(&mut self, environment: &[(&str, String)]) {
        assert!(self.running.is_none(), "broker {} is running", self.number);
        let log = File::options().create(true).append(true).open(self.log()).expect("a log file");
        let [program, space] = network::namespace_command(self.number);
        let mut child = Command::new(program)
            .arg(space)
            .arg(binary())
            .args(["broker", "--supervised", "-c"])
            .arg(self.folder.join("varve.toml"))
            .envs(minio::environment(tiering::store_address()))
            .envs(environment.iter().map(|(name, value)| (*name, value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("nsenter runs");
        let output = child.stdout.take().expect("its output is a pipe");
        let (sender, serves) = mpsc::channel();
        // The thread ends after the first line, or with the process.
        spawn::thread(format!("output of broker {}", self.number), move || {
            let mut line = String::new();
            if BufReader::new(output).read_line(&mut line).is_ok_and(|length| length > 0) {
                let _ = sender.send(line);
            }
        });
        self.running = Some(Running { child, serves, is_serving: false, begun: now() });
    }

    /// Lets a broker open its data directory after [`Self::spawn`].
    pub fn begin(&mut self) {
        if let Some(input) = self.running.as_mut().and_then(|it| it.child.stdin.as_mut()) {
            // If the broker has already ended, the next check reports it.
            let _ = input.write_all(b"begin\n").and_then(|()| input.flush());
        }
    }

    /// Whether the broker has printed that it serves.
    pub fn is_serving(&mut self) -> bool {
        let Some(running) = &mut self.running else { return false };
        running.is_serving |= running.serves.try_recv().is_ok();
        running.is_serving
    }

    /// Waits until the broker serves. Returns how long it took from the start.
    ///
    /// # Errors
    /// If the broker ended, or does not serve in time, with the last lines of its log. In the
    /// second case it may still run.
    pub fn wait_serving(&mut self, limit: Duration) -> Result<Duration, String> {
        let until = now() + limit;
        loop {
            if self.is_serving() {
                let begun = self.running.as_ref().map(|running| running.begun);
                return Ok(begun.map(|begun| now() - begun).unwrap_or_default());
            }
            self.ended()?;
            if now() >= until {
                return Err(self.failure("does not serve"));
            }
            sleep(Duration::from_millis(5));
        }
    }

    /// Checks whether the broker ended by itself.
    ///
    /// # Errors
    /// If it did, with the last lines of its log. It can then be started again.
    pub fn ended(&mut self) -> Result<(), String> {
        let Some(running) = &mut self.running else { return Ok(()) };
        let Some(status) = running.child.try_wait().expect("the process can be waited for") else {
            return Ok(());
        };
        self.running = None;
        Err(self.failure(&format!("ended by itself ({status})")))
    }

    /// Sends a signal to the broker, if it is running.
    pub fn signal(&self, signal: Signal) {
        if let Some(running) = &self.running {
            // The process may have ended in the meantime.
            let _ = kill_process(Pid::from_child(&running.child), signal);
        }
    }

    /// Stops the broker with SIGSTOP and waits until none of its threads runs. A thread that waits
    /// for the disk stops before it returns from the system call.
    ///
    /// # Panics
    /// If the broker does not stop.
    pub fn freeze(&self) {
        let Some(id) = self.process() else { return };
        self.signal(Signal::STOP);
        wait_for("a broker to stand still", FREEZE_LIMIT, || has_stopped(id).then_some(()));
    }

    /// Ends the broker with SIGKILL.
    ///
    /// # Errors
    /// If it had ended by itself before.
    pub fn kill(&mut self) -> Result<(), String> {
        self.signal(Signal::KILL);
        let Some(mut running) = self.running.take() else { return Ok(()) };
        let status = running.child.wait().expect("the process can be waited for");
        if status.signal() == Some(9) {
            return Ok(());
        }
        Err(self.failure(&format!("ended by itself ({status})")))
    }

    /// Ends the broker with SIGTERM.
    ///
    /// # Errors
    /// If it did not shut down cleanly or in time, with the last lines of its log. It is killed
    /// then.
    pub fn terminate(&mut self) -> Result<Duration, String> {
        self.signal(Signal::TERM);
        self.wait_end()
    }

    /// Waits until the broker ends after SIGTERM.
    ///
    /// # Errors
    /// As [`Self::terminate`].
    pub fn wait_end(&mut self) -> Result<Duration, String> {
        let Some(mut running) = self.running.take() else { return Ok(Duration::ZERO) };
        let begun = now();
        while now() - begun <= END_LIMIT {
            match running.child.try_wait().expect("the process can be waited for") {
                Some(status) if status.success() => return Ok(now() - begun),
                Some(status) => {
                    return Err(self.failure(&format!("ended with {status} after SIGTERM")));
                }
                None => sleep(Duration::from_millis(2)),
            }
        }
        let _ = running.child.kill();
        let _ = running.child.wait();
        Err(self.failure(&format!("did not end within {END_LIMIT:?} of SIGTERM")))
    }

    /// The log file of the broker.
    pub fn log(&self) -> PathBuf {
        self.folder.join("broker.log")
    }

    /// Describes what the broker did wrong, with the last lines of its log.
    fn failure(&self, what: &str) -> String {
        let bytes = fs::read(self.log()).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        let tail = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
        format!("broker {} {what}: {tail}", self.number)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(mut running) = self.running.take() {
            let _ = running.child.kill();
            let _ = running.child.wait();
        }
    }
}

/// Whether no thread of a process runs or could run after a signal. Returns `true` for a process
/// that has ended.
fn has_stopped(process: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return true };
    threads.flatten().all(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows the name, which is in parentheses.
        let state = stat.rsplit(") ").next().and_then(|rest| rest.chars().next());
        !matches!(state, Some('R' | 'S'))
    })
}
