//! The health model: one list of [`Problem`]s, each with a severity and advice.
//!
//! 1. A caller gathers the [`Facts`] that it can get. A node does so for its console, its metrics and its probes.
//!    `kv-cli` does so itself, because it may reach nodes that cannot reach each other.
//! 2. [`problems`] runs every rule on them. A rule finds nothing in facts that are missing.
//! 3. The caller only displays the list.
//!
//! The crate does no I/O. It also has the calculations that `kv-cli` and the console share: [`rebalance`],
//! [`workload`] and [`zones`].

pub mod advice;
pub mod archives;
mod facts;
pub mod groups;
mod health;
mod impairments;
pub mod nodes;
mod problem;
pub mod rebalance;
pub mod redundancy;
pub mod resharding;
pub mod workload;
pub mod zones;

pub use self::facts::Facts;
pub use self::health::problems;
pub use self::problem::{OutageRole, Problem, Severity};
