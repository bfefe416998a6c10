//! A linearizability checker for one object. A history is linearizable if each operation can be assigned an instant
//! between its invocation and its response, so that all responses match a sequential execution in that order.
//!
//! [`search`] finds such an order or reports the response that none explains. [`node`] models one znode.

pub mod node;
pub mod search;
#[cfg(test)]
mod tests;
