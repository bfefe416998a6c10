//! Decides whether KV's reply agrees with that of Redis, and lists the differences that `docs/reference/redis.md`
//! allows.

use super::Exchange;
use super::connection::Value;
use super::generator::Command;

/// The longest time that may pass between a command on one server and the same command on the other.
const TOLERANCE_S: i64 = 120;
/// The grammar's absolute expiries start at this Unix time. They do not depend on a clock.
const ABSOLUTE_S: i64 = 4_000_000_000;
/// A larger number is the TTL or expiry of the grammar's most distant time.
const ABSOLUTE_END_S: i64 = ABSOLUTE_S + 10;

/// How two successful replies are compared. Errors are always compared by their text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    Exact,
    /// Exact, except for [`Allowance::FloatPrecision`].
    Float,
    /// A TTL or expiry, which may depend on the clock.
    Time {
        per_second: i64,
    },
    Unordered,
    /// Fields with their values, in any order.
    UnorderedPairs,
    /// The cursor and the unordered entries of a scan that ends in one call.
    Page {
        width: usize,
    },
    /// Random elements. Only the types and lengths of the aggregates must be equal.
    Random,
    /// The content is random, or describes the server.
    SameType,
    /// A size. Redis may include expired keys that it has not removed yet.
    Estimate,
    /// Exact, except for the times and the radix tree in a description of a stream.
    StreamState,
}

impl Comparison {
    pub fn agrees(self, redis: &Value, kv: &Value) -> bool {
        match (self, redis, kv) {
            _ if redis == kv => true,
            (Comparison::Time { per_second }, Value::Line(':', a), Value::Line(':', b)) => {
                let (a, b) = (a.parse::<i64>().unwrap(), b.parse::<i64>().unwrap());
                let depends_on_clock = a > 0 && b > 0 && !(ABSOLUTE_S..ABSOLUTE_END_S).contains(&(a / per_second));
                depends_on_clock && (a - b).abs() <= TOLERANCE_S * per_second
            }
            (Comparison::Estimate, Value::Line(':', _), Value::Line(':' | '$' | '_', _)) => true,
            (Comparison::StreamState, ..) => {
                let has_newer_fields = redis.leaves().iter().any(|name| name.bytes() == b"idmp-duration");
                stream_state(redis, has_newer_fields) == stream_state(kv, has_newer_fields)
            }
            (Comparison::Unordered, ..) => is_permutation(redis, kv, 1),
            (Comparison::UnorderedPairs, ..) => is_permutation(redis, kv, 2),
            (Comparison::Page { width }, Value::Aggregate('*', left), Value::Aggregate('*', right)) => {
                matches!((&left[..], &right[..]), ([a, left], [b, right]) if a == b && is_permutation(left, right, width))
            }
            (Comparison::Random | Comparison::Time { .. }, Value::Aggregate(a, left), Value::Aggregate(b, right)) => {
                a == b && left.len() == right.len() && left.iter().zip(right).all(|(a, b)| self.agrees(a, b))
            }
            (Comparison::Random, Value::Blob('$', _), Value::Blob('$', _))
            | (Comparison::Random, Value::Line(',', _), Value::Line(',', _)) => true,
            (Comparison::SameType, Value::Line(':', _), Value::Line(':', _)) => true,
            (Comparison::SameType, Value::Blob(a, _), Value::Blob(b, _))
            | (Comparison::SameType, Value::Aggregate(a, _), Value::Aggregate(b, _)) => a == b,
            _ => false,
        }
    }
}

/// Whether two aggregates of the same type have the same groups of `width` items.
fn is_permutation(redis: &Value, kv: &Value, width: usize) -> bool {
    let (Value::Aggregate(a, left), Value::Aggregate(b, right)) = (redis, kv) else { return false };
    let [mut left, mut right] = [left, right].map(|items| Vec::from_iter(items.chunks(width)));
    left.sort();
    right.sort();
    a == b && left == right
}

/// Rounds times down, and sorts named fields, which lose their order in a script.
fn stream_state(value: &Value, has_newer_fields: bool) -> Value {
    let Value::Aggregate(marker, items) = value else { return value.clone() };
    let mut items = Vec::from_iter(items.iter().map(|item| stream_state(item, has_newer_fields)));
    let round = |ms: &mut String| *ms = (ms.parse::<i64>().unwrap() / 1000 / TOLERANCE_S).min(1000).to_string();
    if items.iter().step_by(2).any(|name| matches!(name.bytes(), b"name" | b"length")) {
        let (fields, _) = items.as_chunks_mut();
        for [name, value] in &mut *fields {
            match (name.bytes(), value) {
                (b"idle" | b"inactive" | b"seen-time", Value::Line(':', ms)) => round(ms),
                // A copy of a stream does not keep it.
                (b"active-time", Value::Line(':', ms)) => ms.clear(),
                (b"radix-tree-keys" | b"radix-tree-nodes", Value::Line(':', count)) => count.clear(),
                _ => {}
            }
        }
        fields.sort();
        let is_newer = |name: &Value| matches!(name.bytes().get(..4), Some(b"idmp" | b"pids" | b"iids" | b"nack"));
        items = fields.iter().filter(|[name, _]| has_newer_fields || !is_newer(name)).flatten().cloned().collect();
    } else if let [.., Value::Line(':', ms), Value::Line(':', _)] = &mut items[..] {
        round(ms);
    }
    Value::Aggregate(*marker, items)
}

/// Writes numbers in one notation: all of them, or the fractions of more than 15 characters.
fn with_exponents(value: &Value, all: bool) -> Value {
    match value {
        Value::Aggregate(marker, items) => {
            Value::Aggregate(*marker, items.iter().map(|item| with_exponents(item, all)).collect())
        }
        Value::Blob(marker, text) => match str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok()) {
            Some(number) if all || text.len() > 15 && text.contains(&b'.') => {
                Value::Blob(*marker, format!("{number:e}").into())
            }
            _ => value.clone(),
        },
        Value::Line(',', text) => with_exponents(&Value::Blob(',', text.as_bytes().to_vec()), all),
        Value::Line(..) => value.clone(),
    }
}

/// A documented difference.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Allowance {
    /// KV appends advice to the error text of Redis.
    ErrorAdvice,
    /// Outside of a transaction, a sharded bucket splits `MGET` and five other commands that Redis Cluster refuses.
    SplitCommand,
    /// A sharded bucket allows other databases, and the patterns of `SORT`.
    ClusterModeRefusal,
    /// KV reports an invalid command or an unknown script before it checks the slots.
    ErrorBeforeSlots,
    /// A transaction on a transactional bucket stays in one database.
    OtherDatabase,
    /// A sharded bucket refuses several slots even if they are on one node.
    OneSlot,
    /// KV lists the subcommands where Redis recommends `HELP`.
    SubcommandAdvice,
    /// An error names KV's configuration key for a limit.
    LimitName,
    /// `INCRBYFLOAT` and `HINCRBYFLOAT` differ beyond 15 digits, because Redis uses `long double`.
    FloatPrecision,
    /// `SET` with an expiry in the past leaves a missing key missing, so it does not abort a transaction that watches
    /// it.
    ExpiredWriteUnderWatch,
    /// One call of a scan returns other elements and another cursor than in Redis. Complete scans are compared.
    PartialScan,
    /// Redis sometimes writes a score with more digits than it needs.
    ScoreNotation,
    /// `XSETID` and changes to a consumer group abort a transaction that watches the stream.
    GroupWriteUnderWatch,
    /// A read-only script may call `PFCOUNT`, and `SORT` and `GEORADIUS` without `STORE`.
    ReadWithoutStore,
    /// KV checks all of a HyperLogLog on each use. Redis overlooks some damage, or finds it in another order.
    DamagedHyperLogLog,
    /// `LCS` has a fixed limit. That of Redis follows `proto-max-bulk-len`.
    LcsLimit,
    /// An `LTRIM` that removes nothing does not abort a transaction that watches the list.
    IdleTrimUnderWatch,
    /// Adding an unchanged member to a mergeable value aborts a transaction that watches it.
    RepeatedAddUnderWatch,
    /// Redis checks a client's name only up to its first zero byte.
    NameWithZeroByte,
    /// KV checks the keys of a script's command before its other arguments.
    UndeclaredKey,
    /// `SORT` in Redis fails if `errno` is still `ERANGE` from an earlier command.
    StaleRangeError,
}

fn mentions(command: &Command, names: &str) -> bool {
    command.words.iter().any(|word| names.split(' ').any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
}

/// Whether the command can change a HyperLogLog as a plain string.
fn edits_bytes(command: &Command) -> bool {
    mentions(command, "APPEND SETRANGE SETBIT") || command.to_string().contains("'append'")
}

impl Allowance {
    pub fn of_unchanged_key(
        command: &Command,
        redis: &Value,
        kv: &Value,
        earlier: &[Exchange],
        is_merging: bool,
    ) -> Option<Allowance> {
        let (own, ..) = earlier.last().filter(|_| command.label == "EXEC")?;
        let start = earlier.iter().rposition(|(connection, command, _)| connection == own && command.label == "EXEC");
        let mut watched = earlier[start.unwrap_or(0)..].iter().skip_while(|(_, command, _)| command.label != "WATCH");
        let mut has_run = |names| watched.any(|(_, command, _)| mentions(command, names));
        match (redis, kv) {
            (Value::Line('*' | '_', _), Value::Aggregate('*', _)) => {
                has_run("LTRIM").then_some(Allowance::IdleTrimUnderWatch)
            }
            (Value::Aggregate('*', _), Value::Line('*' | '_', _)) if is_merging => {
                has_run("SADD ZADD").then_some(Allowance::RepeatedAddUnderWatch)
            }
            _ => None,
        }
    }

    pub fn of_shards(
        command: &Command,
        redis: &Value,
        kv: &Value,
        earlier: &[Exchange],
        is_cluster: bool,
    ) -> Option<Allowance> {
        let says = |reply: &Value, text| reply.error().is_some_and(|error| error.contains(text));
        let used_no_key = |(command, reply): (&Command, &Value)| {
            says(reply, "NOSCRIPT") || command.label == "COPY" && says(reply, "ERR")
        };
        let is_rejected = says(kv, "because of previous errors")
            || command.label.starts_with("XREAD") && says(kv, "ERR")
            || matches!(kv, Value::Aggregate('*', replies) if command.queued.iter().zip(replies).any(used_no_key));
        if says(redis, "CROSSSLOT") && is_rejected {
            return Some(Allowance::ErrorBeforeSlots);
        }
        if says(redis, "CROSSSLOT") {
            let is_split = ["MGET", "MSET", "DEL", "UNLINK", "EXISTS", "TOUCH"].contains(&&command.label[..]);
            return (is_split && *kv != Value::Line('+', "QUEUED".into())).then_some(Allowance::SplitCommand);
        }
        let needs_databases = mentions(command, "databases") || says(redis, "DB index is out of range");
        if is_cluster && needs_databases || says(redis, "in cluster mode") || says(redis, "in Cluster mode") {
            return Some(Allowance::ClusterModeRefusal);
        }
        if says(kv, "cannot use another database") && command.queued.iter().any(|part| mentions(part, "DB")) {
            return Some(Allowance::OtherDatabase);
        }
        let has_undeclared_keys = command
            .queued
            .iter()
            .chain([command])
            .any(|part| mentions(part, "EVAL EVAL_RO EVALSHA EVALSHA_RO SORT SORT_RO"));
        let may_watch = command.label == "EXEC" && earlier.iter().any(|(_, command, _)| command.label == "WATCH");
        let is_expected = !is_cluster || has_undeclared_keys || may_watch || says(kv, "on all keys");
        let follows_refused_watch = command.label == "EXEC"
            && matches!(kv, Value::Line('*' | '_', _))
            && earlier.iter().any(|(_, command, reply)| command.label == "WATCH" && says(reply, "CROSSSLOT"));
        (says(kv, "CROSSSLOT") && is_expected || follows_refused_watch).then_some(Allowance::OneSlot)
    }

    pub fn of_refusal(command: &Command, redis: &Value, kv: &Value, earlier: &[Exchange]) -> Option<Allowance> {
        let says = |reply: &Value, text| reply.error().is_some_and(|error| error.contains(text));
        if says(kv, "Client names cannot contain") && command.words.iter().any(|word| word.contains(&0)) {
            Some(Allowance::NameWithZeroByte)
        } else if says(kv, "a script may access only KEYS[1]") && says(redis, "timeout is") {
            Some(Allowance::UndeclaredKey)
        } else {
            let has_overflowed = earlier.iter().any(|(_, command, _)| mentions(command, "1e5000"));
            (says(redis, "can't be converted into double") && has_overflowed).then_some(Allowance::StaleRangeError)
        }
    }

    /// A script can hide the error for a damaged HyperLogLog.
    pub fn of_notifications(commands: &[Command], transcript: &[Exchange]) -> Option<Allowance> {
        let updates_sketch = commands.iter().any(|command| mentions(command, "PFADD PFMERGE"));
        let is_damaged = transcript.iter().any(|(_, command, _)| edits_bytes(command));
        let is_script = commands.iter().any(|command| mentions(command, "EVAL"));
        (is_script && updates_sketch && is_damaged).then_some(Allowance::DamagedHyperLogLog)
    }

    pub fn of_transaction(command: &Command, redis: &Value, kv: &Value, earlier: &[Exchange]) -> Option<Allowance> {
        let only_redis_aborted = matches!((redis, kv), (Value::Line('*' | '_', _), Value::Aggregate('*', _)));
        let watch = earlier.iter().rposition(|(_, command, reply)| command.label == "WATCH" && reply.error().is_none());
        let sets_expired = |(_, command, reply): &Exchange| {
            let text = format!(" {command} ").to_uppercase();
            let has_run = reply.error().is_none() && reply.bytes() != b"QUEUED";
            has_run && text.contains(" SET ") && (text.contains(" EXAT 1 ") || text.contains(" PXAT 1 "))
        };
        let is_known = command.label == "EXEC" && only_redis_aborted && earlier[watch?..].iter().any(sets_expired);
        is_known.then_some(Allowance::ExpiredWriteUnderWatch)
    }

    pub fn of_specialized(command: &Command, redis: &Value, kv: &Value, earlier: &[Exchange]) -> Option<Allowance> {
        match (redis, kv) {
            (Value::Aggregate('*', _), Value::Line('*' | '_', _)) if command.label == "EXEC" => {
                let (connection, ..) = earlier.last()?;
                let start = earlier.iter().rposition(|(own, command, _)| own == connection && command.label == "EXEC");
                let commands = earlier[start.unwrap_or(0)..].iter().map(|(_, command, _)| command);
                commands
                    .skip_while(|command| command.label != "WATCH")
                    .any(|command| mentions(command, "XSETID XGROUP XREADGROUP XACK XCLAIM XAUTOCLAIM"))
                    .then_some(Allowance::GroupWriteUnderWatch)
            }
            (Value::Line('-', error), _) if error.starts_with("ERR Write commands are not allowed") => {
                mentions(command, "PFCOUNT SORT GEORADIUS GEORADIUSBYMEMBER").then_some(Allowance::ReadWithoutStore)
            }
            (Value::Line('-', error), _) if error.contains("transient memory for LCS") => Some(Allowance::LcsLimit),
            (_, Value::Line('-', error)) | (Value::Line('-', error), Value::Line('-', _))
                if error.starts_with("INVALIDOBJ") =>
            {
                earlier
                    .iter()
                    .map(|(_, command, _)| *command)
                    .chain([command])
                    .any(edits_bytes)
                    .then_some(Allowance::DamagedHyperLogLog)
            }
            _ => None,
        }
    }

    pub fn of_scan(command: &Command, redis: &Value, kv: &Value) -> Option<Allowance> {
        let has_cursor = |reply: &Value| match reply {
            Value::Aggregate('*', parts) => matches!(&parts[..], [Value::Blob('$', _), Value::Aggregate('*', _)]),
            _ => false,
        };
        let is_partial = |reply: &Value| matches!(reply, Value::Aggregate(_, parts) if parts[0].bytes() != b"0");
        let replies = [redis, kv];
        if matches!(command.comparison, Comparison::Page { .. })
            && replies.into_iter().all(has_cursor)
            && replies.into_iter().any(is_partial)
        {
            return Some(Allowance::PartialScan);
        }
        // `ZSCAN` in Redis writes the scores of a large set with 17 digits.
        let [redis, kv] = replies.map(|reply| with_exponents(reply, mentions(command, "ZSCAN")));
        command.comparison.agrees(&redis, &kv).then_some(Allowance::ScoreNotation)
    }

    pub fn find(comparison: Comparison, redis: &Value, kv: &Value) -> Option<Allowance> {
        match (redis, kv) {
            (Value::Line('-', redis), Value::Line('-', kv)) if kv.starts_with(redis) => Some(Allowance::ErrorAdvice),
            (Value::Line('-', redis), Value::Line('-', kv)) if redis.ends_with(" HELP.") => {
                (redis.rsplit_once(" Try ")?.0 == kv.rsplit_once(" Try one of ")?.0)
                    .then_some(Allowance::SubcommandAdvice)
            }
            (Value::Line('-', redis), Value::Line('-', kv)) => {
                (redis.replace("proto-max-bulk-len", "limits.value_bytes_max") == *kv).then_some(Allowance::LimitName)
            }
            (Value::Blob('$', redis), Value::Blob('$', kv)) if comparison == Comparison::Float => {
                let parse = |bytes| str::from_utf8(bytes).ok()?.parse::<f64>().ok();
                let (a, b) = (parse(redis)?, parse(kv)?);
                let is_long = redis.len().max(kv.len()) > f64::DIGITS as usize;
                (is_long && (a - b).abs() <= a.abs().max(1.0) * 1e-12).then_some(Allowance::FloatPrecision)
            }
            _ => None,
        }
    }
}
