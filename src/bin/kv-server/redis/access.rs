//! The directives about users and commands.
//!
//! Each start stores the users that the `user` lines or the `aclfile` define, and removes those that this node's files
//! no longer define. Users that were created in another way stay.

use std::path::PathBuf;
use std::time::Duration;

use kv_core::access::Users;
use kv_core::access::acl::{AclUser, DEFAULT_USER, Parser, Passwords};
use kv_core::id::NodeId;
use kv_node::NodeHandle;
use kv_node::redis::Feature;
use kv_node::runtime::env::now;
use kv_redis::acl::{Definitions, NAME_BYTES_MAX, Settings, define, is_implied, passwords_of, read_file};
use kv_redis::is_known_in_rules;
use kv_wire::tree::TreeFailure;
use tokio::time::sleep;

use super::Result;
use super::options::{choose, number};
use super::syntax::Directive;

const POLL: Duration = Duration::from_millis(20);
const ATTEMPT_TIME: Duration = Duration::from_secs(10);
/// A new node learns the releases of the other members when it has connected to them.
const CONNECT_TIME: Duration = Duration::from_secs(10);
const BOTH_SOURCES: &str = "Redis and KV take users from either `user` lines or an aclfile; remove one of them";

#[derive(Default)]
pub struct Options {
    settings: Settings,
    /// The words after each `user`.
    lines: Vec<Vec<String>>,
    /// Only for finding errors early, because later directives can change what the lines mean.
    checked: Definitions,
}

impl Options {
    /// Returns whether the directive is one of this module's.
    pub fn apply(&mut self, directive: &Directive) -> Result<bool> {
        let values = &directive.values[..];
        match directive.name.as_str() {
            "user" => return self.add_user(values),
            "aclfile" => {
                self.settings.file = Some(directive.value()?).filter(|path| !path.is_empty()).map(PathBuf::from);
                if self.settings.file.is_some() && !self.checked.is_empty() {
                    return Err(BOTH_SOURCES.into());
                }
            }
            "acl-pubsub-default" => {
                let choices = [("allchannels", true), ("resetchannels", false)];
                self.settings.starts_with_all_channels = choose(directive.value()?, &choices)?;
            }
            "acllog-max-len" => self.settings.log_entries_max = Some(number(directive.value()?, 0..=usize::MAX)?),
            "rename-command" => match values {
                [_, new] if new.len() > NAME_BYTES_MAX => return Err("the new name is too long".into()),
                [old, new] => self.settings.renames.add(old, new)?,
                _ => return Err("expected a command and its new name, or \"\" to disable it".into()),
            },
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn add_user(&mut self, words: &[String]) -> Result<bool> {
        if self.settings.file.is_some() {
            return Err(BOTH_SOURCES.into());
        }
        define(&mut self.checked, words, &Settings::default().parser(Passwords::Any, is_known_in_rules))?;
        if is_requirepass(words) {
            return Ok(false);
        }
        self.lines.push(words.to_vec());
        Ok(true)
    }

    fn definitions(&self, parser: &Parser) -> Result<Definitions> {
        let mut definitions = match &self.settings.file {
            Some(path) => read_file(path, parser)?,
            None => Definitions::new(),
        };
        for words in &self.lines {
            define(&mut definitions, words, parser)?;
        }
        definitions.retain(|name, user| !is_implied(name, user, parser));
        Ok(definitions)
    }
}

/// Whether the line only gives the default user one password. Release 0.1.6 takes it for `requirepass`, so it must not
/// need a stored user, which a cluster with such a member refuses.
fn is_requirepass(words: &[String]) -> bool {
    const REQUIRED: [[&str; 2]; 4] = [["on", "on"], ["~*", "allkeys"], ["&*", "allchannels"], ["+@all", "allcommands"]];
    let mut rules = Vec::from_iter(words[1..].iter().map(String::as_str));
    rules.retain(|rule| !["sanitize-payload", "skip-sanitize-payload", "alldbs"].contains(rule));
    words[0] == DEFAULT_USER
        && rules.len() == REQUIRED.len() + 1
        && rules.iter().any(|rule| rule.starts_with('>'))
        && REQUIRED.iter().all(|forms| rules.iter().any(|rule| forms.contains(rule)))
}

fn parser(options: &super::Options) -> Parser {
    options.access.settings.parser(passwords_of(options.password.as_deref()), is_known_in_rules)
}

pub fn settings(options: &super::Options) -> Settings {
    // `configure` reports the error.
    let users = options.access.definitions(&parser(options)).unwrap_or_default();
    Settings { users, ..options.access.settings.clone() }
}

/// Runs after the first load, and before clients are admitted.
pub async fn configure(options: &super::Options, node: &NodeHandle, _: &kv_client::Builder) -> Result<()> {
    let definitions = options.access.definitions(&parser(options))?;
    let change = |users: &mut Users| {
        reconcile(users, &definitions, node.config.node.id, options.password.is_some());
        Ok(())
    };
    let current = node.guard.current_users();
    let mut wanted = Users::clone(&current);
    change(&mut wanted)?;
    let is_changed = wanted != *current;
    if is_changed || !options.access.settings.renames.is_empty() {
        let deadline = now() + CONNECT_TIME;
        while !node.redis.gate.allows(Feature::Version9) && now() < deadline {
            sleep(POLL).await;
        }
    }
    // A usual start needs no other node.
    if is_changed {
        store(node, &change).await?;
    }
    if !definitions.contains_key(DEFAULT_USER) && wanted.acl_users().contains_key(DEFAULT_USER) {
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

fn reconcile(users: &mut Users, definitions: &Definitions, node: NodeId, has_password: bool) {
    for (name, user) in users.acl_users().clone() {
        if definitions.contains_key(&name) {
            continue;
        }
        if user.source == Some(node) {
            users.remove(&name);
        } else if name == DEFAULT_USER && user.source.is_none() && has_password {
            // As in Redis, `requirepass` replaces a password that a command has set.
            users.set_acl_user(&name, AclUser { passwords: Passwords::Configured, ..user });
        }
    }
    for (name, user) in definitions {
        // Nodes with the same files must not rewrite each other's users at every start.
        let is_current = |stored: &AclUser| stored.source.is_some() && stored.has_same_rules(user);
        if !users.acl_users().get(name).is_some_and(is_current) {
            users.set_acl_user(name, AclUser { source: Some(node), ..user.clone() });
        }
    }
}
