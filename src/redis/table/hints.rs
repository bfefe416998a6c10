//! Alternatives to the Redis commands that KV lacks.

/// Each hint with its commands. A trailing star matches any suffix.
const HINTS: &[(&str, &str)] = &[
    ("only whole keys expire; use EXPIRE", "hexpire* hpexpire* httl hpttl hpersist"),
    ("sort in the client, or use a sorted set", "sort sort_ro"),
    ("there are no streams", "x*"),
    ("there are no geospatial indexes", "geo*"),
    ("read the bitmap with GET", "bitop bitpos bitfield*"),
    ("use TYPE or MEMORY USAGE", "object debug"),
    ("acknowledged writes are already stored; use kv-cli backup for a copy", "save bgsave bgrewriteaof lastsave"),
    ("the node logs slow requests, and kv-cli stats shows the load", "slowlog latency monitor"),
    (
        "every node accepts and replicates writes; use KV.QUORUM W instead of WAIT",
        "wait waitaof replicaof slaveof role failover cluster",
    ),
    (
        "settings are read only at startup, and KV has no eviction and no keyspace notifications",
        "config|set config|rewrite",
    ),
    ("manage users with kv-cli user", "acl|setuser acl|getuser acl|deluser acl|list acl|users"),
];

pub fn hint(command: &str) -> Option<&'static str> {
    let name = command.to_lowercase();
    let matches = |known: &str| known.strip_suffix('*').map_or(name == known, |prefix| name.starts_with(prefix));
    HINTS.iter().find(|(_, names)| names.split(' ').any(matches)).map(|(hint, _)| *hint)
}
