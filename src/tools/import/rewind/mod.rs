//! Makes the keys of a cluster equal to those of a backup, by writing only what differs.
//!
//! A [`Comparison`] reads the backup and new snapshots of the cluster side by side. A [`Plan`] keeps the differences in
//! a temporary file, with the version that each key had. Each write requires that version, so it never replaces a value
//! that the operator has not been told about.

mod comparison;
mod keys;
mod plan;
mod side;
mod spool;
mod write;

pub use comparison::{Action, ClusterClock, Comparison};
pub use keys::{Keys, Selection};
pub use plan::{Plan, Target};
pub use write::Written;
