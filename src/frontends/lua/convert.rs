//! Converts replies to Lua values and back, by the rules of Redis 7.

use bytes::Bytes;
use kv_resp::{Protocol, Reply};

use super::number;
use super::vm::{Lua, Result, Value};

/// Replies are encoded, sent between nodes and dropped recursively.
const DEPTH_MAX: u32 = 64;
/// Status and error replies are cut to this length.
const LINE_BYTES_MAX: usize = 1 << 20;

/// Pushes the reply of a command as a script that uses `protocol` sees it.
pub(super) fn push_reply(lua: &Lua, reply: Reply, protocol: Protocol) -> Result {
    lua.reserve(3)?;
    lua.charge(1)?;
    let is_resp3 = protocol == Protocol::Resp3;
    match reply {
        Reply::Integer(number) => lua.push_number(number as f64),
        Reply::Status(text) => push_tagged(lua, "ok", text.as_bytes())?,
        Reply::Error(text) => push_tagged(lua, "err", text.as_bytes())?,
        Reply::Text(text) => push_reply(lua, Reply::Verbatim { format: *b"txt", text: text.into() }, protocol)?,
        Reply::Map(entries) => {
            let pairs = entries.into_iter().map(|(name, value)| (Reply::Bulk(name.into_owned().into()), value));
            push_reply(lua, Reply::Pairs(pairs.collect()), protocol)?;
        }

        Reply::Null | Reply::NullArray if is_resp3 => lua.push_nil(),
        Reply::Boolean(value) if is_resp3 => lua.push_boolean(value),
        Reply::BigNumber(digits) if is_resp3 => push_tagged(lua, "big_number", &digits)?,
        Reply::Double(text) if is_resp3 => {
            lua.push_table();
            lua.push_number(number::parse_prefix(&text).map_or(f64::NAN, |(number, _)| number));
            lua.set_field("double");
        }
        Reply::Verbatim { format, text } if is_resp3 => {
            lua.push_table();
            push_tagged(lua, "string", &text)?;
            lua.push_bytes(&format)?;
            lua.set_field("format");
            lua.set_field("verbatim_string");
        }
        Reply::Pairs(pairs) | Reply::NestedPairs(pairs) if is_resp3 => push_entries(lua, "map", pairs)?,
        Reply::PairList(pairs) if !is_resp3 => push_reply(lua, Reply::Pairs(pairs), protocol)?,
        Reply::PairList(pairs) | Reply::NestedPairs(pairs) => {
            push_array(lua, pairs.into_iter().map(|(first, second)| Reply::Array(vec![first, second])), protocol)?;
        }
        Reply::Set(members) if is_resp3 => {
            push_entries(lua, "set", members.into_iter().map(|member| (member, Reply::Boolean(true))))?;
        }

        Reply::Null | Reply::NullArray => lua.push_boolean(false),
        Reply::Boolean(value) => lua.push_number(value.into()),
        Reply::Bulk(text) | Reply::Double(text) | Reply::BigNumber(text) | Reply::Verbatim { text, .. } => {
            lua.push_bytes(&text)?;
        }
        Reply::Pairs(pairs) => push_array(lua, pairs.into_iter().flat_map(<[Reply; 2]>::from), protocol)?,
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => push_array(lua, items, protocol)?,
        Reply::Publishing { reply, .. } => push_reply(lua, *reply, protocol)?,
        Reply::ByProtocol(resp2, resp3) => push_reply(lua, if is_resp3 { *resp3 } else { *resp2 }, protocol)?,
        // No command replies these, but a client's program can pass one as the reply to a server command.
        Reply::Encoded(_) | Reply::Incomplete(_) => lua.push_boolean(false),
    }
    Ok(())
}

/// Pushes `{ [tag] = text }`.
pub(super) fn push_tagged(lua: &Lua, tag: &str, text: &[u8]) -> Result {
    lua.push_table();
    lua.push_bytes(text)?;
    lua.set_field(tag);
    Ok(())
}

fn push_array(lua: &Lua, items: impl IntoIterator<Item = Reply>, protocol: Protocol) -> Result {
    lua.push_table();
    for (position, item) in (1..).zip(items) {
        push_reply(lua, item, protocol)?;
        lua.set_element(position);
    }
    Ok(())
}

fn push_entries(lua: &Lua, tag: &str, entries: impl IntoIterator<Item = (Reply, Reply)>) -> Result {
    lua.push_table();
    lua.push_table();
    for (key, value) in entries {
        push_reply(lua, key, Protocol::Resp3)?;
        push_reply(lua, value, Protocol::Resp3)?;
        lua.set_entry()?;
    }
    lua.set_field(tag);
    Ok(())
}

/// The text before the first NUL, with spaces for line breaks.
pub(super) fn single_line(bytes: &[u8]) -> String {
    let bytes = bytes.iter().take(LINE_BYTES_MAX).take_while(|byte| **byte != 0);
    let bytes: Vec<u8> = bytes.map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect();
    String::from_utf8_lossy(&bytes).into_owned()
}

pub(super) fn trim_line_breaks(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}

/// Converts the result of a script, at a positive index, for a client that uses `client`.
pub(super) fn to_reply(lua: &Lua, index: i32, client: Protocol) -> Result<Reply> {
    let script = lua.run_state().borrow().protocol;
    ReplyBuilder { lua, client, script }.value(index, 0)
}

struct ReplyBuilder<'a> {
    lua: &'a Lua<'a>,
    client: Protocol,
    script: Protocol,
}

impl ReplyBuilder<'_> {
    fn value(&self, index: i32, depth: u32) -> Result<Reply> {
        let lua = self.lua;
        lua.meter().charge_reply(size_of::<Reply>())?;
        Ok(match lua.get(index) {
            Value::Number(number) => Reply::Integer(number::truncate(number)),
            Value::String(bytes) => Reply::Bulk(self.copy(bytes)?),
            Value::Boolean(value) => match (self.script, self.client) {
                (Protocol::Resp3, Protocol::Resp3) => Reply::Boolean(value),
                (Protocol::Resp2, _) if !value => Reply::Null,
                _ => Reply::Integer(value.into()),
            },
            Value::Table => {
                let top = lua.top();
                let reply = self.table(index, depth)?;
                lua.set_top(top);
                reply
            }
            _ => Reply::Null,
        })
    }

    /// Leaves the fields that it reads on the stack.
    fn table(&self, table: i32, depth: u32) -> Result<Reply> {
        let lua = self.lua;
        lua.reserve(10)?;
        lua.charge(16)?;
        if let Value::String(text) = lua.push_field(table, "err") {
            return Ok(Reply::Error(self.line(trim_line_breaks(text))?.into()));
        }
        if let Value::String(text) = lua.push_field(table, "ok") {
            return Ok(Reply::Status(self.line(text)?.into()));
        }
        if let Value::Number(number) = lua.push_field(table, "double") {
            return Ok(Reply::Double(self.copy(number::format_shortest(number).as_bytes())?));
        }
        if let Value::String(digits) = lua.push_field(table, "big_number") {
            return Ok(Reply::BigNumber(self.line(digits)?.into()));
        }
        if lua.push_field(table, "verbatim_string") == Value::Table
            && let Value::String(format) = lua.push_field(-1, "format")
            && let Value::String(text) = lua.push_field(-2, "string")
        {
            let format = [0, 1, 2].map(|at| format.get(at).copied().unwrap_or(b' '));
            return Ok(Reply::Verbatim { format, text: self.copy(text)? });
        }
        if depth == DEPTH_MAX {
            return Err("ERR reached lua stack limit: the script's reply is nested too deeply".into());
        }
        if lua.push_field(table, "map") == Value::Table {
            let mut pairs = vec![];
            lua.for_each(lua.top(), |key, value| {
                pairs.push((self.value(key, depth + 1)?, self.value(value, depth + 1)?));
                Ok(true)
            })?;
            pairs.shrink_to_fit();
            return Ok(Reply::Pairs(pairs));
        }
        let mut items = vec![];
        let is_set = lua.push_field(table, "set") == Value::Table;
        if is_set {
            lua.for_each(lua.top(), |member, _| {
                items.push(self.value(member, depth + 1)?);
                Ok(true)
            })?;
        } else {
            while lua.push_element(table, items.len() as i32 + 1) != Value::Nil {
                items.push(self.value(lua.top(), depth + 1)?);
                lua.pop(1);
            }
        }
        items.shrink_to_fit();
        Ok(if is_set { Reply::Set(items) } else { Reply::Array(items) })
    }

    fn copy(&self, bytes: &[u8]) -> Result<Bytes> {
        self.lua.meter().charge_reply(bytes.len())?;
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn line(&self, bytes: &[u8]) -> Result<String> {
        let line = single_line(bytes);
        self.lua.meter().charge_reply(line.len())?;
        Ok(line)
    }
}
