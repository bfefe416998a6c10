//! `LMOVE`, `SMOVE` and their variants, which never lose their element.
//!
//! A move reserves the element in the source, adds it to the destination, and then confirms the reservation, which
//! deletes it. A reserved element is invisible, so no other client takes it. It returns to the source if the move fails
//! or if its node stops renewing the reservation. The element is then in both keys if the destination had been written.
//! A transactional bucket needs no reservation.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use kv_core::collection::End;
use kv_core::mutant;
use kv_core::request::Failure;
use kv_resp::Reply;

use super::keyspace::Keyspace;
use super::timeout::parse_timeout;
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::lists::parse_end;
use crate::semantics::transfer::RESERVATION_MS;

const RENEWAL_INTERVAL: Duration = Duration::from_millis(RESERVATION_MS / 5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct ListMove<'a> {
    pub source: &'a Bytes,
    pub timeout: Option<Duration>,
    destination: &'a Bytes,
    from: End,
    to: End,
}

impl<'a> ListMove<'a> {
    pub fn parse(arguments: &mut Arguments<'a>) -> CommandResult<ListMove<'a>> {
        let (source, destination) = (arguments.bytes()?, arguments.bytes()?);
        let (from, to) = match arguments.command() {
            "rpoplpush" | "brpoplpush" => (End::Back, End::Front),
            _ => (parse_end(arguments)?, parse_end(arguments)?),
        };
        let timeout = arguments.optional().map_or(Ok(None), |text| parse_timeout(text))?;
        Ok(ListMove { source, timeout, destination, from, to })
    }
}

/// The blocking forms do not wait here.
pub async fn lmove(mut arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let ListMove { source, destination, from, to, .. } = ListMove::parse(&mut arguments)?;
    let name = |end| Bytes::from(if end == End::Front { "LEFT" } else { "RIGHT" });
    let push = if to == End::Front { "lpush" } else { "rpush" };
    if keyspace.has_all_keys() {
        let (index, pop) = if from == End::Front { ("0", "lpop") } else { ("-1", "rpop") };
        let Reply::Bulk(element) = keyspace.run(source, "lindex", vec![index.into()]).await? else {
            return Ok(Reply::Null);
        };
        keyspace.run(destination, push, vec![element]).await?;
        return keyspace.run(source, pop, vec![]).await;
    }
    if source == destination {
        return keyspace.run(source, "kv.rotate", vec![name(from), name(to)]).await;
    }
    let transfer = Transfer::new(keyspace, source);
    let Reply::Bulk(element) = transfer.on_source("kv.lreserve", name(from)).await? else { return Ok(Reply::Null) };
    transfer.deliver(destination, push, &element).await?;
    Ok(Reply::Bulk(element))
}

pub async fn smove(mut arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let (source, destination, member) = (arguments.bytes()?, arguments.bytes()?, arguments.bytes()?);
    if source == destination {
        return keyspace.run(source, "sismember", vec![member.clone()]).await;
    }
    if keyspace.has_all_keys() {
        if keyspace.run(source, "scard", vec![]).await? == Reply::Integer(0) {
            return Ok(Reply::Integer(0));
        }
        let is_member = keyspace.run(source, "sismember", vec![member.clone()]).await? == Reply::Integer(1);
        keyspace.run(destination, "sadd", Vec::from_iter(is_member.then(|| member.clone()))).await?;
        return keyspace.run(source, "srem", vec![member.clone()]).await;
    }
    let transfer = Transfer::new(keyspace, source);
    match transfer.on_source("kv.sreserve", member.clone()).await? {
        Reply::Integer(1) => transfer.deliver(destination, "sadd", member).await.map(|()| Reply::Integer(1)),
        Reply::Null => Ok(Reply::Integer(0)),
        // Redis checks the type of the destination even if there is nothing to add.
        _ => keyspace.run(destination, "sadd", vec![]).await,
    }
}

/// One element on its way out of `source`.
struct Transfer<'a> {
    keyspace: &'a dyn Keyspace,
    source: &'a Bytes,
    /// The reservation lasts at least until this time.
    held_until_ms: Cell<u64>,
}

impl<'a> Transfer<'a> {
    fn new(keyspace: &'a dyn Keyspace, source: &'a Bytes) -> Transfer<'a> {
        Transfer { keyspace, source, held_until_ms: Cell::new(keyspace.now_ms() + RESERVATION_MS) }
    }

    async fn on_source(&self, command: &'static str, argument: Bytes) -> CommandResult {
        self.keyspace.run(self.source, command, vec![self.keyspace.call_id().to_string().into(), argument]).await
    }

    /// Adds the reserved element to the destination and ends the reservation.
    async fn deliver(&self, destination: &Bytes, command: &'static str, element: &Bytes) -> CommandResult<()> {
        if mutant!(DropMovedElement) {
            self.settle("CONFIRM").await;
        }
        let write = self.keyspace.run(destination, command, vec![element.clone()]);
        let written = match select(write, pin!(self.keep_renewing())).await {
            Either::Left((written, _)) => written,
            Either::Right(((), write)) => write.await,
        };
        if let Err(error) = written {
            // If this fails too, the element returns when the reservation is overdue.
            self.settle("CANCEL").await;
            return Err(error);
        }
        if self.settle("CONFIRM").await {
            return Ok(());
        }
        let reason = "the element was added to the destination, but it may also return to the source";
        Err(Failure::OutcomeUnknown(reason.into()).into())
    }

    /// Returns if the reservation is gone.
    async fn keep_renewing(&self) {
        loop {
            self.keyspace.sleep(RENEWAL_INTERVAL).await;
            let started_ms = self.keyspace.now_ms();
            match self.on_source("kv.settle", "RENEW".into()).await {
                Ok(Reply::Integer(1)) => self.held_until_ms.set(started_ms + RESERVATION_MS),
                Ok(_) => return,
                Err(_) => {}
            }
        }
    }

    /// Returns whether the reservation ended before its element could return. Repeating the action is harmless.
    async fn settle(&self, action: &'static str) -> bool {
        loop {
            let result = self.on_source("kv.settle", action.into()).await;
            let is_in_time = self.keyspace.now_ms() < self.held_until_ms.get();
            match result {
                // If it is gone before its deadline, an earlier attempt succeeded or the source was deleted.
                Ok(reply) => return reply == Reply::Integer(1) || is_in_time,
                Err(CommandError::Store(failure))
                    if is_in_time && (failure.retryable() || failure.outcome_unknown()) =>
                {
                    self.keyspace.sleep(RETRY_DELAY).await;
                }
                Err(_) => return false,
            }
        }
    }
}
