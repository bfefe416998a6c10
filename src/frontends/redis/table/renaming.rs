//! Applies `rename-command` to the commands of clients and scripts. Nodes use the original names among themselves.

use bytes::Bytes;

use super::categories::{categorized_index, is_known};
use super::lookup::{Call, resolve, unknown_name};
use crate::error::CommandResult;
use crate::store::acl::Renames;

impl Renames {
    /// An empty `new` disables the command. The error repeats neither name, because they may be secret.
    pub fn add(&mut self, old: &str, new: &str) -> Result<(), &'static str> {
        let original = self.original(old).ok_or("no command has this name")?;
        self.set(old, None);
        if new.is_empty() {
            return Ok(());
        }
        // A name that only other servers have, such as `backup`, may be free in the server that the line comes from.
        let is_foreign = self.get(new.as_bytes()).is_none() && categorized_index(&new.to_ascii_lowercase()).is_none();
        if !is_foreign && self.original(new).is_some() {
            return Err("a command has the new name already");
        }
        self.set(new, Some(original));
        Ok(())
    }

    fn original(&self, name: &str) -> Option<String> {
        let name = name.to_ascii_lowercase();
        match self.get(name.as_bytes()) {
            Some(original) => original.map(String::from),
            None => (!name.contains(['|', '@']) && is_known(&name)).then_some(name),
        }
    }

    /// Like [`resolve`]. The call has the command's original name.
    pub(crate) fn resolve(&self, mut words: Vec<Bytes>) -> CommandResult<Call> {
        match words.first().and_then(|name| self.get(name)) {
            Some(Some(original)) => words[0] = Bytes::copy_from_slice(original.as_bytes()),
            Some(None) => return Err(unknown_name(&words[0], &words[1..])),
            None => {}
        }
        resolve(words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::split;

    #[test]
    fn renames_apply_in_order() {
        let mut renames = Renames::default();
        for (old, new) in [("GET", "x"), ("strlen", "get"), ("X", "Y"), ("DEBUG", ""), ("del", "del"), ("ttl", "")] {
            renames.add(old, new).unwrap();
        }
        let resolved = |line| renames.resolve(split(line)).ok().map(|call| call.command.name);
        let expected = [Some("strlen"), Some("get"), Some("del"), None, None, None];
        assert_eq!(["get k", "y k", "DEL k", "x k", "strlen k", "TTL k"].map(resolved), expected);
        renames.add("bgsave", "backup").unwrap();
        assert!(renames.add("save", "BACKUP").is_err());
        for (old, new) in [("ttl", "a"), ("nothing", ""), ("config|get", ""), ("@read", ""), ("set", "y")] {
            assert!(renames.clone().add(old, new).is_err(), "{old}");
        }
    }
}
