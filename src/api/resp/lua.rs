//! Scripts in Lua 5.1, as Redis has them, for one key.
//!
//! Each thread keeps a machine and what it has compiled. A script sees its `KEYS` and `ARGV`, `redis`, and the parts of Lua's library that
//! neither read nor write anything outside; what it leaves behind nobody else sees. It is stopped after [`STEPS_MAX`] steps or at
//! [`MEMORY_MAX`] bytes, as others wait for it.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value, Variadic, VmState};

use super::program::Script;
use super::protocol::Reply;
use super::scripts;

/// Instructions of one run: some milliseconds.
const STEPS_MAX: u32 = 1_000_000;
/// Instructions between two looks at how many there were.
const STEPS: u32 = 10_000;
/// Bytes that a thread's machine may hold.
const MEMORY_MAX: usize = 64 << 20;
/// Compiled scripts that are kept.
const COMPILED_MAX: usize = 256;
/// How deep tables may be nested in an answer.
const DEPTH_MAX: u32 = 64;

/// What Lua says then.
const OUT_OF_MEMORY: &str = "not enough memory";

/// What stands around a script.
const FRAME: &str = r#"
local is_stopped = ...
local error, pcall, type, tostring, setmetatable, setfenv = error, pcall, type, tostring, setmetatable, setfenv
local function constant(library)
  local function refuse() error("Attempt to modify a readonly table", 2) end
  return setmetatable({}, { __index = library, __newindex = refuse, __metatable = false })
end
local known = { string = constant(string), table = constant(table), math = constant(math), _VERSION = _VERSION }
for _, name in ipairs { "assert", "error", "getmetatable", "ipairs", "next", "pairs", "rawequal", "rawget", "select", "setmetatable",
  "tonumber", "tostring", "type", "unpack" } do known[name] = _G[name] end
-- Who is stopped does not go on with another part of the script.
local function go_on(is_done, ...)
  if not is_done and is_stopped() then error((...), 0) end
  return is_done, ...
end
local xpcall = xpcall
function known.pcall(...) return go_on(pcall(...)) end
function known.xpcall(...) return go_on(xpcall(...)) end
getmetatable("").__metatable = false
local outside = {
  __index = function(_, name)
    local value = known[name]
    if value == nil then error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2) end
    return value
  end,
  __newindex = function(_, name) error("Script attempted to create global variable '" .. tostring(name) .. "'", 2) end,
  __metatable = false,
}
return function(script, call, digest, keys, arguments)
  local redis = { pcall = call, sha1hex = digest, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }
  function redis.call(...)
    local reply = call(...)
    if type(reply) == "table" and reply.err then error(reply, 0) end
    return reply
  end
  function redis.error_reply(text) return { err = text } end
  function redis.status_reply(text) return { ok = text } end
  function redis.replicate_commands() return true end
  function redis.log() end
  function redis.setresp() end
  setfenv(script, setmetatable({ KEYS = keys, ARGV = arguments, redis = redis }, outside))
  math.randomseed(0)
  return pcall(script)
end
"#;

struct Machine {
    lua: Lua,
    frame: Function,
    compiled: HashMap<Bytes, Function>,
}

thread_local! {
    static MACHINE: RefCell<Option<Machine>> = const { RefCell::new(None) };
    static LEFT: Cell<u32> = const { Cell::new(0) };
}

/// Runs a script that calls commands.
///
/// # Errors
/// What it failed with: what it has changed is not to be kept.
pub fn run(script: &Script, call: &mut dyn FnMut(&[Bytes]) -> Result<Reply, Reply>) -> Result<Reply, Reply> {
    MACHINE.with_borrow_mut(|kept| {
        let machine = match kept.take() {
            Some(machine) => machine,
            None => Machine::new().map_err(|error| failed(&error))?,
        };
        // Who has run out of memory is not trusted any more.
        match kept.insert(machine).run(script, call) {
            Ok(result) => result,
            Err(error) => {
                *kept = None;
                Err(failed(&error))
            }
        }
    })
}

fn failed(error: &Error) -> Reply {
    let text = match error {
        Error::RuntimeError(text) | Error::MemoryError(text) | Error::SyntaxError { message: text, .. } => text.clone(),
        Error::CallbackError { cause, .. } => return failed(cause),
        other => other.to_string(),
    };
    Reply::Error(format!("ERR {}", text.lines().next().unwrap_or_default()).into())
}

impl Machine {
    fn new() -> Result<Machine, Error> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let is_stopped = lua.create_function(|_, ()| Ok(LEFT.get() == 0))?;
        let frame = lua.load(FRAME).set_name("=frame").call(is_stopped)?;
        lua.set_memory_limit(MEMORY_MAX)?;
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(STEPS), |_, _| {
            let left = LEFT.get().saturating_sub(STEPS);
            LEFT.set(left);
            match left {
                0 => Err(Error::runtime(format!("the script was stopped after {STEPS_MAX} steps: others wait for it"))),
                _ => Ok(VmState::Continue),
            }
        })?;
        Ok(Machine { lua, frame, compiled: HashMap::new() })
    }

    /// What the script answers or fails with; an error if the machine has failed.
    fn run(
        &mut self,
        script: &Script,
        call: &mut dyn FnMut(&[Bytes]) -> Result<Reply, Reply>,
    ) -> Result<Result<Reply, Reply>, Error> {
        let compiled = match self.compile(&script.source) {
            Err(error @ Error::SyntaxError { .. }) => return Ok(Err(failed(&error))),
            compiled => compiled?,
        };
        let list = |words: &mut dyn Iterator<Item = &Bytes>| {
            let words: Result<Vec<_>, _> = words.map(|word| self.lua.create_string(word)).collect();
            self.lua.create_sequence_from(words?)
        };
        let (keys, arguments) = (list(&mut script.key.iter())?, list(&mut script.arguments.iter())?);
        LEFT.set(STEPS_MAX);
        let returned: MultiValue = self.lua.scope(|scope| {
            let call = scope.create_function_mut(|lua, words: Variadic<Value>| {
                let words: Option<Vec<Bytes>> = words.iter().map(word).collect();
                let reply = match words {
                    Some(words) if !words.is_empty() => call(&words).unwrap_or_else(|error| error),
                    Some(_) => {
                        Reply::Error("ERR Please specify at least one argument for this redis.call() call".into())
                    }
                    None => Reply::Error("ERR Lua redis lib command arguments must be strings or integers".into()),
                };
                value(lua, reply)
            })?;
            let digest = scope.create_function(|_, text: mlua::LuaString| Ok(scripts::digest(&text.as_bytes())))?;
            self.frame.call((compiled, call, digest, keys, arguments))
        })?;
        let mut returned = returned.into_iter();
        let has_ended = returned.next() == Some(Value::Boolean(true));
        let value = returned.next().unwrap_or(Value::Nil);
        Ok(match (has_ended, value) {
            (true, value) => reply(value, DEPTH_MAX),
            (false, Value::Table(table)) => Err(reply(Value::Table(table), DEPTH_MAX).unwrap_or_else(|error| error)),
            (false, Value::Error(error)) => Err(failed(&error)),
            (false, value) => match value.to_string()? {
                // What it has left must go too.
                text if text == OUT_OF_MEMORY => return Err(Error::MemoryError(text)),
                text => Err(failed(&Error::RuntimeError(text))),
            },
        })
    }

    fn compile(&mut self, source: &Bytes) -> Result<Function, Error> {
        if let Some(compiled) = self.compiled.get(source) {
            return Ok(compiled.clone());
        }
        // A first line like `#!lua` is for Redis.
        let first = source.iter().position(|byte| *byte == b'\n').unwrap_or(source.len());
        let text = if source.starts_with(b"#!") { &source[first..] } else { &source[..] };
        let compiled = self.lua.load(text).set_name("@user_script").set_mode(ChunkMode::Text).into_function()?;
        if self.compiled.len() >= COMPILED_MAX {
            self.compiled.clear();
        }
        // Not a slice of what it came in.
        self.compiled.insert(Bytes::copy_from_slice(source), compiled.clone());
        Ok(compiled)
    }
}

/// A word of a command.
fn word(value: &Value) -> Option<Bytes> {
    Some(match value {
        Value::String(text) => Bytes::copy_from_slice(&text.as_bytes()),
        Value::Integer(number) => number.to_string().into(),
        Value::Number(number) if number.fract() == 0.0 && number.abs() < 1e17 => (*number as i64).to_string().into(),
        Value::Number(number) => number.to_string().into(),
        _ => return None,
    })
}

/// What a command has answered, for a script.
fn value(lua: &Lua, reply: Reply) -> Result<Value, Error> {
    let named = |name: &str, text: &str| -> Result<Value, Error> {
        let table = lua.create_table()?;
        table.raw_set(name, text)?;
        Ok(Value::Table(table))
    };
    Ok(match reply {
        Reply::Integer(number) => Value::Number(number as f64),
        Reply::Bulk(bytes) => Value::String(lua.create_string(&bytes)?),
        Reply::Text(text) => Value::String(lua.create_string(text)?),
        Reply::Status(word) => named("ok", &word)?,
        Reply::Error(text) => named("err", &text)?,
        Reply::Array(replies) => {
            let values: Result<Vec<Value>, Error> = replies.into_iter().map(|reply| value(lua, reply)).collect();
            Value::Table(lua.create_sequence_from(values?)?)
        }
        Reply::Map(entries) => {
            let replies = entries.into_iter().flat_map(|(name, reply)| [Reply::text(name), reply]);
            value(lua, Reply::Array(replies.collect()))?
        }
        _ => Value::Boolean(false),
    })
}

/// What a script has answered.
fn reply(value: Value, depth: u32) -> Result<Reply, Reply> {
    let text = |table: &Table, name: &str| match table.raw_get::<Value>(name) {
        Ok(Value::String(text)) => Some(text.to_string_lossy()),
        _ => None,
    };
    Ok(match value {
        Value::Integer(number) => Reply::Integer(number),
        Value::Number(number) => Reply::Integer(number as i64),
        Value::String(text) => Reply::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Boolean(true) => Reply::Integer(1),
        Value::Table(table) => {
            if let Some(error) = text(&table, "err") {
                return Ok(Reply::Error(error.into()));
            }
            if let Some(status) = text(&table, "ok") {
                return Ok(Reply::Status(status.into()));
            }
            if depth == 0 {
                return Err(Reply::Error("ERR the script's answer is nested too deeply".into()));
            }
            let values = (1..).map_while(|place: i64| table.raw_get(place).ok().filter(|value| *value != Value::Nil));
            Reply::Array(values.map(|value| reply(value, depth - 1)).collect::<Result<_, _>>()?)
        }
        _ => Reply::Null,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a script answers whose commands answer their own words.
    fn ran(source: &'static str) -> Reply {
        let arguments = vec![Bytes::from_static(b"10"), Bytes::from_static(b"b")];
        let script = Script { source: source.into(), key: Some("k".into()), arguments, only_reads: false };
        let answer = |words: &[Bytes]| match &words[0][..] {
            b"fail" => Err(Reply::Error("CODE it failed".into())),
            b"ok" => Ok(Reply::OK),
            b"nil" => Ok(Reply::Null),
            _ => Ok(Reply::Array(words.iter().cloned().map(Reply::Bulk).collect())),
        };
        run(&script, &mut { answer }).unwrap_or_else(|error| Reply::Array(vec![Reply::text("failed"), error]))
    }

    fn failed_with(text: &'static str) -> Reply {
        Reply::Array(vec![Reply::text("failed"), Reply::Error(text.into())])
    }

    #[test]
    fn values_become_what_they_are_in_redis() {
        let text = |text: &str| Reply::text(text);
        for (source, expected) in [
            ("return 3.9", Reply::Integer(3)),
            ("return {1, 'a', nil, 2}", Reply::Array(vec![Reply::Integer(1), text("a")])),
            (
                "return {KEYS[1], ARGV[1] + 1, #ARGV}",
                Reply::Array(vec![text("k"), Reply::Integer(11), Reply::Integer(2)]),
            ),
            ("return false", Reply::Null),
            ("return redis.call('nil') == false", Reply::Integer(1)),
            ("return redis.call('ok')", Reply::OK),
            ("return redis.call('ok').ok", text("OK")),
            ("return redis.call('a', 1, 2.5)", Reply::Array(vec![text("a"), text("1"), text("2.5")])),
            ("return redis.error_reply('MINE it is')", Reply::Error("MINE it is".into())),
            ("return redis.pcall('fail').err", text("CODE it failed")),
            ("local ok, e = pcall(redis.call, 'fail') return e.err", text("CODE it failed")),
            ("return redis.call('fail')", failed_with("CODE it failed")),
            ("#!lua name=x\nreturn 1", Reply::Integer(1)),
            ("return redis.sha1hex('')", text("da39a3ee5e6b4b0d3255bfef95601890afd80709")),
        ] {
            assert_eq!(ran(source), expected, "{source}");
        }
    }

    #[test]
    fn nothing_is_left_behind_and_nothing_outside_is_there() {
        for source in [
            "x = 1",
            "return x",
            "string.rep = nil",
            "getmetatable('').__index = {}",
            "return os.time()",
            "return io",
            "return loadstring('return 1')()",
            "return setfenv",
            "return _G",
            "KEYS.x.y = 1",
            "syntax error",
        ] {
            let Reply::Array(answer) = ran(source) else { panic!("{source} did not fail") };
            assert_eq!(answer[0], Reply::text("failed"), "{source}");
        }
        assert_eq!(ran("return ('x'):rep(2)"), Reply::text("xx"));
    }

    #[test]
    fn who_takes_too_much_is_stopped() {
        for source in [
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(1e6) .. i end",
            "return ('x'):rep(1e9)",
            "local function f() return f() + 1 end return f()",
            "local t = {} t[1] = t return t",
        ] {
            let Reply::Array(answer) = ran(source) else { panic!("{source} did not fail") };
            assert_eq!(answer[0], Reply::text("failed"), "{source}");
            assert_eq!(ran("return 1"), Reply::Integer(1));
        }
    }
}
