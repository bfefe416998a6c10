//! The process that runs a node with all its listeners.
//!
//! [`server`] combines a node with its listeners, and [`process`] runs a server as a program. [`recovery`] and
//! [`salvage`] work on a stopped node.

mod bind;
pub mod process;
pub mod recovery;
pub mod salvage;
pub mod server;
