//! Restores the objects that a library's top level has created, in time proportional to the changes since.
//!
//! `snapshot.h` logs each write to a table or upvalue of the snapshot. It cannot undo a new metatable, the progress of
//! a coroutine or of a `gmatch` iterator, or more writes than its log holds. The library must then be loaded again.

use std::ffi::{c_int, c_void};

use mlua_sys::{self as ffi, lua_State};

use super::{Lua, REGISTRY, Result};

/// The registry's key for the snapshot, as in `snapshot.h`.
const SNAPSHOT_KEY: i32 = 1;

unsafe extern "C-unwind" {
    fn kv_finish_snapshot(state: *mut lua_State) -> c_int;
    fn kv_restore_snapshot(state: *mut lua_State) -> c_int;
    fn kv_invalidate_snapshot(state: *mut lua_State, table: *const c_void);
}

/// Proof that a state has a snapshot.
pub struct Snapshot(());

impl Snapshot {
    /// Takes a snapshot of the objects that `create` allocates. It replaces the previous one.
    pub fn of(lua: &Lua, create: impl FnOnce() -> Result) -> Result<Snapshot> {
        lua.push_copy(REGISTRY);
        lua.push_table();
        lua.push_number(0.0);
        lua.set_element(0);
        lua.set_element(SNAPSHOT_KEY);
        lua.pop(1);
        create()?;
        // SAFETY: the registry has the table that the function needs, and it runs in protected mode.
        unsafe { ffi::lua_pushcfunction(lua.state, kv_finish_snapshot) };
        lua.call(0, Some(0)).map(|()| Snapshot(()))
    }

    /// Returns `None` if some change could not be undone.
    pub fn restore(self, lua: &Lua) -> Option<Snapshot> {
        let top = lua.top();
        // SAFETY: as above.
        unsafe { ffi::lua_pushcfunction(lua.state, kv_restore_snapshot) };
        let is_restored = lua.call(0, Some(1)).is_ok() && lua.is_true(-1);
        lua.set_top(top);
        is_restored.then_some(self)
    }
}

impl Lua<'_> {
    /// Prevents the snapshot from being restored, if this value is one of its tables.
    pub fn invalidate_snapshot_of(&self, index: i32) {
        if self.is_table(index) {
            // SAFETY: the pointer is to a live table, and the call does not allocate.
            unsafe { kv_invalidate_snapshot(self.state, ffi::lua_topointer(self.state, index)) }
        }
    }
}
