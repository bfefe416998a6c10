//! Exit codes, and the error type that determines them.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use kv_client::ClientError;
use kv_client::servers::BadServers;
use kv_wire::tree::TreeFailure;
use tokio::task::JoinError;

use crate::page_file::describe_temporary_error;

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
    /// A user change or a cordon is stored, but some nodes have not applied it yet.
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

    pub fn standard_input(reason: impl ToString) -> CliError {
        CliError::file(Path::new("standard input"), reason)
    }

    pub fn temporary_file(error: io::Error) -> CliError {
        CliError::Usage(describe_temporary_error(error))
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
            ClientError::Failure(failure) if failure.retryable() => Exit::QuorumNotMet,
            ClientError::Failure(_) => Exit::Usage,
            ClientError::Tree(TreeFailure::NoNode { .. }) => Exit::NotFound,
            ClientError::Tree(failure) if failure.retryable() => Exit::QuorumNotMet,
            ClientError::Tree(_) => Exit::Usage,
            ClientError::Timeout { .. } => Exit::QuorumNotMet,
            ClientError::UnknownNode(_) | ClientError::Servers(_) => Exit::Usage,
            _ => Exit::CannotConnect,
        }
    }
}

impl From<JoinError> for CliError {
    fn from(error: JoinError) -> CliError {
        CliError::Runtime(error.into())
    }
}

/// Whether to retry a request that is safe to repeat.
pub fn is_transient(error: &ClientError) -> bool {
    error.retryable() || error.outcome_unknown()
}

#[cfg(test)]
mod tests {
    use kv_core::id::NodeId;
    use kv_core::request::{Failure, Kind};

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
}
