//! The `KV.*` commands, which expose siblings, causal contexts and quorums as the native API does.
//!
//! A context is the hexadecimal text that `kv-cli` prints. An omitted quorum option comes from `KV.QUORUM`, and then
//! from the bucket.

use std::str::FromStr;

use bytes::Bytes;
use kv_core::access::Right;
use kv_core::key::Key;
use kv_core::request::{Answer, Operation, Options};
use kv_resp::Reply;

use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};
use crate::semantics::expiry::TimeFormat;
use crate::session::Session;
use crate::store::{Client, RequestOrder, Snapshot, unexpected_answer};

/// Replies the context, or null for an unknown key, and all siblings.
pub fn get(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let key = session.client.key(arguments.bytes()?.clone());
    let request = CausalRequest::new(session).with_options(arguments)?;
    Ok(Task::new(Scope::Keys(vec![key.clone()]), async move {
        let Snapshot { values, context, .. } = request.read(&key).await?;
        let values = values.into_iter().map(|value| Reply::Bulk(value.bytes).detach()).collect();
        Ok(Reply::Array(vec![
            context.map_or(Reply::Null, |context| Reply::text(hex::encode(context))),
            Reply::Array(values),
        ]))
    }))
}

pub fn set(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (key, value) = (session.client.key(arguments.bytes()?.clone()), arguments.bytes()?.clone());
    let request = CausalRequest::new(session).with_options(arguments)?;
    Ok(Task::new(Scope::Keys(vec![key.clone()]), request.write(key, Some(value))))
}

pub fn delete(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let key = session.client.key(arguments.bytes()?.clone());
    let request = CausalRequest::new(session).with_options(arguments)?;
    Ok(Task::new(Scope::Keys(vec![key.clone()]), request.write(key, None)))
}

/// Replaces all siblings with the given value, or with the newest one. Replies null if there is neither.
pub fn resolve(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (key, given) = (session.client.key(arguments.bytes()?.clone()), arguments.optional().cloned());
    arguments.end()?;
    session.client.require(&[Right::Read], &key)?;
    let request = CausalRequest::new(session);
    Ok(Task::new(Scope::Keys(vec![key.clone()]), async move {
        let Snapshot { values, context, .. } = request.read(&key).await?;
        let (value, expires_ms) = match (given, values.into_iter().next()) {
            (Some(value), _) => (value, None),
            (None, Some(newest)) => (newest.bytes, newest.expires_ms),
            (None, None) => return Ok(Reply::Null),
        };
        CausalRequest { context, expires_ms, ..request }.write(key, Some(value)).await
    }))
}

/// Replaces all quorum options of the connection.
pub fn quorum(arguments: &mut Arguments, session: &mut Session) -> CommandResult {
    let mut defaults = CausalRequest::new(session);
    defaults.client.options = Options::default();
    let CausalRequest { client, context: None, expires_ms: None } = defaults.with_options(arguments)? else {
        return Err(CommandError::Syntax);
    };
    session.set_options(client.options);
    Ok(Reply::OK)
}

struct CausalRequest {
    client: Client,
    context: Option<Bytes>,
    expires_ms: Option<u64>,
}

impl CausalRequest {
    fn new(session: &Session) -> CausalRequest {
        CausalRequest { client: Client::clone(&session.client), context: None, expires_ms: None }
    }

    fn with_options(mut self, arguments: &mut Arguments) -> CommandResult<CausalRequest> {
        while let Some(option) = arguments.keyword() {
            let options = &mut self.client.options;
            match &*option {
                "R" => options.r = Some(word(arguments)?),
                "W" => options.w = Some(word(arguments)?),
                "PR" => options.pr = Some(word(arguments)?),
                "PW" => options.pw = Some(word(arguments)?),
                "STRICT" => (options.strict, options.sloppy) = (true, None),
                "SLOPPY" => (options.strict, options.sloppy) = (false, Some(true)),
                "LOCALITY" => options.set_locality(word(arguments)?),
                "CONTEXT" => self.context = Some(from_hex(arguments.bytes()?)?),
                other => {
                    let (format, time) = (TimeFormat::from_option(other)?, arguments.bytes()?);
                    self.expires_ms = Some(format.parse(time, self.client.now_ms(), arguments.command())?);
                }
            }
        }
        Ok(self)
    }

    async fn read(&self, key: &Key) -> CommandResult<Snapshot> {
        Ok(Snapshot::from_answer(
            self.client.send(RequestOrder::Causal, || Operation::Get { key: key.clone() }).await?,
        )?)
    }

    /// `None` deletes. Replies the new context and the number of siblings.
    async fn write(self, key: Key, value: Option<Bytes>) -> CommandResult {
        let operation = || {
            let (key, context) = (key.clone(), self.context.clone());
            let ttl_ms = self.expires_ms.map(|at| at.saturating_sub(self.client.now_ms()));
            match value.clone() {
                Some(value) => Operation::Put { key, value, metadata: None, context, ttl_ms, blind: None },
                None => Operation::Delete { key, context },
            }
        };
        let Answer::Written { context, siblings, .. } = self.client.send(RequestOrder::Causal, operation).await? else {
            return Err(unexpected_answer().into());
        };
        Ok(Reply::Array(vec![Reply::text(hex::encode(context)), Reply::Integer(siblings.into())]))
    }
}

fn word<T: FromStr<Err: ToString>>(arguments: &mut Arguments) -> CommandResult<T> {
    let text = quote(arguments.bytes()?, QUOTE_BYTES_MAX).to_lowercase();
    text.parse::<T>().map_err(|error| CommandError::other(error.to_string()))
}

fn from_hex(text: &[u8]) -> Result<Bytes, CommandError> {
    let bytes = hex::decode(text).ok().filter(|bytes| !bytes.is_empty());
    bytes.map(Bytes::from).ok_or(CommandError::other("invalid context: pass all the digits that KV.GET returned"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contexts_are_text() {
        assert_eq!(from_hex(b"01Ff").unwrap()[..], [0x01, 0xff]);
        for wrong in ["", "0", "0g", "012"] {
            assert!(from_hex(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
