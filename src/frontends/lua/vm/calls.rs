//! Calls from Lua to Rust and from Rust to Lua.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::transmute;
use std::panic::{AssertUnwindSafe, catch_unwind};

use mlua_sys::{self as ffi, lua_State};

use super::{Error, Lua, Result, Value};
use crate::budget::{Limit, Meter};

/// The compiler is quadratic on some input, so it gets the source in small pieces and is metered between them.
const SOURCE_PIECE_BYTES: usize = 128;

/// A library function. It finds its arguments on the stack, pushes its results and returns their number.
pub type Function = fn(&Lua) -> Result<i32>;

/// Checks or changes the arguments of one of Lua's own functions before that function runs.
pub type Guard = fn(&Lua) -> Result;

/// The index of an upvalue of the running [`Function`], counted from 1.
pub const fn upvalue(number: i32) -> i32 {
    // The first upvalue of the C closure is the function pointer.
    ffi::lua_upvalueindex(number + 1)
}

impl Lua<'_> {
    /// Pops `upvalues` values and pushes a closure over them.
    pub fn push_function(&self, function: Function, upvalues: i32) {
        self.push_trampoline(call_function, function as *mut c_void, upvalues);
    }

    /// Adds a function to the table on top of the stack.
    pub fn define(&self, name: &str, function: Function) {
        self.push_function(function, 0);
        self.set_field(name);
    }

    /// Wraps the C function on top of the stack, which must not have upvalues.
    pub fn guard(&self, guard: Guard) {
        self.push_trampoline(call_guarded, guard as *mut c_void, 1);
    }

    fn push_trampoline(&self, trampoline: ffi::lua_CFunction, target: *mut c_void, upvalues: i32) {
        // SAFETY: these calls only allocate.
        unsafe {
            ffi::lua_pushlightuserdata(self.state, target);
            self.insert(-upvalues - 1);
            ffi::lua_pushcclosure(self.state, trampoline, upvalues + 1);
        }
    }

    /// Pushes the `<` operator as a function.
    pub fn push_less_than(&self) {
        // SAFETY: this call only allocates.
        unsafe { ffi::lua_pushcfunction(self.state, less_than) }
    }

    /// Calls the function below the top `arguments` values. `None` keeps all results.
    pub fn call(&self, arguments: i32, results: Option<i32>) -> Result {
        self.call_with_handler(arguments, results, 0)
    }

    /// Like `call`, with the index of an error handler.
    pub fn call_with_handler(&self, arguments: i32, results: Option<i32>, handler: i32) -> Result {
        // SAFETY: `lua_pcall` catches every error.
        self.protect(|| unsafe { ffi::lua_pcall(self.state, arguments, results.unwrap_or(ffi::LUA_MULTRET), handler) })
    }

    fn protect(&self, protected_call: impl FnOnce() -> c_int) -> Result {
        self.shared.may_raise.set(true);
        let status = protected_call();
        self.shared.may_raise.set(false);
        self.meter().status()?;
        if status == 0 { Ok(()) } else { Err(Error::Raised) }
    }

    /// Like [`Lua::look_up`], but follows `__index`. The index must be positive.
    pub fn index(&self, table: i32) -> Result {
        if !self.push_metatable(table) {
            self.look_up(table);
            return Ok(());
        }
        self.pop(1);
        self.call_on_table(get_table, table, 1, 1)
    }

    /// Pops a key and a value into the table below them. A key that is not a string may be invalid, and so is set in
    /// protected mode.
    pub fn set_entry(&self) -> Result {
        assert!(self.is_table(-3));
        if !matches!(self.get(-2), Value::String(_)) {
            return self.set_entry_protected();
        }
        // SAFETY: with a string key, this call only allocates.
        unsafe { ffi::lua_rawset(self.state, -3) };
        Ok(())
    }

    /// Like `set_entry`, for a table whose numeric keys the script chose: the allocator may refuse to resize it.
    pub fn set_entry_protected(&self) -> Result {
        self.call_on_table(set_table, self.top() - 2, 2, 0)
    }

    fn call_on_table(&self, function: ffi::lua_CFunction, table: i32, operands: i32, results: i32) -> Result {
        // SAFETY: this call only allocates.
        unsafe { ffi::lua_pushcfunction(self.state, function) };
        self.insert(-operands - 1);
        self.push_copy(table);
        self.insert(-operands - 1);
        self.call(operands + 1, Some(results))
    }

    /// Compiles source text and pushes the function.
    pub fn compile(&self, source: &[u8], name: &[u8]) -> Result {
        // The parser does not keep the name from being collected (CVE-2025-49844); this stack slot does.
        self.push_bytes(name.split(|byte| *byte == 0).next().unwrap_or_default())?;
        // Lua does not verify bytecode. With a space before it, the signature of bytecode is a syntax error.
        let rest = if source.starts_with(b"\x1b") { b" \x1b" } else { source };
        let mut reader = Reader { rest, meter: self.meter() };
        // SAFETY: `lua_load` catches every error, and does not keep `reader`.
        let result = self.protect(|| unsafe {
            ffi::lua_load(self.state, read_source, (&raw mut reader).cast(), ffi::lua_tostring(self.state, -1))
        });
        self.replace(-2);
        result
    }

    /// The chunk name and current line of a calling function. The line of a C function is -1.
    pub fn caller(&self, level: i32) -> Option<(&[u8], i32)> {
        // SAFETY: zeroes are a valid `lua_Debug`, and the name lives as long as the calling function.
        unsafe {
            let mut info: ffi::lua_Debug = std::mem::zeroed();
            let exists = ffi::lua_getstack(self.state, level, &raw mut info) != 0
                && ffi::lua_getinfo(self.state, c"Sl".as_ptr(), &raw mut info) != 0;
            exists.then(|| (CStr::from_ptr(info.source).to_bytes(), info.currentline))
        }
    }

    /// If the top value is a string, prefixes it with the position of the calling Lua code.
    pub fn add_position(&self) {
        if self.to_bytes(-1).is_some() {
            // SAFETY: with two strings, these calls only allocate.
            unsafe {
                ffi::luaL_where(self.state, 1);
                self.insert(-2);
                ffi::lua_concat(self.state, 2);
            }
        }
    }

    /// Stops the run like an exceeded limit, which a script cannot catch either. See [`super::Vm::resume_panic`].
    fn catch_panic<T>(&self, function: fn(&Lua) -> Result<T>) -> Result<T> {
        catch_unwind(AssertUnwindSafe(|| function(self))).unwrap_or_else(|payload| {
            self.shared.panic.set(Some(payload));
            Err(self.meter().stop(Limit::Panic).into())
        })
    }

    /// Pushes the value to raise for `error`, and returns the number of the argument that it is about.
    fn push_error(&self, error: Error) -> Option<i32> {
        if matches!(error, Error::Raised) {
            return None;
        }
        // The stack may be full.
        self.set_top(0);
        match error {
            Error::Argument(index, message) => {
                self.push_str(&message);
                return Some(index);
            }
            Error::Message(message) => {
                self.push_str(&message);
                self.add_position();
            }
            Error::Raised | Error::Stopped => self.push_nil(),
        }
        None
    }
}

/// Runs Rust code that Lua has called, and raises its error.
///
/// # Safety
/// Only a C function of a `Vm` may call this, from a frame that has nothing to drop.
unsafe fn enter<T: Copy>(state: *mut lua_State, function: fn(&Lua) -> Result<T>) -> T {
    // SAFETY: `push_error` has consumed the error, so this frame has nothing to drop either.
    unsafe {
        let lua = Lua::from_state(state);
        lua.shared.may_raise.set(false);
        let result = lua.catch_panic(function).map_err(|error| lua.push_error(error));
        lua.shared.may_raise.set(true);
        result.unwrap_or_else(|argument| {
            if let Some(index) = argument {
                ffi::luaL_argerror(state, index, ffi::lua_tostring(state, -1));
            }
            ffi::lua_error(state)
        })
    }
}

unsafe extern "C-unwind" fn call_function(state: *mut lua_State) -> c_int {
    // SAFETY: `push_function` stored a `Function`, and scripts cannot reach upvalues.
    unsafe { enter(state, transmute::<*mut c_void, Function>(ffi::lua_touserdata(state, upvalue(0)))) }
}

unsafe extern "C-unwind" fn call_guarded(state: *mut lua_State) -> c_int {
    // SAFETY: `guard` stored a `Guard` and a C function. That function runs in this call frame, so its error messages
    // have the right name and line.
    unsafe {
        enter(state, transmute::<*mut c_void, Guard>(ffi::lua_touserdata(state, upvalue(0))));
        ffi::lua_tocfunction(state, upvalue(1)).map_or(0, |original| original(state))
    }
}

unsafe extern "C-unwind" fn less_than(state: *mut lua_State) -> c_int {
    // SAFETY: `lua_lessthan` accepts any values, and this frame has nothing to drop.
    unsafe { ffi::lua_pushboolean(state, ffi::lua_lessthan(state, 1, 2)) };
    1
}

unsafe extern "C-unwind" fn get_table(state: *mut lua_State) -> c_int {
    // SAFETY: the arguments are a table and a key.
    unsafe { ffi::lua_gettable(state, 1) };
    1
}

unsafe extern "C-unwind" fn set_table(state: *mut lua_State) -> c_int {
    // SAFETY: the arguments are a table, a key and a value.
    unsafe { ffi::lua_settable(state, 1) };
    0
}

struct Reader<'a> {
    rest: &'a [u8],
    meter: &'a Meter,
}

unsafe extern "C-unwind" fn read_source(_: *mut lua_State, reader: *mut c_void, size: *mut usize) -> *const c_char {
    // SAFETY: `compile` passes its `Reader`, and Lua passes a valid `size`.
    let (reader, size) = unsafe { (&mut *reader.cast::<Reader>(), &mut *size) };
    *size = if reader.meter.check_time().is_ok() { reader.rest.len().min(SOURCE_PIECE_BYTES) } else { 0 };
    let (piece, rest) = reader.rest.split_at(*size);
    reader.rest = rest;
    piece.as_ptr().cast()
}
