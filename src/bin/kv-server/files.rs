//! Raises the limit on open files. Each connection uses one file descriptor.

use kv_config::NodeConfig;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors for the storage engine, plus a margin for the log, the coordination service and peer connections.
const RESERVED_FILES: u64 = 1200;

/// Raises the soft limit as far as allowed. Returns a warning if it is still too low.
pub fn raise_limit(node: &NodeConfig) -> Option<String> {
    let needed = needed(node);
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // Some systems have a cap below the reported hard limit. In that case, ask only for what is needed.
    let raised = [maximum, Some(needed)].into_iter().find(|wanted| {
        let is_more = current.is_some_and(|current| wanted.is_none_or(|wanted| wanted > current));
        is_more && setrlimit(Resource::Nofile, Rlimit { current: *wanted, maximum }).is_ok()
    });
    too_low(raised.unwrap_or(current), needed)
}

/// Assumes that every listener reaches `limits.connections_max`.
fn needed(node: &NodeConfig) -> u64 {
    let ports = 1 + u64::from(node.http.listen.is_some()) + u64::from(node.resp.listen.is_some());
    ports * u64::from(node.limits.connections_max) + RESERVED_FILES
}

fn too_low(limit: Option<u64>, needed: u64) -> Option<String> {
    let limit = limit.filter(|limit| *limit < needed)?;
    Some(format!(
        "the open file limit is {limit}, but this node may need {needed}. Raise it with `ulimit -Hn {needed}` as root \
         before starting the node, LimitNOFILE={needed} in a systemd unit or --ulimit nofile={needed} with Docker, or \
         lower limits.connections_max"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_limit_gives_a_warning_with_a_fix() {
        let mut node = NodeConfig::default();
        assert_eq!(needed(&node), 2200);
        node.http.listen = Some("127.0.0.1:8098".into());
        assert_eq!(needed(&node), 3200);
        assert!(too_low(Some(1024), 3200).unwrap().contains("`ulimit -Hn 3200`"));
        assert_eq!((too_low(Some(3200), 3200), too_low(None, 3200)), (None, None));
    }
}
