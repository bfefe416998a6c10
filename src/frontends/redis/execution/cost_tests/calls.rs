//! The data and the calls whose cost is measured.
//!
//! `<…>` is repeated for each element, with `%` as its number. `N` is the number of elements, and `@7` the seventh. A
//! command that has `%` elsewhere is repeated as a whole.

/// Only `few` and `short` have the same size in both databases.
pub const FIXTURE: &str = "HSET hash <@% 1>; SADD set <@%>; ZADD zset <% @%>; ZADD lex <0 @%>; RPUSH list <@%>;
    GEOADD geo <1.% 2.% @%> 90 9 far; SADD few @1 @2 other; SET short 1; SETRANGE text N0 x; PFADD sketch <%>;
    MSET <key:% 1>";

/// Streams and hashes with field TTLs never merge. The two consumers of `g` own interleaved entries, and the owner of
/// nearly all entries of `h` was deleted. `crowd` has many consumers. Nearly all fields of `expired` have expired.
pub const ATOMIC_FIXTURE: &str = "XADD stream % f @%; XGROUP CREATE stream g 0; XGROUP CREATE stream h 0;
    XREADGROUP GROUP g c STREAMS stream >; XCLAIM stream g d 0 <%0> JUSTID; XREADGROUP GROUP h c STREAMS stream >;
    XCLAIM stream h d 0 N; XGROUP DELCONSUMER stream h c; XGROUP CREATE stream unread 0;
    XGROUP CREATE crowd g 0 MKSTREAM; XGROUP CREATECONSUMER crowd g @%;
    HSET expired <@% 1>; HPEXPIRE expired 1 FIELDS N <@%>; HPERSIST expired FIELDS 1 @1;
    HEXPIRE expired 99 FIELDS 1 @2; BF.RESERVE filter 0.01 N0; BF.MADD filter <%>; XADD sent IDMP % m * f v";

/// They also run on the key `expired`.
pub const HASH_CALLS: &str = "HSET hash @9 2; HMSET hash new 2; HSETNX hash @9 2; HSETEX hash FIELDS 1 @9 2;
    HINCRBY hash @1 1; HINCRBYFLOAT hash @9 1; HDEL hash @1 @9; HGET hash @1; HMGET hash @2 @9; HLEN hash;
    HGETEX hash PERSIST FIELDS 1 @2; HGETDEL hash FIELDS 1 @1; HEXISTS hash @9; HSTRLEN hash @1; HRANDFIELD hash;
    HRANDFIELD hash -2; HSCAN hash 0; HTTL hash FIELDS 1 @2; HPTTL hash FIELDS 1 @9; HEXPIRETIME hash FIELDS 1 @2;
    HPEXPIRETIME hash FIELDS 1 @2; HPERSIST hash FIELDS 1 @2; OBJECT ENCODING hash; EXPIRE hash 9; DEL hash";

pub const CALLS: &str = "HGETALL hash; HKEYS hash; HVALS hash; DUMP hash;
    GET text; MGET text short; GETSET text v; GETDEL text; GETEX text EX 9; SET text v; SETNX text v; SETEX text 9 v;
    PSETEX text 9 v; MSET text v; MSETNX text v; APPEND text v; STRLEN text; GETRANGE text 1 2; SUBSTR text 1 2;
    SETRANGE text 1 v; GETBIT text 1; SETBIT text 1 1; BITCOUNT text; BITPOS text 1; BITFIELD text SET u8 0 1;
    BITFIELD_RO text GET u8 0; BITOP OR to text short; LCS text short; INCR short; DECR short; INCRBY short 2;
    DECRBY short 2; INCRBYFLOAT short 2; PFADD sketch new; PFCOUNT sketch; PFMERGE to sketch; INCREX short;
    MSETEX 1 text v;

    TYPE set; EXISTS set; TOUCH set; TTL set; PTTL set; EXPIRETIME set; PEXPIRETIME set; PEXPIRE set 9; EXPIREAT set 1;
    PEXPIREAT set 99999; PERSIST set; OBJECT REFCOUNT set; OBJECT IDLETIME none; OBJECT FREQ none; MEMORY USAGE set;
    UNLINK set; DELEX zset; RENAME set list; RENAMENX set to; COPY zset to; SORT list ALPHA STORE to;
    SORT_RO set ALPHA LIMIT 0 1; DBSIZE; RANDOMKEY; SCAN 0; KEYS *; FLUSHDB;

    SADD set new; SREM set @9; SPOP set 2; SISMEMBER set @9; SMISMEMBER set @1 @9; SCARD set; SMEMBERS set;
    SRANDMEMBER set 2; SRANDMEMBER set -2; SSCAN set 0 MATCH none; SMOVE set few @9; SUNION few set;
    SUNIONSTORE to few set; SINTER set few; SINTER set none; SINTERCARD 3 set few set; SINTERSTORE set few set;
    SDIFF few set; SDIFF none set; SDIFFSTORE to few set;

    ZADD zset 5 new; ZINCRBY zset 99 @9; ZREM zset @9; ZSCORE zset @9; ZMSCORE zset @1 @9; ZCARD zset;
    ZRANK zset @N WITHSCORE; ZREVRANK zset @9; ZCOUNT zset 2 N; ZLEXCOUNT lex [@2 +; ZRANDMEMBER zset 2; ZSCAN zset 0;
    ZRANGE zset -3 -1; ZREVRANGE zset -3 -1; ZRANGEBYSCORE zset 1 N LIMIT N 1; ZREVRANGEBYSCORE zset N 1 LIMIT 0 2;
    ZRANGEBYLEX lex - + LIMIT 9 2; ZREVRANGEBYLEX lex [@3 -; ZRANGESTORE lex zset 1 2; ZREMRANGEBYRANK zset 1 2;
    ZREMRANGEBYSCORE zset 1 2; ZREMRANGEBYLEX lex - [@2; ZPOPMIN zset; ZPOPMAX zset 2; ZMPOP 2 none zset MIN;
    BZPOPMIN zset 1; BZPOPMAX zset 1; BZMPOP 1 1 zset MAX; ZUNION 2 few zset; ZUNIONSTORE to 2 few zset;
    ZINTER 3 zset set few WITHSCORES; ZINTERCARD 2 zset few; ZINTERSTORE to 2 zset few; ZDIFF 2 few zset;
    ZDIFFSTORE to 2 few set;

    GEOADD geo 1 2 new; GEOPOS geo @9; GEOHASH geo @9; GEODIST geo @1 far; GEOSEARCH geo FROMMEMBER far BYRADIUS 9 km;
    GEOSEARCH geo FROMMEMBER @1 BYRADIUS 999 km COUNT 1 ANY; GEOSEARCHSTORE to geo FROMMEMBER far BYBOX 9 9 km;
    GEORADIUS geo 90 9 9 km STORE to; GEORADIUS_RO geo 90 9 9 km; GEORADIUSBYMEMBER geo far 9 km STORE to;
    GEORADIUSBYMEMBER_RO geo far 9 km;

    LPUSH list v; RPUSH list v; LPUSHX list v; RPUSHX list v; LPOP list; RPOP list 2; LMPOP 1 list LEFT; BLPOP list 1;
    BRPOP none list 1; BLMPOP 1 1 list RIGHT; LMOVE list to LEFT LEFT; BLMOVE list list LEFT RIGHT 1; LLEN list;
    RPOPLPUSH list to; BRPOPLPUSH list to 1; LINDEX list -99; LSET list -99 v; LRANGE list -3 -1; LTRIM list 1 -2;
    LTRIM list 0 99; LTRIM list -1 -1; LINSERT list AFTER @N v; LREM list 0 @9; LPOS list @N";

pub const ATOMIC_CALLS: &str = "HEXPIRE hash 9 FIELDS 1 @9; HPEXPIRE expired 9 FIELDS 1 @1;
    HEXPIREAT expired 99 FIELDS 1 @9; HPEXPIREAT expired 1 FIELDS 2 @1 @2;
    ZREMRANGEBYRANK zset 0 -100; ZREMRANGEBYSCORE zset -inf +inf; ZREMRANGEBYLEX lex [@3 +;

    XADD stream N1 f v; XADD stream MAXLEN 9 N1 f v; XTRIM stream MAXLEN 99; XTRIM stream MINID N; XDEL stream 9;
    XSETID stream N1; XLEN stream; XRANGE stream - + COUNT 2; XREVRANGE stream + - COUNT 2; XREAD STREAMS stream +;
    XREAD COUNT 2 STREAMS stream 0; XREADGROUP GROUP unread c COUNT 2 STREAMS stream >; XACK stream g 9;
    XREADGROUP GROUP g d COUNT 2 STREAMS stream 0; XREADGROUP GROUP g new STREAMS stream crowd > >;
    XCLAIM stream g d 0 9; XAUTOCLAIM stream g d 0 - COUNT 2; XAUTOCLAIM stream h e 0 -; XPENDING stream g;
    XPENDING stream g - + 2 d; XPENDING stream h; XPENDING stream h - + 2; XINFO STREAM stream;
    XINFO STREAM stream FULL; XINFO GROUPS crowd; XINFO CONSUMERS stream g; XGROUP CREATE stream new 0;
    XGROUP SETID stream g 0; XGROUP CREATECONSUMER crowd g new; XGROUP DELCONSUMER stream g c; XGROUP DESTROY stream g;
    XGROUP DESTROY crowd g; XDELEX stream ACKED IDS 1 9; XACKDEL stream g DELREF IDS 1 9; XNACK stream g FAIL IDS 1 9;
    XADD sent IDMP 9 new * f v; XIDMPRECORD stream p m 9; XCFGSET sent IDMP-MAXSIZE 1;

    BF.RESERVE new 0.01 N0; BF.ADD filter new; BF.MADD filter new; BF.INSERT filter ITEMS new; BF.EXISTS filter 9;
    BF.MEXISTS filter 9 new; BF.CARD filter; BF.INFO filter; BF.DEBUG filter";

/// They run only on a node, which turns them into requests of the native API, or have a binary argument.
pub const UNMEASURED: [&str; 10] = [
    "watch",
    "clusterscan",
    "move",
    "flushall",
    "kv.get",
    "kv.set",
    "kv.del",
    "kv.resolve",
    "restore",
    "restore-asking",
];

pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.split(';').map(str::trim)
}

/// The commands that a line stands for, in a database whose keys have `len` elements.
pub fn expand(line: &str, len: usize) -> Vec<String> {
    let repeat = |text: &str| Vec::from_iter((1..=len).map(|number| text.replace('%', &number.to_string())));
    let commands = match line.split_once('<').and_then(|(before, rest)| Some((before, rest.split_once('>')?))) {
        Some((before, (repeated, after))) => vec![format!("{before}{}{after}", repeat(repeated).join(" "))],
        None if line.contains('%') => repeat(line),
        None => vec![line.into()],
    };
    let word = |word: &str| {
        let is_len = matches!(word, "N" | "N0" | "N1" | "@N");
        let word = if is_len { word.replace('N', &len.to_string()) } else { word.into() };
        word.split_once('@').map(|(before, number)| format!("{before}{number:0>40}")).unwrap_or(word)
    };
    commands.iter().map(|command| Vec::from_iter(command.split(' ').map(word)).join(" ")).collect()
}
