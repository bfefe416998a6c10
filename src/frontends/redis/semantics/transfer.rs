//! Internal commands that carry elements from one key to another. Redis clients cannot call them, but native clients
//! can send them in a program, so they check their input like any other command.

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::{AnyContents, Contents, End, Kind, Reservation};
use kv_resp::Reply;
use serde::{Deserialize, Serialize};

use super::entry::Entry;
use super::lists::parse_end;
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};

/// How long a reserved element stays invisible unless its reservation is renewed.
pub const RESERVATION_MS: u64 = 10_000;
/// Encoding and decoding an element costs about as much as copying this many bytes.
const DUMP_WORK_BYTES: usize = 128;
/// In work units, for the smallest elements.
const RESTORE_COST_PER_BYTE: usize = 8;

/// A collection apart from its key.
#[derive(Serialize, Deserialize)]
pub struct Dump {
    /// Encoded [`AnyContents`].
    pub contents: Bytes,
    pub expires_ms: Option<u64>,
}

impl Dump {
    /// From the reply of [`dump`], unless that is null.
    pub fn from_reply(reply: &Reply) -> Option<Dump> {
        let Reply::Array(parts) = reply else { return None };
        let [Reply::Bulk(contents), Reply::Integer(expires_ms)] = &parts[..] else { return None };
        Some(Dump { contents: contents.clone(), expires_ms: u64::try_from(*expires_ms).ok().filter(|at| *at > 0) })
    }
}

/// The arguments of [`restore`].
pub fn restore_arguments(contents: Bytes, expires_ms: Option<u64>, replaces: bool) -> Vec<Bytes> {
    let expires_ms = expires_ms.unwrap_or(0).min(i64::MAX as u64);
    vec![contents, expires_ms.to_string().into(), if replaces { "REPLACE" } else { "NX" }.into()]
}

/// `kv.dump [RESERVED]` replies a [`Dump`], or null. The option includes the elements that are being moved.
pub fn dump(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let with_reserved = match (arguments.keyword().as_deref(), arguments.rest()) {
        (None, _) => false,
        (Some("RESERVED"), []) => true,
        _ => return Err(CommandError::Syntax),
    };
    let Some((kind, len)) = entry.any_collection()?.map(|stored| (stored.kind(), stored.len())) else {
        return Ok(Reply::Null);
    };
    let expires_ms = entry.record()?.and_then(|record| record.expires_ms).unwrap_or(0);
    entry.charge(DUMP_WORK_BYTES * len);
    entry.read(kind, |collection| {
        let contents = match with_reserved || collection.is_extended() {
            true => AnyContents::of(collection, 0)?,
            false => AnyContents::Plain(Contents::of(collection)?),
        };
        Ok(Reply::Array(vec![Reply::Bulk(contents.encode()), Reply::count(expires_ms as usize)]))
    })
}

/// `kv.restore contents expires-ms REPLACE|NX` replies whether it replaced the key. Empty contents delete it.
pub fn restore(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let contents = arguments.bytes()?;
    let expires_ms = u64::try_from(arguments.integer()?).map_err(|_| CommandError::ExpireTime(arguments.command()))?;
    let replaces = match (arguments.keyword().as_deref(), arguments.rest()) {
        (Some("REPLACE"), []) => true,
        (Some("NX"), []) => false,
        _ => return Err(CommandError::Syntax),
    };
    if entry.exists()? && !replaces {
        return Ok(Reply::Integer(0));
    }
    allowance::spend(RESTORE_COST_PER_BYTE * contents.len())?;
    let contents = AnyContents::decode(contents).map_err(|_| CommandError::other("the contents are malformed"))?;
    entry.set_contents(&contents, Some(expires_ms).filter(|at| *at > 0))?;
    Ok(Reply::Integer(1))
}

/// `kv.rotate from to` is `LMOVE` within one list.
pub fn rotate(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (from, to) = (parse_end(arguments)?, parse_end(arguments)?);
    entry.update(Kind::List, |list| {
        let element = list.pop(from, 1)?.pop();
        element.iter().try_for_each(|element| list.push(to, element))?;
        Ok(Reply::maybe(element))
    })
}

/// `kv.lreserve id LEFT|RIGHT` hides the element at that end and replies it, or null.
pub fn reserve_element(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (id, end, deadline_ms) = (parse_id(arguments)?, parse_end(arguments)?, deadline_ms(entry));
    entry.update(Kind::List, |list| {
        let Some(element) = list.pop(end, 1)?.pop() else { return Ok(Reply::Null) };
        list.reserve(Reservation { id, deadline_ms, end, element: element.clone() });
        Ok(Reply::Bulk(element))
    })
}

/// `kv.sreserve id member` hides a member. Replies whether it was in the set, or null if the set is empty.
pub fn reserve_member(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (id, member, deadline_ms) = (parse_id(arguments)?, arguments.bytes()?, deadline_ms(entry));
    entry.update(Kind::Set, |set| {
        if set.is_empty() {
            return Ok(Reply::Null);
        }
        let is_member = set.remove_member(member)?;
        if is_member {
            set.reserve(Reservation { id, deadline_ms, end: End::Front, element: member.clone() });
        }
        Ok(Reply::Integer(is_member.into()))
    })
}

/// `kv.settle id RENEW|CONFIRM|CANCEL` replies whether the reservation still existed. It also works on one that is
/// overdue, and on a collection that is over the size limit.
pub fn settle(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (id, action) = (parse_id(arguments)?, arguments.keyword());
    let mut draft = match entry.any_collection() {
        Err(CommandError::WrongType) => None,
        stored => stored?.cloned(),
    };
    let reservation = draft.as_mut().and_then(|draft| draft.take_reservation(id));
    let Some((mut draft, reservation)) = draft.zip(reservation) else { return Ok(Reply::Integer(0)) };
    match action.as_deref() {
        Some("RENEW") => draft.reserve(Reservation { deadline_ms: deadline_ms(entry), ..reservation }),
        Some("CONFIRM") => {}
        Some("CANCEL") => draft.put_back(&reservation)?,
        _ => return Err(CommandError::Syntax),
    }
    entry.store(draft);
    Ok(Reply::Integer(1))
}

fn parse_id(arguments: &mut Arguments) -> CommandResult<u64> {
    arguments.integer().map(i64::cast_unsigned)
}

fn deadline_ms(entry: &Entry) -> u64 {
    entry.now_ms().saturating_add(RESERVATION_MS)
}
