//! What the commands on znodes share.

use kv_cli_runtime::CliError;
use kv_coordination::registry::ROOT;
use kv_wire::tree::{NodeStat, TreeAnswer};
use serde_json::json;

use crate::output::Output;

/// Rejects changes to the cluster's own metadata unless `force` is set.
pub fn guard(path: &str, force: bool) -> Result<(), CliError> {
    let is_own = path.strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    if !is_own || force {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "{path} is cluster metadata, and a wrong change can stop the cluster; use a command such as `kv-cli bucket \
         set` instead, or add --force"
    )))
}

pub fn print_written(answer: TreeAnswer, verb: &str, output: &mut Output) -> Result<(String, NodeStat), CliError> {
    let TreeAnswer::Written { path, stat } = answer else { return Err(CliError::unexpected_response()) };
    let document = json!({ "path": path, "stat": stat });
    output.json_or_line(&document, format_args!("{verb} {path}, version {}", stat.version));
    Ok((path, stat))
}

pub fn print_stat(stat: &NodeStat, revision: u64, output: &mut Output) {
    output.line(format_args!("created at revision   {}", stat.created));
    output.line(format_args!("modified at revision  {}", stat.modified));
    output.line(format_args!("version               {}", stat.version));
    output.line(format_args!("children version      {}", stat.children_version));
    output.line(format_args!("ephemeral owner       {}", stat.owner.map_or("-".into(), session)));
    output.line(format_args!("data length           {}", stat.data_bytes));
    output.line(format_args!("children              {}", stat.children));
    output.line(format_args!("read at revision      {revision}"));
}

/// Formats a session ID in hex, as ZooKeeper does.
pub fn session(number: u64) -> String {
    format!("{number:#x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_metadata_requires_force() {
        for own in ["/kv", "/kv/ring"] {
            assert!(guard(own, false).is_err());
            assert!(guard(own, true).is_ok());
        }
        for other in ["/", "/kvs", "/a/kv"] {
            assert!(guard(other, false).is_ok(), "{other}");
        }
    }
}
