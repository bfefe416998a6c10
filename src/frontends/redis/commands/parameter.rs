//! A parameter of `CONFIG GET` and `CONFIG SET`.

use futures_util::future::LocalBoxFuture;

use crate::arguments::parse_integer;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

/// Applies a value that has been validated. It has no effect until it is polled.
pub type Change = LocalBoxFuture<'static, CommandResult<()>>;
type Setter = fn(&Session, &str) -> CommandResult<Change>;

pub struct Parameter {
    pub name: &'static str,
    pub get: fn(&Session) -> String,
    /// It is not called for the current value.
    pub set: Option<Setter>,
}

impl Parameter {
    pub const fn fixed(name: &'static str, get: fn(&Session) -> String) -> Parameter {
        Parameter { name, get, set: None }
    }
}

pub fn infallible(apply: impl FnOnce() + 'static) -> Change {
    Box::pin(async move {
        apply();
        Ok(())
    })
}

pub fn parse_between(name: &str, value: &[u8], min: i64, max: i64) -> CommandResult<i64> {
    match parse_integer(value) {
        Ok(number) if (min..=max).contains(&number) => Ok(number),
        Ok(_) => Err(invalid(name, &format!("argument must be between {min} and {max} inclusive"))),
        Err(_) => Err(invalid(name, "argument couldn't be parsed into an integer")),
    }
}

pub fn invalid(name: &str, reason: &str) -> CommandError {
    CommandError::other(format!("CONFIG SET failed (possibly related to argument '{name}') - {reason}"))
}
