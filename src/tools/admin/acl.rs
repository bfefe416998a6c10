//! Checks for tools that write users with ACL rules straight to the coordination service.

use kv_cli_runtime::{CliError, note};
use kv_client::Client;
pub use kv_coordination::registry::USERS;
use kv_coordination::registry::users::RECORD_BYTES_MAX;
use kv_core::access::Users;
use kv_core::access::acl::{AclUser, Passwords, SELECTORS_NEED_UPGRADE};
use kv_wire::capabilities::ACL_SELECTORS;
use kv_wire::report::{Inspect, Inspection, NO_PASSWORD_GAUGE};

/// Checks that every member can store selectors, if [`Users::needs_selectors_field`] says so.
pub async fn check_support(client: &Client, needs_selectors: bool) -> Result<(), CliError> {
    if needs_selectors && !client.admin().capabilities().await?.commands.iter().any(|name| name == ACL_SELECTORS) {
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

/// Refuses to put the keys of a server whose default user is protected into an open cluster, to which that protection
/// cannot be copied. Call it before the first write.
pub async fn check_protection(client: &Client, user: &AclUser) -> Result<(), CliError> {
    let is_protected = matches!(user.passwords, Passwords::Listed(_)) || !user.is_on;
    if is_protected && !client.users(false).await?.is_locked {
        return Err(CliError::Usage(
            "nothing was written, because the source has a password and this cluster has none; set one with \
             CONFIG SET requirepass, and repeat the command with KV_SECRET"
                .into(),
        ));
    }
    Ok(())
}

/// What a restore or an import may write of another server's default user. That must neither remove nor replace the
/// cluster's password, nor lock the program out before it has written the keys.
pub async fn default_user_to_copy(
    client: &Client,
    user: &AclUser,
    target: &Users,
) -> Result<Option<AclUser>, CliError> {
    let own = target.default_user();
    // Without TLS, this program is usually the default user itself.
    if !requires_tls(client).await? {
        if !user.has_same_rules(own) {
            note("note: the user default keeps its password and rules, because the cluster does not require TLS");
        }
        return Ok(None);
    }
    if matches!(user.passwords, Passwords::Listed(_)) && user.passwords != own.passwords {
        if !has_password(client, own).await? {
            return Ok(Some(user.clone()));
        }
        note("note: the user default keeps its password; CONFIG SET requirepass changes it");
    }
    Ok(Some(AclUser { passwords: own.passwords.clone(), ..user.clone() }))
}

/// Only the nodes know whether their configuration has a password.
async fn has_password(client: &Client, user: &AclUser) -> Result<bool, CliError> {
    if user.passwords != Passwords::Configured || !user.is_on {
        return Ok(!user.passwords.listed().is_empty());
    }
    match client.inspect_any(Inspect::Stats).await {
        Ok(Inspection::Stats(stats)) => Ok(stats.counters.contains(&(NO_PASSWORD_GAUGE.into(), 0))),
        Ok(_) => Err(CliError::unexpected_response()),
        // Without the permission `watch`, the source's password is the one that surely leaves the cluster closed.
        Err(error) if error.is_denied() => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Asks the members until one answers.
async fn requires_tls(client: &Client) -> Result<bool, CliError> {
    let mut failure = CliError::unexpected_response();
    for member in client.ring().ring.members() {
        match client.doors(member.node).await {
            Ok(report) => return Ok(report.is_locked),
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}
