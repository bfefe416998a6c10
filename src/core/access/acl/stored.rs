//! The encoding of [`Permissions`] in the cluster's users, in backups and in the requests of scripts.
//!
//! Release 0.1.7 stored one selector with key and channel prefixes. Permissions that fit that form keep it. All others
//! are in the field `selectors`, and leave the other fields empty, so a reader that ignores it allows nothing.

use serde::{Deserialize, Serialize};

use super::{CommandRule, KeyAccess, KeyRule, Permissions, RulePattern, Selector};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct StoredPermissions {
    has_all_commands: bool,
    commands: Vec<CommandRule>,
    keys: Vec<PrefixRule>,
    channel_prefixes: Vec<String>,
    /// The root comes first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    selectors: Vec<Selector>,
}

#[derive(Serialize, Deserialize)]
struct PrefixRule {
    prefix: String,
    access: KeyAccess,
}

impl StoredPermissions {
    fn with_prefixes(Permissions { root, others }: &Permissions) -> Option<StoredPermissions> {
        if !others.is_empty() || root.databases.is_some() {
            return None;
        }
        let prefix_of = |pattern: &RulePattern| pattern.as_prefix().map(String::from);
        let rule_of = |rule: &KeyRule| Some(PrefixRule { prefix: prefix_of(&rule.pattern)?, access: rule.access });
        Some(StoredPermissions {
            has_all_commands: root.has_all_commands,
            commands: root.commands.clone(),
            keys: root.keys.iter().map(rule_of).collect::<Option<_>>()?,
            channel_prefixes: root.channels.iter().map(prefix_of).collect::<Option<_>>()?,
            selectors: vec![],
        })
    }
}

impl Permissions {
    /// Whether a node of release 0.1.7 would lose these permissions.
    pub fn needs_selectors_field(&self) -> bool {
        StoredPermissions::with_prefixes(self).is_none()
    }
}

impl From<Permissions> for StoredPermissions {
    fn from(permissions: Permissions) -> StoredPermissions {
        StoredPermissions::with_prefixes(&permissions).unwrap_or_else(|| StoredPermissions {
            selectors: permissions.selectors().cloned().collect(),
            ..StoredPermissions::default()
        })
    }
}

impl From<StoredPermissions> for Permissions {
    fn from(stored: StoredPermissions) -> Permissions {
        let mut selectors = stored.selectors.into_iter();
        if let Some(root) = selectors.next() {
            return Permissions { root, others: selectors.collect() };
        }
        let pattern_of = |prefix: String| RulePattern::from(prefix + "*");
        let rule_of = |PrefixRule { prefix, access }| KeyRule { pattern: pattern_of(prefix), access };
        let root = Selector {
            has_all_commands: stored.has_all_commands,
            commands: stored.commands,
            keys: stored.keys.into_iter().map(rule_of).collect(),
            channels: stored.channel_prefixes.into_iter().map(pattern_of).collect(),
            ..Selector::default()
        };
        Permissions { root, others: vec![] }
    }
}
