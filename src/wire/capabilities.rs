//! What a node accepts, for `kv-cli import --check`.

use kv_core::limits::Limits;
use serde::{Deserialize, Serialize};

/// Among the commands of a node once every member can store selectors.
pub const ACL_SELECTORS: &str = "acl|setuser|selectors";

#[derive(Debug, Serialize, Deserialize)]
pub struct Capabilities {
    /// Redis commands in lower case. A subcommand is `container|name`.
    pub commands: Vec<String>,
    /// `resp.databases`.
    pub databases: u32,
    pub ordinary: Limits,
    pub transactional: Limits,
}
