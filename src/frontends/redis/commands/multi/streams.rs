//! `XREAD` and `XREADGROUP`. They do not wait here.

use std::time::Duration;

use bytes::Bytes;
use kv_resp::Reply;

use super::keyspace::Keyspace;
use super::timeout::parse_timeout_ms;
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};

#[derive(Default)]
pub struct StreamRead<'a> {
    pub keys: &'a [Bytes],
    pub ids: &'a [Bytes],
    pub blocks: bool,
    pub timeout: Option<Duration>,
    /// With the consumer.
    pub group: Option<(&'a Bytes, &'a Bytes)>,
    pub claim_ms: Option<u64>,
    count: usize,
    skips_ack: bool,
}

impl<'a> StreamRead<'a> {
    pub fn parse(mut arguments: Arguments<'a>) -> CommandResult<StreamRead<'a>> {
        let (mut read, needs_group) = (StreamRead::default(), arguments.command() == "xreadgroup");
        loop {
            match (&*arguments.keyword().ok_or(CommandError::Syntax)?, arguments.rest().len()) {
                ("BLOCK", _) => (read.blocks, read.timeout) = (true, parse_timeout_ms(arguments.bytes()?)?),
                ("COUNT", _) => read.count = arguments.clamped()?,
                (option @ "GROUP", 2..) | (option @ "NOACK", _) | (option @ "CLAIM", 1..) if !needs_group => {
                    let message =
                        format!("The {option} option is only supported by XREADGROUP. You called XREAD instead.");
                    return Err(CommandError::other(message));
                }
                ("GROUP", _) => read.group = Some((arguments.bytes()?, arguments.bytes()?)),
                ("NOACK", _) => read.skips_ack = true,
                ("CLAIM", 1..) => {
                    let invalid = |problem| CommandError::other(format!("min-idle-time {problem}"));
                    let ms = arguments.integer().map_err(|_| invalid("is not an integer or out of range"))?;
                    read.claim_ms = Some(ms.try_into().map_err(|_| invalid("must be a positive integer"))?);
                }
                ("STREAMS", 1..) => break,
                _ => return Err(CommandError::Syntax),
            }
        }
        (read.keys, read.ids) = arguments.rest().split_at(arguments.rest().len() / 2);
        Err(CommandError::other(if read.keys.len() != read.ids.len() {
            let (name, id) = (arguments.command(), if needs_group { '>' } else { '$' });
            format!("Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified.")
        } else if needs_group && read.group.is_none() {
            "Missing GROUP option for XREADGROUP".into()
        } else {
            return Ok(read);
        }))
    }
}

pub async fn read(arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let StreamRead { keys, ids, group, count, skips_ack, claim_ms, .. } = StreamRead::parse(arguments)?;
    let (count, mut steps) = (Bytes::from(count.to_string()), vec![]);
    for (key, id) in keys.iter().zip(ids) {
        let Some((group, consumer)) = group else {
            steps.push((key, "kv.xread", vec![id.clone(), count.clone()]));
            continue;
        };
        // A mistake for a later key must be found before anything is delivered.
        if keys.len() == 1
            || keyspace.run(key, "kv.xcheck", vec![group.clone(), id.clone(), consumer.clone()]).await?
                == Reply::Integer(1)
            || claim_ms.is_some()
        {
            let words = [group, id, consumer, &count].into_iter().cloned().chain(skips_ack.then(|| "NOACK".into()));
            let command = if claim_ms.is_some() { "kv.xreadclaim" } else { "kv.xreadgroup" };
            steps.push((key, command, claim_ms.map(|ms| ms.to_string().into()).into_iter().chain(words).collect()));
        }
    }
    let (mut found, mut bytes) = (vec![], 0);
    for (key, command, words) in steps {
        let result = if bytes > keyspace.result_bytes_max() {
            Err(CommandError::ReplyTooLarge)
        } else if let Err(error) = keyspace.check_time() {
            Err(error)
        } else {
            keyspace.run(key, command, words).await
        };
        match result {
            Ok(Reply::Null) => {}
            Ok(entries) => bytes += found.push_mut((Reply::Bulk(key.clone()), entries)).1.weight(),
            // The consumer must get what has been delivered to it. A page error undoes the deliveries.
            Err(error) if group.is_some() && !found.is_empty() && !matches!(error, CommandError::Page(_)) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(if found.is_empty() { Reply::NullArray } else { Reply::NestedPairs(found) })
}
