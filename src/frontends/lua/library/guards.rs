//! Checks that run before some of Lua's own functions.

use crate::budget::{Limit, OBJECT_BYTES_MAX};
use crate::vm::{Error, GLOBALS, Guard, Lua, REGISTRY, Result, Value, upvalue};

pub const READONLY: &str = "Attempt to modify a readonly table";

/// `LUAI_MAXCSTACK`.
const RESULTS_MAX: i64 = 8000;
/// The length of the largest array.
const SHIFTS_MAX: i64 = OBJECT_BYTES_MAX as i64 / 16;
const SHIFTS_PER_STEP: usize = 4;

const GUARDS: &[(&str, &str, Guard)] = &[
    ("_G", "collectgarbage", collect_garbage),
    ("_G", "next", read_through_proxy),
    ("_G", "rawget", read_through_proxy),
    ("_G", "rawset", refuse_proxy),
    ("_G", "setmetatable", set_metatable),
    ("_G", "unpack", unpack),
    ("_G", "xpcall", xpcall),
    ("coroutine", "create", create_coroutine),
    ("coroutine", "resume", resume_coroutine),
    ("math", "max", charge_coercions),
    ("math", "min", charge_coercions),
    ("string", "char", charge_coercions),
    ("string", "format", charge_coercions),
    ("table", "concat", check_time),
    ("table", "foreach", read_through_proxy),
    ("table", "insert", insert),
    ("table", "maxn", check_time),
    ("table", "remove", remove),
    ("table", "sort", sort),
];

pub(super) fn install(lua: &Lua) {
    for (library, name, guard) in GUARDS {
        lua.push_field(GLOBALS, library);
        lua.push_field(-1, name);
        lua.guard(*guard);
        lua.set_field(name);
        lua.pop(1);
    }
}

/// If the value is a read-only proxy, pushes the table behind it.
pub(super) fn push_proxied(lua: &Lua, index: i32) -> bool {
    if lua.top() == 0 || !lua.push_metatable(index) {
        return false;
    }
    let is_proxy = lua.look_up(REGISTRY) == Value::Table;
    if !is_proxy {
        lua.pop(1);
    }
    is_proxy
}

fn read_through_proxy(lua: &Lua) -> Result {
    if push_proxied(lua, 1) {
        lua.replace(1);
    }
    Ok(())
}

fn refuse_proxy(lua: &Lua) -> Result {
    if push_proxied(lua, 1) {
        lua.push_str(READONLY);
        return Err(Error::Raised);
    }
    Ok(())
}

fn set_metatable(lua: &Lua) -> Result {
    lua.invalidate_snapshot_of(1);
    refuse_proxy(lua)
}

/// For functions that visit a whole table. The meter does not know the size of a table that a library has kept.
fn check_time(lua: &Lua) -> Result {
    Ok(lua.meter().check_time()?)
}

fn collect_garbage(lua: &Lua) -> Result {
    let changes_settings = !matches!(lua.get(1), Value::Nil | Value::String(b"collect" | b"count" | b"step"));
    lua.run_state().borrow_mut().is_tainted |= changes_settings;
    Ok(lua.meter().check_time()?)
}

/// Lua's own range check overflows.
fn unpack(lua: &Lua) -> Result {
    lua.table_argument(1)?;
    let first = lua.optional_integer(2, 1)? as i32;
    let last = lua.optional_integer(3, lua.length(1) as isize)? as i32;
    match i64::from(last) - i64::from(first) {
        RESULTS_MAX.. => Err("too many results to unpack".into()),
        count => lua.charge(count.max(0) as usize / 2),
    }
}

/// Hooks are off while the hook's own error is handled, so the script's handler must not run for that error.
fn xpcall(lua: &Lua) -> Result {
    fn handle(lua: &Lua) -> Result<i32> {
        if lua.meter().status().is_ok() {
            lua.push_copy(upvalue(1));
            lua.insert(1);
            lua.call(1, Some(1))?;
        }
        Ok(1)
    }
    if lua.get(2) == Value::Function {
        lua.set_top(2);
        lua.push_function(handle, 1);
    }
    Ok(())
}

/// A coroutine inherits the hook's interval, and the allocator cannot shorten it later.
fn create_coroutine(lua: &Lua) -> Result {
    lua.meter().expect_objects_of(OBJECT_BYTES_MAX);
    lua.install_hook();
    Ok(())
}

/// Lua grows the coroutine's stack outside protected mode, where a failed allocation would exit the process.
fn resume_coroutine(lua: &Lua) -> Result {
    lua.coroutine(1).map_or(Ok(()), |coroutine| coroutine.reserve(lua.top()))
}

/// One call may have thousands of arguments, each a long string that is parsed as a number.
fn charge_coercions(lua: &Lua) -> Result {
    (1..=lua.top()).try_for_each(|index| match lua.get(index) {
        Value::String(text) if text.len() > 64 && lua.to_number(index).is_some() => lua.charge(text.len()),
        _ => lua.charge(1),
    })
}

fn insert(lua: &Lua) -> Result {
    refuse_proxy(lua)?;
    if lua.top() == 3 && lua.is_table(1) { charge_shifts(lua, lua.integer_argument(2)? as i32) } else { Ok(()) }
}

fn remove(lua: &Lua) -> Result {
    lua.table_argument(1)?;
    let position = lua.optional_integer(2, 0)? as i32;
    if position >= 1 { charge_shifts(lua, position) } else { Ok(()) }
}

/// Even a small table can need billions of shifts: the position may be negative, and `#` may be huge if it has holes.
fn charge_shifts(lua: &Lua, position: i32) -> Result {
    match lua.length(1) as i64 - i64::from(position) {
        SHIFTS_MAX.. => Err(lua.meter().stop(Limit::Steps).into()),
        shifts => lua.charge(shifts.max(0) as usize / SHIFTS_PER_STEP),
    }
}

/// With an explicit comparator, the hook sees every comparison.
fn sort(lua: &Lua) -> Result {
    if lua.is_table(1) && lua.get(2) == Value::Nil {
        lua.set_top(1);
        lua.push_less_than();
    }
    Ok(())
}
