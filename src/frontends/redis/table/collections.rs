//! The commands of hashes, sets, sorted sets and lists.

use kv_core::collection::End::{Back, Front};
use kv_core::collection::Kind::{Hash, List, Set, SortedSet};

use super::command::Class::{Read, Update};
use super::command::Flag::{Blocks, Merges, Moves, ReturnsValue, Stores};
use super::command::Growth::{Adds, AddsNothing};
use super::command::Handler::Key;
use super::command::{Command, Flag, Handler, key, multi};
use crate::commands::multi::algebra::Operation::{Difference, Intersection, Union};
use crate::commands::multi::algebra::Output::{Count, Reply, Store};
use crate::commands::multi::{algebra, moves, pops};
use crate::semantics::events::Event;
use crate::semantics::expiry::{EX, EXAT, PX, PXAT};
use crate::semantics::field_expiry::expire;
use crate::semantics::ranges::By;
use crate::semantics::{
    elements, field_expiry, field_updates, geo, hashes, hyperloglog, json, lists, ranges, sets, sorted_sets, streams,
    strings, transfer,
};

const POP: Handler = multi!(pops::pop);
const MOVE: Handler = multi!(moves::lmove);

const SCAN_USAGE: &str = "key cursor [MATCH pattern] [COUNT count]";
const FIELDS_USAGE: &str = "key FIELDS count field [field ...]";
pub const PARTIAL_NOTE: &str = "Replies `UNKNOWN` if it could set only some keys.";
pub const READS_NOTE: &str = "Reads each key atomically, but not all at the same instant.";
pub const STORE_NOTE: &str = "Reads the sources, then replaces the destination.";
const MOVE_NOTE: &str = "Never loses the element; after a failure it may be in both keys.";
const POP_NOTE: &str = "Tries the keys one after another.";

pub const HASHES: &[Command] = &[
    Command::new("hset", -4, Update(Adds), "key field value [field value ...]", Key(hashes::hset)).flags(&[Merges]),
    Command::new("hmset", -4, Update(Adds), "key field value [field value ...]", Key(hashes::hmset))
        .flags(&[Merges])
        .event(Event::Named("hset")),
    Command::new("hsetnx", 4, Update(Adds), "key field value", Key(hashes::hsetnx)).event(Event::Named("hset")),
    Command::new("hincrby", 4, Update(Adds), "key field increment", Key(hashes::hincrby)).flags(&[Merges]),
    Command::new("hincrbyfloat", 4, Update(Adds), "key field increment", Key(hashes::hincrbyfloat)),
    Command::new("hdel", -3, Update(AddsNothing), "key field [field ...]", key!(elements::remove, Hash))
        .flags(&[Merges]),
    Command::new("hget", 3, Read, "key field", Key(hashes::hget)),
    Command::new("hmget", -3, Read, "key field [field ...]", Key(hashes::hmget)),
    Command::new("hexists", 3, Read, "key field", key!(elements::contains, Hash)),
    Command::new("hstrlen", 3, Read, "key field", Key(hashes::hstrlen)),
    Command::new("hlen", 2, Read, "key", Key(|_, entry| elements::len(entry, Hash))),
    Command::new("hgetall", 2, Read, "key", Key(hashes::hgetall)),
    Command::new("hkeys", 2, Read, "key", Key(hashes::hkeys)),
    Command::new("hvals", 2, Read, "key", Key(hashes::hvals)),
    Command::new("hrandfield", -2, Read, "key [count [WITHVALUES]]", key!(elements::random, Hash)),
    Command::new("hscan", -3, Read, "key cursor [MATCH pattern] [COUNT count] [NOVALUES]", key!(elements::scan, Hash)),
    field_ttl("hexpire", "key seconds [NX | XX | GT | LT] FIELDS count field [field ...]", key!(expire, EX)),
    field_ttl("hpexpire", "key ms [NX | XX | GT | LT] FIELDS count field [field ...]", key!(expire, PX)),
    field_ttl("hexpireat", "key time [NX | XX | GT | LT] FIELDS count field [field ...]", key!(expire, EXAT)),
    field_ttl("hpexpireat", "key time [NX | XX | GT | LT] FIELDS count field [field ...]", key!(expire, PXAT)),
    Command::new("httl", -5, Read, FIELDS_USAGE, key!(field_expiry::ttl, EX)),
    Command::new("hpttl", -5, Read, FIELDS_USAGE, key!(field_expiry::ttl, PX)),
    Command::new("hexpiretime", -5, Read, FIELDS_USAGE, key!(field_expiry::ttl, EXAT)),
    Command::new("hpexpiretime", -5, Read, FIELDS_USAGE, key!(field_expiry::ttl, PXAT)),
    Command::new("hpersist", -5, Update(AddsNothing), FIELDS_USAGE, Key(field_expiry::persist)),
    Command::new("hgetdel", -5, Update(AddsNothing), FIELDS_USAGE, Key(field_updates::hgetdel))
        .flags(&[ReturnsValue])
        .event(Event::Named("hdel")),
    Command::new(
        "hgetex",
        -5,
        Update(AddsNothing),
        "key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS count field [field ...]",
        Key(field_updates::hgetex),
    )
    .flags(&[ReturnsValue])
    .event(Event::None),
    Command::new(
        "hsetex",
        -6,
        Update(Adds),
        "key [NX | XX] [FNX | FXX] [EX | PX | EXAT | PXAT time | KEEPTTL] FIELDS count field value [field value ...]",
        Key(field_updates::hsetex),
    )
    .event(Event::Named("hset")),
];

pub const SETS: &[Command] = &[
    Command::new("sadd", -3, Update(Adds), "key member [member ...]", Key(sets::sadd)).flags(&[Merges]),
    Command::new("srem", -3, Update(AddsNothing), "key member [member ...]", key!(elements::remove, Set))
        .flags(&[Merges]),
    Command::new("spop", -2, Update(AddsNothing), "key [count]", Key(sets::spop)).flags(&[ReturnsValue]),
    Command::new("sismember", 3, Read, "key member", key!(elements::contains, Set)),
    Command::new("smismember", -3, Read, "key member [member ...]", Key(sets::smismember)),
    Command::new("scard", 2, Read, "key", Key(|_, entry| elements::len(entry, Set))),
    Command::new("smembers", 2, Read, "key", Key(sets::smembers)),
    Command::new("srandmember", -2, Read, "key [count]", key!(elements::random, Set)),
    Command::new("sscan", -3, Read, SCAN_USAGE, key!(elements::scan, Set)),
    Command::new("smove", 4, Update(AddsNothing), "source destination member", multi!(moves::smove))
        .keys(1, 2, 1)
        .flags(&[Moves])
        .note(MOVE_NOTE),
    set_reply("sunion", multi!(algebra::sets, Union, Reply)),
    set_reply("sinter", multi!(algebra::sets, Intersection, Reply)),
    set_reply("sdiff", multi!(algebra::sets, Difference, Reply)),
    counted_reply("sintercard", "numkeys key [key ...] [LIMIT limit]", multi!(algebra::sintercard)),
    set_store("sunionstore", multi!(algebra::sets, Union, Store)),
    set_store("sinterstore", multi!(algebra::sets, Intersection, Store)),
    set_store("sdiffstore", multi!(algebra::sets, Difference, Store)),
];

pub const SORTED_SETS: &[Command] = &[
    Command::new(
        "zadd",
        -4,
        Update(Adds),
        "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
        Key(sorted_sets::zadd),
    )
    .merges_unless(sorted_sets::is_conditional)
    .note("The score -0 is stored as 0."),
    Command::new("zincrby", 4, Update(Adds), "key increment member", Key(sorted_sets::zincrby))
        .flags(&[Merges])
        .event(Event::Named("zincr")),
    Command::new("zrem", -3, Update(AddsNothing), "key member [member ...]", key!(elements::remove, SortedSet))
        .flags(&[Merges]),
    Command::new("zremrangebyrank", 4, Update(AddsNothing), "key start stop", key!(ranges::remove, By::Rank))
        .flags(&[Merges]),
    Command::new("zremrangebyscore", 4, Update(AddsNothing), "key min max", key!(ranges::remove, By::Score))
        .flags(&[Merges]),
    Command::new("zremrangebylex", 4, Update(AddsNothing), "key min max", key!(ranges::remove, By::Lex))
        .flags(&[Merges]),
    Command::new("zpopmin", -2, Update(AddsNothing), "key [count]", key!(sorted_sets::pop, Front))
        .flags(&[ReturnsValue]),
    Command::new("zpopmax", -2, Update(AddsNothing), "key [count]", key!(sorted_sets::pop, Back))
        .flags(&[ReturnsValue]),
    Command::new("zscore", 3, Read, "key member", Key(sorted_sets::zscore)),
    Command::new("zmscore", -3, Read, "key member [member ...]", Key(sorted_sets::zmscore)),
    Command::new("zrank", -3, Read, "key member [WITHSCORE]", key!(sorted_sets::rank, Front)),
    Command::new("zrevrank", -3, Read, "key member [WITHSCORE]", key!(sorted_sets::rank, Back)),
    Command::new("zcard", 2, Read, "key", Key(|_, entry| elements::len(entry, SortedSet))),
    Command::new("zcount", 4, Read, "key min max", key!(ranges::count, By::Score)),
    Command::new("zlexcount", 4, Read, "key min max", key!(ranges::count, By::Lex)),
    range(
        "zrange",
        "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        key!(ranges::range, None),
    ),
    range("zrevrange", "key start stop [WITHSCORES]", key!(ranges::range, Some((By::Rank, Back)))),
    range(
        "zrangebyscore",
        "key min max [WITHSCORES] [LIMIT offset count]",
        key!(ranges::range, Some((By::Score, Front))),
    ),
    range(
        "zrevrangebyscore",
        "key max min [WITHSCORES] [LIMIT offset count]",
        key!(ranges::range, Some((By::Score, Back))),
    ),
    range("zrangebylex", "key min max [LIMIT offset count]", key!(ranges::range, Some((By::Lex, Front)))),
    range("zrevrangebylex", "key max min [LIMIT offset count]", key!(ranges::range, Some((By::Lex, Back)))),
    Command::new("zrandmember", -2, Read, "key [count [WITHSCORES]]", key!(elements::random, SortedSet)),
    Command::new(
        "zscan",
        -3,
        Read,
        "key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        key!(elements::scan, SortedSet),
    ),
    counted_reply("zunion", WEIGHTED_REPLY_USAGE, multi!(algebra::sorted_sets, Union, Reply)),
    counted_reply("zinter", WEIGHTED_REPLY_USAGE, multi!(algebra::sorted_sets, Intersection, Reply)),
    counted_reply("zdiff", "numkeys key [key ...] [WITHSCORES]", multi!(algebra::sorted_sets, Difference, Reply)),
    counted_reply(
        "zintercard",
        "numkeys key [key ...] [LIMIT limit]",
        multi!(algebra::sorted_sets, Intersection, Count),
    ),
    counted_store("zunionstore", WEIGHTED_STORE_USAGE, multi!(algebra::sorted_sets, Union, Store)),
    counted_store("zinterstore", WEIGHTED_STORE_USAGE, multi!(algebra::sorted_sets, Intersection, Store)),
    counted_store("zdiffstore", "destination numkeys key [key ...]", multi!(algebra::sorted_sets, Difference, Store)),
    Command::new(
        "zrangestore",
        -5,
        Update(Adds),
        "destination source start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
        multi!(algebra::zrangestore),
    )
    .keys(1, 2, 1)
    .flags(&[Stores])
    .note(STORE_NOTE),
    Command::new("zmpop", -4, Update(AddsNothing), "numkeys key [key ...] MIN | MAX [COUNT count]", POP)
        .flags(&[Flag::KeyCountAt(1), ReturnsValue])
        .note(POP_NOTE),
    Command::new("bzmpop", -5, Update(AddsNothing), "timeout numkeys key [key ...] MIN | MAX [COUNT count]", POP)
        .flags(&[Flag::KeyCountAt(2), ReturnsValue, Blocks(SortedSet)])
        .note(POP_NOTE),
    blocking_pop("bzpopmin", &[ReturnsValue, Blocks(SortedSet)]),
    blocking_pop("bzpopmax", &[ReturnsValue, Blocks(SortedSet)]),
];

const WEIGHTED_REPLY_USAGE: &str =
    "numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX | COUNT] [WITHSCORES]";
const WEIGHTED_STORE_USAGE: &str =
    "destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX | COUNT]";

pub const LISTS: &[Command] = &[
    Command::new("lpush", -3, Update(Adds), "key element [element ...]", key!(lists::push, Front)),
    Command::new("rpush", -3, Update(Adds), "key element [element ...]", key!(lists::push, Back)),
    Command::new("lpushx", -3, Update(Adds), "key element [element ...]", key!(lists::push_if_exists, Front))
        .event(Event::Named("lpush")),
    Command::new("rpushx", -3, Update(Adds), "key element [element ...]", key!(lists::push_if_exists, Back))
        .event(Event::Named("rpush")),
    Command::new("lpop", -2, Update(AddsNothing), "key [count]", key!(lists::pop, Front)).flags(&[ReturnsValue]),
    Command::new("rpop", -2, Update(AddsNothing), "key [count]", key!(lists::pop, Back)).flags(&[ReturnsValue]),
    Command::new("linsert", 5, Update(Adds), "key BEFORE | AFTER pivot element", Key(lists::linsert)),
    Command::new("lset", 4, Update(Adds), "key index element", Key(lists::lset)),
    Command::new("lrem", 4, Update(AddsNothing), "key count element", Key(lists::lrem)),
    Command::new("ltrim", 4, Update(AddsNothing), "key start stop", Key(lists::ltrim)),
    Command::new("llen", 2, Read, "key", Key(|_, entry| elements::len(entry, List))),
    Command::new("lindex", 3, Read, "key index", Key(lists::lindex)),
    Command::new("lrange", 4, Read, "key start stop", Key(lists::lrange)),
    Command::new("lpos", -3, Read, "key element [RANK rank] [COUNT count] [MAXLEN length]", Key(lists::lpos)),
    list_move("lmove", 5, "source destination LEFT | RIGHT LEFT | RIGHT").flags(&[Moves, ReturnsValue]),
    list_move("rpoplpush", 3, "source destination").flags(&[Moves, ReturnsValue]),
    list_move("blmove", 6, "source destination LEFT | RIGHT LEFT | RIGHT timeout").flags(&[
        Moves,
        ReturnsValue,
        Blocks(List),
    ]),
    list_move("brpoplpush", 4, "source destination timeout").flags(&[Moves, ReturnsValue, Blocks(List)]),
    Command::new("lmpop", -4, Update(AddsNothing), "numkeys key [key ...] LEFT | RIGHT [COUNT count]", POP)
        .flags(&[Flag::KeyCountAt(1), ReturnsValue])
        .note(POP_NOTE),
    Command::new("blmpop", -5, Update(AddsNothing), "timeout numkeys key [key ...] LEFT | RIGHT [COUNT count]", POP)
        .flags(&[Flag::KeyCountAt(2), ReturnsValue, Blocks(List)])
        .note(POP_NOTE),
    blocking_pop("blpop", &[ReturnsValue, Blocks(List)]),
    blocking_pop("brpop", &[ReturnsValue, Blocks(List)]),
];

/// Parts of other commands. They are valid only in programs.
pub const INTERNAL: &[Command] = &[
    Command::new("kv.dump", -2, Read, "key [RESERVED]", Key(transfer::dump)),
    Command::new("kv.zdump", -4, Read, "key start stop [option ...]", Key(ranges::dump)),
    Command::new("kv.restore", -5, Update(Adds), "key contents expires-ms REPLACE | NX", Key(transfer::restore))
        .event(Event::OfWhole),
    Command::new(
        "kv.remove",
        -5,
        Update(AddsNothing),
        "key HASH | SET context name [name ...]",
        Key(elements::remove_observed),
    )
    .flags(&[Merges]),
    Command::new("kv.rotate", 4, Update(AddsNothing), "key LEFT | RIGHT LEFT | RIGHT", Key(transfer::rotate)),
    Command::new("kv.lreserve", 4, Update(AddsNothing), "key id LEFT | RIGHT", Key(transfer::reserve_element)),
    Command::new("kv.sreserve", 4, Update(AddsNothing), "key id member", Key(transfer::reserve_member)),
    Command::new("kv.settle", 4, Update(AddsNothing), "key id RENEW | CONFIRM | CANCEL", Key(transfer::settle)),
    Command::new("kv.geodump", -4, Read, "key command argument ...", Key(geo::search::dump)),
    Command::new("kv.pfmerge", 3, Update(Adds), "key sketch", Key(hyperloglog::merge)).event(Event::Named("pfadd")),
    Command::new("kv.xread", 4, Read, "key id count", Key(streams::entries::read)),
    Command::new("kv.xcheck", -4, Read, "key group id [consumer]", Key(streams::groups::check_read)),
    Command::new(
        "kv.xreadgroup",
        -6,
        Update(AddsNothing),
        "key group id consumer count [NOACK]",
        Key(streams::groups::read),
    )
    .event(Event::None),
    Command::new(
        "kv.xreadclaim",
        -7,
        Update(AddsNothing),
        "key ms group id consumer count [NOACK]",
        Key(streams::groups::read_with_claim),
    )
    .event(Event::None),
    Command::new("kv.setcheck", -3, Read, "key value [option ...]", Key(strings::check_set)),
    Command::new("kv.jsonget", 3, Read, "key path", Key(json::reads::get_or_null)),
    Command::new("kv.jsoncheck", -4, Read, "key path value [path value ...]", Key(json::updates::check_each)),
    Command::new("kv.jsonset", -4, Update(Adds), "key path value [path value ...]", Key(json::updates::set_each))
        .event(Event::OfWhole),
];

const fn field_ttl(name: &'static str, usage: &'static str, handler: Handler) -> Command {
    Command::new(name, -6, Update(Adds), usage, handler).event(Event::Named("hexpire"))
}

const fn set_reply(name: &'static str, handler: Handler) -> Command {
    Command::new(name, -2, Read, "key [key ...]", handler).keys(1, -1, 1).note(READS_NOTE)
}

const fn set_store(name: &'static str, handler: Handler) -> Command {
    Command::new(name, -3, Update(Adds), "destination key [key ...]", handler)
        .keys(1, -1, 1)
        .flags(&[Stores])
        .note(STORE_NOTE)
}

const fn counted_reply(name: &'static str, usage: &'static str, handler: Handler) -> Command {
    Command::new(name, -3, Read, usage, handler).flags(&[Flag::KeyCountAt(1)]).note(READS_NOTE)
}

const fn counted_store(name: &'static str, usage: &'static str, handler: Handler) -> Command {
    Command::new(name, -4, Update(Adds), usage, handler)
        .keys(1, 1, 1)
        .flags(&[Flag::KeyCountAt(2), Stores])
        .note(STORE_NOTE)
}

const fn range(name: &'static str, usage: &'static str, handler: Handler) -> Command {
    Command::new(name, -4, Read, usage, handler)
}

const fn list_move(name: &'static str, arity: i64, usage: &'static str) -> Command {
    Command::new(name, arity, Update(Adds), usage, MOVE).keys(1, 2, 1).note(MOVE_NOTE)
}

const fn blocking_pop(name: &'static str, flags: &'static [Flag]) -> Command {
    Command::new(name, -3, Update(AddsNothing), "key [key ...] timeout", POP).keys(1, -2, 1).flags(flags).note(POP_NOTE)
}
