//! Runs commands in an ordinary bucket.

pub mod interpreter;
pub mod key_script;
pub mod many_keys;
pub mod runner;
pub mod schedule;
