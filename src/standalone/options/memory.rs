//! The directives about the size of the data.

use kv_core::bucket::MemoryPolicy;
use kv_core::database::DATABASES_MAX;
use kv_node::NodeHandle;
use kv_redis::memory::parse_size;

use crate::error::Result;
use crate::syntax::{Directive, number};

pub struct Options {
    pub databases: u32,
    pub limit: Limit,
}

/// `maxmemory` and its policy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// Zero means none.
    pub max_bytes: u64,
    pub policy: MemoryPolicy,
}

impl Default for Options {
    fn default() -> Options {
        Options { databases: 16, limit: Limit { max_bytes: 0, policy: MemoryPolicy::Noeviction } }
    }
}

impl Options {
    /// Returns whether the directive is one of this module's.
    pub fn apply(&mut self, directive: &Directive) -> Result<bool> {
        match &*directive.name {
            "databases" => self.databases = number(directive.value()?, 1..=DATABASES_MAX)?,
            "maxmemory" => {
                self.limit.max_bytes = parse_size(directive.value()?).ok_or("expected a size, such as 100mb")?
            }
            "maxmemory-policy" => {
                let unknown = || format!("expected one of {}", MemoryPolicy::names());
                self.limit.policy = MemoryPolicy::named(directive.value()?).ok_or_else(unknown)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl Limit {
    pub fn stored(node: &NodeHandle) -> Limit {
        let view = node.ring.load();
        let databases = view.buckets.databases();
        Limit { max_bytes: databases.maxmemory.unwrap_or(0), policy: databases.maxmemory_policy }
    }

    /// Set both in one change, because a new policy with the old size could evict what neither would.
    pub fn properties(self) -> [(&'static str, String); 2] {
        let max_bytes = if self.max_bytes == 0 { "none".into() } else { self.max_bytes.to_string() };
        [("maxmemory", max_bytes), ("maxmemory_policy", self.policy.to_string())]
    }
}
