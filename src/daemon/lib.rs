//! The process that runs a node with all its listeners.
//!
//! [`server`] combines a node with its listeners, and [`process`] runs a server as a program. [`recovery`] and
//! [`salvage`] work on a stopped node. The other modules prepare the process of `kv-server`.

pub mod advice;
mod bind;
pub mod logging;
pub mod memory;
pub mod open_files;
pub mod password;
pub mod process;
pub mod recovery;
pub mod salvage;
pub mod seccomp;
pub mod server;
mod tracing_events;

/// The exit code for invalid arguments or configuration. `config/systemd/kv@.service` does not restart after it.
pub const EXIT_MISUSE: u8 = 2;
