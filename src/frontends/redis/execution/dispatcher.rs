//! The entry point for a connection's commands. It owns the session and the transaction state.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::access::Need;
use kv_core::containment::{Panic, contain, contain_future};
use kv_node::redis::SlotMap;
use kv_node::redis::mailbox::Mailbox;
use kv_resp::{Protocol, Reply};

use super::authorization::authorize;
use super::data_path::DataPath;
use super::full_bucket::{check_room, has_room};
use super::plan::Plan;
use super::prefetch::{must_wait, prefetch};
use super::scripts::StagedScripts;
use super::slots::redirection;
use super::subscriptions::Subscriptions;
use super::transaction::{NOT_IN_TRANSACTIONS, Transaction};
use super::watch::WatchedKeys;
use crate::commands::cluster;
use crate::commands::tracking::tracking;
use crate::error::{CommandError, CommandResult, aborted};
use crate::session::Session;
use crate::table::{self, Access, Call, Control, Flag, Handler};

pub enum Dispatch {
    Planned(Plan),
    /// Pass the call to [`Dispatcher::run_exclusive`] once all earlier commands have finished.
    Exclusive(Call),
    /// Like `Exclusive`, for `run_blocking`.
    Blocking(Call),
    /// Pass the call to [`Dispatcher::change_subscriptions`].
    Subscription(Call),
}

pub struct Dispatcher {
    pub session: Session,
    /// The connection closes after the replies so far.
    pub is_closing: bool,
    transaction: Option<Transaction>,
    watched: WatchedKeys,
    subscriptions: Option<Subscriptions>,
    redirects: Option<Arc<SlotMap>>,
    pipeline_reads: u8,
    has_renames: bool,
}

/// Whether a command name is part of an HTTP request. A web page could otherwise send commands in a request body.
pub fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}

/// RESP2 cannot tell replies from messages, so it allows a subscriber only `PING`, whose reply looks like a message.
fn reply_to_subscriber(call: &Call) -> CommandResult {
    match (call.command.name, &call.words[1..]) {
        ("ping", message @ ([] | [_])) => {
            Ok(Reply::Array(vec![Reply::text("pong"), Reply::Bulk(message.first().cloned().unwrap_or_default())]))
        }
        ("ping", _) => Err(CommandError::Arity("ping")),
        (name, _) => Err(CommandError::other(format!(
            "Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context"
        ))),
    }
}

impl Dispatcher {
    pub fn new(session: Session) -> Dispatcher {
        Dispatcher {
            has_renames: !session.renames().is_empty(),
            session,
            is_closing: false,
            transaction: None,
            watched: WatchedKeys::default(),
            subscriptions: None,
            redirects: None,
            pipeline_reads: 0,
        }
    }

    /// Call it after each read. Clients keep the order of a pipeline or a transaction only if all of it is redirected.
    #[inline]
    pub fn update_redirects(&mut self, is_new_pipeline: bool) {
        // The count wraps, so that an endless pipeline also follows its slots.
        self.pipeline_reads = if is_new_pipeline { 0 } else { self.pipeline_reads.wrapping_add(1) };
        if self.pipeline_reads > 0 {
            return;
        }
        let node = self.session.node();
        if node.config.node.resp.redirects && self.transaction.is_none() && !self.session.client.is_watching {
            self.redirects = node.redis.discovery.slots.get().filter(|map| map.allows_redirections(node));
        }
    }

    pub fn is_subscribed(&self) -> bool {
        self.subscriptions.as_ref().is_some_and(|all| !all.is_empty())
    }

    pub fn mailbox(&self) -> Option<&Arc<Mailbox>> {
        self.subscriptions.as_ref().map(|subscriptions| &subscriptions.mailbox)
    }

    pub fn subscription_counts(&self) -> [usize; 3] {
        self.subscriptions.as_ref().map(Subscriptions::counts).unwrap_or_default()
    }

    /// The length of the open transaction.
    pub fn queued(&self) -> Option<usize> {
        self.transaction.as_ref().map(|transaction| transaction.calls().len())
    }

    pub fn queued_calls(&self) -> &[Call] {
        self.transaction.as_ref().map_or(&[], Transaction::calls)
    }

    /// Continues a transaction that began before the node was ready.
    pub fn resume_transaction(&mut self, is_poisoned: bool) {
        let transaction = self.transaction.insert(Transaction::new(&self.session));
        if is_poisoned {
            transaction.poison();
        }
    }

    /// `on_call` sees a well-formed command, and the session in which it would run.
    ///
    /// # Errors
    /// If the command is rejected before it runs.
    #[inline]
    pub fn dispatch(&mut self, words: Vec<Bytes>, on_call: impl FnOnce(&Call, &Session)) -> CommandResult<Dispatch> {
        self.is_closing |= words.first().is_some_and(|name| is_http(name));
        if let (left @ 1.., None) = (self.session.caching_exceptions(), &self.transaction) {
            self.session.set_caching_exceptions(left - 1);
        }
        let resolved = if self.has_renames { self.session.renames().resolve(words) } else { table::resolve(words) };
        let accepted = resolved.and_then(|call| {
            on_call(&call, self.transaction.as_ref().map_or(&self.session, |transaction| &transaction.preview));
            contain(call.command.name, || self.accept(call)).unwrap_or_else(|panic| Err(self.close_after(panic)))
        });
        accepted.map_err(|error| self.reject(error))
    }

    /// Whether the state of the connection lets a [`Forwarder`](super::transactional::forward::Forwarder) pass commands
    /// straight to the one leader.
    pub fn may_forward(&self) -> bool {
        let session = &self.session;
        let client = &session.client;
        let has_read_quorum = client.options.r.is_some() || client.options.pr.is_some();
        self.transaction.is_none()
            && self.subscriptions.is_none()
            && self.redirects.is_none()
            && session.muted_replies == 0
            && session.caching_exceptions() == 0
            && client.tracker.is_none()
            && !has_read_quorum
            && DataPath::of(client) == DataPath::Transactional
            && !client.is_sharded()
            && has_room(client)
            && !session.caller().is_stranger()
    }

    /// The panic may have left the session in an inconsistent state.
    #[cold]
    fn close_after(&mut self, panic: Panic) -> CommandError {
        self.is_closing = true;
        CommandError::after_requests(panic)
    }

    pub async fn run_exclusive(&mut self, call: Call) -> Plan {
        let result = contain_future(call.command.name, self.plan_exclusive(call)).await;
        result.unwrap_or_else(|panic| self.close_after(panic).into())
    }

    async fn plan_exclusive(&mut self, call: Call) -> Plan {
        let result = match call.command.handler {
            Handler::Control(Control::Exec) => self.exec().await.map(Plan::Reply),
            Handler::Control(Control::Tracking) => tracking(call.arguments(), &mut self.session).await.map(Plan::Reply),
            Handler::Control(Control::Watch) => {
                self.session.set_watching(true);
                self.watched.watch(&self.session.client, call.arguments().rest()).await.map(Plan::Reply)
            }
            _ => {
                let mut scripts = StagedScripts::default();
                scripts.compile_ahead(&call, &self.session.client).await;
                let fetched = prefetch(&call, &self.session.client).await;
                let plan = fetched.and_then(|()| {
                    check_room(&call, &self.session.client)?;
                    let path = DataPath::of(&self.session.client);
                    let destination = path.destination(&call, &self.session.client)?;
                    Ok(destination.apply(path.plan(call, &mut self.session, &mut scripts)?, &self.session))
                });
                scripts.commit(self.session.node()).await;
                plan
            }
        };
        result.unwrap_or_else(Plan::from)
    }

    /// Returns the command's reply, or `None` if its confirmations are in the [mailbox](Dispatcher::mailbox).
    pub async fn change_subscriptions(&mut self, call: Call) -> Option<Reply> {
        match (call.command.handler, &mut self.subscriptions) {
            (Handler::Control(Control::Subscribe(kind)), Some(subscriptions)) => {
                let result = subscriptions.subscribe(kind, &call.words[1..], &self.session).await;
                result.err().map(|error| self.reject(error).into())
            }
            (Handler::Control(Control::Unsubscribe(kind)), Some(subscriptions)) => {
                subscriptions.unsubscribe(kind, &call.words[1..]).await;
                None
            }
            _ => {
                self.end_subscriptions().await;
                Some(self.reset())
            }
        }
    }

    pub async fn end_subscriptions(&mut self) {
        if let Some(subscriptions) = self.subscriptions.take() {
            subscriptions.end().await;
        }
    }

    /// An error means that the command was rejected before it ran.
    fn accept(&mut self, call: Call) -> CommandResult<Dispatch> {
        let control = if let Handler::Control(control) = call.command.handler { Some(control) } else { None };
        let session = match (&mut self.transaction, control) {
            // An earlier `SELECT` of the transaction applies.
            (Some(transaction), None | Some(Control::Unwatch)) => &mut transaction.preview,
            _ => &mut self.session,
        };
        match authorize(&call, session) {
            Ok(()) => {}
            // As in Redis, a rejected `EXEC` ends the transaction.
            Err(error @ CommandError::NoPermission(_)) if control == Some(Control::Exec) => {
                self.discard();
                return Err(aborted(&error));
            }
            Err(error) => return Err(error),
        }
        if self.session.protocol == Protocol::Resp2
            && self.is_subscribed()
            && !matches!(
                control,
                Some(Control::Subscribe(_) | Control::Unsubscribe(_) | Control::Quit | Control::Reset)
            )
        {
            return reply_to_subscriber(&call).map(|reply| Dispatch::Planned(Plan::Reply(reply)));
        }
        if call.command.access == Access::Login {
            cluster::check_enabled(call.command.name, &self.session)?;
        }
        if let Some(map) = &self.redirects {
            let session = self.transaction.as_mut().map_or(&mut self.session, |transaction| &mut transaction.preview);
            if let Some(moved) = redirection(&call, map, session) {
                return Err(moved);
            }
        }
        if let (Some(transaction), None | Some(Control::Unwatch)) = (&mut self.transaction, control) {
            return Ok(Dispatch::Planned(Plan::Reply(transaction.queue(call)?)));
        }
        match control {
            Some(control) => self.control(control, call),
            None => self.plan(call),
        }
    }

    /// For a command outside of a transaction that does not control the connection.
    #[inline(always)]
    fn plan(&mut self, call: Call) -> CommandResult<Dispatch> {
        let path = DataPath::of(&self.session.client);
        let destination = path.destination(&call, &self.session.client)?;
        // Whether a script writes is known only once it has been fetched.
        if must_wait(&call, &self.session.client) {
            return Ok(Dispatch::Exclusive(call));
        }
        check_room(&call, &self.session.client)?;
        if call.blocks() || call.command.has(Flag::Waits) {
            return Ok(Dispatch::Blocking(call));
        }
        let mut scripts = StagedScripts::default();
        let plan = path.plan(call, &mut self.session, &mut scripts).unwrap_or_else(Plan::from);
        scripts.commit_locally(self.session.node());
        Ok(Dispatch::Planned(destination.apply(plan, &self.session)))
    }

    fn reject(&mut self, error: CommandError) -> CommandError {
        if error == CommandError::Arity("exec") {
            self.discard();
            return aborted(&error);
        }
        if let Some(transaction) = &mut self.transaction {
            transaction.poison();
        }
        // A removed user gets one error and is then disconnected.
        let caller = self.session.caller();
        self.is_closing |=
            matches!(error, CommandError::Denied(_)) && !caller.is_stranger() && !caller.could(Need::Login);
        error
    }

    fn control(&mut self, control: Control, call: Call) -> CommandResult<Dispatch> {
        let reply = |reply| Ok(Dispatch::Planned(Plan::Reply(reply)));
        let error = |message| reply(CommandError::other(message).into());
        match (control, self.transaction.is_some()) {
            (Control::Exec, _) | (Control::Watch | Control::Tracking, false) => return Ok(Dispatch::Exclusive(call)),
            (Control::Subscribe(_) | Control::Unsubscribe(_) | Control::Tracking, true) => {
                return Err(CommandError::other(NOT_IN_TRANSACTIONS));
            }
            (Control::Subscribe(_) | Control::Unsubscribe(_), false) => {
                self.subscriptions.get_or_insert_with(|| Subscriptions::new(&self.session));
                return Ok(Dispatch::Subscription(call));
            }
            (Control::Watch, true) => return error("WATCH inside MULTI is not allowed"),
            (Control::Multi, true) => return error("MULTI calls can not be nested"),
            (Control::Discard, false) => return error("DISCARD without MULTI"),
            (Control::Multi, false) => self.transaction = Some(Transaction::new(&self.session)),
            (Control::Discard | Control::Unwatch, _) => self.discard(),
            (Control::Quit, _) => self.is_closing = true,
            (Control::Reset, _) if self.subscriptions.is_some() => return Ok(Dispatch::Subscription(call)),
            (Control::Reset, _) => return reply(self.reset()),
        }
        reply(Reply::OK)
    }

    async fn exec(&mut self) -> CommandResult {
        let transaction = self.transaction.take().ok_or(CommandError::other("EXEC without MULTI"))?;
        self.session.set_watching(false);
        transaction.execute(&mut self.session, std::mem::take(&mut self.watched)).await
    }

    fn reset(&mut self) -> Reply {
        self.discard();
        self.session.reset();
        Reply::status("RESET")
    }

    fn discard(&mut self) {
        (self.transaction, self.watched) = (None, WatchedKeys::default());
        self.session.set_watching(false);
    }
}
