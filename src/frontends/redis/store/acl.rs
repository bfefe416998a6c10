//! What `kv-server redis`, connections and scripts share about access control.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kv_core::access::Digest;
use kv_core::access::acl::{AclUser, DEFAULT_USER, Parser, Passwords};
use kv_wire::access::Secret;
use serde::{Deserialize, Serialize};

/// A denial keeps this much of a key or channel.
const OBJECT_BYTES_MAX: usize = 256;
/// Of a command's name after `rename-command`.
pub const NAME_BYTES_MAX: usize = 1024;

/// By name.
pub type Definitions = BTreeMap<String, AclUser>;

#[derive(Clone, Default)]
pub struct Settings {
    pub renames: Renames,
    pub file: Option<PathBuf>,
    /// `acl-pubsub-default allchannels`.
    pub starts_with_all_channels: bool,
    /// `acllog-max-len`.
    pub log_entries_max: Option<usize>,
    /// The users of the configuration. They apply while the node loads, and are stored before it serves.
    pub users: Definitions,
    /// Called once `ACL LOAD` or `ACL SAVE` has made the cluster's users and the file agree. It blocks.
    pub on_file_applied: Option<Arc<dyn Fn() + Send + Sync>>,
    /// Called before `CONFIG SET requirepass` stores these passwords. It blocks.
    pub on_password_set: Option<PasswordListener>,
}

pub type PasswordListener = Arc<dyn Fn(&Passwords) + Send + Sync>;

/// The result of `rename-command`: each changed name in lower case, with the command that it now stands for.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Renames(BTreeMap<String, Option<String>>);

/// Why ACL rules refuse a command.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Denial {
    pub reason: DenialReason,
    /// The command, key, channel or database.
    pub object: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum DenialReason {
    Command,
    Key,
    Channel,
    Auth,
    Database,
}

/// What the rules on databases are checked against.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DatabaseChoice {
    pub selected: u32,
    /// `resp.databases`.
    pub count: u32,
}

impl Settings {
    /// `configured` are the passwords of a default user without rules on them.
    pub fn parser(&self, configured: Passwords, is_known: fn(&str) -> bool) -> Parser {
        Parser { hash, is_known, starts_with_all_channels: self.starts_with_all_channels, configured }
    }
}

pub fn hash(password: &str) -> Digest {
    Secret(password.into()).digest()
}

/// The errors can be logged. This blocks.
pub fn read_file(path: &Path, parser: &Parser) -> Result<Definitions, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let mut definitions = Definitions::new();
    for (number, line) in (1..).zip(text.lines()) {
        let result = match Vec::from_iter(line.split_ascii_whitespace()).split_first() {
            None => Ok(()),
            Some((first, _)) if first.starts_with('#') => Ok(()),
            Some((&"user", words)) => define(&mut definitions, words, parser),
            Some(_) => Err("the line should start with the keyword user".into()),
        };
        result.map_err(|reason| format!("{}:{number}: {reason}", path.display()))?;
    }
    Ok(definitions)
}

/// `words` follow the keyword `user`.
pub fn define(definitions: &mut Definitions, words: &[impl AsRef<str>], parser: &Parser) -> Result<(), String> {
    let (name, user) = parser.definition(words)?;
    match definitions.insert(name.clone(), user) {
        Some(_) => Err(format!("user {name} is defined twice")),
        None => Ok(()),
    }
}

/// Whether a definition only repeats the default user, as `CONFIG REWRITE` and `ACL SAVE` of Redis do. It is not
/// stored, so `requirepass` stays in effect. Redis would let `nopass` remove that password, which is rarely intended.
pub fn is_implied(name: &str, user: &AclUser, parser: &Parser) -> bool {
    let adds_no_password = user.passwords == Passwords::Any || user.passwords == parser.configured;
    name == DEFAULT_USER && user.is_on && adds_no_password && user.permissions.allows_everything()
}

impl Renames {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// `None` if the name is unchanged, and `Some(None)` if it names no command any more.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Option<&str>> {
        // There are few, and most differ in length, so this is faster than a lookup of the name in lower case.
        let (_, original) = self.0.iter().find(|(changed, _)| changed.as_bytes().eq_ignore_ascii_case(name))?;
        Some(original.as_deref())
    }

    pub(crate) fn set(&mut self, name: &str, original: Option<String>) {
        self.0.insert(name.to_ascii_lowercase(), original);
    }

    /// Whether the command, or the container of a subcommand, has no name at all.
    pub(crate) fn disables(&self, original: &str) -> bool {
        let original = original.split('|').next().unwrap_or(original);
        self.0.contains_key(original) && !self.0.values().any(|other| other.as_deref() == Some(original))
    }
}

impl Denial {
    pub fn new(reason: DenialReason, object: &[u8]) -> Denial {
        Denial { reason, object: Bytes::copy_from_slice(&object[..object.len().min(OBJECT_BYTES_MAX)]) }
    }

    /// For the client. As in Redis, it names no key or channel.
    pub fn message(&self, user: &str) -> String {
        match self.reason {
            DenialReason::Key | DenialReason::Channel => format!("No permissions to access a {}", self.reason.name()),
            DenialReason::Database => "No permissions to access database".into(),
            DenialReason::Command | DenialReason::Auth => self.details(user),
        }
    }

    pub fn details(&self, user: &str) -> String {
        let object = String::from_utf8_lossy(&self.object);
        match self.reason {
            DenialReason::Command => format!("User {user} has no permissions to run the '{object}' command"),
            DenialReason::Database => format!("User {user} has no permissions to access database {object}"),
            reason => format!("User {user} has no permissions to access the '{object}' {}", reason.name()),
        }
    }

    /// For the audit log, which names no key or channel.
    pub fn summary(&self, user: &str) -> String {
        match self.reason {
            DenialReason::Key | DenialReason::Channel => {
                format!("User {user} has no permissions to access a {}", self.reason.name())
            }
            _ => self.details(user),
        }
    }
}

impl DenialReason {
    pub fn name(self) -> &'static str {
        match self {
            DenialReason::Command => "command",
            DenialReason::Key => "key",
            DenialReason::Channel => "channel",
            DenialReason::Auth => "auth",
            DenialReason::Database => "database",
        }
    }
}
