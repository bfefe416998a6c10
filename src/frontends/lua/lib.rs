//! The sandbox for Redis scripts.
//!
//! [`execute`] parses the `shebang`, compiles the source or finds it compiled, and runs it in an `interpreter`: this
//! thread's, or one from the `pool` for a library or large script. Scripts cannot be preempted, so all their work is
//! charged to a `budget`: VM instructions, allocations, `library` functions, commands and the conversion of the result
//! (`convert`). A script cannot catch an exceeded limit. Globals and libraries are read-only (`sandbox.lua`), and all
//! other state is reset for each run. `vm` wraps Lua's C API and contains all unsafe code.
//!
//! The VM is Lua 5.1, as in Redis. Luau has interruptible patterns and read-only tables built in, but it formats
//! numbers, orders table keys and words errors differently, which would change the results of existing scripts. It
//! also needs a C++ compiler and a longer build.
//!
//! This module knows no commands: the caller enforces key and read-only rules, and rolls back a failed script.

mod budget;
mod convert;
mod functions;
mod interpreter;
mod library;
pub mod number;
mod pool;
mod retention;
mod run_state;
mod shebang;
#[cfg(test)]
mod tests;
mod vm;

use bytes::Bytes;
use kv_resp::Reply;
use sha1::{Digest, Sha1};

pub use self::budget::Budget;
pub use self::functions::{Function, Library};
pub use self::interpreter::Invocation;
pub use self::shebang::Flags;

/// What a script does with the reply of a command. `redis.call` raises an error in either case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyUse {
    Kept,
    /// The call is a statement, so the script cannot depend on the value.
    Discarded,
    /// For `redis.acl_check_cmd`: the command must not run. The reply is 1 if the user may run it, and otherwise 0.
    PermissionOnly,
}

/// The SHA-1 of `data` in lowercase hexadecimal.
fn sha1_hex(data: &[u8]) -> String {
    hex::encode(Sha1::digest(data))
}

/// Checks the size and the shebang line of a script, but not its syntax.
pub fn flags(source: &[u8]) -> Result<Flags, Reply> {
    shebang::split(source).map(|script| script.flags)
}

/// Compiles a script without running it.
pub fn check(source: &[u8]) -> Result<Flags, Reply> {
    let script = shebang::split(source)?;
    interpreter::check(script.body).map(|()| script.flags)
}

/// Runs a script. `call` executes its commands.
///
/// # Errors
/// The script raised an error or exceeded a limit. An error reply that the script returns is `Ok`.
pub fn execute(
    invocation: Invocation,
    budget: &mut Budget,
    call: &mut dyn FnMut(&[Bytes], ReplyUse) -> Reply,
) -> Result<Reply, Reply> {
    let script = match invocation.shebang {
        Some(line) => shebang::Script { body: invocation.source, ..shebang::split(line)? },
        None => shebang::split(invocation.source)?,
    };
    interpreter::execute(&script, &invocation, budget, call)
}
