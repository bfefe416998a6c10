//! How a command ends.

use std::io;
use std::process::ExitCode;

use kv::client::servers::BadServers;
use kv::client::{ClientError, Failure};
use kv::wire::tree::TreeFailure;

use crate::cluster::quoted;

/// What the exit code tells a script.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Exit {
    /// It was done.
    Done = 0,
    /// The key has no value, or there is no such node of the tree.
    NotFound = 1,
    /// The command cannot be met as it stands.
    Usage = 2,
    /// Too few nodes could do it in time, or promise it; a write was not applied.
    QuorumNotMet = 3,
    /// A write may have been applied.
    OutcomeUnknown = 4,
    /// No node could be reached.
    CannotConnect = 5,
    /// Who asks is no user, or lacks a grant.
    Denied = 6,
    /// A change of users is stored, and some nodes do not go by it yet.
    Unconfirmed = 7,
    /// Ctrl-C came before the end. As shells have it: 128 and the signal's number.
    Interrupted = 130,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// Why a command was not done.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The cluster or the way to it.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The cluster, where it takes the command to know what to do next.
    #[error("{error}")]
    Advised {
        /// What it said.
        error: ClientError,
        /// What to do next.
        advice: String,
    },
    /// The list of servers.
    #[error(transparent)]
    Servers(#[from] BadServers),
    /// A file that was named.
    #[error("{path}: {reason}")]
    File {
        /// As it was named.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Arguments that clap cannot judge.
    #[error("{0}")]
    Usage(String),
    /// A node of the tree that was to be held has gone.
    #[error("{0} is gone: the connection or the session that held it has ended")]
    NotHeld(String),
    /// Standard output.
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    /// The operating system.
    #[error("cannot start: {0}")]
    Runtime(io::Error),
}

impl CliError {
    /// The exit code.
    pub fn exit(&self) -> Exit {
        let error = match self {
            CliError::Client(error) | CliError::Advised { error, .. } => error,
            CliError::NotHeld(_) => return Exit::NotFound,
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

    /// What to do next, where the error does not say so itself; `cluster` are the options that name the same cluster again.
    pub fn advice(&self, cluster: &str) -> Option<String> {
        if let CliError::Advised { advice, .. } = self {
            return Some(advice.clone());
        }
        match self {
            CliError::Client(ClientError::Connect { tried })
                if self.exit() == Exit::Denied || tried.iter().any(|(_, why)| why.contains("certificate")) =>
            {
                return Some(
                    "KV_TLS names a file of `kv-cli certs`: your own, or ca.crt together with KV_USER and KV_SECRET."
                        .into(),
                );
            }
            _ if self.exit() == Exit::Denied => {
                return Some("An administrator sees who may do what by `kv-cli user list`, and gives more by `kv-cli user grant`.".into());
            }
            _ => {}
        }
        if let CliError::Client(ClientError::Tree(failure)) = self {
            return tree_advice(failure, &format!("kv-cli{cluster} coord"));
        }
        let advice = match (self.exit(), self) {
            (Exit::CannotConnect, _) => {
                "Is the cluster running there? Name its nodes with --servers host:port,... or KV_SERVERS.".into()
            }
            (Exit::OutcomeUnknown, _) => {
                "It may have been applied, now or later: read the key before writing it again.".into()
            }
            (_, CliError::Client(ClientError::Failure(Failure::NotCovered { .. }))) => {
                format!("Start the missing nodes; `kv-cli{cluster} status` shows who is down. Then try again.")
            }
            (_, CliError::Client(ClientError::Failure(Failure::QuorumNotMet { .. }))) => format!(
                "Start the missing node, or ask for less: a smaller --r or --w, --sloppy. `kv-cli{cluster} status` shows who is \
                 down."
            ),
            (Exit::QuorumNotMet, CliError::Client(ClientError::Failure(Failure::RingMayBeStale { .. }))) => {
                "The nodes that were asked have lost the coordination service. Without --strict, --pr and --pw they serve \
                 what they have."
                    .into()
            }
            (Exit::QuorumNotMet, _) => {
                format!("Try again, or give it longer with --timeout. `kv-cli{cluster} status` shows who is slow or down.")
            }
            (_, CliError::Client(ClientError::Failure(Failure::Invalid(_)))) => {
                format!("`kv-cli{cluster} ring` shows the buckets and how many replicas they have.")
            }
            _ => return None,
        };
        Some(advice)
    }
}

/// The same for the tree; `coord` is the command that looks into it.
fn tree_advice(failure: &TreeFailure, coord: &str) -> Option<String> {
    let advice = match failure {
        TreeFailure::NotConnected { .. } | TreeFailure::Unavailable { .. } => {
            format!("`{coord} status --all` shows who leads and who is connected.")
        }
        TreeFailure::OutcomeUnknown { .. } => {
            format!("It may have happened, now or later: `{coord} get PATH --sync` before trying again.")
        }
        TreeFailure::NoNode { .. } => format!(
            "`{coord} ls` shows what is there; add --sync if it was made just now. A parent has to be created first."
        ),
        TreeFailure::NodeExists { path } => {
            format!("Change it with `{coord} set {} DATA`, or create it with --sequential.", quoted(path))
        }
        TreeFailure::BadVersion { path, .. } => format!(
            "Somebody changed it meanwhile: `{coord} get --stat {}` again, then decide with what it says.",
            quoted(path)
        ),
        TreeFailure::NotEmpty { path } => format!("`{coord} ls -R {}` shows them; delete them first.", quoted(path)),
        TreeFailure::TooMany { .. } | TreeFailure::ShuttingDown => "Try again, or another node with --servers.".into(),
        TreeFailure::Invalid { .. } | TreeFailure::Refused { .. } | TreeFailure::Change(_) => return None,
    };
    Some(advice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kv::core::id::NodeId;
    use kv::core::request::Kind;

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
    fn commands_that_are_advised_can_be_typed() {
        let advice =
            |failure: TreeFailure| CliError::from(ClientError::from(failure)).advice(" --servers a:1").unwrap();
        let path = || "/it's here".to_string();
        let told = advice(TreeFailure::NotEmpty { path: path() });
        assert!(told.starts_with(r"`kv-cli --servers a:1 coord ls -R '/it'\''s here'`"), "{told}");
        let told = advice(TreeFailure::NodeExists { path: path() });
        assert!(told.contains(r"`kv-cli --servers a:1 coord set '/it'\''s here' DATA`"), "{told}");
    }
}
