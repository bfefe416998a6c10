//! How KV's programs end: on a signal, or on a panic.

pub mod panics;
pub mod signals;
