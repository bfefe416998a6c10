//! The directives of Redis 5 to 8 and of Valkey that have no equivalent.

/// A `*` stands for any ending.
const WITHOUT_EFFECT: &str = "\
    active* always-show-logo aof* appendfsync array-* auto-aof-* availability-zone backup-sealed-ttl backupdirname \
    bgsave* bind-source-addr bio* bitmap-default-roaring busy-reply-threshold client-* cluster-* commandlog-* \
    config-rewrite-source-aware crash-* debug-context disable-thp dual-channel-* dynamic-hz enable-* \
    events-per-io-thread extended-redis-compatibility forkless-* gopher-enabled hash-* hide-user-data-from-log hll-* \
    hotkeys-* hz ignore-warnings import-mode io-threads-* jemalloc-* key-* kv-behavior latency-* lazyexpire-* \
    lazyfree-* lfu-* list-* loading-process-events-interval-bytes locale-collate log-format log-timestamp-format \
    lookahead lua-* masterauth masteruser max-new-* maxclients-reserved maxmemory-clients maxmemory-eviction-tenacity \
    maxmemory-samples maxmemory-scripts min-io-threads-avoid-copy-reply min-replicas-max-lag min-slaves-max-lag \
    min-string-size-* mptcp no-appendfsync-on-rewrite off-cpu-tracking oom-score-* prefetch-* primaryauth primaryuser \
    priority-* proc-title-template propagation-error-behavior proto-max-bulk-len rdb* rdma-* repl-* replica-* \
    req-res-logfile sanitize-dump-payload server-cpulist server_cpulist set-* shutdown-* slave-* slot-migration-* \
    slowlog-entry-* stop-writes-on-bgsave-error stream-* syslog-* tcp-backlog tls-alt-* tls-auto-reload-interval \
    tls-ciphers tls-ciphersuites tls-client-* tls-dh-params-file tls-expected-peer-name tls-groups \
    tls-prefer-server-ciphers tls-session-* tracking-table-max-keys use-exit-on-panic watchdog-period zset-*";
/// Those of the modules that come with Redis or Valkey.
const OF_MODULES: &str = "bf-* bf.* cf-* json.* ldap.* lua.* search-* search.* ts-* vset-*";

/// The directives that protect data or access: their names, the value that turns them off, and the alternative.
const PROTECTIVE: [(&str, &str, &str); 10] = [
    ("tls-auth-clients-user", "off", "Redis clients must log in with AUTH; remove it"),
    ("replicaof slaveof", "no one", "KV cannot be a replica of Redis. Copy the primary with `kv-cli import --follow`"),
    ("cluster-enabled", "no", "KV cannot join a Redis Cluster. For Cluster clients, use `kv-set resp.redirects true`"),
    ("sentinel", "", "KV monitors no Redis. Each node answers Sentinel clients itself"),
    ("preload-file", "", "KV loads only the dump or the AOF in dir. Copy the files there, or use `kv-cli import`"),
    ("role", "", "KV has no ACL roles. Give the rules to each user"),
    ("ldap.servers", "", "KV cannot check passwords with LDAP. Give each user a password"),
    ("tls-key-file-pass", "", "Decrypt the key with `openssl pkey -in OLD -out NEW`"),
    ("unixsocketgroup", "", "Put the socket in a directory of that group that has the setgid bit"),
    ("socket-mark-id", "0", "Select KV's packets in the firewall by port or by user"),
];

/// Succeeds if the directive may be ignored.
pub fn check(name: &str, values: &[String]) -> super::error::Result<()> {
    let is_among = |names: &str| {
        names.split(' ').any(|known| known.strip_suffix('*').map_or(name == known, |prefix| name.starts_with(prefix)))
    };
    match PROTECTIVE.iter().find(|(names, ..)| is_among(names)) {
        Some((_, off, _)) if !values.is_empty() && ["", off].contains(&&*values.join(" ").to_lowercase()) => Ok(()),
        Some((.., alternative)) => Err(format!("not supported. {alternative}")),
        None if is_among(WITHOUT_EFFECT) || is_among(OF_MODULES) => Ok(()),
        None => Err("unknown directive; check its spelling, or remove it".into()),
    }
}
