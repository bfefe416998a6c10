//! Tests of single components, which need no cluster.

mod architecture;
mod client;
mod config;
#[cfg(feature = "fuzzing")]
mod fuzz;
mod scripts;
