//! Commands about the node.

use kv_resp::Reply;

use crate::arguments::Arguments;
use crate::error::CommandResult;

/// Clients choose their commands by this version.
pub const REDIS_VERSION: &str = "8.8.0";
pub(super) const MODULE_VERSION: i64 = 80800;

pub fn time(_: &mut Arguments, now_ms: u64) -> CommandResult {
    let parts = [now_ms / 1000, now_ms % 1000 * 1000];
    Ok(Reply::Array(parts.map(|part| Reply::text(part.to_string())).into()))
}

/// The reply of `MODULE LIST`.
pub fn modules() -> Reply {
    let modules = kv_module_types::names().map(|name| {
        Reply::map([
            ("name", Reply::text(name)),
            ("ver", Reply::Integer(MODULE_VERSION)),
            ("path", Reply::text("")),
            ("args", Reply::Array(vec![])),
        ])
    });
    Reply::Array(modules.collect())
}

/// The kind of server that `INFO` and `HELLO` report.
pub fn mode(is_cluster_mode: bool) -> &'static str {
    if is_cluster_mode { "cluster" } else { "standalone" }
}
