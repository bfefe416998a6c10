//! The command table. Dispatch, permission checks, `COMMAND` and the reference in `docs/redis.md` all derive from it.

mod command;
mod definitions;
mod hints;
mod introspection;
mod lookup;

pub use command::{Access, Command, Control, Flag, Handler, Join, KeyFunction, Scripting};
pub use introspection::introspect;
pub use lookup::{Call, find, resolve};
