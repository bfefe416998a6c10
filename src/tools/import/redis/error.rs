//! Why a request to a Redis server has failed.

use kv_cli_runtime::{CliError, Exit};
use redis::{ErrorKind, RedisError};

/// The variable that `redis-cli` reads.
pub const PASSWORD: &str = "REDISCLI_AUTH";

/// Why a command has no result.
pub enum Error {
    /// The reply is an error or has an unexpected form. The connection is still usable.
    Reply(String),
    Connection(RedisError),
    /// The key's slot is migrating, and this node does not have the key.
    Ask,
    /// The server answers, but importing from it would miss keys or harm it.
    Unusable {
        reason: String,
        advice: String,
    },
}

impl Error {
    pub fn unusable(reason: impl Into<String>, advice: impl Into<String>) -> Error {
        Error::Unusable { reason: reason.into(), advice: advice.into() }
    }

    pub fn moved() -> Error {
        Error::unusable(
            "it failed over or moved slots during the import",
            "Run the same command again. If this repeats, look for open slots with `redis-cli --cluster check`.",
        )
    }

    /// An error about the state of the server says nothing about the key or the command.
    pub fn from_reply(code: &str, details: &str) -> Error {
        match code {
            "ASK" => Error::Ask,
            "MOVED" => Error::moved(),
            "BUSY" | "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "TRYAGAIN" => {
                Error::unusable(format!("{code} {details}"), "Wait until it is ready, and run the same command again.")
            }
            _ => Error::Reply(format!("{code} {details}")),
        }
    }

    /// The error that ends the import.
    pub fn fatal(self, address: &str) -> CliError {
        let (is_denied, is_unreachable, reason) = match self {
            Error::Unusable { reason, advice } => {
                let message = format!("Redis at {address}: {reason}\n{advice}");
                return CliError::Redis { message, exit: Exit::Usage };
            }
            Error::Ask => return Error::moved().fatal(address),
            Error::Reply(reply) => (reply.starts_with("NOAUTH") || reply.starts_with("NOPERM"), false, reply),
            Error::Connection(error) => {
                let is_denied = error.kind() == ErrorKind::AuthenticationFailed;
                (is_denied, error.is_unrecoverable_error() || error.is_io_error(), error.to_string())
            }
        };
        let (exit, advice) = match (is_denied, is_unreachable) {
            (true, _) => (
                Exit::Denied,
                format!("Give a user that may read, in the URL, and its password there or in {PASSWORD}."),
            ),
            // The library passes on only the text of a TLS error.
            _ if reason.contains("invalid peer certificate") => (
                Exit::CannotConnect,
                "The CA in --redis-ca must have issued the server's certificate, with the host in its subjectAltName. \
                 For any other certificate, such as a self-signed one, add --redis-insecure."
                    .into(),
            ),
            (_, true) => (
                Exit::CannotConnect,
                "Check the address. A server with TLS needs rediss://, and may need --redis-ca and --redis-cert."
                    .into(),
            ),
            _ => (Exit::Usage, "Fix the cause and run the same command again.".into()),
        };
        CliError::Redis { message: format!("Redis at {address}: {reason}\n{advice}"), exit }
    }
}

/// Separates an error reply, which concerns one key, from a broken connection.
pub fn reply<T>(result: Result<T, Error>) -> Result<Result<T, String>, Error> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Error::Reply(reason)) => Ok(Err(reason)),
        Err(broken) => Err(broken),
    }
}
