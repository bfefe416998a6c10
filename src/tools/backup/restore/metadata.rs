//! Restores znodes and then users, unless the cluster's [`History`] shows that it has had them before.

use std::collections::BTreeSet;

use kv_admin::Tree;
use kv_admin::acl::{check_protection, check_support, default_user_to_copy};
use kv_admin::tree::Record;
use kv_cli_runtime::{CliError, Interrupt, note};
use kv_client::Client;
use kv_coordination::registry::USERS;
use kv_core::access::acl::DEFAULT_USER;
use kv_core::access::{Denied, Users};
use kv_core::id::ClusterId;

use super::{Policy, Report, znodes};
use crate::gap::Gap;
use crate::history::{HISTORY, History, VERSION_STEP};
use crate::manifest::Manifest;
use crate::metadata::Metadata;

/// Fails if the restore would put the keys of a cluster with a password into another one that has none.
pub async fn check(client: &Client, backup: &Metadata, policy: Policy) -> Result<(), CliError> {
    match backup.users.acl_users().get(DEFAULT_USER) {
        Some(user) if policy != Policy::Keep => check_protection(client, user).await,
        _ => Ok(()),
    }
}

pub async fn restore(
    tree: Tree<'_>,
    cluster: ClusterId,
    manifest: &Manifest,
    backup: &Metadata,
    mut policy: Policy,
    report: &mut Report,
    interrupt: &mut Interrupt,
) -> Result<(), CliError> {
    let mut history = tree.read::<History>(HISTORY).await?.unwrap_or_default();
    let mut users = read_users(tree).await?.value;
    let mut sources = backup.ancestors.clone();
    sources.insert(manifest.cluster_id);
    let is_related = sources.contains(&cluster) || !sources.is_disjoint(&history.value.completed(&users));
    let is_empty = backup.users.by_name.is_empty() && backup.znodes.is_empty();
    let has_all_znodes = manifest.gaps.iter().all(Gap::affects_keys);
    let completes_znodes = has_all_znodes && !sources.is_disjoint(&history.value.lacking_znodes);
    let mut znode_policy = policy;
    if is_empty || (is_related && policy == Policy::Fill) {
        policy = Policy::Keep;
        // A rescue can have the users without the znodes. A znode that it lacked was not deleted on purpose.
        if !completes_znodes {
            znode_policy = Policy::Keep;
        }
    }

    let checksum = manifest.metadata.as_ref().map(|summary| summary.checksum.clone()).unwrap_or_default();
    let is_filling = znode_policy == Policy::Fill;
    let checkpoint = history.value.checkpoint.as_ref().filter(|(of, _)| *of == checksum && is_filling);
    let mut done = checkpoint.map_or(0, |(_, done)| *done);
    for batch in znodes::batches(backup.znodes.get(done..).unwrap_or_default()) {
        interrupt.check().await?;
        znodes::restore(tree, batch, znode_policy, report).await?;
        done += batch.len();
        if is_filling {
            history.value.checkpoint = Some((checksum.clone(), done));
            save(tree, &mut history).await?;
        }
    }

    if znode_policy != Policy::Keep {
        for znode in &backup.znodes {
            znodes::advance_sequence(tree, znode, interrupt).await?;
        }
        if completes_znodes {
            history.value.lacking_znodes.retain(|source| !sources.contains(source));
            save(tree, &mut history).await?;
        }
    }
    let wanted = restorable_users(tree, &backup.users).await?;
    if policy != Policy::Keep {
        if !has_all_znodes {
            history.value.lacking_znodes.insert(manifest.cluster_id);
        }
        users = restore_users(tree, &wanted, &sources, &mut history, policy, report).await?;
    }
    report.kept.users = differing(&wanted, &users);
    for (name, user) in &users.by_name {
        if user.secrets.iter().any(|secret| backup.users.grants(name, Some(secret)) == Err(Denied::Revoked)) {
            note(format_args!("warning: user {name} still has a secret that the backup lists as revoked"));
        }
    }
    Ok(())
}

/// The backup's users, with the default user adjusted or left out so that the target keeps its password.
async fn restorable_users(tree: Tree<'_>, backup: &Users) -> Result<Users, CliError> {
    let mut users = backup.clone();
    if let Some(user) = backup.acl_users().get(DEFAULT_USER) {
        match default_user_to_copy(tree.client, user, &read_users(tree).await?.value).await? {
            Some(user) => users.set_acl_user(DEFAULT_USER, user),
            None => users.remove(DEFAULT_USER),
        }
    }
    Ok(users)
}

/// Returns the resulting users.
async fn restore_users(
    tree: Tree<'_>,
    backup: &Users,
    sources: &BTreeSet<ClusterId>,
    history: &mut Record<History>,
    policy: Policy,
    report: &mut Report,
) -> Result<Users, CliError> {
    let Record { value: current, version } = read_users(tree).await?;
    let mut merged = current.clone().with_restored(backup, policy == Policy::Overwrite);
    report.restored.users = differing(&merged, &current);
    if report.restored.users.is_empty() {
        history.value.complete_at(sources, &current, current.version);
        return save(tree, history).await.map(|()| current);
    }
    if !merged.acl_users().is_empty() {
        check_support(tree.client, merged.needs_selectors_field()).await?;
    }
    merged.version = current.version + VERSION_STEP;
    history.value.complete_at(sources, &current, merged.version);
    save(tree, history).await?;
    let mut merged = Record { value: merged, version };
    if !tree.write(USERS, &mut merged).await? {
        return Err(CliError::Usage("the users changed during the restore, which is incomplete; run it again".into()));
    }
    if !tree.client.users(true).await.is_ok_and(|users| users.missing.is_empty()) {
        note("note: some nodes have not confirmed the restored users; `kv-cli user wait` waits for them");
    }
    Ok(merged.value)
}

async fn read_users(tree: Tree<'_>) -> Result<Record<Users>, CliError> {
    Ok(tree.read(USERS).await?.unwrap_or_default())
}

async fn save(tree: Tree<'_>, history: &mut Record<History>) -> Result<(), CliError> {
    match tree.write(HISTORY, history).await? {
        true => Ok(()),
        false => Err(CliError::Usage("another restore is running; run this one again when it has finished".into())),
    }
}

/// The names of `users` that are missing or different in `other`.
fn differing(users: &Users, other: &Users) -> Vec<String> {
    users.by_name.keys().filter(|name| !users.has_same_user(name, other)).cloned().collect()
}
