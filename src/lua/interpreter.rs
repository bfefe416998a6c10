//! The life of a run, and of the interpreter that each thread reuses between runs.

use std::cell::Cell;

use bytes::Bytes;
use kv_resp::{Protocol, Reply};
use xxhash_rust::xxh3::xxh3_64;

use super::budget::{Budget, Limit, thread_cpu_time};
use super::run_state::RunState;
use super::shebang::Script;
use super::vm::{Commands, Error, GLOBALS, Lua, REGISTRY, Result, Value, Vm};
use super::{convert, library};
use crate::sha1_hex;

/// No larger string outlives a run. Lua interns strings, so the next run could otherwise obtain one without an
/// allocation, which is how the meter learns of large objects. Larger sources are therefore compiled for each run.
const RETAINED_OBJECT_BYTES_MAX: usize = 64 << 10;
/// An interpreter that holds more after a full collection is dropped, with its compiled scripts.
const RETAINED_BYTES_MAX: usize = 2 << 20;
/// The text of an uncaught error is cut to this length.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// The chunk names. Each is also the registry's key for the compiled chunks of its kind.
const SCRIPT: &str = "@user_script";
const LIBRARY: &str = "@user_function";

thread_local! {
    static IDLE: Cell<Option<Vm>> = const { Cell::new(None) };
}

/// The input of one run.
pub struct Invocation<'a> {
    pub source: &'a Bytes,
    /// From [`crate::Function::shebang`]. If it is set, `source` is the body of the library.
    pub shebang: Option<&'a [u8]>,
    pub keys: &'a [Bytes],
    pub arguments: &'a [Bytes],
    /// The client's protocol.
    pub protocol: Protocol,
    /// The seed of `math.random`.
    pub seed: u64,
}

pub(super) fn check(body: &[u8]) -> std::result::Result<(), Reply> {
    metered(&mut Budget::default(), |lua| push_compiled(lua, body, SCRIPT))
}

/// The name, description and flags of each function that a library registers.
pub(super) fn list_functions(body: &[u8]) -> std::result::Result<Reply, Reply> {
    metered(&mut Budget::default(), |lua| {
        run_library(lua, body, None)?;
        convert::to_reply(lua, lua.top(), Protocol::Resp2)
    })
}

pub(super) fn execute(
    Script { function, body, .. }: &Script,
    invocation: &Invocation,
    budget: &mut Budget,
    commands: &mut Commands,
) -> std::result::Result<Reply, Reply> {
    metered(budget, |lua| {
        lua.run_state().borrow_mut().random = xxh3_64(&invocation.seed.to_le_bytes());

        lua.push_function(record_error_location, 0);
        let handler = lua.top();
        if let Some(name) = function {
            run_library(lua, body, Some(name))?;
            push_lists(lua, [invocation.keys, invocation.arguments])?;
        } else {
            reset_globals(lua, invocation.keys, invocation.arguments)?;
            push_compiled(lua, body, SCRIPT)?;
        }
        let arguments = lua.top() - handler - 1;
        match lua.with_commands(commands, || lua.call_with_handler(arguments, Some(1), handler)) {
            Err(Error::Raised) => {
                let (mut text, location) = (describe_error(lua)?, lua.run_state().borrow_mut().error_location.take());
                let name = || function.clone().unwrap_or_else(|| sha1_hex(invocation.source));
                text.extend(location.map(|location| format!(" script: {}, on {location}.", name())));
                Err(Error::Message(text))
            }
            result => result.and_then(|()| convert::to_reply(lua, lua.top(), invocation.protocol)),
        }
    })
}

/// Runs `body` in this thread's interpreter. An `Error::Message` from it is the full text of the error reply.
fn metered<T>(budget: &mut Budget, body: impl FnOnce(&Lua) -> Result<T>) -> std::result::Result<T, Reply> {
    budget.check().inspect_err(|_| budget.is_exceeded = true).map_err(limit_reply)?;
    let vm = IDLE.take().map_or_else(create, Ok).map_err(error_reply)?;
    let lua = vm.lua();
    let cpu_deadline = lua.meter().start(budget);
    lua.install_hook();
    let result = body(&lua);
    if let Err(Error::Message(text)) = &result {
        // `status` reports a failure of this charge.
        let _ = lua.meter().charge_reply(text.len());
    }
    let status = lua.meter().status();
    lua.meter().finish(budget);
    let is_reusable = status.is_ok() && clean(&vm);
    IDLE.set(is_reusable.then_some(vm));
    budget.cpu_time = cpu_deadline.saturating_sub(thread_cpu_time());
    budget.is_exceeded |= status.is_err();
    status.map_err(limit_reply)?;
    result.map_err(error_reply)
}

fn create() -> Result<Vm> {
    let vm = Vm::new();
    let lua = vm.lua();
    lua.push_copy(REGISTRY);
    for unguarded in ["rawset", "setmetatable"] {
        lua.push_field(GLOBALS, unguarded);
        lua.set_field(unguarded);
    }
    library::install(&lua);
    lua.compile(include_bytes!("sandbox.lua"), b"=sandbox")?;
    lua.push_copy(REGISTRY);
    lua.push_function(|_| Err(library::READONLY.into()), 0);
    lua.push_function(refuse_global, 0);
    lua.call(3, Some(1))?;
    lua.compile(include_bytes!("functions.lua"), b"=sandbox")?;
    lua.push_copy(REGISTRY);
    lua.call(1, Some(0))?;
    lua.replace(GLOBALS);
    lua.set_top(0);
    Ok(vm)
}

/// Releases what a run has left, and returns whether the interpreter can be reused.
fn clean(vm: &Vm) -> bool {
    let lua = vm.lua();
    lua.set_top(0);
    if lua.run_state().replace(RunState::default()).is_tainted {
        return false;
    }
    if vm.take_largest_allocation() <= RETAINED_OBJECT_BYTES_MAX && vm.heap_bytes() <= 2 * RETAINED_BYTES_MAX {
        return true;
    }
    let is_reset = reset_globals(&lua, &[], &[]).is_ok();
    vm.collect_garbage();
    // Shrinking Lua's string table allocates.
    vm.take_largest_allocation();
    is_reset && vm.heap_bytes() <= RETAINED_BYTES_MAX
}

fn reset_globals(lua: &Lua, keys: &[Bytes], arguments: &[Bytes]) -> Result {
    lua.push_field(REGISTRY, "reset");
    push_lists(lua, [keys, arguments])?;
    lua.call(2, Some(0))
}

fn push_lists(lua: &Lua, lists: [&[Bytes]; 2]) -> Result {
    for list in lists {
        lua.push_table();
        for (position, item) in (1..).zip(list) {
            lua.push_bytes(item)?;
            lua.set_element(position);
        }
    }
    Ok(())
}

/// Pushes the result of `run_library` in `functions.lua`. Commands are not available meanwhile.
fn run_library(lua: &Lua, body: &[u8], function: Option<&str>) -> Result {
    reset_globals(lua, &[], &[])?;
    lua.push_field(REGISTRY, "run_library");
    push_compiled(lua, body, LIBRARY)?;
    function.iter().try_for_each(|name| lua.push_bytes(name.as_bytes()))?;
    match lua.call(1 + i32::from(function.is_some()), Some(1)) {
        Err(Error::Raised) => Err(Error::Message(format!("ERR Error registering functions: {}", describe_error(lua)?))),
        result => result,
    }
}

fn push_compiled(lua: &Lua, body: &[u8], chunk: &str) -> Result {
    let compile = || {
        let kind = if chunk == LIBRARY { "function" } else { "script (new function)" };
        let message = || format!("ERR Error compiling {kind}: {}", error_text(lua.to_bytes(-1)));
        lua.compile(body, chunk.as_bytes()).map_err(|_| Error::Message(message()))
    };
    if body.len() > RETAINED_OBJECT_BYTES_MAX {
        return compile();
    }
    lua.push_field(REGISTRY, chunk);
    lua.push_bytes(body)?;
    if lua.look_up(-2) == Value::Nil {
        lua.pop(1);
        lua.push_bytes(body)?;
        compile()?;
        lua.set_entry()?;
        lua.push_bytes(body)?;
        lua.look_up(-2);
    }
    lua.replace(-2);
    Ok(())
}

fn refuse_global(lua: &Lua) -> Result<i32> {
    let name = lua.to_bytes(2).ok_or("Second argument to luaProtectedTableError must be a string or number")?;
    Err(Error::Message(format!("Script attempted to access nonexistent global variable '{}'", error_text(Some(name)))))
}

/// The error handler of a run.
fn record_error_location(lua: &Lua) -> Result<i32> {
    let caller = (1..=3).filter_map(|level| lua.caller(level)).find(|(_, line)| *line >= 0);
    let location = caller.map(|(chunk, line)| format!("{}:{line}", error_text(Some(chunk))));
    lua.run_state().borrow_mut().error_location = location;
    Ok(1)
}

/// Words the error value on top of the stack as Redis does.
fn describe_error(lua: &Lua) -> Result<String> {
    Ok(if lua.is_table(-1) {
        lua.push_field(-1, "err");
        error_text(lua.to_bytes(-1))
    } else {
        // Only tables can have a `__tostring`, so this runs no code of the script.
        lua.push_field(REGISTRY, "tostring");
        lua.insert(-2);
        lua.call(1, Some(1))?;
        format!("ERR {}", error_text(lua.to_bytes(-1)))
    })
}

fn error_text(bytes: Option<&[u8]>) -> String {
    let bytes = bytes.unwrap_or(b"ERR unknown error");
    convert::single_line(&bytes[..bytes.len().min(ERROR_BYTES_MAX)])
}

fn error_reply(error: Error) -> Reply {
    match error {
        Error::Message(text) => Reply::Error(text.into()),
        other => Reply::Error(format!("ERR the Lua interpreter failed ({other:?}); the script had no effect").into()),
    }
}

fn limit_reply(limit: Limit) -> Reply {
    Reply::Error(format!("ERR {limit}; it had no effect. Do less work per script or transaction").into())
}
