//! The `redis` table.

use bytes::Bytes;
use kv_resp::{Protocol, Reply};

use crate::convert::{push_reply, push_tagged, trim_line_breaks};
use crate::number;
use crate::vm::{Error, Lua, Result, Value};
use crate::{ReplyUse, sha1_hex};

const STEPS_PER_COMMAND: usize = 20;
const HASHED_BYTES_PER_STEP: usize = 4;

const CONSTANTS: [(&str, i32); 10] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x08_08_00),
];

pub(super) fn install(lua: &Lua) {
    lua.define("call", |lua| if call(lua)? { Ok(1) } else { Err(Error::Raised) });
    lua.define("pcall", |lua| call(lua).map(|_| 1));
    lua.define("acl_check_cmd", check_permission);
    lua.define("error_reply", error_reply);
    lua.define("status_reply", status_reply);
    lua.define("sha1hex", sha1);
    lua.define("setresp", set_protocol);
    lua.define("log", log);
    lua.define("set_repl", set_replication);
    lua.define("replicate_commands", |lua| constant(lua, true));
    // These two do nothing in Redis either, outside its debugger.
    lua.define("breakpoint", |lua| constant(lua, false));
    lua.define("debug", |_| Ok(0));
    for (name, value) in CONSTANTS {
        lua.push_number(value.into());
        lua.set_field(name);
    }
    lua.push_str("8.8.0");
    lua.set_field("REDIS_VERSION");
}

fn constant(lua: &Lua, value: bool) -> Result<i32> {
    lua.push_boolean(value);
    Ok(1)
}

fn raise(lua: &Lua, message: &str) -> Result<i32> {
    push_tagged(lua, "err", message.as_bytes())?;
    Err(Error::Raised)
}

/// Executes a command, pushes its reply and returns whether it succeeded.
fn call(lua: &Lua) -> Result<bool> {
    let reply = send_command(lua, lua.reply_use())?;
    let succeeded = !matches!(reply, Reply::Error(_));
    let protocol = lua.run_state().borrow().protocol;
    lua.set_top(0);
    push_reply(lua, reply, protocol)?;
    Ok(succeeded)
}

fn check_permission(lua: &Lua) -> Result<i32> {
    match send_command(lua, ReplyUse::PermissionOnly)? {
        Reply::Error(message) => raise(lua, &message),
        reply => constant(lua, reply == Reply::Integer(1)),
    }
}

fn send_command(lua: &Lua, reply_use: ReplyUse) -> Result<Reply> {
    lua.charge(STEPS_PER_COMMAND)?;
    let reply = match command_arguments(lua)?.as_deref() {
        None => Reply::Error("ERR Lua redis lib command arguments must be strings or integers".into()),
        Some([]) => Reply::Error("ERR Please specify at least one argument for this redis lib call".into()),
        Some(arguments) => lua.command(arguments, reply_use)?,
    };
    lua.meter().check_time()?;
    Ok(reply)
}

fn command_arguments(lua: &Lua) -> Result<Option<Vec<Bytes>>> {
    let (mut arguments, mut total) = (Vec::with_capacity(lua.top() as usize), 0);
    for index in 1..=lua.top() {
        let argument = match lua.get(index) {
            Value::String(bytes) => {
                lua.check_memory(total + bytes.len())?;
                Bytes::copy_from_slice(bytes)
            }
            Value::Number(number) => number::format_shortest(number + 0.0).into(),
            _ => return Ok(None),
        };
        total += argument.len();
        lua.charge(4 + argument.len() / 1024)?;
        arguments.push(argument);
    }
    Ok(Some(arguments))
}

fn error_reply(lua: &Lua) -> Result<i32> {
    let (1, Value::String(text)) = (lua.top(), lua.get(1)) else { return wrong_arguments(lua) };
    let text = trim_line_breaks(text.strip_prefix(b"-").unwrap_or(text));
    // A single word is a message without an error code.
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    push_tagged(lua, "err", &[code, text].concat()).map(|()| 1)
}

fn status_reply(lua: &Lua) -> Result<i32> {
    let (1, Value::String(text)) = (lua.top(), lua.get(1)) else { return wrong_arguments(lua) };
    push_tagged(lua, "ok", text).map(|()| 1)
}

fn wrong_arguments(lua: &Lua) -> Result<i32> {
    push_tagged(lua, "err", b"ERR wrong number or type of arguments").map(|()| 1)
}

fn sha1(lua: &Lua) -> Result<i32> {
    if lua.top() != 1 {
        return raise(lua, "ERR wrong number of arguments");
    }
    let data = lua.to_bytes(1).unwrap_or_default();
    lua.charge(data.len().max(64) / HASHED_BYTES_PER_STEP)?;
    lua.push_str(&sha1_hex(data));
    Ok(1)
}

fn set_protocol(lua: &Lua) -> Result<i32> {
    lua.run_state().borrow_mut().protocol = match (lua.top(), lua.to_integer(1)) {
        (1, Some(2)) => Protocol::Resp2,
        (1, Some(3)) => Protocol::Resp3,
        (1, _) => return raise(lua, "ERR RESP version must be 2 or 3."),
        _ => return raise(lua, "ERR redis.setresp() requires one argument."),
    };
    Ok(0)
}

/// Discards the message: a script may be evaluated more than once, and must not be able to fill the node's log.
fn log(lua: &Lua) -> Result<i32> {
    match (lua.top(), lua.to_integer(1)) {
        (..2, _) => raise(lua, "ERR redis.log() requires two arguments or more."),
        (_, None) => raise(lua, "ERR First argument must be a number (log level)."),
        (_, Some(0..=3)) => Ok(0),
        _ => raise(lua, "ERR Invalid log level."),
    }
}

/// Only checks the argument: all writes are replicated.
fn set_replication(lua: &Lua) -> Result<i32> {
    match (lua.top(), lua.to_integer(1)) {
        (1, None | Some(0..=3)) => Ok(0),
        (1, _) => raise(lua, "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."),
        _ => raise(lua, "ERR redis.set_repl() requires two arguments."),
    }
}
