//! Checks for tools that write users with ACL rules straight to the coordination service.

use kv_cli_runtime::CliError;
use kv_client::Client;
pub use kv_coordination::registry::USERS;
use kv_coordination::registry::users::RECORD_BYTES_MAX;
use kv_core::access::Users;
use kv_core::access::acl::{NEEDS_UPGRADE, SELECTORS_NEED_UPGRADE};
use kv_wire::capabilities::ACL_SELECTORS;

/// A node lists `ACL SETUSER` only once every member can enforce rules. `needs_selectors` is from
/// [`Users::needs_selectors_field`].
pub async fn check_support(client: &Client, needs_selectors: bool) -> Result<(), CliError> {
    let commands = client.capabilities().await?.map(|node| node.commands).unwrap_or_default();
    let has = |wanted: &str| commands.iter().any(|name| name == wanted);
    if !has("acl|setuser") {
        return Err(CliError::Usage(NEEDS_UPGRADE.into()));
    }
    if needs_selectors && !has(ACL_SELECTORS) {
        return Err(CliError::Usage(SELECTORS_NEED_UPGRADE.into()));
    }
    Ok(())
}

pub fn check_size(users: &Users) -> Result<(), CliError> {
    if serde_json::to_vec(users).is_ok_and(|record| record.len() <= RECORD_BYTES_MAX) {
        return Ok(());
    }
    Err(CliError::Usage(format!("no user was changed: together they would exceed {RECORD_BYTES_MAX} bytes")))
}
