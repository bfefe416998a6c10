//! The command table. Dispatch, permission checks, `COMMAND` and the reference in `docs/reference/redis.md` all derive
//! from it.

mod acl;
mod categories;
mod collections;
mod command;
mod definitions;
mod foreign;
mod geo;
mod hints;
mod introspection;
mod keys;
mod lookup;
mod modules;
mod permissions;
mod persistence;
mod pubsub;
mod renaming;
mod scripting;
mod search;
mod server;
mod streams;
mod strings;
mod topology;

pub use categories::{CATEGORIES, commands_in, is_known};
pub use command::{Access, Acl, Command, Control, Flag, Gather, Handler, Join, Scripting};
pub use introspection::introspect;
pub use lookup::{Call, capabilities, find, find_step, indexed, position, resolve};
pub use permissions::{allows_single_key, check_rules, check_rules_once};
