//! Copies the ACL users of a Redis server.

use kv_admin::Tree;
use kv_admin::acl::{USERS, check_protection, check_size, check_support, default_user_to_copy};
use kv_cli_runtime::{CliError, note};
use kv_client::Client;
use kv_core::access::Users;
use kv_core::access::acl::{AclUser, DEFAULT_USER, Parser, Passwords};
use kv_wire::access::Secret;

use crate::redis::topology::Topology;

/// The lines of `ACL LIST`. The nodes of a Redis Cluster have their own users, so they must agree.
pub fn read(mut topology: Topology) -> Result<Vec<String>, CliError> {
    let mut lists = vec![];
    for primary in &mut topology.connect()?.all {
        lists.push(primary.run(|reader| reader.server.query::<Vec<String>>(redis::cmd("ACL").arg("LIST").take()))?);
    }
    lists.dedup();
    if lists.len() > 1 {
        return Err(CliError::Usage(
            "the primaries have different users, so nothing was written; make them equal, or omit --users".into(),
        ));
    }
    Ok(lists.concat())
}

/// Stores all users or none, and returns their number.
pub async fn store(client: &Client, lines: &[String], skip_existing: bool) -> Result<usize, CliError> {
    let parser = Parser {
        hash: |password| Secret(password.into()).digest(),
        // The server has checked the names. A rule on a command that KV lacks has no effect.
        is_known: |_| true,
        starts_with_all_channels: false,
        configured: Passwords::Any,
    };
    let mut imported = vec![];
    let mut problems = vec![];
    for line in lines {
        let words = Vec::from_iter(line.split(' ').skip(1));
        match parser.definition(&words) {
            // It would remove the password of the target.
            Ok((name, user)) if name == DEFAULT_USER && is_unprotected(&user) => {}
            Ok(definition) => imported.push(definition),
            Err(problem) => problems.push(problem),
        }
    }
    if !problems.is_empty() {
        return Err(CliError::Usage(format!(
            "nothing was written, because KV cannot enforce some users; change them or omit --users:\n  {}",
            problems.join("\n  ")
        )));
    }
    let tree = Tree { client, sync: true };
    if let Some(position) = imported.iter().position(|(name, _)| name == DEFAULT_USER) {
        let (name, user) = imported.remove(position);
        check_protection(client, &user).await?;
        let target = tree.read::<Users>(USERS).await?.unwrap_or_default().value;
        imported.extend(default_user_to_copy(client, &user, &target).await?.map(|user| (name, user)));
    }
    if imported.is_empty() {
        return Ok(0);
    }
    check_support(client, imported.iter().any(|(_, user)| user.permissions.needs_selectors_field())).await?;
    let change = |users: &mut Users| {
        let mut changed = users.clone();
        let mut count = 0;
        for (name, user) in &imported {
            if users.by_name.contains_key(name) {
                if skip_existing {
                    continue;
                }
                if !users.acl_users().contains_key(name) {
                    return Err(CliError::Usage(format!(
                        "nothing was written, because user {name} has grants; remove it, or pass --skip-existing"
                    )));
                }
            }
            changed.set_acl_user(name, user.clone());
            count += 1;
        }
        check_size(&changed)?;
        if changed != *users {
            changed.version += 1;
            *users = changed;
        }
        Ok(count)
    };
    let count = tree.update(USERS, change).await??;
    if !client.users(true).await.is_ok_and(|users| users.missing.is_empty()) {
        note("note: some nodes have not confirmed the users; `kv-cli user wait` waits for them");
    }
    Ok(count)
}

fn is_unprotected(user: &AclUser) -> bool {
    user.is_on && user.passwords == Passwords::Any && user.permissions.allows_everything()
}
