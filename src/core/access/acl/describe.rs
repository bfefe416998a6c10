//! Turns a user back into rules, for `ACL LIST`, `ACL GETUSER` and ACL files.

use super::{AclUser, CommandRule, KeyAccess, KeyRule, Parser, Passwords, Selector};

impl Parser {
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
        let mut words = vec![format!("user {name}"), self.flags(user).join(" ")];
        words.extend(self.passwords_of(user).listed().iter().map(|digest| format!("#{}", digest.0)));
        words.push(user.permissions.root.rules());
        words.extend(user.permissions.others.iter().map(|selector| format!("({})", selector.rules())));
        words.join(" ")
    }
}

impl Selector {
    fn rules(&self) -> String {
        let mut words = vec![self.key_rules()];
        // The reader may start with all channels.
        if !self.allows_all_channels() {
            words.push("resetchannels".into());
        }
        words.push(self.channel_rules());
        words.extend(self.database_rule());
        words.push(self.command_rules());
        words.retain(|word| !word.is_empty());
        words.join(" ")
    }

    pub fn command_rules(&self) -> String {
        let mut text = String::from(if self.has_all_commands { "+@all" } else { "-@all" });
        for CommandRule { name, is_allowed } in &self.commands {
            text.extend([if *is_allowed { " +" } else { " -" }, name]);
        }
        text
    }

    pub fn key_rules(&self) -> String {
        let describe = |KeyRule { pattern, access }: &KeyRule| match *access {
            KeyAccess::READ => format!("%R~{}", pattern.text()),
            KeyAccess::WRITE => format!("%W~{}", pattern.text()),
            _ => format!("~{}", pattern.text()),
        };
        Vec::from_iter(self.keys.iter().map(describe)).join(" ")
    }

    pub fn channel_rules(&self) -> String {
        Vec::from_iter(self.channels.iter().map(|pattern| format!("&{}", pattern.text()))).join(" ")
    }

    /// `None` if all databases are allowed. Redis can then load the rules too.
    pub fn database_rule(&self) -> Option<String> {
        let numbers = Vec::from_iter(self.databases.as_ref()?.iter().map(u32::to_string));
        Some(if numbers.is_empty() { "resetdbs".into() } else { format!("db={}", numbers.join(",")) })
    }
}
