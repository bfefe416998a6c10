//! Alternatives to the Redis commands that KV lacks.

/// Each hint with its commands. A trailing star matches any suffix.
const HINTS: &[(&str, &str)] = &[
    ("use TYPE, OBJECT or MEMORY USAGE", "debug"),
    (
        "use SLOWLOG, kv-cli top or kv-cli stats",
        "latency|doctor latency|graph latency|history latency|latest latency|reset hotkeys",
    ),
    ("every node accepts and replicates writes", "failover"),
    ("RENAME the new keys into place in one MULTI, or let the clients SELECT the other database", "swapdb"),
    ("use DUMP and RESTORE, or kv-cli export --format rdb", "migrate"),
    ("of the probabilistic types, KV has only Bloom filters and HyperLogLogs", "cf.* cms.* topk.* tdigest.*"),
    ("KV has FT.CREATE, ALTER, SEARCH, AGGREGATE, HYBRID, TAGVALS, CURSOR, INFO, _LIST, DROPINDEX and ALIAS*", "ft.*"),
    ("edit the configuration file instead", "config|rewrite"),
];

pub fn hint(command: &str) -> Option<&'static str> {
    let name = command.to_lowercase();
    let matches = |known: &str| known.strip_suffix('*').map_or(name == known, |prefix| name.starts_with(prefix));
    HINTS.iter().find(|(_, names)| names.split(' ').any(matches)).map(|(hint, _)| *hint)
}
