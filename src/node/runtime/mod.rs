//! Time, randomness and threads, real or simulated.

pub mod clocks;
pub mod env;
pub(crate) mod hybrid;
pub(crate) mod periodic;
pub mod tasks;
pub mod watchdog;
pub mod workers;
