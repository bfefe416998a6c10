# Prometheus alert rules. Give each cluster its own scrape job, named kv or kv-NAME.
# See docs/operations/monitoring.md.

groups:
  - name: kv
    rules:
      - alert: KvNodeDown
        expr: up{job=~"kv(-.*)?"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          description: >-
            Run `kv-cli status`. If the node is down, read its log and start it. If it is up, check its HTTP listener
            and Prometheus's credentials. This node's other alerts cannot fire meanwhile.

      - alert: KvRedundancyLost
        expr: max by (job) (kv_partitions_under_replicated) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Some partitions have an unreachable replica"
          description: >-
            Do not stop another node. `kv-cli cluster status` names the unreachable one. Start or reconnect it, or
            replace it if its disk is lost (docs/operations/recovery.md).

      - alert: KvMajorityLost
        expr: max by (job) (kv_partitions_without_majority) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A node reaches no majority of the replicas of some partitions"
          description: >-
            Strict requests and atomic updates of those keys fail. `kv-cli status` shows which nodes cannot reach each
            other. Restore the nodes or the network before you consider removing any node.

      - alert: KvNoCoordinationLeader
        expr: kv_coordination_leader_known == 0 or kv_lease_remaining_seconds == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no coordination leader or no lease"
          description: >-
            Strict requests, atomic updates and membership changes fail on this node. Run `kv-cli coord status`, and
            start or reconnect a majority of the voters. If they are lost for good, see docs/operations/recovery.md.

      - alert: KvNoBucketLeader
        expr: min by (job, bucket) (kv_transactional_leader_known) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A node reaches no leader of the transactional bucket {{ $labels.bucket }}"
          description: >-
            Requests to the bucket fail. `kv-cli status` shows its leader and the nodes that are down. Start or
            reconnect a majority of its replicas, and check that their disks accept writes.

      - alert: KvBucketRedundancyLost
        expr: max by (job, bucket) (kv_transactional_replicas - kv_transactional_voters) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The transactional bucket {{ $labels.bucket }} lacks a healthy replica"
          description: >-
            Do not stop another node. If `kv-cli status` shows a node that is down, start or replace it. Otherwise a
            replica is being rebuilt, which `kv-cli cluster rate --transfer` can speed up.

      - alert: KvDiskFilling
        expr: kv_storage_free_bytes < kv_storage_bytes / 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The free space of {{ $labels.instance }} is less than half the size of its data"
          description: >-
            Compaction, hints and rebalancing need that space. Enlarge the disk or add nodes. Deleting keys helps only
            later, when their tombstones have been purged and compacted.

      - alert: KvStorageReadOnly
        expr: kv_storage_writable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes"
          description: >-
            Its disk is nearly full or has failed; `kv-cli status` shows which. Free space outside the data directory,
            or enlarge or replace the disk. Never delete files within the data directory.

      - alert: KvWritesThrottled
        expr: avg_over_time(kv_write_throttle_percent[5m]) > 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} limits writes because compaction is behind"
          description: >-
            This is expected during a bulk load. Otherwise the node lacks CPU time or disk bandwidth. Find the busiest
            clients with `kv-cli top`, raise storage.memory_bytes, or add nodes.

      - alert: KvRepairBehind
        expr: kv_needs_sync > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may be missing writes and has not been repaired"
          description: >-
            Run `kv-cli anti-entropy status`. If the number of partitions falls, raise the limit with `kv-cli cluster
            rate --anti-entropy`. Otherwise check that the other replicas are up, and run `kv-cli repair`.

      - alert: KvRegionLag
        expr: max by (job, zone) (kv_zone_replication_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Zone {{ $labels.zone }} is more than a minute behind"
          description: >-
            Its clients read old values, and losing another zone could lose those writes. `kv-cli status` shows the
            links between zones. Check that they are up and have enough bandwidth for the writes.

      - alert: KvOldHints
        expr: max by (job, node) (kv_hint_oldest_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writes for node {{ $labels.node }} have waited for more than an hour"
          description: >-
            `kv-cli hints` shows their size. Start, reconnect or replace that node, and check that its disk accepts
            writes. New hints are refused once their budget is used up.

      - alert: KvCertificateExpiring
        expr: kv_certificate_remaining_seconds < 14 * 86400 or kv_certificates_valid == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} is invalid or expires within 14 days"
          description: >-
            Run `kv-cli certs --renew` and install the new files. The node reloads them without a restart. If the CA
            expires, rotate it instead (docs/operations/security.md).

      - alert: KvClockSkew
        expr: max by (job, node) (abs(kv_clock_ahead_seconds)) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of node {{ $labels.node }} is off by more than a second"
          description: >-
            Check NTP on that machine. Keys can expire early or late, and last-write-wins can keep the older value.
            Atomic updates need the clocks to agree within a minute.

      - alert: KvBackupOld
        expr: min by (job) (kv_backup_age_seconds) > 13 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has had no complete backup for 13 hours"
          description: >-
            Read the log of the kv-backup unit or CronJob, fix the cause and take a backup. Without a schedule, set one
            up (docs/operations/backup.md). The age counts from a backup's start, so raise this limit if one takes
            hours.
