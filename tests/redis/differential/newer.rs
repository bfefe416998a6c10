//! The [`grammar`](super::grammar) of what Redis 8.8 and Valkey 9.1 add to strings, sorted sets and streams.

use super::collections::{Family, Theme};
use super::comparison::Comparison::{Exact, Page, StreamState, Time, UnorderedPairs};
use super::grammar::Class::Key;
use super::grammar::Definition;
use super::specialized::FILL_STREAM;

pub const REDIS_THEMES: &[Theme] = &[
    &[Family { commands: STRINGS, fill: ("BITFIELD", "SET i16 $natural $index") }],
    &[Family { commands: STREAMS, fill: (FILL_STREAM, "$next") }],
    &[Family { commands: SORTED_SETS, fill: ("ZADD", "$quarter $next") }],
];

pub const VALKEY_THEMES: &[Theme] = &[&[Family { commands: VALKEY, fill: ("GEOADD", "$longitude $latitude $next") }]];

/// Redis 8.8 sends two replies to a `SET` with `GET` and an invalid digest.
const STRINGS: &[Definition] = &[
    ("SET", Key, Exact, "$key $digit | $key $digit $compare | $key $digit IFNE 1 GET | $key 1 NX $compare"),
    ("DELEX", Key, Exact, "$key $compare"),
    ("DIGEST", Key, Exact, "$key"),
    ("INCREX", Key, Exact, "$key $bounds $new_ttl | $key BYINT $integer $bounds | $key $bounds BYFLOAT 0.5 $new_ttl"),
    ("MSETEX", Key, Exact, "1 $key 1 $presence $kept_ttl | 2 $key 1 $key 2 $presence $kept_ttl | $small $key 1"),
    ("BITOP", Key, Exact, "DIFF $key $keys | DIFF1 $key $keys | ANDOR $key $keys | ONE $key $key $keys"),
    ("PEXPIRETIME", Key, Time { per_second: 1000 }, "$key"),
];

/// The order of claimed entries depends on the clock, so `newer_commands.rs` tests it.
const STREAMS: &[Definition] = &[
    ("XADD", Key, Exact, "$key $references MAXLEN $natural $new_id f v | $key $new_id f v"),
    ("XTRIM", Key, Exact, "$key MAXLEN $natural $references | $key $references MINID $id"),
    ("XDELEX", Key, Exact, "$key $references $counted_ids"),
    ("XACKDEL", Key, Exact, "$key $group $references $counted_ids"),
    ("XNACK", Key, Exact, "$key $group $release $counted_ids | $key g $release $counted_ids $release_option"),
    ("XREADGROUP", Key, Exact, "GROUP $group d COUNT 2 STREAMS $key $unread"),
    ("XREADGROUP", Key, StreamState, "GROUP h d COUNT 2 CLAIM 99999999999999 STREAMS $key 0"),
    ("XAUTOCLAIM", Key, Exact, "$key $group e $idle - COUNT 2"),
    ("XGROUP", Key, Exact, "CREATE $key h $id ENTRIESREAD $small | SETID $key g $id ENTRIESREAD $small"),
    ("XCFGSET", Key, Exact, "$key IDMP-DURATION $small | $key IDMP-MAXSIZE $small IDMP-DURATION 5"),
    ("XPENDING", Key, StreamState, "$key $group | $key $group - + 99"),
    ("XINFO", Key, StreamState, "STREAM $key FULL | GROUPS $key | CONSUMERS $key $group"),
];

const SORTED_SETS: &[Definition] = &[
    ("ZUNION", Key, Exact, "2 $key $key AGGREGATE COUNT WITHSCORES"),
    ("ZINTER", Key, Exact, "2 $key $key WEIGHTS 2 $quarter AGGREGATE COUNT WITHSCORES"),
    ("ZUNIONSTORE", Key, Exact, "$key 2 $key $key WEIGHTS $quarter 3 AGGREGATE COUNT"),
    ("ZINTERSTORE", Key, Exact, "$key 2 $key $key AGGREGATE COUNT"),
    ("SET", Key, Exact, "$key 1"),
];

const VALKEY: &[Definition] = &[
    ("GEOSEARCH", Key, Exact, "$key $order ASC BYPOLYGON 4 $place $place $place $place WITHDIST"),
    ("GEOSEARCHSTORE", Key, Exact, "$key $key BYPOLYGON 3 $place $place $place"),
    ("ZSCAN", Key, Page { width: 1 }, "$key 0 NOSCORES COUNT 9999"),
    ("SETNX", Key, Exact, "$key $digit"),
    ("DELIFEQ", Key, Exact, "$key $digit"),
    ("HSETEX", Key, Exact, "$key $presence FIELDS 1 a $digit"),
    ("HEXPIREAT", Key, Exact, "$key 4000000000 $condition FIELDS 1 a | $key 4000000001 XX $condition FIELDS 1 a"),
    ("HGETALL", Key, UnorderedPairs, "$key"),
];

/// With an ID in the future, later IDs do not depend on the clock.
pub const CASES: &[&str] = &["XADD a 4000000000000 f v; XCFGSET a IDMP-MAXSIZE 2; XADD a IDMP p 1 * f v; \
    XADD a IDMP p 1 * f w; XADD a IDMP q 1 * f v; XADD a IDMPAUTO p * f v g w; XADD a IDMPAUTO p * g w f v; \
    XADD a IDMP p 2 * f v; XADD a IDMP p 1 * f v; XADD a IDMP p 1 5 f v; XIDMPRECORD a r 1 4000000000000; \
    XIDMPRECORD a r 1 4000000000000-1; XIDMPRECORD a r 2 7; RENAME a b; XADD b IDMP r 1 * f v; XINFO STREAM b; \
    XCFGSET b IDMP-DURATION 9; XADD b IDMP r 1 * f v; XGROUP CREATE b g 0; \
    XREADGROUP GROUP g c COUNT 2 CLAIM 600000 STREAMS b >"];

/// `65cd25028f98f158` is the digest of `1`.
pub const RULES: &[(&str, &str)] = &[
    ("$digit", "1 | 1 | 2"),
    ("$compare", "IFEQ $digit | IFNE $digit | IFDEQ 65cd25028f98f158 | IFDNE 65CD25028F98F158 | IFDEQ x"),
    ("$bounds", " | | UBOUND $small | LBOUND $small UBOUND $small | SATURATE | SATURATE LBOUND $small UBOUND 7"),
    ("$new_ttl", " | PERSIST | $expiry | $expiry ENX | ENX"),
    ("$kept_ttl", " | KEEPTTL | EX $ttl_seconds | PXAT 4000000000000 | PX 0"),
    ("$presence", " | NX | XX"),
    ("$references", " | KEEPREF | DELREF | ACKED | acked"),
    ("$counted_ids", "IDS 1 $id | IDS 3 $natural $natural $natural | IDS 2 1 3 | IDS $small 1"),
    ("$release", "SILENT | FAIL | fatal"),
    ("$release_option", "FORCE | RETRYCOUNT $small"),
];
