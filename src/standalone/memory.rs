//! The directives about the size of the data.

use kv_core::bucket::MemoryPolicy;
use kv_core::database::DATABASES_MAX;
use kv_redis::memory::parse_size;

use super::Result;
use super::options::number;
use super::syntax::Directive;

/// The most that the defaults of [`VALUE_BOUNDS`] allow.
const VALUE_BYTES_MAX: i64 = 64 << 20;
/// A transaction may take a quarter of it, which must hold the largest value with its key and its command.
const MESSAGE_BYTES_MAX: i64 = 4 * (VALUE_BYTES_MAX + (1 << 20));
/// The keys that must not be less than the size of a value.
const VALUE_BOUNDS: [&str; 3] =
    ["limits.message_bytes_max", "limits.link_queue_bytes_max", "limits.disk_queue_bytes_max"];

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

/// The keys of the node file and of the cluster file that follow from the directives.
pub fn configure_files(options: &super::Options, node: &mut toml::Table, cluster: Option<&mut toml::Table>) {
    node.insert("resp".into(), toml::Table::from_iter([("databases".into(), options.memory.databases.into())]).into());
    let mut bounds = VALUE_BOUNDS.into_iter().filter_map(|key| options.key(key));
    if bounds.all(|bytes| bytes.parse::<i64>().is_ok_and(|bytes| bytes >= VALUE_BYTES_MAX)) {
        let limits = toml::toml! {
            object_bytes_max = VALUE_BYTES_MAX
            message_bytes_max = MESSAGE_BYTES_MAX
        };
        node.insert("limits".into(), limits.into());
    }
    let Some(cluster) = cluster else { return };
    cluster.insert("transactional_databases".into(), true.into());
}
