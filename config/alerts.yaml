# Prometheus alert rules. Give each cluster its own scrape job, named kv or kv-NAME.
# See docs/operations/monitoring.md.

groups:
  - name: kv
    rules:
      # The range covers nodes that service discovery no longer lists, such as deleted pods.
      - alert: KvClusterDown
        expr: group by (job) (count_over_time(up{job=~"kv(-.*)?"}[1d])) unless on (job) up == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape any node of {{ $labels.job }}"
          description: >-
            Run `kv-cli status`. If no node answers, read their logs and start them. Otherwise check Prometheus's
            targets and credentials. After you retire a cluster, silence this alert for a day.

      - alert: KvNoTargets
        expr: absent(up{job=~"kv(-.*)?"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus knows no KV node"
          description: >-
            Check that the nodes exist, that service discovery finds them, and that their job is named kv or kv-NAME.

      - alert: KvNodeNotMonitored
        expr: max by (job) (kv_ring_members) > count by (job) (up)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has more members than Prometheus has targets"
          description: >-
            Add the missing nodes of `kv-cli status` to the scrape job. Their alerts cannot fire until then.

      - alert: KvNodeDown
        expr: up{job=~"kv(-.*)?"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          description: >-
            Run `kv-cli status`. If the node is down, read its log and start it. If it is up, check its HTTP listener
            and Prometheus's credentials. This node's other alerts cannot fire meanwhile.

      - alert: KvNodeRestarting
        expr: resets(kv_uptime_seconds[1h]) >= 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted at least three times within an hour"
          description: >-
            Read the end of its log before each start, and the kernel's log. If it was killed for lack of memory, lower
            storage.memory_bytes or raise the limit of its container.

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

      - alert: KvRequestsFailing
        expr: rate(kv_failed_requests_total[2m]) > (rate(kv_reads_total[2m]) + rate(kv_writes_total[2m])) / 100
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 1% of the requests to {{ $labels.instance }} fail"
          description: >-
            They time out, exceed a limit of the node or find too few healthy replicas. The clients' errors name the
            cause. `kv-cli status` shows faulty nodes, and `kv-cli top` the busiest clients.

      - alert: KvInternalError
        expr: increase(kv_contained_panics_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A request or a document has triggered a bug on {{ $labels.instance }}"
          description: >-
            The request has failed, or the document is missing from a search index. The node keeps serving. Report the
            lines of kv::containment in its log.

      - alert: KvConnectionsRefused
        expr: increase(kv_refused_connections_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections to its {{ $labels.api }} port"
          description: >-
            Look for a client that leaks connections with `kv-cli top` or `CLIENT LIST`. Otherwise raise
            limits.connections_max and the limit on open files.

      - alert: KvAccessDenied
        expr: increase(kv_logins_refused_total[5m]) > 10 or increase(kv_requests_denied_total[5m]) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing logins or denying requests"
          description: >-
            The lines of kv::audit in its log name the user and the client's address. An application may have a retired
            secret or lack a permission, or someone may be guessing passwords.

      - alert: KvBucketFilling
        expr: max by (job, bucket) (kv_bucket_fill_ratio) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The bucket {{ $labels.bucket }} has reached 90% of its max_bytes"
          description: >-
            It cannot evict keys, so it will refuse writes at the limit. Delete keys, or raise max_bytes with `kv-cli
            bucket set`.

      # The range covers a bucket that deletes and expiries keep bringing back under its limit.
      - alert: KvBucketFull
        expr: max by (job, bucket) (max_over_time(kv_bucket_fill_ratio[2m])) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The bucket {{ $labels.bucket }} refuses writes because it exceeds its max_bytes"
          description: >-
            Delete keys, or raise max_bytes with `kv-cli bucket set`. If it is a transactional bucket that serves as a
            cache, set eviction=lru.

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

      - alert: KvStorageErrors
        expr: increase(kv_storage_errors_total[15m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} have failed"
          description: >-
            The node may have recovered since. Its log has the error. Check the health and the free space of its disk.

      # `increase` would miss what a node finds before its first scrape.
      - alert: KvCorruptionFound
        expr: >-
          (kv_damaged_records_total > 0 unless kv_damaged_records_total == kv_damaged_records_total offset 1h)
          or (kv_merkle_leaves_wrong_total > 0
          unless kv_merkle_leaves_wrong_total == kv_merkle_leaves_wrong_total offset 1h)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt data within the last hour"
          description: >-
            It repairs the data from other replicas if they have it. Check its disk and the kernel's log, and replace
            the disk if this recurs.

      - alert: KvCorruptionNotRepaired
        expr: >-
          kv_damaged_records_total > kv_damaged_mended_total
          or increase(kv_exchange_unreadable_total[1h]) > 0 or increase(kv_transfer_unreadable_total[1h]) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has corrupt data that no replica has replaced"
          description: >-
            Keep your existing backups. Run `kv-cli anti-entropy status`, start any replica that is down, and run
            `kv-cli repair`. If no replica has the keys, restore a backup (docs/operations/recovery.md).

      - alert: KvStoreDamaged
        expr: kv_store_damaged == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a damaged table and has not rebuilt its store"
          description: >-
            It will become read-only. `kv-cli status` says what prevents the rebuild, and names the next step.

      - alert: KvStoreQuarantined
        expr: kv_store_quarantined == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has replaced a store that was damaged or rolled back"
          description: >-
            Its log has the cause; check its disk. Once `kv-cli cluster watch` has ended, delete the subdirectory
            set-aside-* of its data directory, or move it away.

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

      - alert: KvRebalanceStuck
        expr: >-
          max by (job) (kv_change_running) == 1 unless on (job) (changes(kv_ring_epoch[2m]) > 0
          or rate(kv_transfer_bytes_total[2m]) > 0 or rate(kv_snapshot_sent_bytes_total[2m]) > 0
          or rate(kv_drain_sent_bytes_total[2m]) > 0 or rate(kv_drain_dropped_total[2m]) > 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A rebalance has made no progress for 30 minutes"
          description: >-
            `kv-cli cluster watch` shows which node it waits for. Start that node or free space on its disk, or roll the
            rebalance back with `kv-cli cluster turn-back`.

      - alert: KvRebalanceSlow
        expr: max by (job) (kv_change_running) == 1
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "A rebalance has been running for a day"
          description: >-
            If `kv-cli cluster watch` shows progress, raise the limit with `kv-cli cluster rate --transfer`. Otherwise
            look in the nodes' logs for a transfer that keeps starting again.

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

      - alert: KvHintsRefused
        expr: increase(kv_hints_refused_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no room for more hints"
          description: >-
            Writes have fewer copies, and fail if they need a fallback for their quorum. Start or replace the node that
            `kv-cli hints` names.

      - alert: KvCertificateExpiring
        expr: kv_certificate_remaining_seconds < 14 * 86400 or kv_certificates_valid == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} is invalid or expires within 14 days"
          description: >-
            Run `kv-cli certs --renew` and install the new files. The node reloads them without a restart. If the CA
            expires, rotate it instead (docs/operations/security.md).

      - alert: KvNodeSlow
        expr: kv_slow == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.cause }} of {{ $labels.instance }} is slow"
          description: >-
            Other nodes have taken over its work, but requests will wait for it if one of them fails. `kv-cli status`
            shows the delay and what to check.

      - alert: KvBadLink
        expr: kv_bad_link == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The link from {{ $labels.instance }} to node {{ $labels.peer }} is cut or slow"
          description: Other nodes reach both. Check the routes and firewalls between the two.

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

      # KvBackupOld covers the case that every place is old.
      - alert: KvBackupPlaceOld
        expr: >-
          min by (job, place) (kv_backup_place_age_seconds) > 13 * 3600
          unless on (job) min by (job) (kv_backup_age_seconds) > 13 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.place }} has had no complete backup for 13 hours"
          description: >-
            Read the log of that schedule, fix the cause and take a backup. If the place is retired, run
            `kv-cli backups '{{ $labels.place }}' --forget`. Raise this limit for a place with a slower schedule.

      - alert: KvArchiveOld
        expr: min by (job, place) (kv_archive_age_seconds) > 120
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The recovery window of {{ $labels.place }} has ended over five minutes ago"
          description: >-
            Later writes cannot be restored. Read the log of the kv-archive unit, and fix the cause
            (docs/operations/point-in-time.md). The alert is expected while a large first base is copied. If the
            archiver is retired, run `kv-cli backups '{{ $labels.place }}' --forget`.

      - alert: KvBackupPruningFailed
        expr: max by (job, place) (kv_backup_pruning_failed) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Old backups in {{ $labels.place }} could not be deleted"
          description: >-
            The newest backup is complete, but the place keeps growing. Read the log of that schedule, and check that it
            may delete files. The next successful run with --keep ends this alert.
