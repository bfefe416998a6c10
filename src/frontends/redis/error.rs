//! Error replies, in the words that Redis clients expect.
//!
//! The first word is the error code. KV adds two to those of Redis: `UNKNOWN` when a write may or may not have taken
//! effect, and `SIBLINGS` when a key has several values.

use std::borrow::Cow;

use kv_core::access::Denied;
use kv_core::collection::{BLOB_BYTES_MAX, PageError, WRONG_TYPE};
use kv_core::containment::Panic;
use kv_core::request::Failure;
use kv_resp::Reply;

/// An error message quotes at most this much client input.
pub const QUOTE_BYTES_MAX: usize = 128;

pub type CommandResult<T = Reply> = Result<T, CommandError>;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandError {
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(&'static str),
    #[error("ERR syntax error")]
    Syntax,
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    #[error("ERR invalid expire time in '{0}' command")]
    ExpireTime(&'static str),
    #[error("ERR the reply would exceed limits.message_bytes_max; request less data at a time")]
    ReplyTooLarge,
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    BucketFull,
    #[error("{WRONG_TYPE}")]
    WrongType,
    /// Fails the whole program, which then runs on another replica.
    #[error("ERR {0}")]
    Page(#[from] PageError),
    /// The command needs a value that has not been fetched. The executor handles this; clients never see it.
    #[error("ERR the value is not loaded")]
    NotLoaded,
    #[error("{}", describe_denial(.0))]
    Denied(#[from] Denied),
    /// ACL rules refuse the command.
    #[error("NOPERM {0}")]
    NoPermission(String),
    #[error("{}", describe_failure(.0))]
    Store(#[from] Failure),
    #[error("ERR {0}")]
    Other(Cow<'static, str>),
    /// A message that starts with its own error code.
    #[error("{0}")]
    Coded(Cow<'static, str>),
}

impl From<Panic> for CommandError {
    fn from(panic: Panic) -> CommandError {
        Failure::from(panic).into()
    }
}

impl From<kv_json::Error> for CommandError {
    fn from(error: kv_json::Error) -> CommandError {
        kv_module_types::Error::from(error).into()
    }
}

impl From<kv_search::Error> for CommandError {
    fn from(error: kv_search::Error) -> CommandError {
        if let kv_search::Error::Page(error) = error { error.into() } else { CommandError::other(error.to_string()) }
    }
}

impl From<kv_module_types::Error> for CommandError {
    fn from(error: kv_module_types::Error) -> CommandError {
        let advice = match error {
            kv_module_types::Error::Page(error) => return error.into(),
            kv_module_types::Error::Json(kv_json::Error::TooLarge(_)) => {
                " (see limits.value_bytes_max); nothing was written"
            }
            kv_module_types::Error::TooLarge(BLOB_BYTES_MAX) => "; nothing was written. Use several filters",
            kv_module_types::Error::TooLarge(_) => {
                " (limits.object_bytes_max); nothing was written. Use a transactional bucket"
            }
            _ => "",
        };
        CommandError::other(format!("{error}{advice}"))
    }
}

impl CommandError {
    pub fn other(message: impl Into<Cow<'static, str>>) -> CommandError {
        CommandError::Other(message.into())
    }

    /// For a command that may have made requests before the panic.
    pub fn after_requests(panic: Panic) -> CommandError {
        CommandError::Coded(format!("UNKNOWN {panic}. The command may have taken effect in part").into())
    }
}

/// The start of `input`, for an error message. As in Redis, it ends at the first NUL.
pub fn quote(input: &[u8], bytes_max: usize) -> Cow<'_, str> {
    let length = input.iter().take(bytes_max).take_while(|byte| **byte != 0).count();
    String::from_utf8_lossy(&input[..length])
}

fn describe_denial(denied: &Denied) -> String {
    match denied {
        Denied::Nameless => "NOAUTH Authentication required.".into(),
        Denied::WrongSecret => "WRONGPASS invalid username-password pair or user is disabled.".into(),
        Denied::Revoked => format!("WRONGPASS {denied}"),
        Denied::NotGranted { .. } => format!("NOPERM {denied}"),
        Denied::Plain | Denied::NoUser(_) | Denied::NoNode => format!("NOAUTH {denied}"),
    }
}

fn describe_failure(failure: &Failure) -> String {
    let code = match failure {
        Failure::Siblings { count } => {
            return format!(
                "SIBLINGS the key has {count} values from concurrent writes; KV.GET shows them and KV.RESOLVE replaces \
                 them with one. If one is not a string, set resp_siblings=newest on the bucket and write the key"
            );
        }
        Failure::WrongType(_) => return WRONG_TYPE.into(),
        Failure::BucketFull(_) => return CommandError::BucketFull.to_string(),
        Failure::Denied(_) => "NOPERM",
        failure if failure.outcome_unknown() => "UNKNOWN",
        Failure::QuorumNotMet { .. }
        | Failure::Timeout { .. }
        | Failure::RingMayBeStale { .. }
        | Failure::Unavailable { .. }
        | Failure::MissingPages { .. }
        | Failure::CorruptPages { .. }
        | Failure::ReadLimit { .. }
        | Failure::NotCovered { .. } => "NOREPLICAS",
        failure if failure.retryable() => "TRYAGAIN",
        _ => "ERR",
    };
    format!("{code} {failure}")
}

impl From<CommandError> for Reply {
    fn from(error: CommandError) -> Reply {
        Reply::Error(error.to_string().into())
    }
}

/// An error reply of the Lua sandbox.
pub fn script_error(reply: Reply) -> CommandError {
    if let Reply::Error(message) = reply { CommandError::Coded(message) } else { CommandError::other("invalid script") }
}

pub fn failure_reply(failure: Failure) -> Reply {
    CommandError::Store(failure).into()
}

/// The error of an `EXEC` that had no effect.
pub fn aborted(cause: &CommandError) -> CommandError {
    let cause = cause.to_string();
    CommandError::Coded(
        format!("EXECABORT Transaction discarded because of: {}", cause.trim_start_matches("ERR ")).into(),
    )
}

/// Ends the error of something that only a transactional bucket supports.
pub fn transactions_advice(bucket: &[u8]) -> String {
    format!(
        "a transactional bucket has no such limit: run `kv-cli bucket set {} transactions=true` while it is empty \
         (FLUSHDB deletes its keys; the manual's page on export shows how to keep them), with collections=atomic and \
         locality=cluster if it has other values",
        bucket.escape_ascii()
    )
}

/// For a command or transaction over several keys of a database with `resp_strict`.
pub fn not_atomic(bucket: &[u8]) -> CommandError {
    CommandError::other(format!(
        "this database cannot use several keys atomically, so nothing was done; {}. To accept that each key changes on \
         its own, run `kv-cli bucket set {} transactions=false`",
        transactions_advice(bucket),
        bucket.escape_ascii()
    ))
}

pub fn needs_one_order(feature: &str, bucket: &[u8]) -> CommandError {
    let advice = transactions_advice(bucket);
    CommandError::other(format!("{feature} needs one order of all writes, but this database orders each key; {advice}"))
}

#[cfg(test)]
mod tests {
    use kv_core::request::Kind;

    use super::*;

    #[test]
    fn the_error_code_says_whether_to_retry() {
        let late = |applied| Failure::Timeout {
            kind: Kind::Write,
            needed: 2,
            got: 1,
            waiting_for: vec![],
            after_ms: 5,
            applied,
        };
        let overloaded = Failure::Overloaded { limit: "limits.x".into(), retry_after_ms: 50 };
        for (failure, word) in [
            (late(true), "UNKNOWN write timed out"),
            (late(false), "NOREPLICAS write timed out"),
            (Failure::OutcomeUnknown("broken".into()), "UNKNOWN the outcome is unknown: broken"),
            (overloaded, "TRYAGAIN overloaded: limits.x reached"),
            (Failure::Invalid("r=0".into()), "ERR r=0"),
        ] {
            let message = describe_failure(&failure);
            assert!(message.starts_with(word), "{message}");
        }
    }
}
