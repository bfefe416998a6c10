//! Merges a backup into a cluster.
//!
//! All checks come first ([`limits`], [`scan`]). Then [`buckets`] applies the bucket properties, which decide how
//! objects merge; [`metadata`] restores znodes and users; [`objects`] merges the keys; and [`indexes`] defines the
//! search indexes. Every step is idempotent.

pub mod buckets;
pub mod bulk;
pub mod indexes;
pub mod limits;
pub mod metadata;
pub mod objects;
mod propagation;
pub mod scan;
pub mod size_limit;
mod znodes;

use kv_cli_runtime::CliError;
use serde::Serialize;

/// What to do with metadata that differs from the backup's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Policy {
    /// Only report it. The cluster already had the backup's metadata, so every difference is a later change.
    Keep,
    /// Add what is missing.
    Fill,
    Overwrite,
}

/// Names of buckets, users and indexes, and paths of znodes.
#[derive(Default, Serialize)]
pub struct Names {
    pub buckets: Vec<String>,
    pub users: Vec<String>,
    pub znodes: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<String>,
}

#[derive(Default)]
pub struct Report {
    pub restored: Names,
    /// Left different from the backup.
    pub kept: Names,
}

pub fn refusal(reason: String) -> CliError {
    CliError::Usage(format!("nothing was restored: {reason}"))
}
