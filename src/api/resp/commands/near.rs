//! Commands of Redis that are not here, and what comes near to them.

/// What to use instead, and for which commands. A star stands for whatever follows.
const NEAR: [(&str, &str); 12] = [
    (
        "there are no hashes yet: a key for each field comes near, or one value with all of them",
        "hdel hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx hstrlen hvals hexpire httl",
    ),
    (
        "there are no lists yet: one value with all items comes near, changed by EVAL or WATCH",
        "lpush* rpush* lpop rpop lrange llen lindex linsert lset lrem ltrim lpos lmove lmpop rpoplpush blpop brpop blmove blmpop brpoplpush",
    ),
    (
        "there are no sets yet: a key for each member comes near, listed by SCAN MATCH",
        "sadd srem smembers sismember smismember scard sdiff* sinter* sunion* spop srandmember smove sscan",
    ),
    ("there are no sorted sets yet", "z* bz*"),
    ("there are no streams", "x*"),
    (
        "there are no subscriptions: read again now and then",
        "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe pubsub",
    ),
    ("there are no places", "geo*"),
    ("GET shows the bits", "bitop bitpos bitfield*"),
    ("TYPE and MEMORY USAGE come near", "object debug"),
    ("what is answered is on the disk already; kv-cli backup copies it", "save bgsave bgrewriteaof lastsave"),
    ("the node's log names slow requests, and kv-cli stats shows what is asked", "slowlog latency monitor"),
    (
        "every node takes writes and keeps the others' copies: WAIT is KV.QUORUM W",
        "wait waitaof replicaof slaveof role failover cluster",
    ),
];

/// What to use instead of a command, or why there is none.
pub fn near(command: &[u8]) -> Option<&'static str> {
    let name = String::from_utf8_lossy(command).to_lowercase();
    let is_it = |known: &str| match known.strip_suffix('*') {
        Some(begin) => name.starts_with(begin),
        None => name == known,
    };
    NEAR.iter().find(|(_, names)| names.split(' ').any(is_it)).map(|(near, _)| *near)
}
