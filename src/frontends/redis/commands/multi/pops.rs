//! Pops from the first of several lists or sorted sets that is not empty. The blocking forms do not wait here.

use std::time::Duration;

use bytes::Bytes;
use kv_resp::Reply;

use super::keyspace::Keyspace;
use super::timeout::parse_timeout;
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};

pub(super) struct Pop<'a> {
    pub keys: &'a [Bytes],
    pub timeout: Option<Duration>,
    /// The single-key command.
    command: &'static str,
    /// Only `LMPOP`, `ZMPOP` and their blocking forms have one.
    count: Option<usize>,
}

impl<'a> Pop<'a> {
    pub fn parse(arguments: &mut Arguments<'a>) -> CommandResult<Pop<'a>> {
        let name = arguments.command();
        if name.ends_with("mpop") {
            let timeout = name.starts_with('b').then(|| arguments.bytes()).transpose()?;
            let pop = Pop::parse_counted(arguments, name.ends_with("zmpop"))?;
            return Ok(Pop { timeout: timeout.map_or(Ok(None), |text| parse_timeout(text))?, ..pop });
        }
        let (timeout, keys) = arguments.rest().split_last().ok_or(CommandError::Syntax)?;
        Ok(Pop { keys, timeout: parse_timeout(timeout)?, command: name.trim_start_matches('b'), count: None })
    }

    fn parse_counted(arguments: &mut Arguments<'a>, is_sorted_set: bool) -> CommandResult<Pop<'a>> {
        let key_count = arguments.at_least(1, "numkeys should be greater than 0")?;
        let keys = arguments.take(key_count)?;
        let command = match (arguments.keyword().as_deref(), is_sorted_set) {
            (Some("LEFT"), false) => "lpop",
            (Some("RIGHT"), false) => "rpop",
            (Some("MIN"), true) => "zpopmin",
            (Some("MAX"), true) => "zpopmax",
            _ => return Err(CommandError::Syntax),
        };
        let count = match (arguments.keyword().as_deref(), arguments.rest().len()) {
            (None, _) => 1,
            (Some("COUNT"), 1..) => arguments.at_least(1, "count should be greater than 0")?,
            _ => return Err(CommandError::Syntax),
        };
        arguments.end()?;
        Ok(Pop { keys, timeout: None, command, count: Some(count) })
    }
}

pub async fn pop(mut arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let Pop { keys, command, count, .. } = Pop::parse(&mut arguments)?;
    for key in keys {
        keyspace.check_time()?;
        let popped = match keyspace.run(key, command, count.iter().map(|n| n.to_string().into()).collect()).await? {
            element @ Reply::Bulk(_) => vec![element],
            Reply::Array(items) => items,
            Reply::PairList(pairs) => pairs.into_iter().map(|(name, score)| Reply::Array(vec![name, score])).collect(),
            _ => vec![],
        };
        if !popped.is_empty() {
            let popped = if count.is_some() { vec![Reply::Array(popped)] } else { popped };
            return Ok(Reply::Array(std::iter::once(Reply::Bulk(key.clone())).chain(popped).collect()));
        }
    }
    Ok(Reply::NullArray)
}
