# A Prometheus configuration for one varve cluster. See docs/tasks/monitoring.md.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

# `varve generate alert-rules` prints this file.
rule_files: [alerts.yml]

# To send notifications, name your Alertmanager:
# alerting: {alertmanagers: [{static_configs: [{targets: ["127.0.0.1:9093"]}]}]}

scrape_configs:
  # The rules and the dashboards need this job name and the label `cluster`.
  # /metrics/partitions has series for each partition. They do not use it; scrape it in a job with
  # another name if you want it.
  - job_name: varve
    # If the brokers have logins and TLS (see "HTTP" in docs/tasks/security.md). Paths are relative to this file.
    # scheme: https
    # tls_config: {ca_file: ca.pem}
    # basic_auth: {username: prometheus, password_file: varve-password}
    static_configs:
      # The HTTP ports of all brokers. Add an entry for each further cluster.
      - targets: ["127.0.0.1:9644"]
        labels: {cluster: varve}
