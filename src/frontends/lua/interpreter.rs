//! The life of a run, and of the interpreters that are reused between runs.

use std::cell::Cell;

use bytes::Bytes;
use kv_resp::{Protocol, Reply};
use xxhash_rust::xxh3::xxh3_64;

use super::budget::{Budget, Limit, MEMORY_BYTES_MAX, coarse_cpu_time};
use super::pool::POOL;
use super::retention::Retention;
use super::run_state::RunState;
use super::shebang::Script;
use super::vm::{Commands, Error, GLOBALS, Lua, REGISTRY, Result, Snapshot, Value, Vm};
use super::{convert, library};
use crate::sha1_hex;

/// Scripts up to this size share their thread's interpreter, which finds them by their text. A larger one costs about
/// as much to compile as a new interpreter, and gets its own.
const SHARED_SOURCE_BYTES_MAX: usize = 4 << 10;
/// A shared interpreter that holds more after a full collection is dropped, with its compiled scripts.
const SHARED_HEAP_BYTES_MAX: usize = 2 << 20;
/// The same for any other. Garbage can double a heap before Lua collects it.
const DEDICATED_HEAP_BYTES_MAX: usize = MEMORY_BYTES_MAX / 2;
/// The text of an uncaught error is cut to this length.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// The chunk names.
const SCRIPT: &str = "@user_script";
const LIBRARY: &str = "@user_function";

thread_local! {
    static SHARED: Cell<Option<Interpreter>> = const { Cell::new(None) };
}

/// The input of one run.
pub struct Invocation<'a> {
    /// A library or large script is recognized by its address. A clone is kept for that, so it should not be a slice of
    /// a much larger buffer.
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

pub(super) struct Interpreter {
    vm: Vm,
    cache: Cache,
}

/// What an interpreter knows about the contents of its heap.
#[derive(Default)]
struct Cache {
    /// Whether the interpreter serves only one source.
    is_dedicated: bool,
    /// The SHA-1 of that source, once an error has needed it.
    digest: Option<String>,
    /// The state of that library after its top level.
    library: Option<Snapshot>,
    retention: Retention,
}

pub(super) fn check(body: &[u8]) -> std::result::Result<(), Reply> {
    in_shared(&mut Budget::default(), |lua, _| compile(lua, body, SCRIPT))
}

/// The name, description and flags of each function that a library registers.
pub(super) fn list_functions(body: &[u8]) -> std::result::Result<Reply, Reply> {
    in_shared(&mut Budget::default(), |lua, _| {
        compile(lua, body, LIBRARY)?;
        run_library(lua, true)?;
        convert::to_reply(lua, lua.top(), Protocol::Resp2)
    })
}

pub(super) fn execute(
    Script { function, body, .. }: &Script,
    invocation: &Invocation,
    budget: &mut Budget,
    commands: &mut Commands,
) -> std::result::Result<Reply, Reply> {
    let run = |lua: &Lua, cache: &mut Cache| {
        lua.run_state().borrow_mut().random = xxh3_64(&invocation.seed.to_le_bytes());

        lua.push_function(record_error_location, 0);
        let handler = lua.top();
        if let Some(name) = function {
            cache.push_function(lua, body, name)?;
            push_lists(lua, [invocation.keys, invocation.arguments])?;
        } else {
            reset_globals(lua, invocation.keys, invocation.arguments)?;
            cache.push_compiled(lua, body, SCRIPT)?;
        }
        let arguments = lua.top() - handler - 1;
        match lua.with_commands(commands, || lua.call_with_handler(arguments, Some(1), handler)) {
            Err(Error::Raised) => {
                let (mut text, location) = (describe_error(lua)?, lua.run_state().borrow_mut().error_location.take());
                let name = function.clone().unwrap_or_else(|| cache.digest(invocation.source));
                text.extend(location.map(|location| format!(" script: {name}, on {location}.")));
                Err(Error::Message(text))
            }
            result => result.and_then(|()| convert::to_reply(lua, lua.top(), invocation.protocol)),
        }
    };
    let source = match function {
        Some(_) => invocation.source.slice_ref(body),
        None if invocation.source.len() > SHARED_SOURCE_BYTES_MAX => invocation.source.clone(),
        None => return in_shared(budget, run),
    };
    POOL.with(source, function.is_some(), |slot| metered(slot, true, budget, run))
}

fn in_shared<T>(
    budget: &mut Budget,
    body: impl FnOnce(&Lua, &mut Cache) -> Result<T>,
) -> std::result::Result<T, Reply> {
    let mut slot = SHARED.take();
    let result = metered(&mut slot, false, budget, body);
    SHARED.set(slot);
    result
}

/// Runs `body` in the interpreter in `slot` or in a new one, and leaves that there if it can be reused. An
/// `Error::Message` from `body` is the full text of the error reply.
fn metered<T>(
    slot: &mut Option<Interpreter>,
    is_dedicated: bool,
    budget: &mut Budget,
    body: impl FnOnce(&Lua, &mut Cache) -> Result<T>,
) -> std::result::Result<T, Reply> {
    budget.check().inspect_err(|_| budget.is_exceeded = true).map_err(limit_reply)?;
    let mut interpreter = slot.take().map_or_else(|| Interpreter::new(is_dedicated), Ok).map_err(error_reply)?;
    let lua = interpreter.vm.lua();
    let cpu_deadline = lua.meter().start(budget);
    lua.meter().expect_objects_of(interpreter.cache.retention.string_bytes_max());
    lua.install_hook();
    let result = body(&lua, &mut interpreter.cache);
    // The slot is empty now, so the unwinding drops the interpreter and no later run sees its state.
    interpreter.vm.resume_panic();
    if let Err(Error::Message(text)) = &result {
        // `status` reports a failure of this charge.
        let _ = lua.meter().charge_reply(text.len());
    }
    let status = lua.meter().status();
    lua.meter().finish(budget);
    if status.is_err() {
        // A worker may be about to run the script again, so the cleanup gets a budget of its own.
        lua.meter().start(&Budget::brief());
    }
    *slot = (status != Err(Limit::Memory) && interpreter.clean()).then_some(interpreter);
    budget.cpu_time = cpu_deadline.saturating_sub(coarse_cpu_time());
    budget.is_exceeded |= status.is_err();
    status.map_err(limit_reply)?;
    result.map_err(error_reply)
}

impl Interpreter {
    pub fn new(is_dedicated: bool) -> Result<Interpreter> {
        Ok(Interpreter { vm: create()?, cache: Cache { is_dedicated, ..Cache::default() } })
    }

    pub fn heap_bytes(&self) -> usize {
        self.vm.heap_bytes()
    }

    /// Undoes and releases what a run has left, and returns whether the interpreter can be reused.
    fn clean(&mut self) -> bool {
        let Interpreter { vm, cache } = self;
        let lua = vm.lua();
        lua.set_top(0);
        if lua.run_state().replace(RunState::default()).is_tainted {
            return false;
        }
        cache.library = cache.library.take().and_then(|snapshot| snapshot.restore(&lua));
        if !cache.retention.end_run(vm) {
            return true;
        }
        let is_reset = reset_globals(&lua, &[], &[]).is_ok();
        cache.retention = Retention::collect(vm);
        is_reset && vm.heap_bytes() <= if cache.is_dedicated { DEDICATED_HEAP_BYTES_MAX } else { SHARED_HEAP_BYTES_MAX }
    }
}

impl Cache {
    fn push_compiled(&self, lua: &Lua, body: &[u8], chunk: &str) -> Result {
        let key = if self.is_dedicated { &[] } else { body };
        lua.push_field(REGISTRY, "compiled");
        lua.push_bytes(key)?;
        if lua.look_up(-2) == Value::Nil {
            lua.pop(1);
            lua.push_bytes(key)?;
            compile(lua, body, chunk)?;
            lua.set_entry()?;
            lua.push_bytes(key)?;
            lua.look_up(-2);
        }
        lua.replace(-2);
        Ok(())
    }

    /// Pushes a function of the library `body`, and loads that if necessary.
    fn push_function(&mut self, lua: &Lua, body: &[u8], name: &str) -> Result {
        if self.library.is_none() {
            let before = lua.run_state().borrow().clone();
            self.push_compiled(lua, body, LIBRARY)?;
            let snapshot = Snapshot::of(lua, || run_library(lua, false))?;
            lua.pop(1);
            // Settings and random numbers belong to one run, so a top level that uses them runs for each call.
            self.library = (*lua.run_state().borrow() == before).then_some(snapshot);
        }
        reset_globals(lua, &[], &[])?;
        lua.push_bytes(name.as_bytes())?;
        call_loader(lua, "find_function", 1)
    }

    fn digest(&mut self, source: &[u8]) -> String {
        if self.is_dedicated { self.digest.get_or_insert_with(|| sha1_hex(source)).clone() } else { sha1_hex(source) }
    }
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

/// Replaces the compiled library on top of the stack with the result of `run_library` in `functions.lua`. Commands are
/// not available meanwhile.
fn run_library(lua: &Lua, lists: bool) -> Result {
    reset_globals(lua, &[], &[])?;
    lua.push_boolean(lists);
    call_loader(lua, "run_library", 2)
}

/// Calls a function of `functions.lua`.
fn call_loader(lua: &Lua, function: &str, arguments: i32) -> Result {
    lua.push_field(REGISTRY, function);
    lua.insert(-arguments - 1);
    match lua.call(arguments, Some(1)) {
        Err(Error::Raised) => Err(Error::Message(format!("ERR Error registering functions: {}", describe_error(lua)?))),
        result => result,
    }
}

fn compile(lua: &Lua, body: &[u8], chunk: &str) -> Result {
    let kind = if chunk == LIBRARY { "function" } else { "script (new function)" };
    let message = || format!("ERR Error compiling {kind}: {}", error_text(lua.to_bytes(-1)));
    lua.compile(body, chunk.as_bytes()).map_err(|_| Error::Message(message()))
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
