//! The advice that is printed after an error.

use kv_cli_runtime::{CliError, Exit, quoted};
use kv_client::{ClientError, Failure};
use kv_wire::tree::TreeFailure;

/// Suggests a next step, unless the error message already has one. `cluster` holds the connection options to repeat
/// in suggested commands.
pub fn advice(failed: &CliError, cluster: &str) -> Option<String> {
    let error = match failed {
        CliError::Advised { advice, .. } => return Some(advice.clone()),
        CliError::Client(error) => error,
        _ => return None,
    };
    let status = format!("`kv-cli{cluster} status`");
    let advice = match (error, failed.exit()) {
        (ClientError::Connect { .. }, _) if error.is_denied() || error.is_tls_failure() => {
            "If the cluster has a password and no TLS, set KV_SECRET to that password. With TLS, set KV_TLS to a file \
             from `kv-cli certs`: your own .pem, or ca.crt together with KV_USER and KV_SECRET. For `kv-server redis`, \
             pass its dir as --node-dir."
                .into()
        }
        (_, Exit::Denied) => "An administrator can list permissions with `kv-cli user list` and add them with \
            `kv-cli user grant`."
            .into(),
        (ClientError::Tree(failure), _) => return tree_advice(failure, &format!("kv-cli{cluster} coord")),
        (_, Exit::CannotConnect) => {
            "Check that the cluster is running, or list its nodes with --servers host:port,... or KV_SERVERS.".into()
        }
        (_, Exit::OutcomeUnknown) => {
            "The write may have been applied, or may still be: read the key before writing it again.".into()
        }
        (ClientError::Failure(Failure::NotCovered { .. } | Failure::QuorumNotMet { .. }), _) => {
            format!("{status} shows which nodes are down. Start them, then retry.")
        }
        (ClientError::Failure(Failure::RingMayBeStale { .. }), _) => format!(
            "Only requests without --strict and with PR and PW of 0 work while the coordination service is \
             unreachable. `kv-cli{cluster} coord status --all` shows its state."
        ),
        (_, Exit::QuorumNotMet) => {
            format!("Retry, or raise --timeout. {status} shows which nodes are slow or down.")
        }
        (ClientError::Failure(Failure::Invalid(_)), _) => {
            format!("`kv-cli{cluster} ring` shows the buckets and their replica counts.")
        }
        _ => return None,
    };
    Some(advice)
}

/// Advice for coordination service errors. `coord` is the `kv-cli coord` command with its connection options.
fn tree_advice(failure: &TreeFailure, coord: &str) -> Option<String> {
    let advice = match failure {
        TreeFailure::NotConnected { .. } | TreeFailure::Unavailable { .. } => {
            format!("`{coord} status --all` shows the leader and which nodes are connected.")
        }
        TreeFailure::OutcomeUnknown { .. } => {
            format!("The change may have been applied, or may still be: run `{coord} get PATH --sync` before retrying.")
        }
        TreeFailure::NoNode { .. } => format!(
            "`{coord} ls` lists existing znodes; add --sync to see recent writes. A parent must be created before its \
             children."
        ),
        TreeFailure::NodeExists { path } => {
            format!("Change it with `{coord} set {} DATA`, or create it with --sequential.", quoted(path))
        }
        TreeFailure::BadVersion { path, .. } => format!(
            "Another client changed it. Run `{coord} get --stat {}` to get the current data and version.",
            quoted(path)
        ),
        TreeFailure::NotEmpty { path } => {
            format!("`{coord} ls -R {}` lists its children; delete them first.", quoted(path))
        }
        TreeFailure::TooMany { .. } | TreeFailure::ShuttingDown => {
            "Retry, or select another node with --servers.".into()
        }
        TreeFailure::Invalid { .. }
        | TreeFailure::Denied { .. }
        | TreeFailure::Refused { .. }
        | TreeFailure::Change(_) => return None,
    };
    Some(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_are_quoted_for_a_shell() {
        let advice = |failure: TreeFailure| advice(&ClientError::from(failure).into(), " --servers a:1").unwrap();
        let path = || "/it's here".to_string();
        let shown = advice(TreeFailure::NotEmpty { path: path() });
        assert!(shown.starts_with(r"`kv-cli --servers a:1 coord ls -R '/it'\''s here'`"), "{shown}");
        let shown = advice(TreeFailure::NodeExists { path: path() });
        assert!(shown.contains(r"`kv-cli --servers a:1 coord set '/it'\''s here' DATA`"), "{shown}");
    }
}
