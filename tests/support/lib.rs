//! What the test suites share: clusters of real processes, faults, minimal clients, loads and waits.

mod assertions;
mod backup;
pub mod cli;
pub mod files;
pub mod http;
pub mod in_process;
pub mod inspection;
pub mod libraries;
pub mod load;
pub mod lock;
pub mod loss;
pub mod moving;
pub mod native;
pub mod nodes;
pub mod numbers;
pub mod powerloss;
pub mod process;
pub mod programs;
pub mod redis_server;
pub mod resp;
pub mod ring;
pub mod skip;
pub mod small_disk;
mod story;
pub mod strict;
pub mod wait;
pub mod zookeeper;
