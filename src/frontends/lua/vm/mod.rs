//! A metered Lua 5.1 state, on Lua's C API.
//!
//! mlua's high-level API is not enough here: it has no allocator callback, and the errors of its callbacks reach
//! scripts as userdata rather than as strings with a line number.
//!
//! Lua raises errors with `longjmp`, which must not skip a Rust destructor. Three rules ensure that:
//!
//! 1. A Rust function returns its error. The trampoline in `calls` raises it after the function has returned.
//! 2. Rust code calls Lua code only in protected mode.
//! 3. While Rust code runs, the allocator (`heap`) records an exceeded limit but does not fail. The next charge fails.
//!
//! Likewise, a panic must not unwind through Lua's frames. The trampoline catches it, and it continues once Lua has
//! returned.

mod arguments;
mod calls;
mod heap;
mod intern;
mod rehash;
mod snapshot;
mod stack;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::ptr::{NonNull, null_mut};
use std::rc::Rc;

use bytes::Bytes;
use kv_resp::Reply;
use mlua_sys as ffi;

pub(super) use self::calls::{Function, Guard, upvalue};
use self::heap::Heap;
pub(super) use self::snapshot::Snapshot;
pub(super) use self::stack::{GLOBALS, REGISTRY, Value};
use super::ReplyUse;
use super::budget::{Budget, Limit, Meter};
use super::run_state::RunState;

pub(super) type Result<T = ()> = std::result::Result<T, Error>;

/// Executes a command for a script.
pub(super) type Commands<'a> = dyn FnMut(&[Bytes], ReplyUse) -> Reply + 'a;

#[derive(Debug)]
pub(super) enum Error {
    /// Raised with the position of the calling Lua code.
    Message(String),
    /// Raised as "bad argument #n to 'function' (...)".
    Argument(i32, String),
    /// The error value is on top of the stack.
    Raised,
    /// The meter has stopped the run.
    Stopped,
}

impl From<Limit> for Error {
    fn from(_: Limit) -> Error {
        Error::Stopped
    }
}

impl From<&str> for Error {
    fn from(message: &str) -> Error {
        Error::Message(message.into())
    }
}

/// What callbacks reach through the allocator's user data.
#[derive(Default)]
struct Shared {
    main_thread: Cell<*mut ffi::lua_State>,
    meter: Meter,
    heap: Heap,
    /// Whether Lua may raise an error now, because no Rust function lies above the innermost protected call.
    may_raise: Cell<bool>,
    /// The position of the native stack outside any call into Lua.
    native_stack_base: Cell<usize>,
    run: RefCell<RunState>,
    commands: Cell<Option<NonNull<Commands<'static>>>>,
    /// The payload of a panic in a function that Lua has called.
    panic: Cell<Option<Box<dyn Any + Send>>>,
}

/// Owns a Lua state.
pub(super) struct Vm(Rc<Shared>);

// SAFETY: the `Rc` is never cloned, Lua has no thread-local state, and `commands` is set only during a borrow.
unsafe impl Send for Vm {}

unsafe extern "C" {
    /// Defined in `intern.h`.
    fn kv_longest_string(state: *mut ffi::lua_State) -> usize;
    /// Defined in `results.h`.
    fn kv_discards_results(state: *mut ffi::lua_State) -> c_int;
}

/// The stack of the running function, in the main thread or in a coroutine.
pub(super) struct Lua<'vm> {
    state: *mut ffi::lua_State,
    shared: &'vm Shared,
}

impl Vm {
    /// A state with Lua's unmodified base, table, string and math libraries.
    pub fn new() -> Vm {
        let shared = Rc::new(Shared::default());
        shared.meter.start(&Budget::default());
        // SAFETY: `shared` outlives the state. Only a failed allocation could make these calls fail (rule 3).
        unsafe {
            let state = ffi::lua_newstate(heap::allocate, Rc::as_ptr(&shared).cast_mut().cast());
            for open in [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math] {
                ffi::lua_pushcfunction(state, open);
                ffi::lua_call(state, 0, 0);
            }
            shared.main_thread.set(state);
        }
        Vm(shared)
    }

    pub fn lua(&self) -> Lua<'_> {
        self.0.native_stack_base.set(stack::native_stack_position());
        Lua { state: self.0.main_thread.get(), shared: &self.0 }
    }

    /// Continues the panic that has stopped a run, if any. The state must not be used afterwards.
    pub fn resume_panic(&self) {
        if let Some(payload) = self.0.panic.take() {
            std::panic::resume_unwind(payload);
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.heap.bytes.get()
    }

    /// The size of the largest allocation since the last call.
    pub fn take_largest_allocation(&self) -> usize {
        self.0.heap.largest.take()
    }

    /// Visits all strings.
    pub fn longest_string(&self) -> usize {
        // SAFETY: the state is live, and the function only reads it.
        unsafe { kv_longest_string(self.0.main_thread.get()) }
    }

    pub fn collect_garbage(&self) {
        // SAFETY: scripts cannot create userdata, so no finalizer runs.
        unsafe { ffi::lua_gc(self.0.main_thread.get(), ffi::LUA_GCCOLLECT, 0) };
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        // SAFETY: every `Lua` borrows from `self`, so none is left.
        unsafe { ffi::lua_close(self.0.main_thread.take()) }
    }
}

impl Lua<'_> {
    /// # Safety
    /// `state` must be a thread of a [`Vm`] that outlives the result.
    unsafe fn from_state(state: *mut ffi::lua_State) -> Self {
        let mut shared: *mut c_void = null_mut();
        // SAFETY: `Vm::new` sets the user data to its `Shared`.
        unsafe {
            ffi::lua_getallocf(state, &raw mut shared);
            Lua { state, shared: &*shared.cast() }
        }
    }

    pub fn meter(&self) -> &Meter {
        &self.shared.meter
    }

    pub fn charge(&self, steps: usize) -> Result {
        Ok(self.shared.meter.charge(steps)?)
    }

    pub fn run_state(&self) -> &RefCell<RunState> {
        &self.shared.run
    }

    /// Makes this thread report to the meter at the meter's current interval, and at every call. Calls count because
    /// loops in C, such as `table.sort`, execute no instructions.
    pub fn install_hook(&self) {
        let interval = self.meter().check_interval() as c_int;
        // SAFETY: Lua allows this call at any time.
        unsafe { ffi::lua_sethook(self.state, Some(hook), ffi::LUA_MASKCOUNT | ffi::LUA_MASKCALL, interval) };
    }

    /// Makes `commands` available to [`Lua::command`] while `body` runs.
    pub fn with_commands<T>(&self, commands: &mut Commands, body: impl FnOnce() -> T) -> T {
        // SAFETY: only the lifetime changes, and the pointer is removed before the borrow ends.
        let erased = unsafe { std::mem::transmute::<NonNull<Commands>, NonNull<Commands<'static>>>(commands.into()) };
        self.shared.commands.set(Some(erased));
        let result = body();
        self.shared.commands.set(None);
        result
    }

    /// Whether the script ignores the result of the current call.
    pub fn reply_use(&self) -> ReplyUse {
        // SAFETY: the state is live, and the function only reads its current call frame.
        let is_discarded = unsafe { kv_discards_results(self.state) } != 0;
        if is_discarded { ReplyUse::Discarded } else { ReplyUse::Kept }
    }

    pub fn command(&self, arguments: &[Bytes], reply_use: ReplyUse) -> Result<Reply> {
        let mut commands = self.shared.commands.take().ok_or("commands are not available here")?;
        // SAFETY: `with_commands` still holds the borrow, and `take` makes this the only use of it.
        let reply = unsafe { commands.as_mut() }(arguments, reply_use);
        self.shared.commands.set(Some(commands));
        Ok(reply)
    }
}

unsafe extern "C-unwind" fn hook(state: *mut ffi::lua_State, event: *mut ffi::lua_Debug) {
    // SAFETY: Lua passes valid pointers. Hooks run only inside a protected call, and this frame has nothing to drop.
    unsafe {
        let lua = Lua::from_state(state);
        let steps = if (*event).event == ffi::LUA_HOOKCOUNT { ffi::lua_gethookcount(state) as usize } else { 1 };
        if lua.meter().charge(steps).is_err() {
            // The interval is now 1: a script that catches this error gets it again at its next instruction.
            lua.install_hook();
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
    }
}
