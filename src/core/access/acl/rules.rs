//! Parses ACL rules. A rule that KV cannot enforce exactly is refused.

use std::collections::BTreeSet;
use std::fmt;

use super::{AclUser, CommandRule, KeyAccess, KeyRule, Passwords, Permissions, RulePattern, Selector};
use crate::access::Digest;

/// Of each kind, for one user. A request scans them.
const RULES_MAX: usize = 1024;
const RULE_BYTES_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 256;
const SHOWN_CHARS_MAX: usize = 128;

const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";
const NOT_TEXT: &str = "KV supports only rules and passwords in UTF-8";
const TOO_LARGE: &str = "KV supports at most 1024 rules of each kind, of 4096 bytes each";
const UNMATCHED: &str = "Unmatched parenthesis in acl selector";
const SUBCOMMAND_ARGUMENT: &str = "Allowing first-arg of a subcommand is not supported";
const DATABASE_RANGE: &str = "The provided database ID is out of range";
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
        // A selector that is not closed takes in the words after it.
        let may_be_password = self.rule.split([' ', '(']).any(|word| word.starts_with(['>', '<', '#', '!']));
        if self.rule.starts_with(['~', '%', '&', '+', '-', '(']) && !may_be_password {
            write!(f, "rule '{}': {}", self.rule.escape_debug(), self.reason)
        } else {
            write!(f, "rule {}: {}", self.position, self.reason)
        }
    }
}

impl RuleError {
    /// For the client that has sent the rule.
    pub fn reply(&self) -> String {
        if self.reason == UNMATCHED {
            format!("{UNMATCHED} starting at '{}'.", self.rule)
        } else {
            format!("Error in ACL SETUSER modifier '{}': {}", self.rule, self.reason)
        }
    }

    fn new(position: usize, rule: &str, reason: &'static str) -> RuleError {
        RuleError { position, rule: rule.chars().take(SHOWN_CHARS_MAX).collect(), reason }
    }
}

/// The error does not repeat the name, because it may be a misplaced password.
pub fn check_user_name(name: &str) -> Result<(), String> {
    if name.contains(is_separator) {
        return Err("Usernames can't contain spaces or null characters".into());
    }
    let is_printable = !name.contains(|one: char| one.is_control() || one == char::REPLACEMENT_CHARACTER);
    if is_printable && (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with(['>', '<']) {
        return Ok(());
    }
    Err(format!("a user name must be printable UTF-8 of 1 to {NAME_BYTES_MAX} bytes, and not start with > or <"))
}

impl Parser {
    pub fn new_user(&self) -> AclUser {
        AclUser { permissions: Permissions { root: self.new_selector(), others: vec![] }, ..AclUser::default() }
    }

    fn new_selector(&self) -> Selector {
        let channels = if self.starts_with_all_channels { vec![RulePattern::all()] } else { vec![] };
        Selector { channels, ..Selector::default() }
    }

    /// Parses the words after `user` in a configuration file, an ACL file or `ACL LIST`. The error can be logged.
    pub fn definition(&self, words: &[impl AsRef<str>]) -> Result<(String, AclUser), String> {
        let (name, rules) = words.split_first().ok_or("expected a user name")?;
        let name = name.as_ref();
        check_user_name(name)?;
        let user = self.apply(self.new_user(), rules).map_err(|error| format!("user {name}: {error}"))?;
        Ok((name.into(), user))
    }

    pub fn apply(&self, mut user: AclUser, rules: &[impl AsRef<str>]) -> Result<AclUser, RuleError> {
        for (position, rule) in join_selectors(rules)? {
            self.apply_to_user(&mut user, &rule).map_err(|reason| RuleError::new(position, &rule, reason))?;
        }
        Ok(user)
    }

    fn apply_to_user(&self, user: &mut AclUser, rule: &str) -> Result<(), &'static str> {
        // It stands for any invalid byte, so several passwords would match.
        if rule.contains(char::REPLACEMENT_CHARACTER) {
            return Err(NOT_TEXT);
        }
        let (first, rest) = rule.split_at_checked(1).unwrap_or_default();
        match (first, &*rule.to_ascii_lowercase()) {
            (_, "") => {}
            (_, "on") => user.is_on = true,
            (_, "off") => user.is_on = false,
            (_, "sanitize-payload") => user.skips_sanitizing = false,
            (_, "skip-sanitize-payload") => user.skips_sanitizing = true,
            (_, "nopass") => user.passwords = Passwords::Any,
            (_, "resetpass") => user.passwords = Passwords::default(),
            (_, "reset") => *user = AclUser { id: user.id, source: user.source, ..self.new_user() },
            (_, "clearselectors") => user.permissions.others.clear(),
            (">", _) => self.add_password(user, (self.hash)(rest)),
            ("#", _) => self.add_password(user, parse_hash(rest)?),
            ("<", _) => self.remove_password(user, &(self.hash)(rest))?,
            ("!", _) => self.remove_password(user, &parse_hash(rest)?)?,
            ("(", _) => user.permissions.others.push(self.parse_selector(rest.strip_suffix(')').ok_or(SYNTAX)?)?),
            _ => self.apply_to_selector(&mut user.permissions.root, rule)?,
        }
        check_counts([user.permissions.others.len(), user.passwords.listed().len()])
    }

    fn parse_selector(&self, rules: &str) -> Result<Selector, &'static str> {
        // Redis removes quotes here, so a pattern with one would match other names than in KV.
        if rules.contains(['"', '\'']) {
            return Err(SYNTAX);
        }
        let mut selector = self.new_selector();
        for rule in rules.split_ascii_whitespace() {
            self.apply_to_selector(&mut selector, rule)?;
        }
        Ok(selector)
    }

    fn apply_to_selector(&self, selector: &mut Selector, rule: &str) -> Result<(), &'static str> {
        if rule.len() > RULE_BYTES_MAX {
            return Err(TOO_LARGE);
        }
        let (first, rest) = rule.split_at_checked(1).unwrap_or_default();
        match (first, &*rule.to_ascii_lowercase()) {
            (_, "allkeys" | "~*") => selector.keys = Permissions::all().root.keys,
            (_, "resetkeys") => selector.keys.clear(),
            (_, "allchannels" | "&*") => selector.channels = vec![RulePattern::all()],
            (_, "resetchannels") => selector.channels.clear(),
            (_, "allcommands" | "+@all") => selector.reset_commands(true),
            (_, "nocommands" | "-@all") => selector.reset_commands(false),
            (_, "alldbs") => selector.databases = None,
            (_, "resetdbs") => selector.databases = Some(BTreeSet::new()),
            (_, lowercase) if let Some(list) = lowercase.strip_prefix("db=") => {
                selector.databases = Some(list.split(',').map(parse_database).collect::<Result<_, _>>()?);
            }
            ("~" | "%", _) if selector.allows_all_keys(KeyAccess::BOTH) => return Err(AFTER_ALL_KEYS),
            ("~", _) => selector.add_keys(parse_pattern(rest)?, KeyAccess::BOTH),
            ("%", _) => {
                let (letters, pattern) = rest.split_once('~').unwrap_or((rest, ""));
                selector.add_keys(parse_pattern(pattern)?, parse_access(letters)?);
            }
            ("&", _) if selector.allows_all_channels() => return Err(AFTER_ALL_CHANNELS),
            ("&", _) => selector.add_channels(parse_pattern(rest)?),
            ("+" | "-", lowercase) => {
                let rule = CommandRule { name: lowercase[1..].into(), is_allowed: first == "+" };
                self.check_command(&rule)?;
                selector.add_command(rule);
            }
            _ => return Err(SYNTAX),
        }
        check_counts([selector.commands.len(), selector.keys.len(), selector.channels.len()])
    }

    fn check_command(&self, CommandRule { name, is_allowed }: &CommandRule) -> Result<(), &'static str> {
        if name.bytes().all(|byte| byte.is_ascii_graphic()) && (self.is_known)(name) {
            return Ok(());
        }
        // Only a first argument is left, which a rule can allow but not deny.
        let (command, argument) = name.rsplit_once('|').ok_or(UNKNOWN)?;
        if !is_allowed || command.starts_with('@') || !(self.is_known)(command) {
            return Err(UNKNOWN);
        }
        if command.contains('|') {
            return Err(SUBCOMMAND_ARGUMENT);
        }
        if argument.is_empty() || argument.contains(is_separator) {
            return Err(SYNTAX);
        }
        // Every container has the subcommand `help`.
        if (self.is_known)(&format!("{command}|help")) { Err(UNKNOWN) } else { Ok(()) }
    }

    /// Never [`Passwords::Configured`].
    pub fn passwords_of<'a>(&'a self, user: &'a AclUser) -> &'a Passwords {
        user.passwords_with(&self.configured)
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
}

impl Selector {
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

    fn add_keys(&mut self, pattern: RulePattern, access: KeyAccess) {
        match self.keys.iter_mut().find(|rule| rule.pattern == pattern) {
            Some(rule) => {
                rule.access.reads |= access.reads;
                rule.access.writes |= access.writes;
            }
            None => self.keys.push(KeyRule { pattern, access }),
        }
        // A rule after `~*` is invalid, so the user's line could not be loaded with the others.
        if self.allows_all_keys(KeyAccess::BOTH) {
            self.keys = Permissions::all().root.keys;
        }
    }

    fn add_channels(&mut self, pattern: RulePattern) {
        if !self.channels.contains(&pattern) {
            self.channels.push(pattern);
        }
    }
}

/// Makes one rule of the words of each selector. Each rule has the position of its first word.
fn join_selectors(words: &[impl AsRef<str>]) -> Result<Vec<(usize, String)>, RuleError> {
    let mut rules = vec![];
    let mut words = (1..).zip(words.iter().map(AsRef::as_ref));
    while let Some((position, first)) = words.next() {
        let mut rule = String::from(first);
        while rule.starts_with('(') && !rule.ends_with(')') {
            let (_, word) = words.next().ok_or_else(|| RuleError::new(position, first, UNMATCHED))?;
            rule.extend([" ", word]);
        }
        rules.push((position, rule));
    }
    Ok(rules)
}

fn check_counts<const N: usize>(counts: [usize; N]) -> Result<(), &'static str> {
    if counts.iter().any(|count| *count > RULES_MAX) { Err(TOO_LARGE) } else { Ok(()) }
}

fn parse_hash(text: &str) -> Result<Digest, &'static str> {
    let is_hash = text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_hash { Ok(Digest(text.into())) } else { Err(BAD_HASH) }
}

fn parse_access(letters: &str) -> Result<KeyAccess, &'static str> {
    match &*letters.to_ascii_lowercase() {
        "r" => Ok(KeyAccess::READ),
        "w" => Ok(KeyAccess::WRITE),
        "rw" | "wr" => Ok(KeyAccess::BOTH),
        _ => Err(SYNTAX),
    }
}

fn parse_pattern(text: &str) -> Result<RulePattern, &'static str> {
    if text.contains(is_separator) { Err(SYNTAX) } else { Ok(String::from(text).into()) }
}

fn parse_database(text: &str) -> Result<u32, &'static str> {
    let number: i128 = text.parse().map_err(|_| SYNTAX)?;
    i32::try_from(number).ok().and_then(|number| u32::try_from(number).ok()).ok_or(DATABASE_RANGE)
}

/// An ACL file could not hold these in a word.
fn is_separator(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\n' | '\x0b' | '\x0c' | '\r' | '\0')
}
