//! Translates the commands that only an AOF has, and those of newer servers, into commands of KV.

use bytes::Bytes;

use super::Words;

pub const RECORD_MESSAGE: &str = "xidmprecord";

/// `LMOVEM source destination from to [COUNT|EXACTLY count OBO|BULK]`. It is logged only if it moves something.
const MOVE_ELEMENTS: &str = "
    local from, to, order = ARGV[1]:upper(), ARGV[2]:upper(), (ARGV[5] or 'OBO'):upper()
    local popped = redis.call(from == 'LEFT' and 'lpop' or 'rpop', KEYS[1], ARGV[4] or 1) or {}
    local is_reversed = order == 'BULK' and from == to
    for i = 1, #popped do
        redis.call(to == 'LEFT' and 'lpush' or 'rpush', KEYS[2], popped[is_reversed and #popped + 1 - i or i])
    end";

/// `ZMOVE source destination MIN|MAX|BYSCORE min max [COUNT count]`.
const MOVE_RANGE: &str = "
    local which = ARGV[1]:upper()
    local found
    if which == 'BYSCORE' then
        found = redis.call('zrangebyscore', KEYS[1], ARGV[2], ARGV[3], 'withscores', 'limit', 0, ARGV[5] or -1)
    else
        local from = which == 'MIN' and {'-inf', '+inf'} or {'+inf', '-inf'}
        local command = which == 'MIN' and 'zrangebyscore' or 'zrevrangebyscore'
        found = redis.call(command, KEYS[1], from[1], from[2], 'withscores', 'limit', 0, ARGV[3] or 1)
    end
    for i = 1, #found, 2 do
        redis.call('zadd', KEYS[2], found[i + 1], found[i])
        redis.call('zrem', KEYS[1], found[i])
    end";

/// `ZMOVEMEMBER source destination [NX|XX] MEMBERS count member...`. The condition may also come last.
const MOVE_MEMBERS: &str = "
    local first = ARGV[1]:upper() == 'MEMBERS' and 3 or 4
    local last = first + tonumber(ARGV[first - 1]) - 1
    local condition = (first == 4 and ARGV[1] or ARGV[last + 1] or ''):upper()
    for i = first, last do
        local score = redis.call('zscore', KEYS[1], ARGV[i])
        if score and condition ~= (redis.call('zscore', KEYS[2], ARGV[i]) and 'NX' or 'XX') then
            redis.call('zadd', KEYS[2], score, ARGV[i])
            redis.call('zrem', KEYS[1], ARGV[i])
        end
    end";

/// A command that has no translation stays as it is.
pub fn translate(mut command: Words) -> impl Iterator<Item = Words> {
    let translated = match (&command[0][..], command.len()) {
        (b"xadd", 2..) => add_entry(command),
        (b"xtrim", _) => {
            remove_options(&mut command);
            [Some(command), None]
        }
        // A Roaring bitmap is a string in KV. The conversion creates a missing key.
        (b"bitconvert", 2) => [Some(vec!["append".into(), command[1].clone(), Bytes::new()]), None],
        (b"bitroarop", _) => {
            command[0] = "bitop".into();
            [Some(command), None]
        }
        (b"saddex", _) => [Some(add_members(&command).unwrap_or(command)), None],
        (b"lmovem", 5 | 8) => [Some(as_script(MOVE_ELEMENTS, command)), None],
        (b"zmove", 4..) => [Some(as_script(MOVE_RANGE, command)), None],
        (b"zmovemember", 6..) => [Some(as_script(MOVE_MEMBERS, command)), None],
        _ => [Some(command), None],
    };
    translated.into_iter().flatten()
}

fn as_script(source: &'static str, mut command: Words) -> Words {
    command.splice(..1, ["eval".into(), source.into(), "2".into()]);
    command
}

/// `SADDEX` is logged only if its condition holds. `None` if it sets a TTL, which the members of a set cannot have.
fn add_members(command: &Words) -> Option<Words> {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let start = 2 + command.get(2..)?.iter().position(|word| is(word, "members"))?;
    let (members, last_options) = command.get(start + 2..)?.split_at_checked(super::number(&command[start + 1])?)?;
    let mut options = command[2..start].iter().chain(last_options);
    let has_no_ttl = options.all(|option| ["mnx", "mxx", "keepttl"].iter().any(|name| is(option, name)));
    has_no_ttl.then(|| [&["sadd".into(), command[1].clone()], members].concat())
}

/// Redis logs `XADD IDMP` with the entry's ID, which a client could not send.
fn add_entry(mut command: Words) -> [Option<Words>; 2] {
    let RemovedOptions { idempotency, end } = remove_options(&mut command);
    let id = command.get(end).cloned().unwrap_or_default();
    // Only a repeated message, which has added nothing, is logged without its ID.
    if !idempotency.is_empty() && id == "*" {
        return [None, None];
    }
    // KV derives other message IDs for `IDMPAUTO` than Redis does, so those are of no use.
    let [_, producer, message] = &idempotency[..] else { return [Some(command), None] };
    let record = vec![RECORD_MESSAGE.into(), command[1].clone(), producer.clone(), message.clone(), id];
    [Some(command), Some(record)]
}

struct RemovedOptions {
    /// `IDMP` or `IDMPAUTO` with its arguments, if there was one.
    idempotency: Words,
    /// The position after the remaining options.
    end: usize,
}

/// Removes those options of `XADD` or `XTRIM` that are valid only in an AOF. Redis logs an approximate trim as an exact
/// one, but keeps its `LIMIT`, which only an approximate one may have.
fn remove_options(command: &mut Words) -> RemovedOptions {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let mut idempotency = vec![];
    let mut is_approximate = false;
    let mut at = 2;
    while at + 1 < command.len() {
        let word = &command[at];
        if is(word, "limit") && is_approximate {
            at += 2;
        } else if is(word, "limit") {
            command.drain(at..at + 2);
        } else if is(word, "maxlen") || is(word, "minid") {
            is_approximate = command[at + 1] == "~";
            at += if is_approximate || command[at + 1] == "=" { 3 } else { 2 };
        } else if is(word, "idmp") && at + 2 < command.len() {
            idempotency = command.drain(at..at + 3).collect();
        } else if is(word, "idmpauto") {
            idempotency = command.drain(at..at + 2).collect();
        } else if word.first().is_some_and(u8::is_ascii_alphabetic) {
            at += 1;
        } else {
            // The entry's ID ends the options.
            break;
        }
    }
    RemovedOptions { idempotency, end: at }
}
