//! The arguments to generate for each command. A new command needs a line in [`COMMANDS`], in
//! [`collections`](super::collections), in [`specialized`](super::specialized) or in [`EXEMPT`].
//!
//! A template lists alternatives separated by `|`. A word that starts with `$` names one of [`RULES`] or a terminal of
//! the generator.

use super::comparison::Comparison::{self, Estimate, Exact, Float, SameType, Time, Unordered};

/// Where the generator may use a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// Anywhere, including scripts and watched transactions.
    Key,
    /// In pipelines and transactions.
    General,
    /// The same, but less often, because the command visits every partition.
    Keyspace,
    /// Outside transactions.
    Session,
    /// Alone, following the cursor to its end.
    Scan,
    /// The same, over the elements of one key.
    Cursor,
    /// Alone, so that its random choice can be checked against the collection.
    Sample,
}

/// A command's name, class, comparison and template.
pub type Definition = (&'static str, Class, Comparison, &'static str);

pub const COMMANDS: &[Definition] = &[
    ("GET", Class::Key, Exact, "$key"),
    ("SET", Class::Key, Exact, "$key $value | $key $value $set | $key $value $set $set | $key $value $set $set $set"),
    ("SETNX", Class::Key, Exact, "$key $value"),
    ("SETEX", Class::Key, Exact, "$key $seconds $value"),
    ("PSETEX", Class::Key, Exact, "$key $ms $value"),
    ("GETSET", Class::Key, Exact, "$key $value"),
    ("GETDEL", Class::Key, Exact, "$key"),
    ("GETEX", Class::Key, Exact, "$key | $key PERSIST | $key $expiry | $key $expiry $set | $key PERSIST $expiry"),
    ("APPEND", Class::Key, Exact, "$key $value"),
    ("STRLEN", Class::Key, Exact, "$key"),
    ("GETRANGE", Class::Key, Exact, "$key $integer $integer"),
    ("SUBSTR", Class::Key, Exact, "$key $integer $integer"),
    ("SETRANGE", Class::Key, Exact, "$key $offset $value"),
    ("INCR", Class::Key, Exact, "$key"),
    ("DECR", Class::Key, Exact, "$key"),
    ("INCRBY", Class::Key, Exact, "$key $integer"),
    ("DECRBY", Class::Key, Exact, "$key $integer"),
    ("INCRBYFLOAT", Class::Key, Float, "$key $float | $key $integer"),
    ("SETBIT", Class::Key, Exact, "$key $offset 0 | $key $offset 1 | $key $offset $integer"),
    ("GETBIT", Class::Key, Exact, "$key $offset"),
    ("BITCOUNT", Class::Key, Exact, "$key | $key $integer $integer $unit | $key $small $small $unit"),
    ("TYPE", Class::Key, Exact, "$key"),
    ("TTL", Class::Key, Time { per_second: 1 }, "$key"),
    ("PTTL", Class::Key, Time { per_second: 1000 }, "$key"),
    ("EXPIRETIME", Class::Key, Time { per_second: 1 }, "$key"),
    ("PEXPIRETIME", Class::Key, Time { per_second: 1000 }, "$key"),
    ("EXPIRE", Class::Key, Exact, "$key $seconds $conditions"),
    ("PEXPIRE", Class::Key, Exact, "$key $ms $conditions"),
    ("EXPIREAT", Class::Key, Exact, "$key $at_seconds $conditions"),
    ("PEXPIREAT", Class::Key, Exact, "$key $at_ms $conditions"),
    ("PERSIST", Class::Key, Exact, "$key"),
    ("MGET", Class::Key, Exact, "$keys"),
    ("MSET", Class::Key, Exact, "$pairs"),
    ("MSETNX", Class::Key, Exact, "$pairs"),
    ("EXISTS", Class::Key, Exact, "$keys"),
    ("TOUCH", Class::Key, Exact, "$keys"),
    ("DEL", Class::Key, Exact, "$keys"),
    ("UNLINK", Class::Key, Exact, "$keys"),
    ("RENAME", Class::General, Exact, "$key $key"),
    ("RENAMENX", Class::General, Exact, "$key $key"),
    ("COPY", Class::General, Exact, "$key $key $copy $copy"),
    ("LCS", Class::General, Exact, "$key $key | $key $key $lcs | $key $key IDX $lcs $lcs"),
    ("MEMORY", Class::General, Estimate, "USAGE $key | USAGE $key SAMPLES $integer"),
    ("EVAL", Class::General, Exact, "$script $script_arguments"),
    ("EVAL_RO", Class::General, Exact, "$script $script_arguments"),
    ("EVALSHA", Class::General, Exact, "$digest $script_arguments"),
    ("EVALSHA_RO", Class::General, Exact, "$digest $script_arguments"),
    ("SCRIPT", Class::General, Exact, "LOAD $script | LOAD $script | EXISTS $digest $digest | FLUSH $flush"),
    ("SELECT", Class::General, Exact, "0 | $database"),
    ("PING", Class::General, Exact, " | $value"),
    ("ECHO", Class::General, Exact, "$value"),
    ("TIME", Class::General, SameType, ""),
    ("PUBLISH", Class::General, Exact, "channel $value"),
    ("UNWATCH", Class::General, Exact, ""),
    ("KEYS", Class::Keyspace, Unordered, "$pattern"),
    ("RANDOMKEY", Class::Keyspace, SameType, ""),
    ("DBSIZE", Class::Keyspace, Estimate, ""),
    ("FLUSHDB", Class::Keyspace, Exact, "$flush"),
    ("FLUSHALL", Class::Keyspace, Exact, "$flush"),
    ("SCAN", Class::Scan, Exact, "0 | 0 $scan | 0 $scan $scan"),
    ("HELLO", Class::Session, SameType, " | 2 | 3 | 3 SETNAME $value | $integer"),
    // Redis 7.4 sends no reply to wrong credentials within a pipeline.
    ("AUTH", Class::Session, Exact, "secret | default secret"),
    ("ACL", Class::Session, Exact, "WHOAMI"),
    ("CLIENT", Class::Session, Exact, "GETNAME | SETNAME $value | NO-EVICT on"),
    ("CLIENT", Class::Session, SameType, "ID | INFO | LIST"),
    ("COMMAND", Class::Session, SameType, "COUNT | INFO get | DOCS get"),
    ("CONFIG", Class::Session, Exact, "GET databases | GET unknown"),
    ("INFO", Class::Session, SameType, "server"),
    ("RESET", Class::Session, Exact, ""),
    ("EXEC", Class::Session, Exact, ""),
    ("DISCARD", Class::Session, Exact, ""),
    ("UNKNOWN", Class::General, Exact, " | $keys"),
];

/// Commands that the generator emits only as the frame of a transaction.
pub const TRANSACTIONAL: [&str; 2] = ["MULTI", "WATCH"];

/// Commands that are not compared, with the reason.
pub const EXEMPT: &[(&str, &str)] = &[
    ("MONITOR", "compared in monitoring.rs"),
    ("SHUTDOWN", "stops the server"),
    ("SAVE", "tested in standalone/dumps.rs"),
    ("BGSAVE", "tested in standalone/dumps.rs"),
    ("BGREWRITEAOF", "tested in standalone/dumps.rs"),
    ("LASTSAVE", "tested in standalone/dumps.rs"),
    ("SYNC", "tested in standalone/dumps.rs"),
    ("PSYNC", "tested in standalone/dumps.rs"),
    ("REPLCONF", "tested in standalone/dumps.rs"),
    ("REPLICAOF", "tested in standalone/operations.rs"),
    ("SLAVEOF", "tested in standalone/operations.rs"),
    ("SLOWLOG", "compared in monitoring.rs"),
    ("LATENCY", "tested in standalone/monitoring.rs"),
    ("FUNCTION", "compared in functions.rs"),
    ("FCALL", "compared in functions.rs"),
    ("FCALL_RO", "compared in functions.rs"),
    ("DUMP", "compared in tests/cluster/rdb.rs"),
    ("RESTORE", "compared in tests/cluster/rdb.rs"),
    ("RESTORE-ASKING", "compared in tests/cluster/rdb.rs"),
    ("QUIT", "closes the connection"),
    ("WAIT", "depends on the replicas; only its arguments are compared"),
    ("WAITAOF", "depends on the replicas; see notifications.rs"),
    ("XIDMPRECORD", "compared in newer::CASES"),
    ("MODULE", "describes the server"),
    ("COMMANDLOG", "describes the server; see newer_commands.rs"),
    ("CLUSTERSCAN", "has other cursors; see newer_commands.rs"),
    ("SENTINEL", "describes the topology; see failover.rs"),
    ("CLUSTER", "describes the topology; see failover.rs"),
    ("ROLE", "describes the topology; see failover.rs"),
    ("READONLY", "describes the topology; see failover.rs"),
    ("READWRITE", "describes the topology; see failover.rs"),
    ("ASKING", "describes the topology; see failover.rs"),
    ("KV.GET", "KV extension"),
    ("KV.SET", "KV extension"),
    ("KV.DEL", "KV extension"),
    ("KV.RESOLVE", "KV extension"),
    ("KV.QUORUM", "KV extension"),
];

/// No rule yields an expiry in the near future, so no key expires between two commands.
pub const RULES: &[(&str, &str)] = &[
    ("$keys", "$key | $key $keys"),
    ("$pairs", "$key $value | $key $value $pairs"),
    ("$value", "$small | $integer | $float | $text | $text"),
    ("$text", "$empty | $binary | a | ohmytext | mynewtext | abcabcabc | żółw"),
    ("$small", "0 | 1 | 2 | 3 | 7 | 8 | 13 | 100 | -1 | -2 | -5 | -100"),
    ("$integer", "$small | $small | $small | $small | $extreme | $malformed"),
    ("$extreme", "$max | 9223372036854775806 | -9223372036854775807 | $min | 4294967296 | -2147483649"),
    ("$max", "9223372036854775807"),
    ("$min", "-9223372036854775808"),
    ("$malformed", "$empty | $padded | +1 | 01 | -0 | - | 1.0 | 1e2 | x | 9223372036854775808 | -9223372036854775809"),
    ("$float", "0.5 | -1.25 | 10.75 | 3.0e3 | .5 | 5. | 0.1 | $odd_float"),
    ("$odd_float", "inf | -inf | infinity | nan | -0.0 | 1e17 | 1e-5 | 1e-20 | 1e5000 | 1e | 0x10 | -0x1.8p1"),
    ("$offset", "$small | $small | 0 | 6 | 21 | 4294967296 | $malformed"),
    ("$unit", " | BYTE | BIT | bit"),
    ("$set", "NX | XX | GET | get | KEEPTTL | $expiry | $expiry"),
    ("$expiry", "EX $seconds | px $ms | EXAT $at_seconds | PXAT $at_ms"),
    ("$seconds", "$ttl_seconds | $ttl_seconds | $ttl_seconds | $bad_time | $overflow"),
    ("$ms", "$ttl_ms | $ttl_ms | $ttl_ms | $ttl_ms | $bad_time | $max"),
    ("$at_seconds", "4000000000 | 4000000001 | 4000000002 | 9000000000000 | 1 | $bad_time | $overflow"),
    ("$at_ms", "4000000000000 | 4000000000499 | 4000000001500 | 9000000000000000 | 1 | $bad_time"),
    ("$bad_time", "0 | -1 | -100000 | $malformed"),
    ("$overflow", "$max | $min | 9223372036854776"),
    ("$conditions", " | | $condition | $condition | $condition $condition"),
    ("$condition", "NX | XX | GT | lt"),
    ("$database", "0 | 0 | 1 | 1 | 1 | 16 | -1 | $malformed"),
    ("$copy", " | REPLACE | DB $database"),
    ("$lcs", "LEN | IDX | WITHMATCHLEN | MINMATCHLEN $integer"),
    ("$pattern", r"* | k* | k? | k[01] | k[^0] | k[2-0] | *1 | \k0 | k[ | $key | $empty"),
    ("$scan", "MATCH $pattern | COUNT $small | TYPE string | TYPE hash | TYPE set | TYPE zset | TYPE LIST"),
    ("$flush", " | SYNC | ASYNC"),
    ("$script_arguments", "1 $key $value | 1 $key $value | 1 $key $small | $bad_key_count $key"),
    ("$bad_key_count", "-1 | 5 | x"),
];

/// Scripts for `$script` and `$digest`. None fails after a write, which KV would roll back and Redis would not.
pub const SCRIPTS: &[&str] = &[
    "return {KEYS[1], ARGV[1], #ARGV}",
    "return redis.call('get', KEYS[1])",
    "return redis.call('incrby', KEYS[1], ARGV[1])",
    "local old = redis.call('get', KEYS[1]) redis.call('set', KEYS[1], ARGV[1]) return {old}",
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0",
];

/// Scripts that run the command in their arguments.
pub const FORWARDING_SCRIPTS: &[&str] = &[
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "redis.setresp(3) return redis.call(unpack(ARGV))",
];
