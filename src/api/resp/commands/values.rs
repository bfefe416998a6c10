//! Between commands and requests.

use std::fmt::Write;

use bytes::Bytes;

use crate::api::resp::arguments::Arguments;
use crate::api::resp::deed::Clock;
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::{Refusal, siblings};
use crate::api::resp::session::Session;
use crate::api::resp::step::Came;
use crate::core::bucket::OnSiblings;
use crate::core::key::Key;
use crate::core::request::{Answer, Change, Condition, Edit, Edited, Operation, Options, Request, Value};

/// A read, as sure as the connection wants.
pub fn read(key: Key, session: &Session) -> Request {
    Request { operation: Operation::Get { key }, options: session.options.clone() }
}

/// A write that replaces what is there, likewise.
pub fn write(key: Key, value: Bytes, ttl_ms: Option<u64>, session: &Session) -> Request {
    put(key, value, None, ttl_ms, session.options.clone())
}

/// A write that replaces what `context` names.
pub fn put(key: Key, value: Bytes, context: Option<Bytes>, ttl_ms: Option<u64>, options: Options) -> Request {
    Request { operation: Operation::Put { key, value, metadata: None, context, ttl_ms, blind: None }, options }
}

/// What a read has found.
pub struct Found {
    /// Every sibling, newest first.
    pub values: Vec<Value>,
    /// What they are replaced with.
    pub context: Option<Bytes>,
}

/// Of what came of a read.
pub fn found(came: Came) -> Result<Found, Reply> {
    match came? {
        Answer::Read { values, context, .. } => Ok(Found { values, context }),
        _ => Err(strange()),
    }
}

/// Of what came of a write: its context, and how many siblings there are now.
pub fn written(came: Came) -> Result<(Bytes, u32), Reply> {
    match came? {
        Answer::Written { context, siblings, .. } => Ok((context, siblings)),
        _ => Err(strange()),
    }
}

fn strange() -> Reply {
    Reply::Error("ERR the store answered another question".into())
}

/// The value of a key, for a command that knows no siblings.
pub fn one(came: Came, on_siblings: OnSiblings) -> Result<Option<Value>, Reply> {
    Ok(one_and_context(came, on_siblings)?.0)
}

/// The same, and what it is changed with.
pub fn one_and_context(came: Came, on_siblings: OnSiblings) -> Result<(Option<Value>, Option<Bytes>), Reply> {
    let Found { values, context } = found(came)?;
    match (values.len(), on_siblings) {
        (count @ 2.., OnSiblings::Error) => Err(siblings(count)),
        _ => Ok((values.into_iter().next(), context)),
    }
}

/// A change that depends on what is there.
pub fn edit(key: Key, condition: Condition, change: Change, session: &Session) -> Request {
    let edit = Edit { condition, change, fetch: false, on_siblings: session.on_siblings() };
    Request { operation: Operation::Edit { key, edit }, options: Options::default() }
}

/// The same, which brings back what was there before.
pub fn fetching(mut request: Request) -> Request {
    if let Operation::Edit { edit, .. } = &mut request.operation {
        edit.fetch = true;
    }
    request
}

/// What came of an edit.
pub fn edited(came: Came) -> Result<Edited, Reply> {
    match came? {
        Answer::Edited(edited) => Ok(edited),
        _ => Err(strange()),
    }
}

/// The lifetime that follows `EX`, `PX`, `EXAT` or `PXAT`, in milliseconds from now; `None` if the option is none of these.
pub fn lifetime(option: &str, arguments: &mut Arguments, clock: Clock) -> Result<Option<u64>, Refusal> {
    let unit_ms = match option {
        "EX" | "EXAT" => 1000,
        "PX" | "PXAT" => 1,
        _ => return Ok(None),
    };
    let (number, now_ms): (i64, _) = (arguments.number()?, clock());
    let time_ms =
        u64::try_from(number).ok().filter(|number| *number > 0).and_then(|number| number.checked_mul(unit_ms));
    // Neither the time nor, if it counts from now, its end may be out of what clients can be told.
    let latest_ms = i64::MAX as u64 - if option.ends_with("AT") { 0 } else { now_ms };
    let time_ms = time_ms.filter(|time_ms| *time_ms <= latest_ms);
    let time_ms = time_ms.ok_or(Refusal::ExpireTime(arguments.command()))?;
    // What has expired already is written all the same: it covers what was there.
    Ok(Some(if option.ends_with("AT") { time_ms.saturating_sub(now_ms) } else { time_ms }))
}

/// Bytes as hexadecimal text.
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
