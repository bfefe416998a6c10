//! The directive `loadmodule`. KV loads no file, and recognizes a module by the name of its file.

use std::path::Path;

use super::error::Result;

/// Without the prefix `lib`. Redis and Valkey can build TLS and Lua as modules.
const BUILT_IN: &str = "bloom json redis-tls redisbloom redisearch rejson search valkey-tls valkey_bloom valkeylua";
/// The others that come with Redis, Redis Stack or Valkey, whose files load them whether or not they are used.
const BUNDLED: &str = "rediscompat redisgears redisgraph redistimeseries valkey-rdma valkey_ldap vset";

/// Returns a warning for a module that KV lacks. A dump or an AOF that uses such a module fails to load.
pub fn check(values: &[String]) -> Result<Option<String>> {
    let [path, arguments @ ..] = values else { return Err("expected the path of a module".into()) };
    let stem = Path::new(path).file_prefix().unwrap_or_default().to_string_lossy().to_lowercase();
    let name = stem.strip_prefix("lib").unwrap_or(&stem);
    let is_among = |names: &str| names.split(' ').any(|known| known == name);
    if is_among(BUILT_IN) {
        return Ok((!arguments.is_empty()).then(|| format!("{name} is built in, and its arguments have no effect")));
    }
    // Arguments could make the LDAP module guard the logins.
    if is_among(BUNDLED) && (name != "valkey_ldap" || arguments.is_empty()) {
        return Ok(Some(format!("KV lacks the module {name}, so it refuses the commands and the data of that module")));
    }
    Err("KV loads no modules; JSON, Bloom filters and search are built in. Remove it if no client needs the module \
         and `kv-cli import --check` finds no problem"
        .into())
}
