//! Stores the configured users in the cluster.
//!
//! Each start of a single node stores the users that the `user` lines or the `aclfile` define, and removes those that
//! these no longer define. Users that were created in another way stay. A node of a cluster stores only what has
//! changed in its files, and only where the cluster has made no other change, because its restart would otherwise undo
//! a revocation on all nodes.
//!
//! A single node also undoes `CONFIG SET requirepass`. Without the directive, a password from an ACL rule stays.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv_core::access::Users;
use kv_core::access::acl::{AclUser, DEFAULT_USER, Parser, Passwords};
use kv_core::id::NodeId;
use kv_core::msgpack;
use kv_node::NodeHandle;
use kv_node::redis::Feature;
use kv_node::runtime::env::now;
use kv_redis::acl::Definitions;
use kv_wire::tree::TreeFailure;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use crate::directory::Directory;
use crate::error::Result;
use crate::options::Options;

const POLL: Duration = Duration::from_millis(20);
const ATTEMPT_TIME: Duration = Duration::from_secs(10);
/// A new node learns the releases of the other members when it has connected to them.
const CONNECT_TIME: Duration = Duration::from_secs(10);

/// The directory's file with the [`Applied`] definitions.
pub const APPLIED: &str = "users";

/// The directory's file with a digest of the passwords that `CONFIG SET requirepass` has set since the last start.
const SET_PASSWORD: &str = "requirepass";

pub fn password_recorder(directory: Arc<Directory>) -> Arc<dyn Fn(&Passwords) + Send + Sync> {
    Arc::new(move |passwords| {
        if let Err(error) = directory.write(SET_PASSWORD, &password_digest(passwords).to_string()) {
            log::warn!("the new password may outlast the next start: {error}");
        }
    })
}

fn password_digest(passwords: &Passwords) -> u64 {
    xxh3_64(&msgpack::encode(passwords))
}

/// Returns the default user to the directive, unless a rule has changed its passwords since `CONFIG SET`.
fn undo_set_password(users: &mut Users, digest: &str) {
    let Some(user) = users.acl_users().get(DEFAULT_USER).cloned() else { return };
    if password_digest(&user.passwords).to_string() == digest {
        users.set_acl_user(DEFAULT_USER, AclUser { passwords: Passwords::Configured, ..user });
    }
}

/// Digests of what this node's files defined when they were last applied.
#[derive(PartialEq, Default, Serialize, Deserialize)]
pub struct Applied {
    users: BTreeMap<String, u64>,
    password: u64,
}

impl Applied {
    pub fn of(definitions: &Definitions, parser: &Parser) -> Applied {
        let users = definitions.iter().map(|(name, user)| (name.clone(), digest_of(user)));
        Applied { users: users.collect(), password: password_digest(&parser.configured) }
    }

    /// `None` at the first start, and if the file is damaged.
    fn read(directory: &Directory) -> Result<Option<Applied>> {
        Ok(directory.read(APPLIED)?.and_then(|text| serde_json::from_str(&text).ok()))
    }

    /// A failure must not keep a node with a full disk from serving reads.
    pub fn write(&self, directory: &Directory) {
        let text = serde_json::to_string(self).map_err(|error| error.to_string());
        if let Err(error) = text.and_then(|text| directory.write(APPLIED, &text)) {
            log::warn!("the next start may apply the configured users again: {error}");
        }
    }
}

fn digest_of(user: &AclUser) -> u64 {
    xxh3_64(&msgpack::encode(&AclUser { id: Default::default(), source: None, ..user.clone() }))
}

/// Runs after the first load, and before clients are admitted.
pub async fn configure(options: &Options, directory: &Directory, node: &NodeHandle) -> Result<()> {
    let parser = options.acl_parser();
    let definitions = options.access.definitions(&parser)?;
    let defined = Applied::of(&definitions, &parser);
    let applied = Applied::read(directory)?;
    let is_in_cluster = !options.join.is_empty() || node.ring.load().ring.members().len() > 1;
    let set_password = directory.read(SET_PASSWORD)?.filter(|_| !is_in_cluster);
    let change = |users: &mut Users| {
        if let Some(digest) = &set_password {
            undo_set_password(users, digest);
        }
        let scope = match &applied {
            _ if !is_in_cluster => Scope::All,
            Some(applied) => Scope::Changes { from: applied, to: &defined },
            None if users.acl_users().is_empty() => Scope::All,
            None => Scope::OpenDefault,
        };
        let password = options.password.is_some().then_some(&parser.configured);
        reconcile(users, &definitions, &scope, node.config.node.id, password);
        Ok(())
    };
    let current = node.guard.current_users();
    let mut wanted = Users::clone(&current);
    change(&mut wanted)?;
    let is_changed = wanted != *current;
    if is_changed && wanted.needs_selectors_field() {
        let deadline = now() + CONNECT_TIME;
        while !node.redis.gate.allows(Feature::Version10) && now() < deadline {
            sleep(POLL).await;
        }
    }
    // A usual start needs no other node.
    if is_changed {
        store(node, &change).await?;
    }
    defined.write(directory);
    directory.remove(SET_PASSWORD)?;
    let differs = |(name, user): &(&String, &AclUser)| {
        !wanted.acl_users().get(*name).is_some_and(|stored| stored.has_same_rules(user))
    };
    let differing = Vec::from_iter(definitions.iter().filter(differs).map(|(name, _)| name.as_str()));
    if !differing.is_empty() {
        log::warn!(
            "the cluster keeps its later changes of these users, which this node's files lack: {}. With an aclfile, \
             ACL SAVE updates the file, and ACL LOAD the cluster. Otherwise use ACL SETUSER",
            differing.join(", ")
        );
    }
    let agrees = |user: &AclUser| {
        let follows_directive = [&Passwords::Configured, &parser.configured].contains(&&user.passwords);
        follows_directive && user.is_on && user.permissions.allows_everything()
    };
    let has_other_rules = wanted.acl_users().get(DEFAULT_USER).is_some_and(|user| !agrees(user));
    if has_other_rules && !definitions.contains_key(DEFAULT_USER) {
        log::warn!("the default user has rules that this node's files lack; `kv-cli user remove default` resets it");
    }
    Ok(())
}

/// Waits for the coordination service, because clients must not be admitted under outdated rules.
async fn store(node: &NodeHandle, change: &(dyn Fn(&mut Users) -> Result<()> + Sync)) -> Result<()> {
    let mut has_warned = false;
    loop {
        match node.change_acl_users(change, now() + ATTEMPT_TIME).await {
            Ok(_) => return Ok(()),
            Err(failure @ (TreeFailure::Invalid { .. } | TreeFailure::Refused { .. })) => {
                return Err(format!("cannot store the users: {failure}"));
            }
            Err(failure) if !has_warned => {
                log::warn!("Redis clients wait until the configured users are stored: {failure}");
                has_warned = true;
            }
            Err(_) => {}
        }
        sleep(POLL).await;
    }
}

/// Which of the definitions a start applies.
enum Scope<'a> {
    All,
    Changes {
        from: &'a Applied,
        to: &'a Applied,
    },
    /// A new node may have an outdated copy of the files, so it takes the cluster's users. It must still not admit
    /// clients that its own rules for the default user keep out.
    OpenDefault,
}

fn reconcile(users: &mut Users, definitions: &Definitions, scope: &Scope, node: NodeId, password: Option<&Passwords>) {
    let new_password = match scope {
        Scope::All => password.map(|_| Passwords::Configured),
        // `Configured` would return the other nodes to their own `requirepass`, which may have been revoked.
        Scope::Changes { from, to } => password.filter(|_| from.password != to.password).cloned(),
        Scope::OpenDefault => None,
    };
    for (name, user) in users.acl_users().clone() {
        if definitions.contains_key(&name) {
            continue;
        }
        let was_defined_here = match scope {
            Scope::All => user.source == Some(node),
            Scope::Changes { from, .. } => from.users.contains_key(&name),
            Scope::OpenDefault => false,
        };
        if was_defined_here {
            users.remove(&name);
        } else if let Some(passwords) = new_password.clone()
            && name == DEFAULT_USER
            && user.source.is_none()
            && user.passwords != Passwords::Configured
        {
            // As in Redis, `requirepass` replaces a password that a command has set.
            users.set_acl_user(&name, AclUser { passwords, ..user });
        }
    }
    for (name, user) in definitions {
        let stored = users.acl_users().get(name);
        let applies = match scope {
            Scope::All => true,
            Scope::Changes { from, to } => {
                let earlier = from.users.get(name).copied();
                // The rest of an edited line may be older than what the cluster has.
                to.users.get(name).copied() != earlier && stored.map(digest_of) == earlier
            }
            Scope::OpenDefault => name == DEFAULT_USER && stored.is_none(),
        };
        // Nodes with the same files must not rewrite each other's users.
        let is_current = stored.is_some_and(|stored| stored.source.is_some() && stored.has_same_rules(user));
        if applies && !is_current {
            users.set_acl_user(name, AclUser { source: Some(node), ..user.clone() });
        }
    }
}
