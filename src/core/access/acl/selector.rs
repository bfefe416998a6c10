//! The commands, keys, channels and databases that ACL rules allow.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use super::stored::StoredPermissions;
use crate::glob::Pattern;

/// A command is allowed if one selector allows it as a whole.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "StoredPermissions", into = "StoredPermissions")]
pub struct Permissions {
    /// The rules outside of parentheses.
    pub root: Selector,
    pub others: Vec<Selector>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Selector {
    /// Applies to the commands that no rule matches.
    pub has_all_commands: bool,
    /// The last one that matches a command decides.
    pub commands: Vec<CommandRule>,
    pub keys: Vec<KeyRule>,
    pub channels: Vec<RulePattern>,
    /// `None` stands for all.
    pub databases: Option<BTreeSet<u32>>,
    #[serde(skip)]
    pub compiled: CompiledCommands,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommandRule {
    /// `get`, `config|set`, `select|1` or `@read`, in lower case.
    pub name: String,
    pub is_allowed: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRule {
    pub pattern: RulePattern,
    pub access: KeyAccess,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyAccess {
    pub reads: bool,
    pub writes: bool,
}

/// A glob pattern together with its text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct RulePattern {
    text: String,
    compiled: Arc<Pattern>,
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

impl From<String> for RulePattern {
    fn from(text: String) -> RulePattern {
        RulePattern { compiled: Arc::new(Pattern::new(text.as_bytes())), text }
    }
}

impl From<RulePattern> for String {
    fn from(pattern: RulePattern) -> String {
        pattern.text
    }
}

impl RulePattern {
    pub fn all() -> RulePattern {
        RulePattern::from(String::from("*"))
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// Every match starts with these bytes.
    pub fn literal_prefix(&self) -> &[u8] {
        self.compiled.prefix()
    }

    /// `None` unless the pattern has the form `prefix*`, without other wildcards or escapes.
    pub fn as_prefix(&self) -> Option<&str> {
        self.text.strip_suffix('*').filter(|prefix| !prefix.contains(['*', '?', '[', '\\']))
    }

    #[inline]
    fn is_all(&self) -> bool {
        self.text == "*"
    }
}

impl KeyAccess {
    /// For a command that reveals only whether a key exists, its type or its size.
    pub const EITHER: KeyAccess = KeyAccess { reads: false, writes: false };
    pub const READ: KeyAccess = KeyAccess { reads: true, writes: false };
    pub const WRITE: KeyAccess = KeyAccess { reads: false, writes: true };
    pub const BOTH: KeyAccess = KeyAccess { reads: true, writes: true };

    #[inline]
    pub(in crate::access) fn covers(self, needed: KeyAccess) -> bool {
        (self.reads || !needed.reads) && (self.writes || !needed.writes)
    }
}

impl Permissions {
    /// `~* &* +@all`.
    pub fn all() -> Permissions {
        let root = Selector {
            has_all_commands: true,
            keys: vec![KeyRule { pattern: RulePattern::all(), access: KeyAccess::BOTH }],
            channels: vec![RulePattern::all()],
            ..Selector::default()
        };
        Permissions { root, others: vec![] }
    }

    #[inline]
    pub fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.others)
    }

    #[inline]
    pub fn allows_everything(&self) -> bool {
        self.selectors().any(Selector::allows_everything)
    }
}

impl Selector {
    #[inline]
    fn allows_everything(&self) -> bool {
        self.allows_all_keys(KeyAccess::BOTH)
            && self.allows_all_channels()
            && self.databases.is_none()
            && self.has_all_commands
            && self.commands.iter().all(|rule| rule.is_allowed)
    }

    /// `name` is `container|subcommand` for a subcommand, and `command|argument` to include the rules on that first
    /// argument.
    pub fn allows_command(&self, name: &str, categories: &[&str]) -> bool {
        let command = name.split('|').next().unwrap_or(name);
        let matches = |rule: &&CommandRule| match rule.name.strip_prefix('@') {
            Some(category) => categories.contains(&category),
            None => rule.name == name || rule.name == command,
        };
        self.commands.iter().rfind(matches).map_or(self.has_all_commands, |rule| rule.is_allowed)
    }

    /// As in Redis, a single pattern must give all of the access.
    #[inline]
    pub fn allows_key(&self, key: &[u8], needed: KeyAccess) -> bool {
        self.keys.iter().any(|rule| rule.access.covers(needed) && rule.pattern.compiled.matches(key))
    }

    #[inline]
    pub fn allows_all_keys(&self, needed: KeyAccess) -> bool {
        self.keys.iter().any(|rule| rule.access.covers(needed) && rule.pattern.is_all())
    }

    pub fn allows_channel(&self, channel: &[u8]) -> bool {
        self.channels.iter().any(|pattern| pattern.compiled.matches(channel))
    }

    /// As in Redis, the pattern of `PSUBSCRIBE` must equal that of a rule.
    pub fn allows_channel_pattern(&self, requested: &[u8]) -> bool {
        self.channels.iter().any(|pattern| pattern.is_all() || pattern.text.as_bytes() == requested)
    }

    #[inline]
    pub fn allows_all_channels(&self) -> bool {
        self.channels.iter().any(RulePattern::is_all)
    }

    #[inline]
    pub fn allows_database(&self, database: u32) -> bool {
        self.databases.as_ref().is_none_or(|databases| databases.contains(&database))
    }
}
