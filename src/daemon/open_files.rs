//! Raises the limit on open files, and fits `limits.connections_max` to it.

use kv_config::NodeConfig;
use kv_listener::files::{self, RESERVED_FILES, SPARE_CONNECTIONS};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit as far as allowed. If it is still too low, lowers the connection limit and returns a warning.
pub fn raise_limit(node: &mut NodeConfig) -> Option<String> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // Some systems have a cap below the reported hard limit. In that case, ask only for what is needed.
    for wanted in [maximum, Some(needed(node.limits.connections_max))] {
        let is_more = current.is_some_and(|current| wanted.is_none_or(|wanted| wanted > current));
        if is_more && setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum }).is_ok() {
            break;
        }
    }
    fit(&mut node.limits.connections_max, files::limit())
}

fn needed(connections_max: u32) -> u64 {
    u64::from(connections_max) + SPARE_CONNECTIONS + RESERVED_FILES
}

fn fit(connections_max: &mut u32, limit: u64) -> Option<String> {
    let needed = Some(needed(*connections_max)).filter(|needed| *needed > limit)?;
    let allowed = files::port_connections_max(limit);
    *connections_max = allowed.min((*connections_max).into()) as u32;
    Some(format!(
        "the open file limit is {limit}, but this node may need {needed}, so it runs with limits.connections_max = \
         {connections_max}. Raise the file limit with `ulimit -Hn {needed}` as root before starting the node, \
         LimitNOFILE={needed} in a systemd unit or --ulimit nofile={needed} with Docker"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_limit_lowers_the_connections_and_gives_a_fix() {
        for (limit, expected) in [(u64::MAX, 10_000), (11_264, 10_000), (4096, 2832), (1024, 448)] {
            let mut connections_max = NodeConfig::default().limits.connections_max;
            let has_fix = fit(&mut connections_max, limit).map(|warning| warning.contains("`ulimit -Hn 11264`"));
            assert_eq!((connections_max, has_fix), (expected, (expected < 10_000).then_some(true)));
        }
    }
}
