# Unit tests of the alert rules: promtool test rules alerts_test.yml
# Each test has one sample a minute. It checks a time before the alert fires, and then that the alert
# fires only for the series with the problem.

rule_files: [alerts.yml]

tests:
  - interval: 1m
    input_series:
      - {series: 'up{cluster="c", instance="a", job="varve"}', values: 1 0x20}
      - {series: 'up{cluster="c", instance="b", job="varve"}', values: 1 0 1x20}
    alert_rule_test: [{alertname: VarveBrokerDown, eval_time: 1m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveBrokerDown", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{cluster="c", instance="a", job="varve", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'up{cluster="c", instance="a", job="varve"}', values: 1 0x20}
      - {series: 'up{cluster="c", instance="b", job="varve"}', values: 0x20}
      - {series: 'up{cluster="d", instance="a", job="varve"}', values: 0x20}
      - {series: 'up{cluster="d", instance="b", job="varve"}', values: 1x20}
    alert_rule_test: [{alertname: VarveClusterDown, eval_time: 1m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveClusterDown", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{cluster="c", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_cluster_brokers{cluster="c", instance="a", state="alive"}', values: 1x20}
      - {series: 'varve_cluster_brokers{cluster="c", instance="a", state="down"}', values: 1x20}
      - {series: 'up{cluster="c", instance="a", job="varve"}', values: 1x20}
      - {series: 'varve_cluster_brokers{cluster="d", instance="a", state="alive"}', values: 1x20}
      - {series: 'up{cluster="d", instance="a", job="varve"}', values: 1x20}
    alert_rule_test: [{alertname: VarveBrokerNotScraped, eval_time: 4m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveBrokerNotScraped", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{cluster="c", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'up{cluster="c", instance="a", job="varve"}', values: 1x5 stale}
    alert_rule_test: [{alertname: VarveNoTargets, eval_time: 10m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveNoTargets", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{job="varve", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_controller_reachable{cluster="c", instance="a"}', values: 1 0x20}
      - {series: 'varve_controller_reachable{cluster="d", instance="a"}', values: 0x20}
      - {series: 'varve_controller_reachable{cluster="d", instance="b"}', values: 1x20}
    alert_rule_test: [{alertname: VarveNoController, eval_time: 1m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveNoController", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{cluster="c", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_controller_reachable{cluster="c", instance="a"}', values: 1 0x20}
      - {series: 'varve_controller_reachable{cluster="c", instance="b"}', values: 1x20}
      - {series: 'varve_controller_reachable{cluster="d", instance="a"}', values: 0x20}
    alert_rule_test: [{alertname: VarveBrokerIsolated, eval_time: 1m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveBrokerIsolated", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_cluster_brokers{cluster="c", instance="a", state="ejected"}', values: 1x20}
      - {series: 'varve_cluster_brokers{cluster="d", instance="a", state="ejected"}', values: 1 0x20}
    alert_rule_test: [{alertname: VarveBrokerEjected, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveBrokerEjected", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_broker_ready{cluster="c", instance="a"}', values: 0x20}
      - {series: 'varve_broker_ready{cluster="c", instance="b"}', values: 1x20}
    alert_rule_test: [{alertname: VarveBrokerNotReady, eval_time: 14m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveBrokerNotReady", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{cluster="c", instance="a", job="varve"}', values: 0+60x20}
      - {series: 'process_start_time_seconds{cluster="c", instance="b", job="varve"}', values: 0 60x20}
    alert_rule_test: [{alertname: VarveBrokerRestarting, eval_time: 2m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveBrokerRestarting", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{cluster="c", instance="a", job="varve", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_raft_leader_changes_total{cluster="c", instance="a"}', values: 0+1x20}
      - {series: 'varve_raft_leader_changes_total{cluster="d", instance="a"}', values: 0+1x5 5x15}
    alert_rule_test: [{alertname: VarveControllerUnstable, eval_time: 5m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveControllerUnstable", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{cluster="c", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_cluster_partitions{cluster="c", instance="a", state="leaderless"}', values: 2x20}
      - {series: 'varve_controller_reachable{cluster="c", instance="a"}', values: 1x20}
      - {series: 'varve_cluster_partitions{cluster="d", instance="a", state="leaderless"}', values: 2x20}
      - {series: 'varve_controller_reachable{cluster="d", instance="a"}', values: 0x20}
      - {series: 'varve_cluster_partitions{cluster="d", instance="b", state="leaderless"}', values: 0x20}
      - {series: 'varve_controller_reachable{cluster="d", instance="b"}', values: 1x20}
    alert_rule_test: [{alertname: VarvePartitionsLeaderless, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarvePartitionsLeaderless", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", state="leaderless", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_cluster_partitions{cluster="c", instance="a", state="under_min_isr"}', values: 2x20}
      - {series: 'varve_controller_reachable{cluster="c", instance="a"}', values: 1x20}
      - {series: 'varve_cluster_partitions{cluster="d", instance="a", state="under_min_isr"}', values: 2x20}
      - {series: 'varve_controller_reachable{cluster="d", instance="a"}', values: 0x20}
      - {series: 'varve_cluster_partitions{cluster="d", instance="b", state="under_min_isr"}', values: 0x20}
      - {series: 'varve_controller_reachable{cluster="d", instance="b"}', values: 1x20}
    alert_rule_test: [{alertname: VarvePartitionsUnderMinIsr, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarvePartitionsUnderMinIsr", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", state="under_min_isr", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_cluster_partitions{cluster="c", instance="a", state="under_replicated"}', values: 2x20}
      - {series: 'varve_controller_reachable{cluster="c", instance="a"}', values: 1 0 1 0 1 0 1 0 1 0 1 0}
      - {series: 'varve_cluster_partitions{cluster="rolling", instance="a", state="under_replicated"}', values: 2x20}
      - {series: 'varve_controller_reachable{cluster="rolling", instance="a"}', values: 1x20}
      - {series: 'process_start_time_seconds{cluster="rolling", instance="a", job="varve"}', values: 0x2 180x2 360x2 540x2}
    alert_rule_test: [{alertname: VarvePartitionsUnderReplicated, eval_time: 4m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarvePartitionsUnderReplicated", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{cluster="c", state="under_replicated", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_disk_space_alert{cluster="c", instance="a"}', values: 2x20}
      - {series: 'varve_disk_space_alert{cluster="c", instance="b"}', values: 1x20}
    alert_rule_test: [{alertname: VarveDiskFull, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveDiskFull", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_disk_free_bytes{cluster="c", instance="a"}', values: 30000000000-1000000000x20}
      - {series: 'varve_disk_free_bytes{cluster="c", instance="b"}', values: 30000000000-1000000x20}
      - {series: 'varve_disk_free_bytes{cluster="c", instance="trims"}', values: 30000000000-1000000000x20}
      - {series: 'varve_disk_kept_bytes{cluster="c", instance="trims"}', values: 0+1000000000x20}
      - {series: 'varve_disk_space_alert{cluster="c", instance="small"}', values: 1x20}
    alert_rule_test: [{alertname: VarveDiskSpaceLow, eval_time: 4m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveDiskSpaceLow", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{cluster="c", instance="a", severity="warning"}', value: 1}
          - {labels: '{cluster="c", instance="small", severity="warning"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'varve_unfinished_sync_seconds{cluster="c", instance="a"}', values: 30x20}
      - {series: 'varve_unfinished_sync_seconds{cluster="c", instance="b"}', values: 0.2x20}
    alert_rule_test: [{alertname: VarveDiskHung, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveDiskHung", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_offline_log_directories{cluster="c", instance="a"}', values: 0 1x20}
      - {series: 'varve_offline_log_directories{cluster="c", instance="b"}', values: 0x20}
    alert_rule_test: [{alertname: VarveDiskFailed, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveDiskFailed", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_crc_failures_total{cluster="c", instance="a", source="disk"}', values: 0 1x20}
      - {series: 'varve_crc_failures_total{cluster="c", instance="new", source="disk"}', values: _ 1x20}
      - {series: 'process_start_time_seconds{cluster="c", instance="new"}', values: _ 50x20}
      - {series: 'varve_crc_failures_total{cluster="c", instance="b", source="produce"}', values: 0+1x20}
    alert_rule_test: [{alertname: VarveCorruptData, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveCorruptData", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{cluster="c", instance="a", source="disk", severity="warning"}', value: 1}
          - {labels: '{cluster="c", instance="new", source="disk", severity="warning"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'varve_unreadable_logs{cluster="c", instance="a"}', values: 1x20}
      - {series: 'varve_unreadable_logs{cluster="c", instance="b"}', values: 1 0x20}
    alert_rule_test: [{alertname: VarveUnreadableRecords, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveUnreadableRecords", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_set_aside_items{cluster="c", instance="a"}', values: 0 1x20}
      - {series: 'varve_set_aside_items{cluster="c", instance="b"}', values: 0x20}
    alert_rule_test: [{alertname: VarveDataSetAside, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveDataSetAside", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_acknowledged_removals_total{cluster="c", instance="a"}', values: 0 1x20}
      - {series: 'varve_acknowledged_removals_total{cluster="c", instance="b"}', values: 1x20}
    alert_rule_test: [{alertname: VarveAcknowledgedRecordsRemoved, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveAcknowledgedRecordsRemoved", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_leader_elections_total{cluster="c", instance="a", kind="unclean"}', values: 0 1x20}
      - {series: 'varve_leader_elections_total{cluster="d", instance="a", kind="clean"}', values: 0+1x20}
    alert_rule_test: [{alertname: VarveUncleanElection, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveUncleanElection", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_clock_alert{cluster="c", instance="a"}', values: 1x20}
      - {series: 'varve_clock_alert{cluster="c", instance="b"}', values: 0x20}
    alert_rule_test: [{alertname: VarveClockWrong, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveClockWrong", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_requests_total{cluster="c", instance="a", api="Produce", error="none"}', values: 0+100x20}
      - {series: 'varve_requests_total{cluster="c", instance="a", api="Produce", error="NotEnoughReplicas"}', values: 0+2x20}
      - {series: 'varve_requests_total{cluster="c", instance="a", api="Fetch", error="none"}', values: 0+100x20}
      - {series: 'varve_requests_total{cluster="c", instance="a", api="Fetch", error="NotLeaderOrFollower"}', values: 0 50x20}
    alert_rule_test: [{alertname: VarveRequestErrors, eval_time: 5m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveRequestErrors", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{cluster="c", api="Produce", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_request_duration_seconds_bucket{cluster="c", instance="a", api="Produce", le="0.1"}', values: 0+90x20}
      - {series: 'varve_request_duration_seconds_bucket{cluster="c", instance="a", api="Produce", le="1"}', values: 0+100x20}
      - {series: 'varve_request_duration_seconds_bucket{cluster="c", instance="a", api="Produce", le="+Inf"}', values: 0+100x20}
      - {series: 'varve_request_duration_seconds_bucket{cluster="c", instance="b", api="Produce", le="0.1"}', values: 0+99x20}
      - {series: 'varve_request_duration_seconds_bucket{cluster="c", instance="b", api="Produce", le="1"}', values: 0+100x20}
      - {series: 'varve_request_duration_seconds_bucket{cluster="c", instance="b", api="Produce", le="+Inf"}', values: 0+100x20}
    alert_rule_test: [{alertname: VarveProduceLatencyHigh, eval_time: 5m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveProduceLatencyHigh", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_connections{cluster="c", instance="a"}', values: 95x20}
      - {series: 'varve_connections{cluster="c", instance="b"}', values: 80x20}
      - {series: 'varve_connections_limit{cluster="c", instance="a"}', values: 100x20}
      - {series: 'varve_connections_limit{cluster="c", instance="b"}', values: 100x20}
    alert_rule_test: [{alertname: VarveConnectionsNearLimit, eval_time: 4m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveConnectionsNearLimit", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_budget_nearly_full{cluster="c", instance="a", key="groups.groups_max"}', values: 1x20}
      - {series: 'varve_budget_nearly_full{cluster="c", instance="b", key="groups.groups_max"}', values: 0x20}
    alert_rule_test: [{alertname: VarveBudgetNearlyFull, eval_time: 4m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveBudgetNearlyFull", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{cluster="c", instance="a", key="groups.groups_max", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_config_last_reload_successful{cluster="c", instance="a"}', values: 0x20}
      - {series: 'varve_config_last_reload_successful{cluster="c", instance="b"}', values: 1x20}
    alert_rule_test: [{alertname: VarveConfigReloadFailed, eval_time: 4m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveConfigReloadFailed", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_certificate_expiry_timestamp_seconds{cluster="c", instance="a"}', values: 1209690x20}
      - {series: 'varve_certificate_expiry_timestamp_seconds{cluster="c", instance="b"}', values: 9000000x20}
    alert_rule_test: [{alertname: VarveCertificateExpiring, eval_time: 1m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveCertificateExpiring", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_audit_dropped_changes_total{cluster="c", instance="a"}', values: 0 5x20}
      - {series: 'varve_audit_dropped_changes_total{cluster="c", instance="b"}', values: 5x20}
    alert_rule_test: [{alertname: VarveAuditEventsDropped, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveAuditEventsDropped", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_remote_upload_overdue_seconds{cluster="c", instance="a"}', values: 0+60x20}
      - {series: 'varve_remote_upload_overdue_seconds{cluster="c", instance="b"}', values: 2x20}
    alert_rule_test: [{alertname: VarveUploadsStalled, eval_time: 5m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveUploadsStalled", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_remote_backup_overdue_seconds{cluster="c", instance="a"}', values: 0 900+60x20}
      - {series: 'varve_remote_backup_overdue_seconds{cluster="c", instance="b"}', values: 0x20}
    alert_rule_test: [{alertname: VarveBackupHeldBack, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveBackupHeldBack", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_remote_damaged_partitions{cluster="c", instance="a"}', values: 0 1x20}
      - {series: 'varve_remote_damaged_reads_total{cluster="c", instance="b"}', values: 0 1x20}
      - {series: 'varve_remote_damaged_reads_total{cluster="c", instance="d"}', values: 1x20}
    alert_rule_test: [{alertname: VarveBucketDamaged, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveBucketDamaged", alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{cluster="c", instance="a", severity="critical"}', value: 1}
          - {labels: '{cluster="c", instance="b", severity="critical"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'varve_group_lag_seconds{cluster="c", instance="a", group="g", topic="t"}', values: 400+30x30}
      - {series: 'varve_group_lag_seconds{cluster="c", instance="a", group="g", topic="shrinking"}', values: 4000-30x30}
      - {series: 'varve_group_lag_seconds{cluster="c", instance="a", group="g", topic="small"}', values: 0+1x30}
      - {series: 'varve_group_members{cluster="c", instance="a", group="g"}', values: 1x30}
    alert_rule_test: [{alertname: VarveGroupLagging, eval_time: 19m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveGroupLagging", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{cluster="c", group="g", topic="t", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_group_lag_seconds{cluster="c", instance="a", group="g", topic="t"}', values: 400x20}
      - {series: 'varve_group_lag_seconds{cluster="c", instance="a", group="g", topic="small"}', values: 5x20}
      - {series: 'varve_group_members{cluster="c", instance="a", group="g"}', values: 0x20}
      - {series: 'varve_group_lag_seconds{cluster="c", instance="a", group="h", topic="t"}', values: 400x20}
      - {series: 'varve_group_members{cluster="c", instance="a", group="h"}', values: 1x20}
    alert_rule_test: [{alertname: VarveGroupWithoutMembers, eval_time: 14m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveGroupWithoutMembers", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{cluster="c", group="g", topic="t", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_group_time_to_loss_seconds{cluster="c", instance="a", group="g", topic="t"}', values: 1800x20}
      - {series: 'varve_group_lag_seconds{cluster="c", instance="a", group="g", topic="t"}', values: 80000x20}
      - {series: 'varve_group_time_to_loss_seconds{cluster="c", instance="a", group="g", topic="short"}', values: 595x20}
      - {series: 'varve_group_lag_seconds{cluster="c", instance="a", group="g", topic="short"}', values: 5x20}
      - {series: 'varve_group_time_to_loss_seconds{cluster="c", instance="a", group="g", topic="long"}', values: 7200x20}
      - {series: 'varve_group_lag_seconds{cluster="c", instance="a", group="g", topic="long"}', values: 80000x20}
    alert_rule_test: [{alertname: VarveGroupNearDataLoss, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveGroupNearDataLoss", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", group="g", topic="t", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_group_rebalances_total{cluster="c", instance="a", group="g", reason="expired"}', values: 0+1x40}
      - {series: 'varve_group_rebalances_total{cluster="c", instance="a", group="deployed", reason="joined"}', values: 0+10x3 30x37}
    alert_rule_test: [{alertname: VarveGroupRebalancing, eval_time: 30m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveGroupRebalancing", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{cluster="c", group="g", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_mirror_partitions{cluster="c", instance="a", source="east", state="halted"}', values: 2x20}
      - {series: 'varve_mirror_partitions{cluster="c", instance="a", source="west", state="halted"}', values: 0x20}
      - {series: 'varve_mirror_partitions{cluster="c", instance="a", source="west", state="paused"}', values: 2x20}
    alert_rule_test: [{alertname: VarveMirrorHalted, eval_time: 0m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveMirrorHalted", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", source="east", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_mirror_lag_seconds{cluster="c", instance="a", source="east", topic="t"}', values: 90+60x20}
      - {series: 'varve_mirror_lag_seconds{cluster="c", instance="a", source="west", topic="u"}', values: 1x20}
    alert_rule_test: [{alertname: VarveMirrorLagging, eval_time: 4m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveMirrorLagging", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{cluster="c", source="east", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_mirror_partitions{cluster="c", instance="a", source="east", state="retrying"}', values: 1x20}
      - {series: 'varve_mirror_partitions{cluster="c", instance="a", source="west", state="retrying"}', values: 0x20}
      - {series: 'varve_mirror_failing_tasks{cluster="c", instance="a", source="west"}', values: 1x20}
      - {series: 'varve_mirror_failing_tasks{cluster="c", instance="a", source="north"}', values: 1 1 0x18}
    alert_rule_test: [{alertname: VarveMirrorFailing, eval_time: 4m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveMirrorFailing", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{cluster="c", source="east", severity="warning"}', value: 1}
          - {labels: '{cluster="c", source="west", severity="warning"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'varve_mirror_offsets_age_seconds{cluster="c", instance="a", source="east"}', values: 0+60x20}
      - {series: 'varve_mirror_offsets_age_seconds{cluster="c", instance="a", source="west"}', values: 5x20}
    alert_rule_test: [{alertname: VarveMirrorOffsetsOld, eval_time: 5m, exp_alerts: []}]
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveMirrorOffsetsOld", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{cluster="c", source="east", severity="warning"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_mirror_stray_last_offset{cluster="c", instance="a", source="east", topic="t", partition="3", first_offset="12345678"}', values: _ 12345680x20}
    alert_rule_test:
      - {alertname: VarveMirrorSplit, eval_time: 0m, exp_alerts: []}
      - alertname: VarveMirrorSplit
        eval_time: 1m
        exp_alerts:
          - exp_labels: {cluster: c, source: east, topic: t, partition: "3", first_offset: "12345678", severity: critical}
            exp_annotations:
              summary: Source east has records after the cut of t/3, at the offsets 12345678 to 12345680.
              runbook_url: file:///usr/share/doc/varve/monitoring.md#varvemirrorsplit
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveMirrorSplit", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{cluster="c", source="east", topic="t", partition="3", first_offset="12345678", severity="critical"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'varve_failed_jobs{cluster="c", instance="a"}', values: 1x20}
      - {series: 'varve_failed_jobs{cluster="c", instance="b"}', values: 1x10 0x10}
      - {series: 'varve_unavailable_partitions{cluster="c", instance="a"}', values: 2x3 0x17}
      - {series: 'varve_unavailable_partitions{cluster="c", instance="b"}', values: 2x20}
    alert_rule_test:
      - {alertname: VarveJobFailing, eval_time: 14m, exp_alerts: []}
      - {alertname: VarvePartitionsUnavailable, eval_time: 4m, exp_alerts: []}
    promql_expr_test:
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarveJobFailing", alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{cluster="c", instance="a", severity="warning"}', value: 1}]
      - expr: count without (alertname, alertstate) (ALERTS{alertname="VarvePartitionsUnavailable", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{cluster="c", instance="b", severity="critical"}', value: 1}]
