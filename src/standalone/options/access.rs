//! The directives about users and commands.

use std::path::PathBuf;

use kv_core::access::acl::{DEFAULT_USER, Parser, Passwords};
use kv_redis::acl::{Definitions, NAME_BYTES_MAX, Settings, define, is_implied, read_file};
use kv_redis::is_known_in_rules;

use crate::error::Result;
use crate::syntax::{Directive, choose, number};

const BOTH_SOURCES: &str = "Redis and KV take users from either `user` lines or an aclfile; remove one of them";

#[derive(Clone, Default)]
pub struct Options {
    pub settings: Settings,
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

    pub fn definitions(&self, parser: &Parser) -> Result<Definitions> {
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
