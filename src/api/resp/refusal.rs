//! Why a command is not done, in the sentences that Redis's clients know.
//!
//! The first word is for programs. Redis's own are `ERR`, `NOAUTH`, `WRONGPASS`, `NOPERM`, `NOPROTO`, `NOREPLICAS`, `EXECABORT` and `TRYAGAIN`. Two are ours:
//! `UNKNOWN`, when nobody can tell whether a write took effect, and `SIBLINGS`, when a key has several values.

use crate::core::access::Denied;
use crate::core::request::Failure;

use super::protocol::Reply;

/// What is wrong with a command, or with who sent it. Nothing was done.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// There is no such command.
    #[error("ERR unknown command '{name}'{}", near.map(|near| format!(": {near}")).unwrap_or_default())]
    UnknownCommand {
        /// As it was sent.
        name: String,
        /// What to use instead.
        near: Option<&'static str>,
    },
    /// Nothing since `MULTI` is done, for this reason.
    #[error("EXECABORT Transaction discarded {0}")]
    Abandoned(String),
    /// This node does not know the script of a digest.
    #[error("NOSCRIPT No matching script. Please use EVAL.")]
    NoScript,
    /// There is no script to be stopped.
    #[error("NOTBUSY No scripts in execution right now.")]
    NotBusy,
    /// There is no such command within another.
    #[error("ERR unknown subcommand '{subcommand}'. Try {} HELP.", command.to_uppercase())]
    UnknownSubcommand {
        /// The other.
        command: &'static str,
        /// As it was sent.
        subcommand: String,
    },
    /// Too few arguments, or too many.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arguments(&'static str),
    /// Words that do not go together.
    #[error("ERR syntax error")]
    Syntax,
    /// No number, or one that is out of range.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// A lifetime that cannot be.
    #[error("ERR invalid expire time in '{0}' command")]
    ExpireTime(&'static str),
    /// Not for who sent it.
    #[error("{}", denial(.0))]
    Denied(#[from] Denied),
    /// Another version than 2 or 3.
    #[error("NOPROTO unsupported protocol version")]
    Protocol,
    /// Anything else.
    #[error("ERR {0}")]
    Other(String),
}

fn denial(denied: &Denied) -> String {
    match denied {
        Denied::Nameless => "NOAUTH Authentication required.".into(),
        Denied::WrongSecret => "WRONGPASS invalid username-password pair or user is disabled.".into(),
        Denied::Revoked => format!("WRONGPASS {denied}"),
        Denied::NotGranted { .. } => format!("NOPERM {denied}"),
        Denied::Plain | Denied::NoUser(_) | Denied::NoNode => format!("NOAUTH {denied}"),
    }
}

impl From<Refusal> for Reply {
    fn from(refusal: Refusal) -> Reply {
        Reply::Error(refusal.to_string().into())
    }
}

impl From<Failure> for Reply {
    /// What the store answers, with a word that says what may be done about it.
    fn from(failure: Failure) -> Reply {
        if let Failure::Siblings { count } = failure {
            return siblings(count as usize);
        }
        let word = match &failure {
            failure if failure.is_denied() => "NOPERM",
            failure if failure.outcome_unknown() => "UNKNOWN",
            Failure::QuorumNotMet { .. }
            | Failure::Timeout { .. }
            | Failure::RingMayBeStale { .. }
            | Failure::Unavailable { .. }
            | Failure::NotCovered { .. } => "NOREPLICAS",
            failure if failure.retryable() => "TRYAGAIN",
            _ => "ERR",
        };
        Reply::Error(format!("{word} {failure}").into())
    }
}

/// A key has several values, and the command is for one.
pub fn siblings(count: usize) -> Reply {
    let told = format!(
        "SIBLINGS the key has {count} values, of concurrent writes: KV.GET shows them, KV.RESOLVE makes them one"
    );
    Reply::Error(told.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::request::Kind;

    fn told(failure: Failure) -> String {
        match Reply::from(failure) {
            Reply::Error(message) => message.into_owned(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_first_word_says_what_may_be_done() {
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
            let told = told(failure);
            assert!(told.starts_with(word), "{told}");
        }
    }
}
