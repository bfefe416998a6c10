//! The [`grammar`](super::grammar) of hashes, sets, sorted sets and lists.

use super::comparison::Comparison::{Exact, Float, Page, Random, Unordered, UnorderedPairs};
use super::grammar::Class::{Cursor, Key, Sample};
use super::grammar::Definition;

/// The commands on one type, and how to fill a key for them.
#[derive(Clone, Copy)]
pub struct Family {
    pub commands: &'static [Definition],
    /// The command or script that adds elements, and the template of one element. `$next` is the element's name.
    pub fill: (&'static str, &'static str),
}

const FAMILIES: [Family; 5] = [
    Family { commands: HASH, fill: ("HSET", "$next $index") },
    Family { commands: SET, fill: ("SADD", "$next") },
    Family { commands: SORTED_SET, fill: ("ZADD", "$quarter $next") },
    Family { commands: LIST, fill: ("RPUSH", "$element") },
    Family { commands: LEXICAL, fill: ("ZADD", "0 $next") },
];

/// The families whose commands may meet on one key.
pub type Theme = &'static [Family];

pub const THEMES: &[Theme] =
    &[&[FAMILIES[0]], &[FAMILIES[1]], &[FAMILIES[2]], &[FAMILIES[3]], &[FAMILIES[4]], FAMILIES.split_at(4).0];

const HASH: &[Definition] = &[
    ("HSET", Key, Exact, "$key $fields"),
    ("HMSET", Key, Exact, "$key $fields"),
    ("HSETNX", Key, Exact, "$key $member $value"),
    ("HGET", Key, Exact, "$key $member"),
    ("HMGET", Key, Exact, "$key $members"),
    ("HDEL", Key, Exact, "$key $members"),
    ("HLEN", Key, Exact, "$key"),
    ("HSTRLEN", Key, Exact, "$key $member"),
    ("HEXISTS", Key, Exact, "$key $member"),
    ("HKEYS", Key, Unordered, "$key"),
    ("HVALS", Key, Unordered, "$key"),
    ("HGETALL", Key, UnorderedPairs, "$key"),
    ("HINCRBY", Key, Exact, "$key $member $integer"),
    ("HINCRBYFLOAT", Key, Float, "$key $member $float | $key $member $small"),
    ("HRANDFIELD", Key, Random, "$key | $key $sample | $key $sample WITHVALUES"),
    ("HRANDFIELD", Sample, Random, "$key | $key $sample | $key $sample WITHVALUES"),
    ("HSCAN", Key, Page { width: 2 }, "$key 0 COUNT 5000"),
    ("HSCAN", Key, Page { width: 1 }, "$key 0 NOVALUES COUNT 5000"),
    ("HSCAN", Cursor, Exact, "$key 0 $element_scan $element_scan"),
];

const SET: &[Definition] = &[
    ("SADD", Key, Exact, "$key $members"),
    ("SADD", Key, Exact, "$key $member"),
    ("SREM", Key, Exact, "$key $members"),
    ("SCARD", Key, Exact, "$key"),
    ("SISMEMBER", Key, Exact, "$key $member"),
    ("SMISMEMBER", Key, Exact, "$key $members"),
    ("SMEMBERS", Key, Unordered, "$key"),
    ("SMOVE", Key, Exact, "$key $key $member"),
    ("SINTER", Key, Unordered, "$keys"),
    ("SUNION", Key, Unordered, "$keys"),
    ("SDIFF", Key, Unordered, "$keys"),
    ("SINTERCARD", Key, Exact, "$counted_keys | $counted_keys LIMIT $integer"),
    ("SINTERSTORE", Key, Exact, "$key $keys"),
    ("SUNIONSTORE", Key, Exact, "$key $keys"),
    ("SDIFFSTORE", Key, Exact, "$key $keys"),
    ("SRANDMEMBER", Key, Random, "$key | $key $sample"),
    ("SRANDMEMBER", Sample, Random, "$key | $key $sample"),
    // These counts leave no choice, so the servers keep the same members. Truncation would leave one.
    ("SPOP", Key, Unordered, "$key 0 | $key 100000 | $key -1 | $key $malformed"),
    ("SPOP", Sample, Random, "$key | $key $count"),
    ("SSCAN", Key, Page { width: 1 }, "$key 0 COUNT 5000"),
    ("SSCAN", Cursor, Exact, "$key 0 $element_scan $element_scan"),
];

const SORTED_SET: &[Definition] = &[
    ("ZADD", Key, Exact, "$key $scored"),
    ("ZADD", Key, Exact, "$key $zadd $scored | $key $zadd $zadd $score $member | $key $zadd INCR $score $member"),
    ("ZINCRBY", Key, Exact, "$key $score $member"),
    ("ZREM", Key, Exact, "$key $members"),
    ("ZCARD", Key, Exact, "$key"),
    ("ZSCORE", Key, Exact, "$key $member"),
    ("ZMSCORE", Key, Exact, "$key $members"),
    ("ZRANK", Key, Exact, "$key $member | $key $member WITHSCORE"),
    ("ZREVRANK", Key, Exact, "$key $member | $key $member WITHSCORE"),
    ("ZCOUNT", Key, Exact, "$key $bound $bound"),
    ("ZRANGE", Key, Exact, "$key $range $with_scores"),
    ("ZRANGESTORE", Key, Exact, "$key $key $range"),
    ("ZREVRANGE", Key, Exact, "$key $rank $rank $with_scores"),
    ("ZRANGEBYSCORE", Key, Exact, "$key $bound $bound $with_scores $limit"),
    ("ZREVRANGEBYSCORE", Key, Exact, "$key $bound $bound $limit $with_scores"),
    ("ZREMRANGEBYRANK", Key, Exact, "$key $rank $rank"),
    ("ZREMRANGEBYSCORE", Key, Exact, "$key $bound $bound"),
    ("ZPOPMIN", Key, Exact, "$key | $key $count"),
    ("ZPOPMAX", Key, Exact, "$key | $key $count"),
    ("ZMPOP", Key, Exact, "$counted_keys $extremum $pop_count"),
    ("BZPOPMIN", Key, Exact, "$keys $timeout"),
    ("BZPOPMAX", Key, Exact, "$keys $timeout"),
    ("BZMPOP", Key, Exact, "$timeout $counted_keys $extremum $pop_count"),
    ("ZUNION", Key, Exact, "$weighted_keys $aggregate $with_scores"),
    ("ZINTER", Key, Exact, "$weighted_keys $with_scores $aggregate"),
    ("ZDIFF", Key, Exact, "$counted_keys $with_scores"),
    ("ZINTERCARD", Key, Exact, "$counted_keys | $counted_keys LIMIT $integer"),
    ("ZUNIONSTORE", Key, Exact, "$key $weighted_keys $aggregate"),
    ("ZINTERSTORE", Key, Exact, "$key $weighted_keys $aggregate"),
    ("ZDIFFSTORE", Key, Exact, "$key $counted_keys"),
    ("ZRANDMEMBER", Key, Random, "$key | $key $sample | $key $sample WITHSCORES"),
    ("ZRANDMEMBER", Sample, Random, "$key | $key $sample | $key $sample WITHSCORES"),
    ("ZSCAN", Key, Page { width: 2 }, "$key 0 COUNT 5000"),
    ("ZSCAN", Cursor, Exact, "$key 0 $element_scan $element_scan"),
];

/// Lexical ranges are defined only if all scores are equal, so this family writes no other score than 0.
const LEXICAL: &[Definition] = &[
    ("ZADD", Key, Exact, "$key 0 $member | $key 0 $member 0 $member 0 $member"),
    ("ZRANK", Key, Exact, "$key $member"),
    ("ZLEXCOUNT", Key, Exact, "$key $lex $lex"),
    ("ZRANGEBYLEX", Key, Exact, "$key $lex $lex $limit"),
    ("ZREVRANGEBYLEX", Key, Exact, "$key $lex $lex $limit"),
    ("ZREMRANGEBYLEX", Key, Exact, "$key $lex $lex"),
    ("ZRANGE", Key, Exact, "$key $lex $lex BYLEX $reverse $limit | $key $lex $lex BYLEX $with_scores"),
    ("ZRANGESTORE", Key, Exact, "$key $key $lex $lex BYLEX $reverse $limit"),
    ("ZRANDMEMBER", Sample, Random, "$key $sample"),
    ("ZSCAN", Cursor, Exact, "$key 0 $element_scan"),
];

const LIST: &[Definition] = &[
    ("LPUSH", Key, Exact, "$key $members"),
    ("RPUSH", Key, Exact, "$key $members"),
    ("LPUSHX", Key, Exact, "$key $members"),
    ("RPUSHX", Key, Exact, "$key $members"),
    ("LPOP", Key, Exact, "$key | $key $count"),
    ("RPOP", Key, Exact, "$key | $key $count"),
    ("LLEN", Key, Exact, "$key"),
    ("LINDEX", Key, Exact, "$key $rank"),
    // Redis 7.4 truncates this index to 32 bits, and then overwrites an element that the command does not name.
    ("LSET", Key, Exact, "$key $rank32 $member"),
    ("LRANGE", Key, Exact, "$key $rank $rank"),
    ("LTRIM", Key, Exact, "$key $rank $rank | $key 1 -2"),
    ("LINSERT", Key, Exact, "$key BEFORE $member $member | $key after $member $member"),
    ("LREM", Key, Exact, "$key $small $member | $key $malformed $member"),
    ("LPOS", Key, Exact, "$key $member $position $position $position"),
    ("LMOVE", Key, Exact, "$key $key $end $end"),
    ("RPOPLPUSH", Key, Exact, "$key $key"),
    ("LMPOP", Key, Exact, "$counted_keys $end $pop_count"),
    ("BLPOP", Key, Exact, "$keys $timeout"),
    ("BRPOP", Key, Exact, "$keys $timeout"),
    ("BLMOVE", Key, Exact, "$key $key $end $end $timeout"),
    ("BRPOPLPUSH", Key, Exact, "$key $key $timeout"),
    ("BLMPOP", Key, Exact, "$timeout $counted_keys $end $pop_count"),
];

/// `$element` is one of the names that fill the episode's keys, `$index` a rank among them, and `$quarter` a score in
/// their range. No rule yields a score of -0, which Redis keeps or loses depending on its encoding.
pub const RULES: &[(&str, &str)] = &[
    ("$member", "$element | $element | $element | $element | $element | $element | $text | $small | $long"),
    ("$members", "$member | $member $members"),
    ("$fields", "$member $value | $member $value $fields | $member $long"),
    ("$scored", "$score $member | $score $member $scored"),
    ("$score", "$quarter | $quarter | $quarter | $quarter | $small | $small | $odd_score"),
    ("$odd_score", "inf | -inf | +inf | 0.1 | 1e17 | 1e-5 | 3.0e3 | .5 | nan | 1e5000 | $empty | $padded | x"),
    ("$bound", "$quarter | $quarter | $open_quarter | $open_quarter | -inf | +inf | $odd_bound"),
    ("$odd_bound", "(-inf | (inf | $small | nan | x | [1"),
    ("$lex", "$closed_element | $closed_element | $open_element | $open_element | - | + | $odd_lex"),
    ("$odd_lex", "[ | ( | [a | (ż | a | +a | $empty"),
    ("$rank", "$index | $index | $index | 0 | -1 | $integer"),
    ("$rank32", "$index | $index | $index | 0 | -1 | $integer32"),
    ("$integer32", "$small | $small | $small | $small | $extreme32 | $malformed"),
    ("$extreme32", "2147483647 | 2147483646 | -2147483647 | -2147483648 | 65536 | -65537"),
    ("$range", "$rank $rank $reverse | $bound $bound BYSCORE $reverse $limit | $rank $rank $reverse $limit"),
    ("$reverse", " | REV"),
    ("$with_scores", " | WITHSCORES | withscores"),
    ("$limit", " | | LIMIT $small $small | LIMIT 1 $rank"),
    ("$zadd", "NX | XX | GT | lt | CH | CH"),
    ("$count", "0 | 1 | 1 | 2 | 3 | 40 | -1 | $malformed"),
    ("$pop_count", " | COUNT $count"),
    ("$sample", "$small | $small | $small | $index | $malformed"),
    ("$counted_keys", "1 $key | 2 $key $key | 2 $key $key | 3 $key $key $key | $bad_count $key"),
    ("$bad_count", "0 | -1 | 99 | x"),
    ("$weighted_keys", "$counted_keys | 1 $key WEIGHTS $weight | 2 $key $key WEIGHTS $weight $weight"),
    ("$weight", "1 | 2 | 3 | 0.5 | inf | x"),
    ("$aggregate", " | | AGGREGATE SUM | AGGREGATE MIN | aggregate max"),
    ("$extremum", "MIN | MAX | max"),
    ("$end", "LEFT | RIGHT | left | right"),
    ("$position", " | RANK $small | COUNT $count | MAXLEN $rank"),
    ("$timeout", "0.002 | 0.002 | 0.002 | 0.002 | 0.002 | 0.002 | -1 | x"),
    ("$element_scan", " | COUNT 100 | COUNT $small | MATCH *1* | MATCH e000?* | MATCH $pattern"),
];
