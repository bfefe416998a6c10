//! The bucket properties that the released reports lack.

use kv_cli_runtime::{CliError, Exit};
use kv_coordination::registry::compat::{EXTENSIONS_PATH, Extensions};

use crate::tree::Tree;

/// The properties that a report of the buckets lacks.
pub async fn read_extensions(tree: Tree<'_>) -> Result<Extensions, CliError> {
    match tree.read(EXTENSIONS_PATH).await {
        // Only a node of an older release, which has no extensions, reserves this read for administrators.
        Err(error) if error.exit() == Exit::Denied => Ok(Extensions::default()),
        read => Ok(read?.unwrap_or_default().value),
    }
}
