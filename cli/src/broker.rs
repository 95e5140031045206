//! `varve broker`: runs one broker.

use std::io::{BufRead, IsTerminal, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::fmt::format::debug_fn;
use varve_config::{EXIT_CONFIG, KafkaNotes, Loaded, LogOutputConfig, Sources};
use varve_decode::Registry;
use varve_server::data_dir::DataDirError;
use varve_server::lifecycle::{self, RunningBroker};
use varve_server::start_error::StartError;

use super::child::Ports;
use super::exit::CliError;
use super::files::set_access;
use super::log_output::LogOutput;
use super::machine::{this_machine, variables};
use super::output::print_text;
use super::reload::{self, SetFilter};
use super::style::one_line;
use super::{ready, spawn, systemd};

const IGNORED: &str = "ignored settings of Kafka that have no effect in varve";

/// The options of `varve broker`.
#[derive(Debug, clap::Args)]
pub(crate) struct BrokerArgs {
    /// Configuration file; conf.d/*.toml in the same directory is read too. A *.properties file
    /// has Kafka's format
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set a configuration key, overriding all other sources, such as --set
    /// listeners.kafka.bind=127.0.0.1:9093
    #[arg(long = "set", value_name = "KEY=VALUE")]
    sets: Vec<String>,
    /// Check the configuration with its certificates and keys, and exit
    #[arg(long)]
    check: bool,
    /// Start no broker; exit with 0 if the one that runs with this configuration is ready
    #[arg(long, conflicts_with_all = ["check", "dump_config"])]
    ready: bool,
    /// Print the effective configuration and exit
    #[arg(long)]
    dump_config: bool,
    /// With --dump-config: print the source of each value
    #[arg(long, requires = "dump_config")]
    origin: bool,
    /// Wait for a line on standard input, print the ports as JSON, and exit at the end of standard
    /// input
    #[arg(long, hide = true)]
    supervised: bool,
}

pub(crate) fn run(arguments: &BrokerArgs) -> Result<(), CliError> {
    if arguments.ready {
        return ready::check(sources(arguments));
    }
    let loaded = load(arguments)?;
    if arguments.dump_config {
        return print_text(loaded.dump(arguments.origin).trim_end());
    }
    let registry = Registry::open(&loaded.config.schema_registry).map_err(|error| {
        CliError::failed(error).help("check the keys in schema_registry").print();
        CliError::reported(EXIT_CONFIG)
    })?;
    if arguments.check {
        varve_server::check_files(&loaded.config).map_err(|error| {
            start_failed(error).print();
            CliError::reported(EXIT_CONFIG)
        })?;
        if !loaded.kafka.ignored.is_empty() {
            eprintln!("warning: {IGNORED}: {}", one_line(&loaded.kafka.ignored.join(", ")));
        }
        return print_text("the configuration is valid");
    }
    // Records, credentials and the audit log are private.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let mut output = LogOutput::start(std::io::stderr());
    let served = serve(arguments, loaded, registry, &output);
    // The process ends even if its log is blocked.
    let _ = output.flush();
    served
}

fn serve(
    arguments: &BrokerArgs,
    loaded: Loaded,
    registry: Option<Registry>,
    log: &LogOutput,
) -> Result<(), CliError> {
    let set_filter = start_log(&loaded.config.log, log.clone())?;
    if arguments.supervised && !has_line(&mut std::io::stdin().lock())? {
        // The parent process exited before it sent the start line.
        return Ok(());
    }
    log_translation(&loaded.kafka);
    let serves = Arc::new(AtomicBool::new(false));
    let parent_is_gone = arguments.supervised.then(|| watch_parent(Arc::clone(&serves)));
    let config = Arc::new(loaded.config.clone());
    let data_dir = config.data_dir.clone();
    let running = lifecycle::start(
        config,
        loaded.kafka.is_translated,
        varve_console::pages(registry),
        |metadata| log.use_names_of(metadata),
    );
    let running = running.map_err(start_failed)?;
    if let Err(error) = set_access(&data_dir, 0o700) {
        tracing::info!(%error, "failed to make the data directory private; new files in it are private");
    }
    if let Err(error) = write_ports(&data_dir, &running) {
        // The broker must start even if the disk is full, because operators free space through it.
        tracing::warn!(%error, "failed to write runtime/ports.json");
    }
    let metrics = Arc::clone(&running.broker().metrics);
    let reloads = reload::on_hangup(loaded, || sources(arguments).load(), set_filter, metrics);
    let Some(parent_is_gone) = parent_is_gone else {
        let notifying = systemd::notify(running.liveness());
        let never = async {
            tokio::join!(reloads, notifying);
        };
        return running.run_until(never).map_err(CliError::failed);
    };
    serves.store(true, Ordering::Release);
    let ports = serde_json::to_string(&ports(&running)).map_err(CliError::failed)?;
    let mut output = std::io::stdout().lock();
    writeln!(output, "{ports}").and_then(|()| output.flush())?;
    drop(output);
    let ending = async {
        tokio::select! {
            _ = parent_is_gone => {}
            () = reloads => {}
        }
    };
    running.run_until(ending).map_err(CliError::failed)
}

fn log_translation(notes: &KafkaNotes) {
    if !notes.ignored.is_empty() {
        tracing::warn!(settings = notes.ignored.join(", "), "{IGNORED}");
    }
    if !notes.plaintext_listeners.is_empty() {
        tracing::warn!(
            listeners = notes.plaintext_listeners.join(", "),
            "opened listeners without TLS, because Kafka's listeners are PLAINTEXT; use them only in a trusted network"
        );
    }
}

/// Resolves at the end of standard input, which means that the parent process has exited. If the
/// broker does not serve clients yet, the whole process exits immediately.
fn watch_parent(serves: Arc<AtomicBool>) -> oneshot::Receiver<()> {
    let (gone, parent_is_gone) = oneshot::channel();
    spawn::thread(move || {
        let mut input = std::io::stdin().lock();
        while has_line(&mut input).unwrap_or(false) {}
        if !serves.load(Ordering::Acquire) {
            tracing::info!(reason = "parent process exited", "shutting down during startup");
            std::process::exit(0);
        }
        // The send fails only if the broker is already shutting down.
        let _ = gone.send(());
    });
    parent_is_gone
}

/// Reads one line. Returns false at the end of the input.
fn has_line(input: &mut impl BufRead) -> std::io::Result<bool> {
    Ok(input.read_line(&mut String::new())? > 0)
}

fn ports(running: &RunningBroker) -> Ports {
    Ports { kafka: running.kafka_addr(), http: running.http_addr() }
}

/// Writes the broker's addresses to `runtime/ports.json`, for scripts and for brokers that were
/// started with port 0.
fn write_ports(data_dir: &Path, running: &RunningBroker) -> std::io::Result<()> {
    let folder = data_dir.join("runtime");
    let ports = ports(running);
    let text = serde_json::json!({
        "pid": std::process::id(),
        "kafka": ports.kafka.to_string(),
        "http": ports.http.map(|http| http.to_string()),
    });
    let fresh = folder.join("ports.json.new");
    std::fs::create_dir_all(&folder)
        .and_then(|()| std::fs::write(&fresh, format!("{text}\n")))
        .and_then(|()| std::fs::rename(&fresh, folder.join("ports.json")))
}

/// Starts to log events to standard error. Returns a function that changes the log filter.
fn start_log(config: &LogOutputConfig, output: LogOutput) -> Result<SetFilter, CliError> {
    let words = reload::filter_words(config);
    let filter = EnvFilter::try_new(&words).map_err(|error| {
        eprintln!("error[VV0103]: invalid log filter {words:?}: {error}");
        CliError::reported(EXIT_CONFIG)
    })?;
    let is_terminal = std::io::stderr().is_terminal();
    let builder =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || output.clone());
    if config.format == "json" || (config.format == "auto" && !is_terminal) {
        let builder = builder.json().flatten_event(true).with_filter_reloading();
        let handle = builder.reload_handle();
        builder.init();
        Ok(Box::new(move |filter| handle.reload(filter).map_err(|error| error.to_string())))
    } else {
        // A name from a client can neither start a line nor control the terminal.
        let fields = debug_fn(|writer, field, value| {
            let value = one_line(&format!("{value:?}"));
            if field.name() == "message" {
                write!(writer, "{value}")
            } else {
                write!(writer, "{field}={value}")
            }
        });
        let builder = builder
            .with_ansi(is_terminal)
            .fmt_fields(fields.delimited(" "))
            .with_filter_reloading();
        let handle = builder.reload_handle();
        builder.init();
        Ok(Box::new(move |filter| handle.reload(filter).map_err(|error| error.to_string())))
    }
}

/// Adds a hint to an error that prevented the start of the broker.
fn start_failed(error: StartError) -> CliError {
    let help = match &error {
        StartError::Bind { key, .. } => format!(
            "another process may use this address; choose another one with --set {key}=…, or with \
             --port for `varve dev`"
        ),
        StartError::IgnoredRetention(setting) => {
            let name = setting.name;
            let [file, cluster] =
                [&setting.file, &setting.cluster].map(|value| value.as_deref().unwrap_or("auto"));
            let help = format!(
                "run `varve cluster config set {name}={file}`, and start this broker again; if no \
                 other broker runs, first start this one with {name}={cluster}"
            );
            // systemd does not restart a broker with this code.
            CliError::failed(error).help(help).print();
            return CliError::reported(EXIT_CONFIG);
        }
        StartError::DataDir(DataDirError::Io { path, source })
            if source.kind() == std::io::ErrorKind::PermissionDenied
                && let Some(owner) = path.ancestors().find_map(|path| Some(path.metadata().ok()?.uid())) =>
        {
            let own = rustix::process::geteuid().as_raw();
            format!(
                "the broker runs as user {own}, and the directory belongs to user {owner}; change its \
                 owner, or the user of the broker (in Compose: user: \"{owner}\")"
            )
        }
        StartError::DataDir(DataDirError::Locked { .. } | DataDirError::Io { .. }) => {
            "check that no other broker uses this data directory, and that it is writable"
                .to_owned()
        }
        StartError::DataDir(DataDirError::Foreign { path })
            if path.join("meta.properties").exists() =>
        {
            "these are the files of a Kafka broker, which varve cannot read and has not changed; \
             give varve a new volume"
                .to_owned()
        }
        StartError::Tls { .. } => {
            "check the files, and that the broker's user may read them; while you replace a CA, its file needs the old and the new one"
                .to_owned()
        }
        StartError::Thread(_) => "raise the limits of processes and open files".to_owned(),
        _ if error.is_storage_fault() => {
            "check the data directory without changing it: varve storage check DIR".to_owned()
        }
        _ => return CliError::failed(error),
    };
    CliError::failed(error).help(help)
}

fn load(arguments: &BrokerArgs) -> Result<Loaded, CliError> {
    sources(arguments).load().map_err(|error| {
        eprintln!("{error}");
        CliError::reported(EXIT_CONFIG)
    })
}

fn sources(arguments: &BrokerArgs) -> Sources {
    let mut builder = Sources::builder().machine(this_machine());
    // A supervised broker ignores the system file and the environment, because its parent provides
    // the whole configuration.
    if !arguments.supervised {
        builder = builder.system_file();
    }
    if let Some(path) = &arguments.config {
        builder = builder.file(path);
    }
    if !arguments.supervised {
        builder = builder.env(variables());
    }
    builder.sets(arguments.sets.iter().cloned()).build()
}
