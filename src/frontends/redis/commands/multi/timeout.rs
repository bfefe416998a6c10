//! The timeout argument of blocking commands.

use std::time::Duration;

use crate::arguments::parse_integer;
use crate::error::{CommandError, CommandResult};
use crate::semantics::scores::parse_number;

/// Parses seconds. `None` waits forever.
pub fn parse_timeout(text: &[u8]) -> CommandResult<Option<Duration>> {
    let seconds = parse_number(text).ok_or(CommandError::other("timeout is not a float or out of range"))?;
    let ms = (seconds * 1000.0).ceil();
    if ms >= i64::MAX as f64 {
        return Err(CommandError::other("timeout is out of range"));
    }
    if ms < 0.0 {
        return Err(CommandError::other("timeout is negative"));
    }
    Ok((ms > 0.0).then(|| Duration::from_millis(ms as u64)))
}

pub fn parse_timeout_ms(text: &[u8]) -> CommandResult<Option<Duration>> {
    let ms = parse_integer(text).map_err(|_| CommandError::other("timeout is not an integer or out of range"))?;
    let ms = u64::try_from(ms).map_err(|_| CommandError::other("timeout is negative"))?;
    Ok((ms > 0).then(|| Duration::from_millis(ms)))
}
