//! Exit codes, the error type of all commands, and the advice printed after an error.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use kv_client::servers::BadServers;
use kv_client::{ClientError, Failure};
use kv_wire::tree::TreeFailure;

use crate::text::quoted;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Exit {
    Done = 0,
    /// The key or znode does not exist, or `import --verify` has found differences.
    NotFound = 1,
    /// The command is invalid as given; retrying will not help.
    Usage = 2,
    /// Too few nodes responded in time or held a lease. A write was not applied.
    QuorumNotMet = 3,
    /// A write may or may not have been applied.
    OutcomeUnknown = 4,
    CannotConnect = 5,
    /// Authentication failed, or the user lacks a permission.
    Denied = 6,
    /// A user change is stored, but some nodes have not applied it yet.
    Unconfirmed = 7,
    /// 128 + SIGHUP, as shells report it.
    HungUp = 129,
    /// 128 + SIGINT.
    Interrupted = 130,
    /// 128 + SIGTERM.
    Terminated = 143,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum CliError {
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A client error with advice specific to the command.
    #[error("{error}")]
    Advised { error: ClientError, advice: String },
    #[error(transparent)]
    Servers(#[from] BadServers),
    #[error("{path}: {reason}")]
    File { path: String, reason: String },
    /// The file system or object storage of a backup failed. An outage can end without any change by the operator.
    #[error("{path}: {reason}")]
    Storage { path: String, reason: String, is_outage: bool },
    /// Invalid arguments that clap cannot detect.
    #[error("{0}")]
    Usage(String),
    /// The source of an import failed.
    #[error("{message}")]
    Redis { message: String, exit: Exit },
    /// An ephemeral znode disappeared during `coord create --hold`.
    #[error("{0} no longer exists: it was deleted, or its connection or session ended")]
    NotHeld(String),
    /// A signal stopped a command that is safe to repeat.
    #[error("interrupted; run the same command again")]
    Interrupted(Exit),
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    #[error("cannot start: {0}")]
    Runtime(io::Error),
}

impl CliError {
    pub fn file(path: &Path, reason: impl ToString) -> CliError {
        CliError::File { path: path.display().to_string(), reason: reason.to_string() }
    }

    pub fn unexpected_response() -> CliError {
        let reason = "the response does not match the request".into();
        ClientError::Protocol { address: "the node".into(), reason }.into()
    }

    pub fn exit(&self) -> Exit {
        let error = match self {
            CliError::Client(error) | CliError::Advised { error, .. } => error,
            CliError::Storage { is_outage: true, .. } => return Exit::CannotConnect,
            CliError::NotHeld(_) => return Exit::NotFound,
            CliError::Interrupted(exit) | CliError::Redis { exit, .. } => return *exit,
            _ => return Exit::Usage,
        };
        match error {
            error if error.outcome_unknown() => Exit::OutcomeUnknown,
            error if error.is_denied() => Exit::Denied,
            ClientError::Failure(failure) => match failure {
                Failure::Invalid(_)
                | Failure::BadContext(_)
                | Failure::TooLarge { .. }
                | Failure::TooMany { .. }
                | Failure::Outdated { .. }
                | Failure::Siblings { .. } => Exit::Usage,
                _ => Exit::QuorumNotMet,
            },
            ClientError::Tree(TreeFailure::NoNode { .. }) => Exit::NotFound,
            ClientError::Tree(failure) if failure.retryable() => Exit::QuorumNotMet,
            ClientError::Tree(_) => Exit::Usage,
            ClientError::Timeout { .. } => Exit::QuorumNotMet,
            ClientError::UnknownNode(_) | ClientError::Servers(_) => Exit::Usage,
            _ => Exit::CannotConnect,
        }
    }

    /// Suggests a next step, unless the error message already has one. `cluster` holds the connection options to repeat
    /// in suggested commands.
    pub fn advice(&self, cluster: &str) -> Option<String> {
        let error = match self {
            CliError::Advised { advice, .. } => return Some(advice.clone()),
            CliError::Client(error) => error,
            _ => return None,
        };
        let status = format!("`kv-cli{cluster} status`");
        let advice = match (error, self.exit()) {
            (ClientError::Connect { .. }, _) if error.is_denied() || error.is_tls_failure() => {
                "Set KV_TLS to a file from `kv-cli certs`: your own .pem, or ca.crt together with KV_USER and \
                 KV_SECRET."
                    .into()
            }
            (_, Exit::Denied) => "An administrator can list permissions with `kv-cli user list` and add them with \
                `kv-cli user grant`."
                .into(),
            (ClientError::Tree(failure), _) => return tree_advice(failure, &format!("kv-cli{cluster} coord")),
            (_, Exit::CannotConnect) => {
                "Check that the cluster is running, or list its nodes with --servers host:port,... or KV_SERVERS."
                    .into()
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
        TreeFailure::Invalid { .. } | TreeFailure::Refused { .. } | TreeFailure::Change(_) => return None,
    };
    Some(advice)
}

#[cfg(test)]
mod tests {
    use kv_core::id::NodeId;
    use kv_core::request::Kind;

    use super::*;

    fn exit(failure: Failure) -> Exit {
        CliError::from(ClientError::from(failure)).exit()
    }

    #[test]
    fn each_failure_has_its_code() {
        let quorum_not_met = |applied| Failure::QuorumNotMet {
            kind: Kind::Write,
            needed: 3,
            got: 2,
            primaries_needed: 0,
            primaries_got: 2,
            missing: vec![],
            unleased: vec![],
            applied,
        };
        assert_eq!(exit(quorum_not_met(false)), Exit::QuorumNotMet);
        assert_eq!(exit(quorum_not_met(true)), Exit::OutcomeUnknown);
        let stale = |applied| Failure::RingMayBeStale { kind: Kind::Write, node: NodeId(1), applied };
        assert_eq!(exit(stale(false)), Exit::QuorumNotMet);
        assert_eq!(exit(stale(true)), Exit::OutcomeUnknown);
        assert_eq!(exit(Failure::Invalid("w > n".into())), Exit::Usage);
        assert_eq!(exit(Failure::BadContext("cut".into())), Exit::Usage);
        assert_eq!(exit(Failure::ShuttingDown), Exit::QuorumNotMet);
        assert_eq!(exit(Failure::OutcomeUnknown("broken".into())), Exit::OutcomeUnknown);
        assert_eq!(CliError::from(ClientError::Connect { tried: vec![] }).exit(), Exit::CannotConnect);
    }

    #[test]
    fn suggested_commands_are_quoted_for_a_shell() {
        let advice =
            |failure: TreeFailure| CliError::from(ClientError::from(failure)).advice(" --servers a:1").unwrap();
        let path = || "/it's here".to_string();
        let shown = advice(TreeFailure::NotEmpty { path: path() });
        assert!(shown.starts_with(r"`kv-cli --servers a:1 coord ls -R '/it'\''s here'`"), "{shown}");
        let shown = advice(TreeFailure::NodeExists { path: path() });
        assert!(shown.contains(r"`kv-cli --servers a:1 coord set '/it'\''s here' DATA`"), "{shown}");
    }
}
