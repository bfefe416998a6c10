//! The directives of Redis 5 to 8 and of Valkey that have no equivalent.

/// A `*` stands for any ending.
const WITHOUT_EFFECT: &str = "\
    active* always-show-logo aof* appendfsync array-* auto-aof-* availability-zone bgsave* bind-source-addr bio* \
    busy-reply-threshold client-* cluster-* commandlog-* crash-* disable-thp dual-channel-* dynamic-hz enable-* \
    events-per-io-thread extended-redis-compatibility gopher-enabled hash-* hide-user-data-from-log hll-* hz \
    ignore-warnings import-mode io-threads-* jemalloc-* key-* kv-behavior latency-* lazyexpire-* lazyfree-* \
    lfu-* list-* locale-collate log-format log-timestamp-format lookahead lua-* masterauth masteruser max-new-* maxmemory-clients \
    maxmemory-eviction-tenacity maxmemory-samples min-replicas-max-lag min-slaves-max-lag mptcp \
    no-appendfsync-on-rewrite oom-score-* prefetch-* primaryauth primaryuser proc-title-template \
    propagation-error-behavior rdb* rdma-* repl-* replica-* sanitize-dump-payload server-cpulist server_cpulist set-* \
    shutdown-* slave-* slot-migration-* slowlog-entry-* stream-* syslog-* tcp-backlog \
    tls-auto-reload-interval tls-ciphers tls-ciphersuites tls-client-* tls-dh-params-file tls-prefer-server-ciphers \
    tls-session-* tracking-table-max-keys use-exit-on-panic vset-* watchdog-period zset-*";

/// The directives that protect data or access: their names, the value that turns them off, and the alternative.
const PROTECTIVE: [(&str, &str, &str); 8] = [
    ("tls-auth-clients-user", "off", "Redis clients must log in with AUTH; remove it"),
    ("replicaof slaveof", "no one", "KV cannot be a replica of Redis. Copy the primary with `kv-cli import --follow`"),
    ("cluster-enabled", "no", "KV cannot join a Redis Cluster. For Cluster clients, use `kv-set resp.redirects true`"),
    ("sentinel", "", "KV monitors no Redis. Each node answers Sentinel clients itself"),
    ("loadmodule", "", "JSON and Bloom filters are built in. Remove it if `kv-cli import --check` finds no problem"),
    ("tls-key-file-pass", "", "Decrypt the key with `openssl pkey -in OLD -out NEW`"),
    ("unixsocketgroup", "", "Put the socket in a directory of that group that has the setgid bit"),
    ("socket-mark-id", "0", "Select KV's packets in the firewall by port or by user"),
];

/// Succeeds if the directive may be ignored.
pub fn check(name: &str, values: &[String]) -> super::Result<()> {
    let is_among = |names: &str| {
        names.split(' ').any(|known| known.strip_suffix('*').map_or(name == known, |prefix| name.starts_with(prefix)))
    };
    match PROTECTIVE.iter().find(|(names, ..)| is_among(names)) {
        Some((_, off, _)) if !values.is_empty() && ["", off].contains(&&*values.join(" ").to_lowercase()) => Ok(()),
        Some((.., alternative)) => Err(format!("not supported. {alternative}")),
        None if is_among(WITHOUT_EFFECT) => Ok(()),
        None => Err("unknown directive; check its spelling, or remove it".into()),
    }
}
