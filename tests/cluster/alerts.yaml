# Tests of config/alerts.yaml, for `promtool test rules`. Each rule fires for the job kv-bad, but only after its delay,
# and no rule fires for the job kv.

rule_files: [../../config/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="kv"}', values: 1+0x60}
      - {series: 'up{job="kv-bad"}', values: 0+0x60}
    promql_expr_test:
      - &delayed {expr: 'ALERTS{alertstate="firing"}', eval_time: 0m, exp_samples: []}
      - expr: &firing 'count by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvNodeDown", job="kv-bad"}', value: 1}]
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
    promql_expr_test:
      - *delayed
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvBackupOld", job="kv-bad"}', value: 1}]
