//! Alternatives to the Redis commands that KV lacks.

/// Each hint with its commands. A trailing star matches any suffix.
const HINTS: &[(&str, &str)] = &[
    (
        "there are no hashes yet; use one key per field, or one value for all fields",
        "hdel hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx hstrlen \
         hvals hexpire httl",
    ),
    (
        "there are no lists yet; keep the items in one value and update it with EVAL or WATCH",
        "lpush* rpush* lpop rpop lrange llen lindex linsert lset lrem ltrim lpos lmove lmpop rpoplpush blpop brpop \
         blmove blmpop brpoplpush",
    ),
    (
        "there are no sets yet; use one key per member and list them with SCAN MATCH",
        "sadd srem smembers sismember smismember scard sdiff* sinter* sunion* spop srandmember smove sscan",
    ),
    ("there are no sorted sets yet", "z* bz*"),
    ("there are no streams", "x*"),
    (
        "there are no subscriptions; poll instead",
        "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe pubsub",
    ),
    ("there are no geospatial indexes", "geo*"),
    ("read the bitmap with GET", "bitop bitpos bitfield*"),
    ("use TYPE or MEMORY USAGE", "object debug"),
    ("acknowledged writes are already stored; use kv-cli backup for a copy", "save bgsave bgrewriteaof lastsave"),
    ("the node logs slow requests, and kv-cli stats shows the load", "slowlog latency monitor"),
    (
        "every node accepts and replicates writes; use KV.QUORUM W instead of WAIT",
        "wait waitaof replicaof slaveof role failover cluster",
    ),
    ("change settings in the node's configuration file", "config|set config|rewrite"),
    ("manage users with kv-cli user", "acl|setuser acl|getuser acl|deluser acl|list acl|users"),
];

pub fn hint(command: &str) -> Option<&'static str> {
    let name = command.to_lowercase();
    let matches = |known: &str| known.strip_suffix('*').map_or(name == known, |prefix| name.starts_with(prefix));
    HINTS.iter().find(|(_, names)| names.split(' ').any(matches)).map(|(hint, _)| *hint)
}
