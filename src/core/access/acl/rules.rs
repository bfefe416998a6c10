//! The text of ACL rules. A rule that KV cannot enforce exactly is refused.

use std::fmt;

use super::{AclUser, CommandRule, KeyAccess, KeyRule, Passwords, Permissions};
use crate::access::{BadChange, Digest, is_name};

/// Of each kind, for one user. A request scans them.
const RULES_MAX: usize = 1024;
const RULE_BYTES_MAX: usize = 4096;
const SHOWN_CHARS_MAX: usize = 128;

const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";
const NOT_TEXT: &str = "KV supports only rules and passwords in UTF-8";
const TOO_LARGE: &str = "KV supports at most 1024 rules of each kind, of 4096 bytes each";
const SELECTOR: &str = "KV does not support selectors; create a user for each set of permissions";
const FIRST_ARGUMENT: &str = "KV does not support rules on the first argument of a command";
const PATTERN: &str = "KV supports only patterns of the form prefix*, without other wildcards or escapes";
const BAD_HASH: &str =
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";
const NO_SUCH_PASSWORD: &str = "The password you are trying to remove from the user does not exist";
const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
                              have any effect. Try 'resetkeys' to start with an empty list of patterns";
const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                                  does not have any effect. Try 'resetchannels' to start with an empty list of channels";

pub struct Parser {
    /// SHA-256, in hexadecimal.
    pub hash: fn(&str) -> Digest,
    /// Whether a [`CommandRule::name`] exists.
    pub is_known: fn(&str) -> bool,
    /// `acl-pubsub-default allchannels`.
    pub starts_with_all_channels: bool,
    /// What [`Passwords::Configured`] stands for.
    pub configured: Passwords,
}

/// Its `Display` omits any rule that may be a password, so it can be logged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RuleError {
    /// Counts from 1.
    pub position: usize,
    pub rule: String,
    pub reason: &'static str,
}

impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        if self.rule.starts_with(['~', '%', '&', '+', '-', '(']) {
            write!(f, "rule '{}': {}", self.rule.escape_debug(), self.reason)
        } else {
            write!(f, "rule {}: {}", self.position, self.reason)
        }
    }
}

impl Parser {
    pub fn new_user(&self) -> AclUser {
        let mut user = AclUser::default();
        if self.starts_with_all_channels {
            user.permissions.channel_prefixes.push(String::new());
        }
        user
    }

    /// Parses the words after `user` in a configuration file, an ACL file or `ACL LIST`. The error can be logged.
    pub fn definition(&self, words: &[impl AsRef<str>]) -> Result<(String, AclUser), String> {
        let (name, rules) = words.split_first().ok_or("expected a user name")?;
        let name = name.as_ref();
        if !is_name(name) {
            return Err(BadChange::Name.to_string());
        }
        let user = self.apply(self.new_user(), rules).map_err(|error| format!("user {name}: {error}"))?;
        Ok((name.into(), user))
    }

    pub fn apply(&self, mut user: AclUser, rules: &[impl AsRef<str>]) -> Result<AclUser, RuleError> {
        for (position, rule) in (1..).zip(rules) {
            let rule = rule.as_ref();
            if let Err(reason) = self.apply_one(&mut user, rule) {
                return Err(RuleError { position, rule: rule.chars().take(SHOWN_CHARS_MAX).collect(), reason });
            }
        }
        Ok(user)
    }

    fn apply_one(&self, user: &mut AclUser, rule: &str) -> Result<(), &'static str> {
        // It stands for any invalid byte, so several passwords would match.
        if rule.contains(char::REPLACEMENT_CHARACTER) {
            return Err(NOT_TEXT);
        }
        if rule.len() > RULE_BYTES_MAX {
            return Err(TOO_LARGE);
        }
        let (first, rest) = rule.split_at_checked(1).unwrap_or_default();
        match (first, &*rule.to_ascii_lowercase()) {
            // `alldbs` is from Valkey.
            (_, "" | "clearselectors" | "alldbs") => {}
            (_, "on") => user.is_on = true,
            (_, "off") => user.is_on = false,
            (_, "sanitize-payload") => user.skips_sanitizing = false,
            (_, "skip-sanitize-payload") => user.skips_sanitizing = true,
            (_, "nopass") => user.passwords = Passwords::Any,
            (_, "resetpass") => user.passwords = Passwords::default(),
            (_, "reset") => *user = AclUser { id: user.id, source: user.source, ..self.new_user() },
            (_, "allkeys" | "~*") => user.permissions.keys = Permissions::all().keys,
            (_, "resetkeys") => user.permissions.keys.clear(),
            (_, "allchannels" | "&*") => user.permissions.channel_prefixes = Permissions::all().channel_prefixes,
            (_, "resetchannels") => user.permissions.channel_prefixes.clear(),
            (_, "allcommands" | "+@all") => user.permissions.reset_commands(true),
            (_, "nocommands" | "-@all") => user.permissions.reset_commands(false),
            (">", _) => self.add_password(user, (self.hash)(rest)),
            ("#", _) => self.add_password(user, parse_hash(rest)?),
            ("<", _) => self.remove_password(user, &(self.hash)(rest))?,
            ("!", _) => self.remove_password(user, &parse_hash(rest)?)?,
            ("~", _) => user.permissions.add_keys(rest, KeyAccess::BOTH)?,
            ("%", _) => {
                let (letters, pattern) = rest.split_once('~').ok_or(SYNTAX)?;
                user.permissions.add_keys(pattern, parse_access(letters)?)?;
            }
            ("&", _) => user.permissions.add_channels(rest)?,
            ("+" | "-", lowercase) => {
                self.check_name(&lowercase[1..])?;
                user.permissions.add_command(CommandRule { name: lowercase[1..].into(), is_allowed: first == "+" });
            }
            ("(", _) => return Err(SELECTOR),
            _ => return Err(SYNTAX),
        }
        let Permissions { commands, keys, channel_prefixes, .. } = &user.permissions;
        let counts = [commands.len(), keys.len(), channel_prefixes.len(), user.passwords.listed().len()];
        if counts.iter().any(|count| *count > RULES_MAX) { Err(TOO_LARGE) } else { Ok(()) }
    }

    fn check_name(&self, name: &str) -> Result<(), &'static str> {
        match name.rsplit_once('|') {
            _ if name.bytes().all(|byte| byte.is_ascii_graphic()) && (self.is_known)(name) => Ok(()),
            // Every container has the subcommand `help`.
            Some((command, _)) if (self.is_known)(command) && !(self.is_known)(&format!("{command}|help")) => {
                Err(FIRST_ARGUMENT)
            }
            _ => Err(UNKNOWN),
        }
    }

    /// Never [`Passwords::Configured`].
    pub fn passwords_of<'a>(&'a self, user: &'a AclUser) -> &'a Passwords {
        if user.passwords == Passwords::Configured { &self.configured } else { &user.passwords }
    }

    fn add_password(&self, user: &mut AclUser, digest: Digest) {
        let mut digests = self.passwords_of(user).listed().to_vec();
        if !digests.contains(&digest) {
            digests.push(digest);
        }
        user.passwords = Passwords::Listed(digests);
    }

    fn remove_password(&self, user: &mut AclUser, digest: &Digest) -> Result<(), &'static str> {
        let mut digests = self.passwords_of(user).listed().to_vec();
        let position = digests.iter().position(|known| known == digest).ok_or(NO_SUCH_PASSWORD)?;
        digests.remove(position);
        user.passwords = Passwords::Listed(digests);
        Ok(())
    }

    pub fn flags(&self, user: &AclUser) -> Vec<&'static str> {
        let mut flags = vec![if user.is_on { "on" } else { "off" }];
        if *self.passwords_of(user) == Passwords::Any {
            flags.push("nopass");
        }
        flags.push(if user.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" });
        flags
    }

    /// The user's line in `ACL LIST` and in an ACL file.
    pub fn line(&self, name: &str, user: &AclUser) -> String {
        let permissions = &user.permissions;
        let mut words = vec![format!("user {name}"), self.flags(user).join(" ")];
        words.extend(self.passwords_of(user).listed().iter().map(|digest| format!("#{}", digest.0)));
        words.push(permissions.key_rules());
        if !permissions.allows_channel(b"") {
            words.push("resetchannels".into());
        }
        words.push(permissions.channel_rules());
        words.push(permissions.command_rules());
        words.retain(|word| !word.is_empty());
        words.join(" ")
    }
}

impl Permissions {
    fn reset_commands(&mut self, is_allowed: bool) {
        self.has_all_commands = is_allowed;
        self.commands.clear();
    }

    /// Removes the earlier rules that this one overrides.
    fn add_command(&mut self, rule: CommandRule) {
        let subcommands = format!("{}|", rule.name);
        self.commands.retain(|earlier| earlier.name != rule.name && !earlier.name.starts_with(&subcommands));
        self.commands.push(rule);
    }

    fn add_keys(&mut self, pattern: &str, access: KeyAccess) -> Result<(), &'static str> {
        if self.keys == Permissions::all().keys {
            return Err(AFTER_ALL_KEYS);
        }
        let prefix = parse_prefix(pattern)?;
        match self.keys.iter_mut().find(|rule| rule.prefix == prefix) {
            Some(rule) => {
                rule.access.reads |= access.reads;
                rule.access.writes |= access.writes;
            }
            None => self.keys.push(KeyRule { prefix, access }),
        }
        // A rule after `~*` is invalid, so the user's line could not be loaded with the others.
        if self.allows_key(b"", KeyAccess::BOTH) {
            self.keys = Permissions::all().keys;
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &str) -> Result<(), &'static str> {
        if self.allows_channel(b"") {
            return Err(AFTER_ALL_CHANNELS);
        }
        let prefix = parse_prefix(pattern)?;
        if !self.channel_prefixes.contains(&prefix) {
            self.channel_prefixes.push(prefix);
        }
        Ok(())
    }

    pub fn command_rules(&self) -> String {
        let mut text = String::from(if self.has_all_commands { "+@all" } else { "-@all" });
        for CommandRule { name, is_allowed } in &self.commands {
            text.extend([if *is_allowed { " +" } else { " -" }, name]);
        }
        text
    }

    pub fn key_rules(&self) -> String {
        let describe = |KeyRule { prefix, access }: &KeyRule| match *access {
            KeyAccess::READ => format!("%R~{prefix}*"),
            KeyAccess::WRITE => format!("%W~{prefix}*"),
            _ => format!("~{prefix}*"),
        };
        Vec::from_iter(self.keys.iter().map(describe)).join(" ")
    }

    pub fn channel_rules(&self) -> String {
        Vec::from_iter(self.channel_prefixes.iter().map(|prefix| format!("&{prefix}*"))).join(" ")
    }
}

fn parse_hash(text: &str) -> Result<Digest, &'static str> {
    let is_hash = text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_hash { Ok(Digest(text.into())) } else { Err(BAD_HASH) }
}

fn parse_access(letters: &str) -> Result<KeyAccess, &'static str> {
    if letters.is_empty() || !letters.chars().all(|letter| "RrWw".contains(letter)) {
        return Err(SYNTAX);
    }
    Ok(KeyAccess { reads: letters.contains(['R', 'r']), writes: letters.contains(['W', 'w']) })
}

fn parse_prefix(pattern: &str) -> Result<String, &'static str> {
    if pattern.contains([' ', '\t', '\n', '\x0b', '\x0c', '\r', '\0']) {
        return Err(SYNTAX);
    }
    let prefix = pattern.strip_suffix('*').filter(|prefix| !prefix.contains(['*', '?', '[', '\\']));
    prefix.map(String::from).ok_or(PATTERN)
}
