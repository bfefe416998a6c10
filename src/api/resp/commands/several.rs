//! Several keys at once: `MGET MSET MSETNX EXISTS TOUCH DEL UNLINK`, and `RENAME RENAMENX COPY LCS` from one key to another.
//!
//! Each key is read and written by itself: nobody keeps others from seeing some of it done.

use std::collections::{BTreeMap, BTreeSet};

use super::values::{edit, edited, found, one, put, read, write, written};
use super::{Command, Join, Kind};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::lcs;
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;
use crate::api::resp::session::{Session, bucket_of};
use crate::api::resp::step::{Begun, Beside, Step};
use crate::core::access::{Need, Right};
use crate::core::key::Key;
use crate::core::request::{Change, Condition, Lifetime, Operation, Request, Value};

pub const COMMANDS: &[Command] = &[
    Command::each("mget", -2, Kind::Read, "key [key ...]", ("get", 1, Join::All), mget)
        .note("a key that cannot be read fails it: its value must not pass for none"),
    Command::each("mset", -3, Kind::Write, "key value [key value ...]", ("set", 2, Join::Done), mset)
        .note("not atomic: if one key fails, others may be written"),
    Command::own("msetnx", -3, Kind::Edit, "key value [key value ...]", msetnx)
        .keys([1, -1, 2])
        .note("not atomic: an error says so if others wrote some of the keys meanwhile"),
    Command::each("exists", -2, Kind::Read, "key [key ...]", ("type", 1, Join::Present), exists),
    Command::each("touch", -2, Kind::Read, "key [key ...]", ("type", 1, Join::Present), exists),
    Command::each("del", -2, Kind::Write, "key [key ...]", ("delex", 1, Join::Sum), del)
        .note("deletes what it has read: a write at the same time survives"),
    Command::each("unlink", -2, Kind::Write, "key [key ...]", ("delex", 1, Join::Sum), del).note("the same"),
    Command::own("rename", 3, Kind::Write, "key newkey", rename)
        .keys([1, 2, 1])
        .note("not atomic: for a moment both keys are there"),
    Command::own("renamenx", 3, Kind::Edit, "key newkey", rename).keys([1, 2, 1]).note("likewise"),
    Command::own("copy", -3, Kind::Edit, "key newkey [DB database] [REPLACE]", copy).keys([1, 2, 1]),
    Command::own("lcs", -3, Kind::Read, "key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]", common)
        .keys([1, 2, 1]),
];

fn mget(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let requests = arguments.all().map(|name| read(session.key(name), session)).collect();
    Ok(Step::ask_all(requests, |came, session| {
        let value = |came| one(came, session.on_siblings()).map(|value| Reply::maybe(value.map(|value| value.bytes)));
        Ok(Reply::Array(came.into_iter().map(value).collect::<Result<_, _>>()?).into())
    }))
}

/// Of a key that is named twice the last value counts.
fn pairs(arguments: &mut Arguments, session: &Session) -> Result<BTreeMap<Key, bytes::Bytes>, Refusal> {
    if !arguments.len().is_multiple_of(2) {
        return Err(Refusal::Arguments(arguments.command()));
    }
    let mut pairs = BTreeMap::new();
    while !arguments.is_empty() {
        pairs.insert(session.key(arguments.bytes()?), arguments.bytes()?);
    }
    Ok(pairs)
}

fn mset(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let pairs = pairs(arguments, session)?;
    let requests = pairs.into_iter().map(|(key, value)| write(key, value, None, session)).collect();
    Ok(Step::ask_all(requests, |came, _| {
        came.into_iter().try_for_each(|came| written(came).map(drop))?;
        Ok(Reply::OK.into())
    }))
}

/// Writes all if it has found none. Others may have written some since.
fn msetnx(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let pairs = pairs(arguments, session)?;
    let reads = pairs.keys().map(|key| read(key.clone(), session)).collect();
    let step = Step::ask_all(reads, |came, session| {
        for came in came {
            if !found(came)?.values.is_empty() {
                return Ok(Reply::Integer(0).into());
            }
        }
        let writes = pairs.into_iter().map(|(key, value)| {
            let change = Change::Put { value, metadata: None, lifetime: Lifetime::Unlimited };
            edit(key, Condition::Absent, change, session)
        });
        Ok(Step::ask_all(writes.collect(), |came, _| {
            let (all, mut count) = (came.len(), 0);
            for came in came {
                count += usize::from(edited(came)?.done);
            }
            match count {
                0 => Ok(Reply::Integer(0).into()),
                count if count == all => Ok(Reply::Integer(1).into()),
                count => {
                    Err(Reply::Error(format!("UNKNOWN others wrote meanwhile: {count} of {all} keys were set").into()))
                }
            }
        }))
    });
    Ok(step.alone())
}

/// How many of them have a value. One that is named twice counts twice.
fn exists(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let names: Vec<_> = arguments.all().collect();
    let keys: BTreeSet<_> = names.iter().cloned().collect();
    let requests = keys.iter().map(|name| read(session.key(name.clone()), session)).collect();
    Ok(Step::ask_all(requests, move |came, _| {
        let mut count = 0;
        for (key, came) in keys.iter().zip(came) {
            if !found(came)?.values.is_empty() {
                count += names.iter().filter(|name| *name == key).count();
            }
        }
        Ok(Reply::count(count).into())
    }))
}

/// Deletes exactly what it has read. The number is of the keys that had a value then.
///
/// For who may not read them it deletes blindly, and counts them all.
fn del(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let keys: BTreeSet<Key> = arguments.all().map(|name| session.key(name)).collect();
    let (keys, unseen): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|key| session.caller.could(Need::key(Right::Read, key)));
    // Commands keep their order by the keys that they ask for first, and those are not among them.
    let beside = if unseen.is_empty() { Beside::Others } else { Beside::Nothing };
    let reads = keys.iter().map(|key| read(key.clone(), session)).collect();
    let step = Step::ask_all(reads, move |came, session| {
        let mut deletes: Vec<_> = unseen.into_iter().map(|key| delete(key, None, session)).collect();
        for (key, came) in keys.into_iter().zip(came) {
            let found = found(came)?;
            if !found.values.is_empty() {
                deletes.push(delete(key, found.context, session));
            }
        }
        Ok(Step::ask_all(deletes, |came, _| {
            let count = came.len();
            came.into_iter().try_for_each(|came| written(came).map(drop))?;
            Ok(Reply::count(count).into())
        }))
    });
    Ok(step.beside(beside))
}

fn delete(key: Key, context: Option<bytes::Bytes>, session: &Session) -> Request {
    Request { operation: Operation::Delete { key, context }, options: session.options.clone() }
}

/// A write of what another key holds, for as long as that lives; `if_absent`: only if there is nothing yet.
fn written_as(key: Key, value: &Value, if_absent: bool, session: &Session) -> Request {
    let ttl_ms = value.expires_ms.map(|at| at.saturating_sub(session.wall_ms()));
    match if_absent {
        true => {
            let lifetime = ttl_ms.map_or(Lifetime::Unlimited, Lifetime::Ms);
            let change = Change::Put { value: value.bytes.clone(), metadata: value.metadata.clone(), lifetime };
            edit(key, Condition::Absent, change, session)
        }
        false => put(key, value.bytes.clone(), None, ttl_ms, session.options.clone()),
    }
}

/// Whether such a write was done.
fn is_written(came: crate::api::resp::step::Came, if_absent: bool) -> Result<bool, Reply> {
    if if_absent { Ok(edited(came)?.done) } else { written(came).map(|_| true) }
}

/// Writes the other key first: whatever happens, the value is somewhere.
fn rename(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let if_absent = arguments.command() == "renamenx";
    let (from, to) = (session.key(arguments.bytes()?), session.key(arguments.bytes()?));
    let is_same = from == to;
    // The second read is for the order of commands alone.
    let reads = [&from, &to].into_iter().take(if is_same { 1 } else { 2 }).map(|key| read(key.clone(), session));
    let step = Step::ask_all(reads.collect(), move |mut came, session| {
        let mut found = found(came.swap_remove(0))?;
        if found.values.len() > 1 && session.on_siblings() == crate::core::bucket::OnSiblings::Error {
            return Err(crate::api::resp::refusal::siblings(found.values.len()));
        }
        found.values.truncate(1);
        let Some(value) = found.values.first() else { return Err(Reply::Error("ERR no such key".into())) };
        if is_same {
            return Ok(if if_absent { Reply::Integer(0) } else { Reply::OK }.into());
        }
        Ok(Step::ask(written_as(to, value, if_absent, session), move |came, session| {
            if !is_written(came, if_absent)? {
                return Ok(Reply::Integer(0).into());
            }
            Ok(Step::ask(delete(from, found.context, session), move |came, _| {
                written(came)?;
                Ok(if if_absent { Reply::Integer(1) } else { Reply::OK }.into())
            }))
        }))
    });
    Ok(step.alone())
}

fn copy(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let (from, name) = (session.key(arguments.bytes()?), arguments.bytes()?);
    let (mut to, mut if_absent) = (session.key(name.clone()), true);
    while let Some(option) = arguments.option() {
        match option.as_str() {
            "REPLACE" => if_absent = false,
            "DB" => {
                to = Key { bucket: bucket_of(super::connection::database(arguments, session)?), name: name.clone() }
            }
            _ => return Err(Refusal::Syntax),
        }
    }
    if from == to {
        return Err(Refusal::Other("source and destination objects are the same".into()));
    }
    let reads = [&from, &to].map(|key| read(key.clone(), session));
    let step = Step::ask_all(reads.into(), move |mut came, session| {
        let Some(value) = one(came.swap_remove(0), session.on_siblings())? else { return Ok(Reply::Integer(0).into()) };
        Ok(Step::ask(written_as(to, &value, if_absent, session), move |came, _| {
            Ok(Reply::Integer(is_written(came, if_absent)?.into()).into())
        }))
    });
    Ok(step.alone())
}

fn common(arguments: &mut Arguments, session: &mut Session) -> Begun {
    let reads = vec![read(session.key(arguments.bytes()?), session), read(session.key(arguments.bytes()?), session)];
    let wanted = lcs::Wanted::parse(arguments)?;
    Ok(Step::ask_all(reads, move |came, session| {
        let mut values = vec![];
        for came in came {
            values.push(one(came, session.on_siblings())?.map_or_else(Default::default, |value| value.bytes));
        }
        Ok(wanted.answer(&values[0], &values[1])?.into())
    }))
}
