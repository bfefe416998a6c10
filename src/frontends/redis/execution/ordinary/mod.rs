//! Runs commands in an ordinary bucket.

pub mod blocking;
pub mod interpreter;
mod key_script;
mod many_keys;
pub mod planner;
pub mod runner;
pub mod schedule;
pub mod watch;
