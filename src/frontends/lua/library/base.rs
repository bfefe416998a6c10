//! Replacements for global functions.

use crate::vm::{Error, GLOBALS, Lua, REGISTRY, Result, Value, upvalue};

pub(super) fn install(lua: &Lua) {
    lua.define("pcall", pcall);
    lua.define("load", load);
    lua.define("loadstring", load_string);
    lua.push_field(GLOBALS, "next");
    lua.push_function(pairs, 1);
    lua.set_field("pairs");
}

/// Returns the guarded `next`, which can iterate over read-only tables.
fn pairs(lua: &Lua) -> Result<i32> {
    lua.table_argument(1)?;
    lua.push_copy(upvalue(1));
    lua.push_copy(1);
    lua.push_nil();
    Ok(3)
}

/// Like Lua's `pcall`, but returns the text of an error reply instead of the table.
fn pcall(lua: &Lua) -> Result<i32> {
    lua.require(lua.top() > 0, 1, "value expected")?;
    lua.push_boolean(true);
    lua.insert(1);
    match lua.call(lua.top() - 2, None) {
        Err(Error::Raised) => {}
        result => return result.map(|()| lua.top()),
    }
    lua.push_boolean(false);
    lua.replace(1);
    if lua.is_table(2) && matches!(lua.push_field(2, "err"), Value::String(_)) {
        lua.replace(2);
        lua.push_field(REGISTRY, "on_caught");
        lua.push_copy(2);
        lua.call(1, Some(0))?;
    }
    lua.set_top(2);
    Ok(2)
}

fn load_string(lua: &Lua) -> Result<i32> {
    let source = lua.bytes_argument(1)?;
    load_results(lua, lua.compile(source, chunk_name(lua, source)?))
}

fn load(lua: &Lua) -> Result<i32> {
    let name = chunk_name(lua, b"=(load)")?;
    if lua.get(1) != Value::Function {
        return Err(lua.type_error(1, "function"));
    }
    load_results(lua, read_pieces(lua).and_then(|source| lua.compile(&source, name)))
}

fn read_pieces(lua: &Lua) -> Result<Vec<u8>> {
    let mut source = vec![];
    loop {
        lua.push_copy(1);
        lua.holding(source.len(), || lua.call(0, Some(1)))?;
        if matches!(lua.get(-1), Value::Nil | Value::String(b"")) {
            return Ok(source);
        }
        let Some(piece) = lua.to_bytes(-1) else {
            lua.push_str("reader function must return a string");
            return Err(Error::Raised);
        };
        lua.append(&mut source, piece)?;
        lua.pop(1);
    }
}

fn chunk_name<'a>(lua: &'a Lua, default: &'a [u8]) -> Result<&'a [u8]> {
    if lua.get(2) == Value::Nil { Ok(default) } else { lua.bytes_argument(2) }
}

/// Returns the function, or nil and the error.
fn load_results(lua: &Lua, compiled: Result) -> Result<i32> {
    if let Err(Error::Raised) = compiled {
        lua.push_nil();
        lua.insert(-2);
        return Ok(2);
    }
    compiled.map(|()| 1)
}
