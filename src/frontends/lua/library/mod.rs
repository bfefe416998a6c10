//! The functions that scripts can call.
//!
//! Lua's own functions are kept if their time is linear in one argument, or if they allocate or call back as they
//! work, which the meter sees. The rest are wrapped (`guards`) or replaced (`base`, `coroutines`, `strings`, `random`).
//! The other modules are the libraries that Redis adds. Work that is more than linear must charge the meter, and every
//! buffer needs a size check. `sandbox.lua` lists the globals that scripts see.

mod base;
mod bit;
mod coroutines;
mod guards;
mod json;
mod msgpack;
mod pattern;
mod random;
mod redis;
mod strings;
mod structs;

pub(super) use self::guards::READONLY;
use super::budget::thread_cpu_time;
use super::vm::{GLOBALS, Lua, Result, Value};

pub(super) fn install(lua: &Lua) {
    guards::install(lua);
    extend(lua, "_G", base::install);
    extend(lua, "bit", bit::install);
    extend(lua, "cjson", json::install);
    extend(lua, "cmsgpack", msgpack::install);
    extend(lua, "coroutine", coroutines::install);
    extend(lua, "math", random::install);
    extend(lua, "os", |lua| lua.define("clock", clock));
    extend(lua, "redis", redis::install);
    extend(lua, "string", strings::install);
    extend(lua, "struct", structs::install);
}

/// `os.clock`, the only function of `os` that Redis offers.
fn clock(lua: &Lua) -> Result<i32> {
    lua.charge(20)?;
    lua.push_number(thread_cpu_time().as_secs_f64());
    Ok(1)
}

/// Calls `fill` with a global table on top of the stack. Creates the table if necessary.
fn extend(lua: &Lua, name: &str, fill: fn(&Lua)) {
    lua.push_copy(GLOBALS);
    if lua.push_field(GLOBALS, name) == Value::Nil {
        lua.pop(1);
        lua.push_table();
    }
    fill(lua);
    lua.set_field(name);
    lua.pop(1);
}
