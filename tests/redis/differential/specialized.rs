//! The [`grammar`](super::grammar) of streams, geospatial indexes, HyperLogLogs, bit fields, sorting and field TTLs.

use super::collections::{Family, Theme};
use super::comparison::Comparison::{Exact, Random, SameType, StreamState, Time, Unordered, UnorderedPairs};
use super::grammar::Class::{General, Key};
use super::grammar::Definition;

pub const THEMES: &[Theme] = &[
    &[STREAMS],
    &[Family { commands: GEO, fill: ("GEOADD", "$longitude $latitude $next") }],
    &[Family { commands: HYPERLOGLOG, fill: ("PFADD", "$next $longitude $latitude") }],
    &[BITMAPS],
    &[
        Family { commands: SORT, fill: ("RPUSH", "$index") },
        Family { commands: SORT, fill: ("SADD", "$index") },
        Family { commands: SORT, fill: ("ZADD", "$quarter $index") },
    ],
    &[STREAMS, STREAMS, BITMAPS, Family { commands: GENERIC, fill: ("SADD", "$next") }],
];

pub const REDIS_8_THEMES: &[Theme] = &[&[Family { commands: FIELD_UPDATES, fill: ("HSET", "$next $index") }]];
/// A hash that merges has no field TTLs.
pub const FIELD_TTL_THEMES: &[Theme] = &[&[Family { commands: FIELD_EXPIRY, fill: ("HSET", "$next $index") }]];

const STREAMS: Family = Family { commands: STREAM, fill: (FILL_STREAM, "$next") };
const BITMAPS: Family = Family { commands: BITMAP, fill: ("BITFIELD", "SET i16 $natural $index") };

/// Half of the entries are pending.
pub const FILL_STREAM: &str = "for i = 1, #ARGV, 2 do redis.call('xadd', KEYS[1], i, 'f', ARGV[i]) end \
    redis.call('xgroup', 'create', KEYS[1], 'g', 0) \
    return redis.call('xreadgroup', 'group', 'g', 'c', 'count', math.ceil(#ARGV / 4), 'streams', KEYS[1], '>')";

/// With an argument removed or replaced, these would reply in an undefined order, cache a count in Redis, or have two
/// mistakes of which the servers report different ones.
pub const NEVER_MUTATED: &[&str] = &[
    "DELEX",
    "XREAD",
    "XREADGROUP",
    "PFCOUNT",
    "SORT",
    "SORT_RO",
    "GEORADIUS",
    "GEORADIUS_RO",
    "GEORADIUSBYMEMBER",
    "GEORADIUSBYMEMBER_RO",
];

const STREAM: &[Definition] = &[
    ("XADD", Key, Exact, "$key $new_id $fields"),
    ("XADD", Key, Exact, "$key $trim $new_id $fields | $key NOMKSTREAM $new_id f v | $key $id f v | $key 900-* f v"),
    ("XTRIM", Key, Exact, "$key $trim"),
    ("XDEL", Key, Exact, "$key $ids"),
    ("XSETID", Key, Exact, "$key $id | $key $new_id ENTRIESADDED $index | $key $new_id MAXDELETEDID $id"),
    ("XLEN", Key, Exact, "$key"),
    ("XRANGE", Key, Exact, "$key $id_bound $id_bound $pop_count | $key - + $pop_count"),
    ("XREVRANGE", Key, Exact, "$key $id_bound $id_bound $pop_count | $key + - $pop_count"),
    ("XREAD", Key, Exact, "$read STREAMS $key $id | $read STREAMS $key $key $id $id | $read STREAMS $key $"),
    ("XREAD", Key, Exact, "$read STREAMS $key + | $read STREAMS $key $key + $id"),
    ("XREADGROUP", Key, Exact, "GROUP $group $consumer $read STREAMS $key $unread"),
    ("XREADGROUP", Key, Exact, "GROUP g c NOACK STREAMS $key > | GROUP g d $read STREAMS $key $key $unread $unread"),
    ("XACK", Key, Exact, "$key $group $ids"),
    ("XPENDING", Key, StreamState, "$key $group | $key $group $id_bound + $count | $key g IDLE $idle - + 9 $consumer"),
    ("XCLAIM", Key, Exact, "$key $group $consumer $idle $ids $claim $claim"),
    ("XAUTOCLAIM", Key, Exact, "$key $group $consumer $idle $id_bound $pop_count | $key g $consumer 0 - JUSTID"),
    ("XGROUP", Key, Exact, "CREATE $key $group $group_start | CREATE $key $group $group_start MKSTREAM"),
    ("XGROUP", Key, Exact, "SETID $key $group $group_start | DESTROY $key $group | $membership $key $group $consumer"),
    ("XINFO", Key, StreamState, "STREAM $key | STREAM $key FULL $pop_count | GROUPS $key | CONSUMERS $key $group"),
];

const GEO: &[Definition] = &[
    ("GEOADD", Key, Exact, "$key $point $member | $key $zadd $point $member $point $member"),
    ("GEOPOS", Key, Exact, "$key $members"),
    ("GEOHASH", Key, Exact, "$key $members"),
    ("GEODIST", Key, Exact, "$key $member $member | $key $member $member $length_unit"),
    ("GEOSEARCH", Key, Random, "$key $center $shape COUNT $count ANY"),
    ("GEOSEARCH", Key, Unordered, "$key $center $shape $detail"),
    ("GEOSEARCH", Key, Exact, "$key $order $center $shape $pop_count $detail $detail"),
    ("GEOSEARCHSTORE", Key, Exact, "$key $key $center $shape $pop_count | $key $key $center $shape COUNT 1 STOREDIST"),
    ("GEORADIUS", Key, Exact, "$key $point $radius $order $pop_count $detail $store"),
    ("GEORADIUS_RO", Key, Exact, "$key $point $radius $order $pop_count $detail $detail"),
    ("GEORADIUSBYMEMBER", Key, Exact, "$key $member $radius $order $pop_count $detail $store"),
    ("GEORADIUSBYMEMBER_RO", Key, Exact, "$key $member $radius $order $detail $store"),
];

const HYPERLOGLOG: &[Definition] = &[
    ("PFADD", Key, Exact, "$key | $key $members | $key $members"),
    // With several arguments Redis caches no count, so the values remain equal byte for byte.
    ("PFCOUNT", Key, Exact, "$key $keys"),
    ("PFMERGE", Key, Exact, "$keys | $key $keys"),
];

const BITMAP: &[Definition] = &[
    ("BITPOS", Key, Exact, "$key $bit | $key $bit $integer | $key $bit $small $integer $unit"),
    ("BITOP", Key, Exact, "AND $key $keys | or $key $keys | XOR $key $keys | NOT $key $keys"),
    ("BITFIELD", Key, Exact, "$key $bitfield | $key OVERFLOW $overflow_mode $bitfield $bitfield"),
    // If every write fails, Redis pads the string without a notification.
    ("BITFIELD", Key, Exact, "$key INCRBY u8 0 1 OVERFLOW FAIL $bitfield"),
    ("BITFIELD_RO", Key, Exact, "$key GET $bits | $key $bitfield"),
];

const SORT: &[Definition] = &[
    ("SORT", Key, Exact, "$key $sort $limit $store | $key BY nosort $limit STORE $key"),
    ("SORT_RO", Key, Exact, "$key $sort $limit | $key $sort $store"),
    ("HSET", Key, Exact, "$key f $small"),
    ("RPUSH", Key, Exact, "$key $small $quarter | $key 1 2 3 | $key $element"),
];

const GENERIC: &[Definition] =
    &[("OBJECT", Key, SameType, "ENCODING $key | REFCOUNT $key"), ("MOVE", General, Exact, "$key $database")];

const FIELD_EXPIRY: &[Definition] = &[
    ("HEXPIRE", Key, Exact, "$key $seconds $expiring_fields"),
    ("HPEXPIRE", Key, Exact, "$key $ms $expiring_fields"),
    ("HEXPIREAT", Key, Exact, "$key $at_seconds $expiring_fields"),
    ("HPEXPIREAT", Key, Exact, "$key $at_ms $expiring_fields"),
    ("HTTL", Key, Time { per_second: 1 }, "$key $counted_fields"),
    ("HPTTL", Key, Time { per_second: 1000 }, "$key $counted_fields"),
    ("HEXPIRETIME", Key, Time { per_second: 1 }, "$key $counted_fields"),
    ("HPEXPIRETIME", Key, Time { per_second: 1000 }, "$key $counted_fields"),
    ("HPERSIST", Key, Exact, "$key $counted_fields"),
    ("HSET", Key, Exact, "$key $field $small | $key a 1 b 2"),
    ("HINCRBY", Key, Exact, "$key $field $small"),
    ("HINCRBYFLOAT", Key, Exact, "$key $field $small"),
    ("HDEL", Key, Exact, "$key $field"),
    ("HGETALL", Key, UnorderedPairs, "$key"),
];

const FIELD_UPDATES: &[Definition] = &[
    ("HGETDEL", Key, Exact, "$key $counted_fields"),
    ("HGETEX", Key, Exact, "$key $field_ttl $counted_fields | $key $field_ttl $counted_fields $field_ttl"),
    ("HSETEX", Key, Exact, "$key $existence $field_ttl $counted_pairs | $key $existence $counted_pairs $existence"),
    ("HPEXPIRETIME", Key, Time { per_second: 1000 }, "$key FIELDS 2 a b"),
    ("HGETALL", Key, UnorderedPairs, "$key"),
];

/// `$new_id` is above all earlier IDs, and `$natural` an index that is not negative. `$lookup` reads other keys, so it
/// is empty where only one key is allowed.
pub const RULES: &[(&str, &str)] = &[
    ("$id", "$natural | $natural | $natural | $natural | 1 | 3-0 | 0 | $odd_id"),
    ("$odd_id", "1-1 | 01 | 1- | -1 | x | - | + | > | $empty | 5-18446744073709551615 | 18446744073709551616"),
    ("$ids", "$id | $id $ids"),
    ("$id_bound", "$id | $id | - | + | (1 | (3-0 | (0-0 | (-"),
    ("$trim", "MAXLEN $rank | MAXLEN = $natural | MINID $id | minid = $id | $odd_trim"),
    ("$odd_trim", "MAXLEN ~ 0 | MAXLEN ~ 9999 LIMIT $small | MAXLEN 5 LIMIT 1 | LIMIT 1 | MAXLEN 1 MINID 1"),
    ("$read", " | COUNT 1 | COUNT 2 | COUNT $count | COUNT 3 BLOCK 2"),
    ("$unread", "> | > | > | > | 0 | $id | $"),
    ("$group", "g | g | g | g | h"),
    ("$group_start", "$ | 0 | $id | $id ENTRIESREAD 0"),
    ("$membership", "CREATECONSUMER | DELCONSUMER"),
    ("$consumer", "c | c | d | $text"),
    ("$idle", "0 | 0 | 0 | 0 | -1 | 600000 | x"),
    ("$claim", " | FORCE | JUSTID | IDLE 1200000 | TIME 1 | RETRYCOUNT $small | LASTID $id"),
    ("$point", "$place | $place | $place | $place | $place | $place | $place | 181 0 | 0 -86 | x 0"),
    ("$place", "$longitude $latitude"),
    ("$center", "FROMMEMBER $member | FROMLONLAT $point"),
    ("$shape", "BYRADIUS $radius | BYBOX $length $length $length_unit"),
    ("$radius", "$length $length_unit"),
    ("$length", "0 | 50 | 120.5 | 300 | 300 | 900 | 900 | $index"),
    ("$length_unit", "km | km | km | KM | mi | mi | m | ft | yd"),
    ("$detail", " | | WITHDIST | WITHHASH | WITHCOORD"),
    ("$order", "ASC | DESC"),
    ("$store", " | | STORE $key"),
    ("$bit", "0 | 1 | 0 | 1 | $small"),
    ("$bitfield", "GET $bits | SET $bits $index | INCRBY $bits $index | INCRBY $bits $integer"),
    ("$bits", "$width $natural | $width $natural | $width #3 | $width $offset"),
    ("$width", "u1 | i1 | u4 | i5 | u8 | i16 | u32 | u63 | i64 | u64"),
    ("$overflow_mode", "WRAP | SAT | sat"),
    ("$sort", " | $order | $order ALPHA | GET # GET none | $order $lookup | $lookup $lookup"),
    ("$lookup", "BY k* | BY k*->f | GET k* | GET # GET k*->f"),
    ("$field", "a | a | b | $member"),
    ("$field_ttl", " | $expiry | $expiry | $expiry | PERSIST | keepttl"),
    ("$existence", " | | FNX | fxx"),
    ("$counted_pairs", "FIELDS 1 $field $value | FIELDS 2 $field 1 $field 2 | FIELDS $count a 1"),
    (
        "$expiring_fields",
        "$field_condition $counted_fields | $counted_fields $condition | NX $counted_fields $condition",
    ),
    ("$field_condition", " | | $condition | $condition | $counted_fields"),
    ("$counted_fields", "FIELDS 1 $field | FIELDS 2 a b | FIELDS 3 $field $field $field | FIELDS $count a"),
];
