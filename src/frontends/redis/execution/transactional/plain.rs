//! The leader's shortcut for the most frequent string commands without options.
//!
//! It handles only the case in which nothing is unusual. Every error and every other case is left to the general path,
//! which a test compares it with.

use bytes::{Bytes, BytesMut};
use kv_core::containment;
use kv_core::value::Record;
use kv_resp::Reply;
use kv_transactions::state::strings;
use kv_transactions::state::{Abort, Transaction};

use crate::arguments::parse_integer;
use crate::store::group::parse_command_step;

/// For a step of an unrestricted user. Returns whether it has run the step, and appended the reply.
#[inline]
pub fn execute(step: &Bytes, transaction: &mut Transaction, out: &mut BytesMut) -> Result<bool, Abort> {
    let Some((protocol, words)) = parse_command_step(step) else { return Ok(false) };
    let mut arguments = strings::slices(words);
    let Some(command) = arguments.next().filter(|_| transaction.allows_plain_access()) else { return Ok(false) };
    let is = |name: &str| command.eq_ignore_ascii_case(name.as_bytes());
    let reply = match (arguments.next(), arguments.next(), arguments.next()) {
        (Some(name), None, _) if is("get") => get(step.slice_ref(name), transaction)?,
        (Some(name), Some(value), None) if is("set") => set(step.slice_ref(name), step.slice_ref(value), transaction)?,
        (Some(name), None, _) if is("incr") => increment(step.slice_ref(name), transaction)?,
        _ if is("mset") => set_many(step, &words[size_of::<u32>() + command.len()..], transaction)?,
        _ => None,
    };
    let Some(reply) = reply else { return Ok(false) };
    reply.encode(protocol, out);
    Ok(true)
}

#[inline]
fn get(name: Bytes, transaction: &mut Transaction) -> Result<Option<Reply>, Abort> {
    containment::set_activity("get");
    if !transaction.is_plain_name(&name) {
        return Ok(None);
    }
    Ok(transaction.read_plain(name)?.map(|key| Reply::maybe(key.value().cloned())))
}

fn set(name: Bytes, value: Bytes, transaction: &mut Transaction) -> Result<Option<Reply>, Abort> {
    containment::set_activity("set");
    if !transaction.is_plain_name(&name) || !transaction.is_plain_value(&value) {
        return Ok(None);
    }
    let Some(key) = transaction.read_plain(name)? else { return Ok(None) };
    transaction.replace_plain(key, value.clone())?;
    containment::planted_panic("plantedcommand", &value);
    Ok(Some(Reply::OK))
}

fn increment(name: Bytes, transaction: &mut Transaction) -> Result<Option<Reply>, Abort> {
    containment::set_activity("incr");
    if !transaction.is_plain_name(&name) {
        return Ok(None);
    }
    let Some(key) = transaction.read_plain(name)? else { return Ok(None) };
    let old = key.value().map_or(Some(0), |text| parse_integer(text).ok());
    let Some(sum) = old.and_then(|old| old.checked_add(1)) else { return Ok(None) };
    let text = Bytes::from(sum.to_string());
    if !transaction.is_plain_value(&text) {
        return Ok(None);
    }
    transaction.update_plain(key, text)?;
    Ok(Some(Reply::Integer(sum)))
}

/// `arguments` is a part of `step`.
fn set_many(step: &Bytes, arguments: &[u8], transaction: &mut Transaction) -> Result<Option<Reply>, Abort> {
    containment::set_activity("mset");
    let count = strings::slices(arguments).count();
    let is_plain = |(name, value)| transaction.is_plain_name(name) && transaction.is_plain_value(value);
    if count == 0 || !count.is_multiple_of(2) || !strings::pairs(arguments).all(is_plain) {
        return Ok(None);
    }
    transaction.warm_up(strings::pairs(arguments).map(|(name, _)| name));
    for (name, value) in strings::pairs(arguments) {
        match transaction.read_plain(step.slice_ref(name))? {
            Some(key) => transaction.replace_plain(key, step.slice_ref(value))?,
            None => transaction.set(&step.slice_ref(name), Some(Record::string(step.slice_ref(value), None, None)))?,
        }
        containment::planted_panic("plantedcommand", value);
    }
    Ok(Some(Reply::OK))
}
