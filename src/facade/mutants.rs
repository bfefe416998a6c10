//! Injected bugs for mutation testing.

pub use kv_core::mutants::Mutant;
#[cfg(feature = "mutants")]
pub use kv_core::mutants::activate;
