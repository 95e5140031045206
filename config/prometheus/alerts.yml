# Alert rules for varve. They need the job name `varve` and a target label `cluster`.
# docs/tasks/monitoring.md has a runbook for each, and says how to change the links to it.

groups:
  - name: varve-availability
    rules:
      # Each broker reports its own view. A broker without a controller counts all brokers that it cannot
      # reach as down, so its view counts only if no broker has a controller.
      - record: cluster_state:varve_cluster_partitions:max
        expr: |
          max by (cluster, state) (varve_cluster_partitions and on (cluster, instance) varve_controller_reachable == 1)
          or max by (cluster, state) (varve_cluster_partitions)

      - alert: VarveBrokerDown
        expr: up{job="varve"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.instance }} does not respond.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvebrokerdown

      - alert: VarveClusterDown
        expr: max by (cluster) (up{job="varve"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No broker of cluster {{ $labels.cluster }} responds.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveclusterdown

      # Service discovery can remove the target of a dead broker, and with it the series `up`.
      - alert: VarveBrokerNotScraped
        expr: |
          max by (cluster) (sum by (cluster, instance) (varve_cluster_brokers))
            > count by (cluster) (up{job="varve"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} has more brokers than Prometheus has targets.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvebrokernotscraped

      - alert: VarveNoTargets
        expr: absent(up{job="varve"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus has no target in the job varve.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvenotargets

      - alert: VarveNoController
        expr: max by (cluster) (varve_controller_reachable) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.cluster }} has no controller.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvenocontroller

      - alert: VarveBrokerIsolated
        expr: varve_controller_reachable == 0 and on (cluster) varve_controller_reachable == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.instance }} does not reach the controller.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvebrokerisolated

      # A sick broker can return for a moment between two ejections.
      - alert: VarveBrokerEjected
        expr: max by (cluster) (max_over_time(varve_cluster_brokers{state="ejected"}[45s])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} has ejected a sick broker.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvebrokerejected

      - alert: VarveBrokerNotReady
        expr: varve_broker_ready == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} is not ready.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvebrokernotready

      - alert: VarveBrokerRestarting
        expr: changes(process_start_time_seconds{job="varve"}[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} has restarted {{ $value }} times in 15 minutes.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvebrokerrestarting

      - alert: VarveControllerUnstable
        expr: max by (cluster) (increase(varve_raft_leader_changes_total[15m])) > 10
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} changes its controller repeatedly.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvecontrollerunstable

      - alert: VarvePartitionsLeaderless
        expr: cluster_state:varve_cluster_partitions:max{state="leaderless"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.cluster }} has {{ $value }} partitions without a leader.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvepartitionsleaderless

      - alert: VarvePartitionsUnderMinIsr
        expr: cluster_state:varve_cluster_partitions:max{state="under_min_isr"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.cluster }} has {{ $value }} partitions that reject records with acks=all.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvepartitionsunderminisr

      # Each start of a broker resets the five minutes, so a rolling restart may take any time.
      - alert: VarvePartitionsUnderReplicated
        expr: |
          cluster_state:varve_cluster_partitions:max{state="under_replicated"} > 0
          unless on (cluster) abs(time() - process_start_time_seconds{job="varve"}) < 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} has {{ $value }} under-replicated partitions.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvepartitionsunderreplicated

      - alert: VarvePartitionsUnavailable
        expr: varve_unavailable_partitions > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Clients cannot use {{ $value }} partitions that {{ $labels.instance }} leads.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvepartitionsunavailable

  - name: varve-storage
    rules:
      - alert: VarveDiskFull
        expr: varve_disk_space_alert == 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.instance }} rejects records because its disk is full.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvediskfull

      - alert: VarveDiskSpaceLow
        expr: >-
          varve_disk_space_alert == 1
          or predict_linear(varve_disk_free_bytes[1h], 1800)
          + (predict_linear(varve_disk_kept_bytes[1h], 1800) or 0 * varve_disk_free_bytes) < 2^30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} is running out of disk space.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvediskspacelow

      - alert: VarveDiskHung
        expr: varve_unfinished_sync_seconds > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.instance }} has been waiting for its disk for {{ $value | humanizeDuration }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvediskhung

      - alert: VarveDiskFailed
        expr: varve_offline_log_directories > 0
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.instance }} has stopped using its disk after an error.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvediskfailed

      # `increase` misses what a broker counts between its start and the first scrape.
      - alert: VarveCorruptData
        expr: |
          increase(varve_crc_failures_total{source="disk"}[1h]) > 0
          or (varve_crc_failures_total{source="disk"} > 0
            and on (cluster, instance) time() - process_start_time_seconds < 3600)
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} has found corrupt or unreadable data on its disk.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvecorruptdata

      - alert: VarveUnreadableRecords
        expr: varve_unreadable_logs > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.instance }} cannot read records of {{ $value }} partitions.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveunreadablerecords

      - alert: VarveDataSetAside
        expr: varve_set_aside_items > 0
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} has set data aside, and will remove it.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvedatasetaside

      - alert: VarveUncleanElection
        expr: sum by (cluster) (increase(varve_leader_elections_total{kind="unclean"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} has elected a leader that may lack records.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveuncleanelection

      - alert: VarveAcknowledgedRecordsRemoved
        expr: increase(varve_acknowledged_removals_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} has removed records that it had acknowledged with acks=1.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveacknowledgedrecordsremoved

  - name: varve-brokers
    rules:
      - alert: VarveClockWrong
        expr: varve_clock_alert > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} has a wrong clock.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveclockwrong

      - alert: VarveRequestErrors
        expr: |
          sum by (cluster, api) (rate(varve_requests_total{api=~"Produce|Fetch", error!="none"}[2m]))
            / sum by (cluster, api) (rate(varve_requests_total[2m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} fails {{ $value | humanizePercentage }} of its {{ $labels.api }} requests.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varverequesterrors

      # There is no such rule for fetch requests, because they wait for records on purpose.
      - alert: VarveProduceLatencyHigh
        expr: |
          histogram_quantile(0.95, sum by (cluster, instance, le)
            (rate(varve_request_duration_seconds_bucket{api="Produce"}[2m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} needs {{ $value | humanizeDuration }} for a produce request (95th percentile).
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveproducelatencyhigh

      - alert: VarveConnectionsNearLimit
        expr: |
          sum by (cluster, instance) (varve_connections)
            / on (cluster, instance) varve_connections_limit > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its connections.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveconnectionsnearlimit

      - alert: VarveBudgetNearlyFull
        expr: varve_budget_nearly_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} is close to its limit {{ $labels.key }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvebudgetnearlyfull

      - alert: VarveConfigReloadFailed
        expr: varve_config_last_reload_successful == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} failed to reload its configuration.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveconfigreloadfailed

      - alert: VarveCertificateExpiring
        expr: varve_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} needs a new {{ $labels.file }} in {{ $value | humanizeDuration }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvecertificateexpiring

      - alert: VarveAuditEventsDropped
        expr: increase(varve_audit_dropped_changes_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Broker {{ $labels.instance }} has dropped administrative operations from the audit log.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveauditeventsdropped

      - alert: VarveJobFailing
        expr: varve_failed_jobs > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Background work of {{ $labels.instance }} keeps failing.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvejobfailing

  - name: varve-tiering
    rules:
      - alert: VarveUploadsStalled
        expr: varve_remote_upload_overdue_seconds > 300
        labels: {severity: warning}
        annotations:
          summary: An upload of broker {{ $labels.instance }} has been due for {{ $value | humanizeDuration }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varveuploadsstalled

      - alert: VarveBackupHeldBack
        expr: varve_remote_backup_overdue_seconds > 0
        labels: {severity: warning}
        annotations:
          summary: The backups are {{ $value | humanizeDuration }} too old.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvebackupheldback

      - alert: VarveBucketDamaged
        expr: varve_remote_damaged_partitions > 0 or increase(varve_remote_damaged_reads_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: Broker {{ $labels.instance }} has found corrupt or missing objects in the bucket.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvebucketdamaged

  - name: varve-groups
    rules:
      - alert: VarveGroupLagging
        expr: |
          max by (cluster, group, topic) (varve_group_lag_seconds) > 300
            > max by (cluster, group, topic) (varve_group_lag_seconds offset 5m)
          and on (cluster, group) varve_group_members > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in topic {{ $labels.topic }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvegrouplagging

      # Consumers that assign partitions themselves are not members, so a small lag is normal.
      - alert: VarveGroupWithoutMembers
        expr: |
          max by (cluster, group, topic) (varve_group_lag_seconds) > 300
          and on (cluster, group) varve_group_members == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.group }} has no members, and is {{ $value | humanizeDuration }} behind in topic {{ $labels.topic }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvegroupwithoutmembers

      # The second comparison excludes groups that keep up with a topic that has a short retention.
      - alert: VarveGroupNearDataLoss
        expr: |
          min by (cluster, group, topic) (varve_group_time_to_loss_seconds) < 3600
            < max by (cluster, group, topic) (varve_group_lag_seconds)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Group {{ $labels.group }} loses unread records of topic {{ $labels.topic }} in {{ $value | humanizeDuration }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvegroupneardataloss

      - alert: VarveGroupRebalancing
        expr: sum by (cluster, group) (increase(varve_group_rebalances_total[10m])) > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Group {{ $labels.group }} rebalances continuously.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvegrouprebalancing

  # A source can have thousands of mirrors, so most of these alerts fire once for each source.
  - name: varve-mirrors
    rules:
      - alert: VarveMirrorHalted
        expr: sum by (cluster, source) (varve_mirror_partitions{state="halted"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.cluster }} has {{ $value }} partitions that no longer follow source {{ $labels.source }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvemirrorhalted

      - alert: VarveMirrorLagging
        expr: max by (cluster, source) (varve_mirror_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Mirrors of source {{ $labels.source }} are {{ $value | humanizeDuration }} behind.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvemirrorlagging

      # A new leader that cannot reach the source has no lag.
      - alert: VarveMirrorFailing
        expr: |
          sum by (cluster, source) (varve_mirror_partitions{state="retrying"}) > 0
          or sum by (cluster, source) (varve_mirror_failing_tasks) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} fails to copy from source {{ $labels.source }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvemirrorfailing

      - alert: VarveMirrorOffsetsOld
        expr: max by (cluster, source) (varve_mirror_offsets_age_seconds) > 300
        labels: {severity: warning}
        annotations:
          summary: The offsets of groups from source {{ $labels.source }} are {{ $value | humanizeDuration }} old.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvemirroroffsetsold

      - alert: VarveMirrorSplit
        expr: max by (cluster, source, topic, partition, first_offset) (varve_mirror_stray_last_offset)
        labels: {severity: critical}
        annotations:
          summary: >-
            Source {{ $labels.source }} has records after the cut of {{ $labels.topic }}/{{ $labels.partition }},
            at the offsets {{ $labels.first_offset }} to {{ $value | printf "%.0f" }}.
          runbook_url: file:///usr/share/doc/varve/monitoring.md#varvemirrorsplit
