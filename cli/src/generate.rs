//! `varve generate`: prints the files that surround a broker. Most are copies of those in `config`.

use std::path::PathBuf;

use super::exit::CliError;
use super::output::print_text;

macro_rules! config_file {
    ($path:literal) => {
        include_str!(concat!("../../config/", $path))
    };
}

pub(crate) const ALERT_RULES: &str = config_file!("prometheus/alerts.yml");
const PROMETHEUS_CONFIG: &str = config_file!("prometheus/prometheus.yml");

#[derive(Debug, clap::Subcommand)]
pub(crate) enum GenerateCommand {
    /// Print a scrape configuration for Prometheus
    PrometheusConfig,
    /// Print the alert rules for Prometheus
    AlertRules,
    /// Print a dashboard for Grafana
    #[command(arg_required_else_help = true)]
    GrafanaDashboard { dashboard: Dashboard },
    /// Print a unit for systemd
    SystemdUnit,
    /// Write the manual pages into a directory
    Man { directory: PathBuf },
    /// Print shell completions
    #[command(arg_required_else_help = true)]
    Completions { shell: clap_complete::Shell },
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Dashboard {
    Cluster,
    Topics,
    Groups,
}

/// The scrape configuration with its lines for TLS and a login. `targets` are `host:port`.
pub(crate) fn secure_prometheus_config(targets: &[String]) -> String {
    let text = PROMETHEUS_CONFIG.replace(r#"["127.0.0.1:9644"]"#, &format!("{targets:?}"));
    ["scheme", "tls_config", "basic_auth"]
        .iter()
        .fold(text, |text, key| text.replace(&format!("# {key}:"), &format!("{key}:")))
}

/// `program` describes all commands.
pub(crate) fn run(command: &GenerateCommand, mut program: clap::Command) -> Result<(), CliError> {
    let text = match command {
        GenerateCommand::PrometheusConfig => PROMETHEUS_CONFIG,
        GenerateCommand::AlertRules => ALERT_RULES,
        GenerateCommand::GrafanaDashboard { dashboard } => match dashboard {
            Dashboard::Cluster => config_file!("grafana/cluster.json"),
            Dashboard::Topics => config_file!("grafana/topics.json"),
            Dashboard::Groups => config_file!("grafana/groups.json"),
        },
        GenerateCommand::SystemdUnit => config_file!("systemd/varve.service"),
        GenerateCommand::Man { directory } => {
            let written = std::fs::create_dir_all(directory)
                .and_then(|()| clap_mangen::generate_to(program, directory));
            return written.map_err(|error| {
                CliError::failed(format!("failed to write to {}: {error}", directory.display()))
            });
        }
        GenerateCommand::Completions { shell } => {
            let mut out = Vec::new();
            clap_complete::generate(*shell, &mut program, "varve", &mut out);
            return print_text(&String::from_utf8_lossy(&out));
        }
    };
    print_text(text.trim_end())
}
