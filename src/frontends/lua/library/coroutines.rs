//! `coroutine.wrap`, on the guarded `create` and `resume`. Lua's own version would bypass their guards.

use crate::vm::{Error, Lua, Result, Value, upvalue};

pub(super) fn install(lua: &Lua) {
    lua.push_field(-1, "create");
    lua.push_field(-2, "resume");
    lua.push_function(wrap, 2);
    lua.set_field("wrap");
}

fn wrap(lua: &Lua) -> Result<i32> {
    lua.require(lua.get(1) == Value::Function, 1, "Lua function expected")?;
    lua.push_copy(upvalue(2));
    lua.push_copy(upvalue(1));
    lua.push_copy(1);
    lua.call(1, Some(1))?;
    lua.push_function(resume_wrapped, 2);
    Ok(1)
}

/// The upvalues are `resume` and the coroutine.
fn resume_wrapped(lua: &Lua) -> Result<i32> {
    for index in [1, 2] {
        lua.push_copy(upvalue(index));
        lua.insert(index);
    }
    lua.call(lua.top() - 1, None)?;
    if lua.is_true(1) {
        return Ok(lua.top() - 1);
    }
    lua.add_position();
    Err(Error::Raised)
}
