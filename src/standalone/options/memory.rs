//! The directives about the size of the data.

use kv_core::bucket::MemoryPolicy;
use kv_core::database::DATABASES_MAX;
use kv_redis::memory::parse_size;

use crate::error::Result;
use crate::syntax::{Directive, number};

pub struct Options {
    pub databases: u32,
    /// Zero means no limit.
    pub max_bytes: u64,
    pub policy: MemoryPolicy,
}

impl Default for Options {
    fn default() -> Options {
        Options { databases: 16, max_bytes: 0, policy: MemoryPolicy::Noeviction }
    }
}

impl Options {
    /// Returns whether the directive is one of this module's.
    pub fn apply(&mut self, directive: &Directive) -> Result<bool> {
        match &*directive.name {
            "databases" => self.databases = number(directive.value()?, 1..=DATABASES_MAX)?,
            "maxmemory" => self.max_bytes = parse_size(directive.value()?).ok_or("expected a size, such as 100mb")?,
            "maxmemory-policy" => {
                let unknown = || format!("expected one of {}", MemoryPolicy::names());
                self.policy = MemoryPolicy::named(directive.value()?).ok_or_else(unknown)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// `maxmemory` in the syntax of a bucket property.
    pub fn limit(&self) -> String {
        if self.max_bytes > 0 { self.max_bytes.to_string() } else { "none".into() }
    }
}
