//! Recorded histories and their checkers, which the simulations and the end-to-end tests share.
//!
//! - [`invariants`] checks the [`history`] of a whole cluster.
//! - [`linearizability`] checks the history of one Redis key against [`redis_model`].
//! - [`nookeeper`] checks the history of the coordination service.

pub mod history;
pub mod invariants;
pub mod linear;
pub mod linearizability;
pub mod nookeeper;
pub mod redis_model;
pub mod reply;
