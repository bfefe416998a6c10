//! Reads and writes the Lua stack. None of these functions raises a Lua error or calls a metamethod.
//!
//! The stack discipline of the C API applies to callers, and Lua asserts most of it in debug builds:
//!
//! - An index is positive from the bottom or negative from the top. Only `get` may be given one above the top.
//! - A function may push 20 values. It calls [`Lua::reserve`] before it pushes more.
//! - A borrowed string is valid only while its value is on the stack or in a table that is.

use std::ptr::null_mut;

use mlua_sys as ffi;

use super::{Lua, Result};
use crate::budget::{Limit, MEMORY_BYTES_MAX};

pub const REGISTRY: i32 = ffi::LUA_REGISTRYINDEX;
pub const GLOBALS: i32 = ffi::LUA_GLOBALSINDEX;

/// Threads have 2 MiB. Lua's limit on nested C calls and the libraries' depth limits each stay below this, but their
/// sum does not in an unoptimised build.
const NATIVE_STACK_BYTES_MAX: usize = 1400 << 10;

pub(super) fn native_stack_position() -> usize {
    let marker = 0u8;
    (&raw const marker).addr()
}

/// A view of a stack slot.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Value<'a> {
    /// Also a missing argument.
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Function,
    Coroutine,
    /// `cjson.null`, the only userdata.
    Null,
}

// SAFETY, for all blocks: `state` is live, callers follow the discipline above, and allocations do not fail.
impl Lua<'_> {
    pub fn top(&self) -> i32 {
        unsafe { ffi::lua_gettop(self.state) }
    }

    pub fn set_top(&self, top: i32) {
        unsafe { ffi::lua_settop(self.state, top) }
    }

    pub fn pop(&self, count: i32) {
        self.set_top(-count - 1);
    }

    /// Makes room for `slots` more values, and a few temporaries. Recursive functions call this at each level.
    pub fn reserve(&self, slots: i32) -> Result {
        if native_stack_position().abs_diff(self.shared.native_stack_base.get()) > NATIVE_STACK_BYTES_MAX {
            return Err("C stack overflow".into());
        }
        match unsafe { ffi::lua_checkstack(self.state, slots + 8) } {
            0 => Err("stack overflow".into()),
            _ => Ok(()),
        }
    }

    /// Moves the top value to `index`, shifting the values above it up.
    pub fn insert(&self, index: i32) {
        unsafe { ffi::lua_insert(self.state, index) }
    }

    /// Pops the top value into `index`.
    pub fn replace(&self, index: i32) {
        unsafe { ffi::lua_replace(self.state, index) }
    }

    pub fn get(&self, index: i32) -> Value<'_> {
        match unsafe { ffi::lua_type(self.state, index) } {
            ffi::LUA_TNONE | ffi::LUA_TNIL => Value::Nil,
            ffi::LUA_TBOOLEAN => Value::Boolean(self.is_true(index)),
            ffi::LUA_TNUMBER => Value::Number(unsafe { ffi::lua_tonumber(self.state, index) }),
            ffi::LUA_TSTRING => Value::String(self.to_bytes(index).unwrap_or_default()),
            ffi::LUA_TTABLE => Value::Table,
            ffi::LUA_TFUNCTION => Value::Function,
            ffi::LUA_TTHREAD => Value::Coroutine,
            _ => Value::Null,
        }
    }

    pub fn is_true(&self, index: i32) -> bool {
        unsafe { ffi::lua_toboolean(self.state, index) != 0 }
    }

    pub fn is_table(&self, index: i32) -> bool {
        unsafe { ffi::lua_type(self.state, index) == ffi::LUA_TTABLE }
    }

    pub fn type_name(&self, index: i32) -> &'static str {
        unsafe { std::ffi::CStr::from_ptr(ffi::luaL_typename(self.state, index)) }.to_str().unwrap_or_default()
    }

    /// Reads a string. A number is converted in place.
    pub fn to_bytes(&self, index: i32) -> Option<&[u8]> {
        let mut length = 0;
        let start = unsafe { ffi::lua_tolstring(self.state, index, &raw mut length) };
        (!start.is_null()).then(|| unsafe { std::slice::from_raw_parts(start.cast(), length) })
    }

    /// Reads a number, or a string that spells one.
    pub fn to_number(&self, index: i32) -> Option<f64> {
        let number = unsafe { ffi::lua_tonumber(self.state, index) };
        (number != 0.0 || unsafe { ffi::lua_isnumber(self.state, index) } != 0).then_some(number)
    }

    /// Like `to_number`, with exactly the rounding and overflow of Lua's own functions.
    pub fn to_integer(&self, index: i32) -> Option<isize> {
        self.to_number(index).map(|_| unsafe { ffi::luaL_checkinteger(self.state, index) } as isize)
    }

    /// The stack of the coroutine at `index`.
    pub fn coroutine(&self, index: i32) -> Option<Lua<'_>> {
        let state = unsafe { ffi::lua_tothread(self.state, index) };
        (!state.is_null()).then_some(Lua { state, shared: self.shared })
    }

    /// The `#` operator.
    pub fn length(&self, index: i32) -> usize {
        unsafe { ffi::lua_objlen(self.state, index) }
    }

    pub fn push_nil(&self) {
        unsafe { ffi::lua_pushnil(self.state) }
    }

    pub fn push_null(&self) {
        unsafe { ffi::lua_pushlightuserdata(self.state, null_mut()) }
    }

    pub fn push_boolean(&self, value: bool) {
        unsafe { ffi::lua_pushboolean(self.state, value.into()) }
    }

    pub fn push_number(&self, value: f64) {
        unsafe { ffi::lua_pushnumber(self.state, value) }
    }

    /// Pushes a short text without charging for it.
    pub fn push_str(&self, text: &str) {
        unsafe { ffi::lua_pushlstring(self.state, text.as_ptr().cast(), text.len()) };
    }

    /// Fails if the heap and this many more bytes exceed the memory limit.
    pub fn check_memory(&self, bytes: usize) -> Result {
        if self.shared.heap.bytes.get() + bytes > MEMORY_BYTES_MAX {
            return Err(self.meter().stop(Limit::Memory).into());
        }
        Ok(())
    }

    pub fn push_bytes(&self, bytes: &[u8]) -> Result {
        self.check_memory(bytes.len())?;
        unsafe { ffi::lua_pushlstring(self.state, bytes.as_ptr().cast(), bytes.len()) };
        self.charge(1 + bytes.len() / 1024)
    }

    /// Appends to a string under construction, within the limits on its size and on memory.
    pub fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result {
        self.meter().check_size(buffer.len() + bytes.len())?;
        self.check_memory(buffer.len() + bytes.len())?;
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Counts a Rust buffer as Lua memory while `body` calls the script, which could otherwise nest many of them.
    pub fn holding<T>(&self, bytes: usize, body: impl FnOnce() -> T) -> T {
        let total = &self.shared.heap.bytes;
        total.set(total.get() + bytes);
        if total.get() > MEMORY_BYTES_MAX {
            self.meter().stop(Limit::Memory);
        }
        let result = body();
        total.set(total.get() - bytes);
        result
    }

    pub fn push_copy(&self, index: i32) {
        unsafe { ffi::lua_pushvalue(self.state, index) }
    }

    pub fn push_table(&self) {
        unsafe { ffi::lua_newtable(self.state) }
    }

    /// Pushes the metatable of a value, if it has one.
    pub fn push_metatable(&self, index: i32) -> bool {
        unsafe { ffi::lua_getmetatable(self.state, index) != 0 }
    }

    /// Pops the metatable of the new table below it.
    pub fn set_metatable(&self) {
        assert!(self.is_table(-1) && self.is_table(-2));
        unsafe { ffi::lua_setmetatable(self.state, -2) };
    }

    /// Replaces the key on top of the stack with its value in `table`.
    pub fn look_up(&self, table: i32) -> Value<'_> {
        assert!(self.is_table(table));
        unsafe { ffi::lua_rawget(self.state, table) };
        self.get(-1)
    }

    /// Pushes `table[name]`.
    pub fn push_field(&self, table: i32, name: &str) -> Value<'_> {
        let table = unsafe { ffi::lua_absindex(self.state, table) };
        self.push_str(name);
        self.look_up(table)
    }

    /// Pushes `table[position]`.
    pub fn push_element(&self, table: i32, position: i32) -> Value<'_> {
        assert!(self.is_table(table));
        unsafe { ffi::lua_rawgeti(self.state, table, position.into()) };
        self.get(-1)
    }

    /// Pops a value into the field `name` of the table below it.
    pub fn set_field(&self, name: &str) {
        assert!(self.is_table(-2));
        self.push_str(name);
        self.insert(-2);
        unsafe { ffi::lua_rawset(self.state, -3) }
    }

    /// Pops a value into an element of the array below it.
    pub fn set_element(&self, position: i32) {
        assert!(self.is_table(-2));
        unsafe { ffi::lua_rawseti(self.state, -2, position.into()) }
    }

    /// Calls `visit` with the indices of each key of `table` and its value, until it returns false. `visit` must not
    /// change the table or convert the key. Returns whether all entries were visited.
    pub fn for_each(&self, table: i32, mut visit: impl FnMut(i32, i32) -> Result<bool>) -> Result<bool> {
        assert!(table > 0 && self.is_table(table));
        self.reserve(2)?;
        self.push_nil();
        let key = self.top();
        while unsafe { ffi::lua_next(self.state, table) } != 0 {
            self.charge(2)?;
            if !visit(key, key + 1)? {
                self.set_top(key - 1);
                return Ok(false);
            }
            self.set_top(key);
        }
        Ok(true)
    }

    /// The length and the number of entries of a table whose keys are all positive integers.
    pub fn array_shape(&self, table: i32) -> Result<Option<(i32, i32)>> {
        let (mut length, mut entries) = (0, 0);
        let is_array = self.for_each(table, |key, _| {
            let Value::Number(key) = self.get(key) else { return Ok(false) };
            (length, entries) = (length.max(key as i32), entries + 1);
            Ok(key >= 1.0 && f64::from(key as i32) == key)
        })?;
        Ok(is_array.then_some((length, entries)))
    }
}
