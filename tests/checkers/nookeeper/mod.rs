//! The history of the coordination service, and its invariants.

pub mod history;
pub mod invariants;
