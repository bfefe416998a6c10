# Tests of config/alerts.yaml, for `promtool test rules`. Each rule fires for the job kv-bad, but only after its delay,
# and no rule fires for the job kv.

rule_files: [../../config/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="kv"}', values: 1+0x60}
      - {series: 'up{job="kv-bad"}', values: 0+0x60}
      - {series: 'up{job="kv-bad", instance="other"}', values: 1+0x60}
    promql_expr_test:
      - &delayed {expr: 'ALERTS{alertstate="firing"}', eval_time: 0m, exp_samples: []}
      - expr: &firing 'count by (alertname, job) (ALERTS{alertstate="firing", job!=""})'
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvNodeDown", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{job="kv"}', values: 1+0x60}
      - {series: 'up{job="kv-bad"}', values: 0+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="KvClusterDown", job="kv-bad"}', value: 1}
          - {labels: '{alertname="KvNodeDown", job="kv-bad"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'up{job="kv"}', values: 1+0x60}
      - {series: 'up{job="kv-bad"}', values: 1 stale}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="KvClusterDown", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{job="other"}', values: 0+0x60}
    promql_expr_test:
      - *delayed
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KvNoTargets"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{job="kv"}', values: 1+0x60}
      - {series: 'up{job="kv-bad"}', values: 1+0x60}
      - {series: 'kv_ring_members{job="kv"}', values: 1+0x60}
      - {series: 'kv_ring_members{job="kv-bad"}', values: 2+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvNodeNotMonitored", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_uptime_seconds{job="kv"}', values: 90 5 65 5+60x9}
      - {series: 'kv_uptime_seconds{job="kv-bad"}', values: 90 5 65 5 65 5+60x9}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="KvNodeRestarting", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_failed_requests_total{job="kv"}', values: 0+1x60}
      - {series: 'kv_failed_requests_total{job="kv-bad"}', values: 0+20x60}
      - {series: 'kv_reads_total{job="kv"}', values: 0+900x60}
      - {series: 'kv_reads_total{job="kv-bad"}', values: 0+900x60}
      - {series: 'kv_writes_total{job="kv"}', values: 0+0x60}
      - {series: 'kv_writes_total{job="kv-bad"}', values: 0+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="KvRequestsFailing", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_refused_connections_total{job="kv"}', values: 1+0x60}
      - {series: 'kv_refused_connections_total{job="kv-bad"}', values: 0 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvConnectionsRefused", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_storage_errors_total{job="kv"}', values: 1+0x60}
      - {series: 'kv_storage_errors_total{job="kv-bad"}', values: 0 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvStorageErrors", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_store_damaged{job="kv"}', values: 0+0x60}
      - {series: 'kv_store_damaged{job="kv-bad"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvStoreDamaged", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_store_quarantined{job="kv"}', values: 0+0x60}
      - {series: 'kv_store_quarantined{job="kv-bad"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvStoreQuarantined", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_hints_refused_total{job="kv"}', values: 1+0x60}
      - {series: 'kv_hints_refused_total{job="kv-bad"}', values: 0 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvHintsRefused", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_logins_refused_total{job="kv"}', values: 0 50+0x60}
      - {series: 'kv_logins_refused_total{job="kv-bad"}', values: 0+20x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="KvAccessDenied", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_contained_panics_total{job="kv"}', values: 1+0x60}
      - {series: 'kv_contained_panics_total{job="kv-bad"}', values: 0 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvInternalError", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_requests_denied_total{job="kv"}', values: 0 50+0x60}
      - {series: 'kv_requests_denied_total{job="kv-bad"}', values: 0+20x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="KvAccessDenied", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_bucket_fill_ratio{job="kv"}', values: 0.8+0x60}
      - {series: 'kv_bucket_fill_ratio{job="kv-bad"}', values: 0.95+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvBucketFilling", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_bucket_fill_ratio{job="kv"}', values: 0.99+0x60}
      - {series: 'kv_bucket_fill_ratio{job="kv-bad"}', values: 1.01 0.99 1.01 0.99}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="KvBucketFull", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_damaged_records_total{job="kv"}', values: 0+0x60}
      - {series: 'kv_damaged_records_total{job="kv-bad"}', values: 1+0x60}
      - {series: 'kv_damaged_mended_total{job="kv"}', values: 0+0x60}
      - {series: 'kv_damaged_mended_total{job="kv-bad"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvCorruptionFound", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_merkle_leaves_wrong_total{job="kv"}', values: 0+0x60}
      - {series: 'kv_merkle_leaves_wrong_total{job="kv-bad"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="KvCorruptionFound", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_damaged_records_total{job="kv"}', values: 1+0x60}
      - {series: 'kv_damaged_records_total{job="kv-bad"}', values: 1+0x60}
      - {series: 'kv_damaged_mended_total{job="kv"}', values: 1+0x60}
      - {series: 'kv_damaged_mended_total{job="kv-bad"}', values: 0+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="KvCorruptionNotRepaired", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_exchange_unreadable_total{job="kv"}', values: 1+0x60}
      - {series: 'kv_exchange_unreadable_total{job="kv-bad"}', values: 0 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="KvCorruptionNotRepaired", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_transfer_unreadable_total{job="kv"}', values: 1+0x60}
      - {series: 'kv_transfer_unreadable_total{job="kv-bad"}', values: 0 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="KvCorruptionNotRepaired", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_change_running{job="kv"}', values: 1+0x60}
      - {series: 'kv_change_running{job="kv-bad"}', values: 1+0x60}
      - {series: 'kv_ring_epoch{job="kv"}', values: 0+1x60}
      - {series: 'kv_ring_epoch{job="kv-bad"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KvRebalanceStuck", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_change_running{job="kv"}', values: 1+0x60}
      - {series: 'kv_change_running{job="kv-bad"}', values: 1+0x60}
      - {series: 'kv_transfer_bytes_total{job="kv"}', values: 0+1x60}
      - {series: 'kv_transfer_bytes_total{job="kv-bad"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KvRebalanceStuck", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_change_running{job="kv"}', values: 1+0x60}
      - {series: 'kv_change_running{job="kv-bad"}', values: 1+0x60}
      - {series: 'kv_snapshot_sent_bytes_total{job="kv"}', values: 0+1x60}
      - {series: 'kv_snapshot_sent_bytes_total{job="kv-bad"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KvRebalanceStuck", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_change_running{job="kv"}', values: 1 1 0+0x60}
      - {series: 'kv_change_running{job="kv-bad"}', values: 1+0x60}
      - {series: 'kv_ring_epoch{job="kv"}', values: 0+1x60}
      - {series: 'kv_ring_epoch{job="kv-bad"}', values: 0+1x60}
    promql_expr_test:
      - *delayed
      # Evaluating all rules for a day would take ten seconds.
      - expr: count by (alertname, job) (ALERTS{alertstate="pending", job!=""})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="KvRebalanceSlow", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_partitions_under_replicated{job="kv"}', values: 0+0x60}
      - {series: 'kv_partitions_under_replicated{job="kv-bad"}', values: 3+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KvRedundancyLost", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_partitions_without_majority{job="kv"}', values: 0+0x60}
      - {series: 'kv_partitions_without_majority{job="kv-bad"}', values: 3+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="KvMajorityLost", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_coordination_leader_known{job="kv"}', values: 1+0x60}
      - {series: 'kv_coordination_leader_known{job="kv-bad"}', values: 0+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="KvNoCoordinationLeader", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_lease_remaining_seconds{job="kv"}', values: 4+0x60}
      - {series: 'kv_lease_remaining_seconds{job="kv-bad"}', values: 0+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="KvNoCoordinationLeader", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_transactional_leader_known{job="kv"}', values: 1+0x60}
      - {series: 'kv_transactional_leader_known{job="kv-bad"}', values: 0+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="KvNoBucketLeader", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_transactional_voters{job="kv"}', values: 3+0x60}
      - {series: 'kv_transactional_voters{job="kv-bad"}', values: 2+0x60}
      - {series: 'kv_transactional_replicas{job="kv"}', values: 3+0x60}
      - {series: 'kv_transactional_replicas{job="kv-bad"}', values: 3+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvBucketRedundancyLost", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_storage_free_bytes{job="kv"}', values: 60+0x60}
      - {series: 'kv_storage_free_bytes{job="kv-bad"}', values: 40+0x60}
      - {series: 'kv_storage_bytes{job="kv"}', values: 100+0x60}
      - {series: 'kv_storage_bytes{job="kv-bad"}', values: 100+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvDiskFilling", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_storage_writable{job="kv"}', values: 1+0x60}
      - {series: 'kv_storage_writable{job="kv-bad"}', values: 0+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="KvStorageReadOnly", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_write_throttle_percent{job="kv"}', values: 2+0x60}
      - {series: 'kv_write_throttle_percent{job="kv-bad"}', values: 50+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvWritesThrottled", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_needs_sync{job="kv"}', values: 0+0x60}
      - {series: 'kv_needs_sync{job="kv-bad"}', values: 5+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 1h
        exp_samples: [{labels: '{alertname="KvRepairBehind", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_zone_replication_lag_seconds{job="kv"}', values: 30+0x60}
      - {series: 'kv_zone_replication_lag_seconds{job="kv-bad"}', values: 90+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KvRegionLag", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_hint_oldest_seconds{job="kv"}', values: 3000+0x60}
      - {series: 'kv_hint_oldest_seconds{job="kv-bad"}', values: 4000+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KvOldHints", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_certificate_remaining_seconds{job="kv"}', values: 1300000+0x60}
      - {series: 'kv_certificate_remaining_seconds{job="kv-bad"}', values: 1200000+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KvCertificateExpiring", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_certificates_valid{job="kv"}', values: 1+0x60}
      - {series: 'kv_certificates_valid{job="kv-bad"}', values: 0+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KvCertificateExpiring", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_clock_ahead_seconds{job="kv"}', values: 0.5+0x60}
      - {series: 'kv_clock_ahead_seconds{job="kv-bad"}', values: 2+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="KvClockSkew", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_clock_ahead_seconds{job="kv"}', values: -0.5+0x60}
      - {series: 'kv_clock_ahead_seconds{job="kv-bad"}', values: -2+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="KvClockSkew", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_backup_age_seconds{job="kv"}', values: 45000+0x60}
      - {series: 'kv_backup_age_seconds{job="kv-bad"}', values: 47000+0x60}
      - {series: 'kv_backup_place_age_seconds{job="kv-bad", place="/local"}', values: 47000+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvBackupOld", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_backup_age_seconds{job="kv-bad"}', values: 45000+0x60}
      - {series: 'kv_backup_place_age_seconds{job="kv-bad", place="/local"}', values: 45000+0x60}
      - {series: 'kv_backup_place_age_seconds{job="kv-bad", place="s3://remote"}', values: 47000+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvBackupPlaceOld", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_archive_age_seconds{job="kv", place="/local"}', values: 3 200 3+0x58}
      - {series: 'kv_archive_age_seconds{job="kv-bad", place="/local"}', values: 130+60x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="KvArchiveOld", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_backup_pruning_failed{job="kv", place="/local"}', values: 0+0x60}
      - {series: 'kv_backup_pruning_failed{job="kv-bad", place="/local"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvBackupPruningFailed", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_slow{job="kv", cause="disk"}', values: 1 1 0+0x58}
      - {series: 'kv_slow{job="kv-bad", cause="disk"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KvNodeSlow", job="kv-bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kv_bad_link{job="kv", peer="2"}', values: 1 1 0+0x58}
      - {series: 'kv_bad_link{job="kv-bad", peer="2"}', values: 1+0x60}
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KvBadLink", job="kv-bad"}', value: 1}]
