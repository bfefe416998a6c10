//! Users that are defined by the ACL rules of Redis.
//!
//! On the Redis port the rules decide alone, as they do in Redis. The other APIs have no Redis commands, so they admit
//! only a user whose rules allow every command, with the [grants](AclUser::grants_outside_redis) that its key patterns
//! stand for. `rules` converts between an [`AclUser`] and its text.

mod rules;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;

pub use rules::{Parser, RuleError};
use serde::{Deserialize, Serialize};

use super::{Denied, Digest, Grant, Grants, Need, Right, Scope};
use crate::database::DatabaseZero;
use crate::id::NodeId;

/// The user of the Redis clients that name none.
pub const DEFAULT_USER: &str = "default";
/// A node of an earlier release would refuse these users, and drop their rules with its next change of any user.
pub const NEEDS_UPGRADE: &str =
    "no user was changed: ACL rules need release 0.1.7 on every member; start, upgrade or remove the others first";

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AclUser {
    /// Differs from that of a deleted user of the same name, whose connections must stay revoked.
    pub id: u64,
    /// The node whose configuration file or ACL file defines the user.
    pub source: Option<NodeId>,
    pub is_on: bool,
    pub passwords: Passwords,
    /// Only shown: KV checks every payload.
    pub skips_sanitizing: bool,
    pub permissions: Permissions,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Passwords {
    /// `nopass`.
    Any,
    /// Their SHA-256 hashes, which Redis shows and loads.
    Listed(Vec<Digest>),
    /// The default user follows each node's `resp.password` until a rule changes its passwords.
    Configured,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Permissions {
    /// Applies to the commands that no rule matches.
    pub has_all_commands: bool,
    /// The last one that matches a command decides.
    pub commands: Vec<CommandRule>,
    pub keys: Vec<KeyRule>,
    pub channel_prefixes: Vec<String>,
    #[serde(skip)]
    pub compiled: CompiledCommands,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommandRule {
    /// `get`, `config|set` or `@read`, in lower case.
    pub name: String,
    pub is_allowed: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRule {
    pub prefix: String,
    pub access: KeyAccess,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyAccess {
    pub reads: bool,
    pub writes: bool,
}

/// Whether each command of this process's table is allowed. A clone starts empty, because its rules may be changed.
#[derive(Debug, Default)]
pub struct CompiledCommands(pub OnceLock<Vec<bool>>);

impl Clone for CompiledCommands {
    fn clone(&self) -> CompiledCommands {
        CompiledCommands::default()
    }
}

impl PartialEq for CompiledCommands {
    fn eq(&self, _: &CompiledCommands) -> bool {
        true
    }
}

impl Eq for CompiledCommands {}

impl Default for Passwords {
    fn default() -> Passwords {
        Passwords::Listed(vec![])
    }
}

impl Passwords {
    pub fn accept(&self, digest: &Digest) -> bool {
        *self == Passwords::Any || self.listed().contains(digest)
    }

    pub fn listed(&self) -> &[Digest] {
        if let Passwords::Listed(digests) = self { digests } else { &[] }
    }
}

impl KeyAccess {
    /// For a command that reveals only whether a key exists, its type or its size.
    pub const EITHER: KeyAccess = KeyAccess { reads: false, writes: false };
    pub const READ: KeyAccess = KeyAccess { reads: true, writes: false };
    pub const WRITE: KeyAccess = KeyAccess { reads: false, writes: true };
    pub const BOTH: KeyAccess = KeyAccess { reads: true, writes: true };

    fn covers(self, needed: KeyAccess) -> bool {
        (self.reads || !needed.reads) && (self.writes || !needed.writes)
    }
}

impl Permissions {
    /// `~* &* +@all`.
    pub fn all() -> Permissions {
        Permissions {
            has_all_commands: true,
            keys: vec![KeyRule { prefix: String::new(), access: KeyAccess::BOTH }],
            channel_prefixes: vec![String::new()],
            ..Permissions::default()
        }
    }

    pub fn allows_all_commands(&self) -> bool {
        self.has_all_commands && self.commands.iter().all(|rule| rule.is_allowed)
    }

    pub fn allows_everything(&self) -> bool {
        self.allows_all_commands() && self.allows_key(b"", KeyAccess::BOTH) && self.allows_channel(b"")
    }

    /// `name` is `container|subcommand` for a subcommand.
    pub fn allows_command(&self, name: &str, is_in_category: impl Fn(&str) -> bool) -> bool {
        let container = name.split('|').next().unwrap_or(name);
        let matches = |rule: &&CommandRule| match rule.name.strip_prefix('@') {
            Some(category) => is_in_category(category),
            None => rule.name == name || rule.name == container,
        };
        self.commands.iter().rfind(matches).map_or(self.has_all_commands, |rule| rule.is_allowed)
    }

    /// As in Redis, a single pattern must give all of the access. The empty key stands for all keys.
    pub fn allows_key(&self, key: &[u8], needed: KeyAccess) -> bool {
        self.keys.iter().any(|rule| rule.access.covers(needed) && key.starts_with(rule.prefix.as_bytes()))
    }

    pub fn allows_channel(&self, channel: &[u8]) -> bool {
        self.channel_prefixes.iter().any(|prefix| channel.starts_with(prefix.as_bytes()))
    }

    /// As in Redis, the pattern of `PSUBSCRIBE` must equal that of a rule.
    pub fn allows_channel_pattern(&self, pattern: &[u8]) -> bool {
        let is_equal = |prefix: &String| pattern.strip_suffix(b"*") == Some(prefix.as_bytes());
        self.channel_prefixes.iter().any(|prefix| prefix.is_empty() || is_equal(prefix))
    }
}

impl AclUser {
    /// The default user as long as none is stored.
    pub fn unrestricted() -> AclUser {
        AclUser { is_on: true, passwords: Passwords::Configured, permissions: Permissions::all(), ..AclUser::default() }
    }

    pub fn has_same_rules(&self, other: &AclUser) -> bool {
        *self == AclUser { id: self.id, source: self.source, ..other.clone() }
    }

    /// The key patterns as grants. They hold only for needs that are [`within_databases`].
    pub fn grants(&self) -> Grants {
        let mut grants = vec![];
        for KeyRule { prefix, access } in &self.permissions.keys {
            let scope = Scope { bucket: None, prefix: (!prefix.is_empty()).then(|| prefix.clone().into()) };
            for (right, is_granted) in [(Right::Read, access.reads), (Right::Write, access.writes)] {
                if is_granted {
                    grants.push(Grant { scope: scope.clone(), right });
                }
            }
        }
        Grants(grants)
    }

    /// Authenticates a request over HTTP or the native port. Without a `secret`, `name` must come from a certificate.
    pub fn grants_outside_redis(&self, name: &str, secret: Option<&Digest>) -> Result<Grants, Denied> {
        // `nopass` does not count, because protected mode and `bind` guard only the Redis port.
        if !self.is_on || secret.is_some_and(|secret| !self.passwords.listed().contains(secret)) {
            return Err(Denied::WrongSecret);
        }
        if !self.permissions.allows_all_commands() {
            let need = "any access outside the Redis port, because its ACL rules restrict commands".into();
            return Err(Denied::NotGranted { user: name.into(), need });
        }
        Ok(self.grants())
    }
}

/// Whether ACL rules can meet the need. They say nothing about other buckets, or about the cluster.
pub fn within_databases(need: Need, zero: DatabaseZero) -> bool {
    match need {
        Need::Login | Need::Buckets => true,
        Need::Key(_, bucket, _) | Need::Bucket(_, bucket) | Need::Listing(bucket, _) | Need::Properties(bucket) => {
            zero.database_of(bucket).is_some()
        }
        Need::All(_) | Need::Progress => false,
    }
}
