//! A connection's main loop.
//!
//! The loop takes one command at a time and starts it. Whenever the loop has to wait, it keeps the commands in flight
//! and the socket moving. So the requests of one read reach the coordinator as one batch, and their replies leave in
//! one write.

mod client_pause;
mod start;

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use kv_listener::wrong_port;
use kv_node::stats::Counter;
use kv_resp::Reply;
use kv_wire::net::Stream;
use kv_wire::stranger::Protocol;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::background::Background;
use super::batch::Work;
use super::pipeline::Pipeline;
use super::recorder::{Recorder, Trace};
use super::replies::{encode_on_worker, is_slow_to_encode};
use super::run::{self, Run};
use super::socket::{Input, Socket};
use crate::arguments::{memory, weight};
use crate::error::CommandError;
use crate::execution::authorization::Authorizer;
use crate::execution::transactional::forward::Forwarder;
use crate::execution::{CLOSING, Dispatch, Dispatcher, Plan, run_blocking};
use crate::pacer::Pacer;
use crate::session::Session;
use crate::store::Channel;
use crate::store::profile::{Profile, short_name};
use crate::table::{Access, Call, Flag, Handler};

pub struct Connection {
    dispatcher: Dispatcher,
    background: Background,
    pacer: Pacer,
    local_address: Option<SocketAddr>,
    /// Whether the jobs in the pipeline are for transactional buckets.
    is_forwarding: bool,
    /// The number of shards that those jobs were planned for.
    planned_shards: u16,
}

/// What the connection keeps of a command once its plan has taken the words.
struct AcceptedCommand {
    trace: Trace,
    word_bytes: usize,
    changes_profile: bool,
    is_read: bool,
}

impl Connection {
    pub fn new(
        dispatcher: Dispatcher,
        stream: Stream,
        local_address: Option<SocketAddr>,
        input: Input,
        stop: watch::Receiver<bool>,
    ) -> Connection {
        let traffic = dispatcher.session.client.channel.shared.statistics.traffic.clone();
        let background = Background::new(&dispatcher.session, Socket::new(stream, input, traffic), stop);
        Connection {
            dispatcher,
            background,
            pacer: Pacer::default(),
            local_address,
            is_forwarding: false,
            planned_shards: 1,
        }
    }

    /// Serves the client until it leaves or the node stops.
    ///
    /// # Errors
    /// If the connection breaks or exceeds a limit.
    pub async fn serve(mut self) -> io::Result<()> {
        let channel = &self.background.channel;
        let _registration =
            channel.shared.connections.register(self.dispatcher.session.client_id(), channel.inbox.clone());
        self.publish_profile();
        self.restart_idle_timer();
        self.detect_protocol().await;
        self.dispatcher.update_redirects(true);
        while let Some(words) = self.next_command().await {
            self.mark_as_busy();
            if self.background.channel.shared.pause.may_apply() {
                let is_open = Box::pin(self.await_end_of_pause(&words)).await;
                if !is_open {
                    break;
                }
            }
            let Some((dispatch, mut command)) = self.accept(words) else { continue };
            // A command may cause a message, which must not miss the client's earlier subscriptions. One whose reply is
            // ready, such as `PING`, has run already, and must not delay later subscriptions.
            let may_publish = !matches!(dispatch, Dispatch::Subscription(_) | Dispatch::Planned(Plan::Reply(_)));
            if may_publish && self.background.has_unconfirmed() {
                self.background.until_confirmed().await;
            }
            let plan = match dispatch {
                Dispatch::Planned(plan) => plan,
                waiting => match Box::pin(self.wait_for_plan(waiting, &mut command.trace)).await {
                    Some(plan) => plan,
                    None => continue,
                },
            };
            self.restart_idle_timer();
            self.follow_subscriptions();
            // A key may be reached both ways, as with `KV.GET`. The two have different queues, so without this wait a
            // command could overtake an earlier one on the same key.
            if self.changes_queues(&plan) {
                self.background.until(Pipeline::is_idle).await;
                self.is_forwarding = !self.is_forwarding;
            }
            let AcceptedCommand { trace, word_bytes, changes_profile, is_read } = command;
            match plan {
                Plan::Reply(reply) => {
                    self.reply_in_any_size(trace, reply).await;
                    self.publish_changes(changes_profile);
                }
                Plan::Task(task) => self.start_task(trace, task, word_bytes, is_read).await,
                Plan::Step(name, step) => self.start(trace, name, Work::Step(step), word_bytes),
                Plan::Split(split) => self.start_split(trace, split).await,
                Plan::Forward(call) => {
                    if call.shard.count != self.planned_shards {
                        self.switch_shards(call.shard.count).await;
                    }
                    self.start(trace, Bytes::new(), Work::Forward(call), word_bytes);
                }
                Plan::Scatter(parts) => Box::pin(self.start_parts(trace, *parts)).await,
            }
            self.background.holds_pushes = false;
        }
        Box::pin(self.close()).await
    }

    /// Authorizes, plans and records a command. Returns `None` if it was rejected, and has its error reply.
    #[inline(always)]
    fn accept(&mut self, words: Vec<Bytes>) -> Option<(Dispatch, AcceptedCommand)> {
        if self.background.socket.is_input_closed {
            self.background.departure.on_progress(&self.background.channel);
        }
        self.pacer.spend(weight(&words));
        let word_bytes = memory(&words);
        let recorder = &mut self.background.pipeline.recorder;
        let mut command = None;
        let mut observation = None;
        let dispatch = self.dispatcher.dispatch(words, |call, session| {
            let trace = recorder.start(call, session);
            observation = recorder.observe(call, session);
            let changes_profile = matches!(call.command.handler, Handler::Session(_) | Handler::Control(_));
            let is_read = call.command.access == Access::Read;
            command = Some(AcceptedCommand { trace, word_bytes, changes_profile, is_read });
        });
        // This follows the dispatch, because `CLIENT REPLY` mutes its own reply.
        let muted = &mut self.dispatcher.session.muted_replies;
        self.background.pipeline.replies.is_muted = *muted > 0;
        *muted = muted.saturating_sub(1);
        match dispatch {
            Ok(dispatch) => {
                // `MONITOR` shows only the commands that were accepted.
                if let Some(observation) = observation {
                    self.recorder().publish(*observation);
                }
                Some((dispatch, command?))
            }
            Err(error) => {
                self.reject(command.as_ref().map(|command| &command.trace), error);
                None
            }
        }
    }

    /// Whether the plan joins the queues of the other data path than the jobs in the pipeline.
    #[inline]
    fn changes_queues(&self, plan: &Plan) -> bool {
        match plan {
            Plan::Reply(_) => false,
            Plan::Forward(_) | Plan::Scatter(_) => !self.is_forwarding,
            Plan::Task(_) | Plan::Step(..) | Plan::Split(_) => self.is_forwarding,
        }
    }

    /// Sends the remaining replies.
    async fn close(mut self) -> io::Result<()> {
        // A client that is slow to read its last replies is no longer a subscriber.
        self.background.subscriber = None;
        self.set_monitor(false);
        self.background.alongside(Box::pin(self.dispatcher.end_subscriptions())).await;
        drop(self.dispatcher);
        self.background.finish().await
    }

    /// `None` if the command is complete and has no reply.
    async fn wait_for_plan(&mut self, dispatch: Dispatch, trace: &mut Trace) -> Option<Plan> {
        let reply = match dispatch {
            Dispatch::Planned(plan) => return Some(plan),
            Dispatch::Exclusive(call) => {
                self.background.until(Pipeline::is_idle).await;
                self.background.holds_pushes = true;
                let plan = self.background.alongside_watching(Box::pin(self.dispatcher.run_exclusive(call))).await;
                self.recorder().expire_clock();
                return Some(plan);
            }
            Dispatch::Blocking(call) => Box::pin(self.block(call)).await,
            Dispatch::Subscription(call) => Box::pin(self.change_subscriptions(call)).await,
        };
        // A command that waits on request is not slow.
        self.recorder().restart(trace);
        if reply.is_none() {
            self.recorder().finish(trace, &Reply::Null, || None);
            self.publish_profile();
        }
        reply.map(Plan::Reply)
    }

    fn recorder(&mut self) -> &mut Recorder {
        &mut self.background.pipeline.recorder
    }

    fn reject(&mut self, trace: Option<&Trace>, error: CommandError) {
        let reply = self.recorder().reject(trace, error);
        self.reply(reply);
        self.restart_idle_timer();
        self.publish_queued();
    }

    /// Makes the connection's settings known to other tasks.
    fn publish_profile(&mut self) {
        let session = &self.dispatcher.session;
        let caller = session.caller();
        caller.activity().identify(caller.name(), short_name(&session.name));
        self.dispatcher.mailbox().inspect(|mailbox| mailbox.set_caller(caller.clone()));
        session.client.channel.inbox.lock().profile = Some(Profile {
            id: session.client_id(),
            node: session.node().config.node.id,
            address: caller.from(),
            local_address: self.local_address,
            opened: self.background.pipeline.recorder.opened,
            user: caller.name().map(str::to_owned),
            caller: (!caller.is_stranger() || !session.is_trusted()).then(|| caller.clone()),
            name: session.name.clone(),
            library: session.library.clone(),
            database: session.database,
            protocol: session.protocol,
            subscriptions: self.dispatcher.subscription_counts(),
            queued: self.dispatcher.queued(),
            is_monitor: session.is_monitor,
            is_tracking: session.tracking.is_some(),
        });
        self.set_monitor(session.is_monitor);
    }

    fn publish_changes(&mut self, changes_profile: bool) {
        if changes_profile { self.publish_profile() } else { self.publish_queued() }
    }

    fn publish_queued(&self) {
        if let Some(profile) = &mut self.background.channel.inbox.lock().profile {
            profile.queued = self.dispatcher.queued();
        }
    }

    fn set_monitor(&mut self, is_monitor: bool) {
        if std::mem::replace(&mut self.background.is_monitor, is_monitor) || is_monitor {
            let (session, Channel { shared, inbox, .. }) = (&self.dispatcher.session, &*self.background.channel);
            shared.monitors.set(session.id, is_monitor.then(|| (session.caller().clone(), inbox.clone())));
            if !is_monitor {
                inbox.lock().monitored = vec![];
            }
        }
    }

    /// Tells a client that speaks another of the node's protocols which port to use.
    async fn detect_protocol(&mut self) {
        if self.background.socket.input.buffer.is_empty() {
            self.read().await;
        }
        if let Some(other) =
            Protocol::of(&self.background.socket.input.buffer).filter(|found| *found != Protocol::Redis)
        {
            let advice = wrong_port::answer(&self.dispatcher.session.node().config.node, Protocol::Redis, other);
            self.background.pipeline.replies.output.push_raw(&advice);
            self.close_for(format_args!("it speaks {other}"));
        }
    }

    async fn next_command(&mut self) -> Option<Vec<Bytes>> {
        self.background.is_dispatching = false;
        while !self.dispatcher.is_closing && !self.background.channel.inbox.is_killed() {
            self.pause(Pipeline::has_room_for_command).await;
            if self.may_start_run() && self.forward_run().await {
                continue;
            }
            let session = &self.dispatcher.session;
            match self.background.socket.input.next(session.is_trusted(), session.client.limits()) {
                Ok(Some(words)) => return Some(words),
                Ok(None) if self.background.socket.is_input_closed => break,
                Ok(None) => self.read().await,
                Err(error) => {
                    self.reply(Reply::Error(format!("ERR Protocol error: {error}").into()));
                    self.close_for(error);
                }
            }
        }
        None
    }

    #[inline]
    fn may_start_run(&self) -> bool {
        let Background { pipeline, socket, .. } = &self.background;
        self.is_forwarding
            && pipeline.is_idle()
            && socket.input.has_new_command()
            && !socket.is_input_closed
            && !pipeline.recorder.is_observed()
            && !self.background.has_unconfirmed()
            && self.dispatcher.may_forward()
    }

    /// Returns `false` if the next command needs the pipeline.
    async fn forward_run(&mut self) -> bool {
        // The rest of the client's pipeline should share the request and its fsync.
        let read_rest = poll_fn(|cx| {
            self.background.socket.read_rest(cx, run::BYTES_MAX);
            Poll::Ready(())
        });
        read_rest.await;
        let protocol = self.dispatcher.session.protocol;
        let Ok(authorizer) = Authorizer::of(&mut self.dispatcher.session) else { return false };
        let input = &self.background.socket.input.buffer;
        let Some(run) = Run::parse(input, Forwarder::new(authorizer), protocol) else { return false };
        self.mark_as_busy();
        let is_paused = self.background.channel.shared.pause.may_apply();
        if !is_paused {
            self.pacer.spend(run.bytes());
            self.background.pipeline.replies.is_muted = false;
            run.forward(&self.dispatcher.session.client, &mut self.background).await;
        }
        self.background.is_dispatching = false;
        !is_paused
    }

    /// Runs a blocking command. It keeps reading meanwhile, to notice when the client leaves. Such a client gets
    /// no error, as in Redis: libraries close the connection to end a wait.
    async fn block(&mut self, call: Call) -> Option<Reply> {
        self.background.until(Pipeline::is_idle).await;
        if self.background.channel.inbox.is_killed() {
            return None;
        }
        self.background.is_dispatching = false;
        let is_wait = call.command.has(Flag::Waits);
        let (background, is_cancelled) = (&mut self.background, Cell::new(false));
        let buffer_bytes_max = self.dispatcher.session.client.reply_bytes_max() / 2;
        background.channel.inbox.lock().is_blocked = true;
        let result = {
            let mut blocked = pin!(run_blocking(call, &mut self.dispatcher.session, &is_cancelled));
            poll_fn(|cx| {
                background.socket.read_ahead(cx, buffer_bytes_max);
                background.poll(cx);
                is_cancelled.set(background.socket.is_input_closed || !background.channel.inbox.lock().is_blocked);
                let result = blocked.as_mut().poll(cx);
                background.channel.flush();
                result
            })
            .await
        };
        let mut inbox = self.background.channel.inbox.lock();
        inbox.is_blocked = false;
        if let Some((reply, done)) = inbox.interruption.take().filter(|_| !self.background.socket.is_input_closed) {
            let is_interrupted = result == Err(CLOSING);
            let _ = done.send(is_interrupted || is_wait);
            return Some(if is_interrupted { reply } else { result.unwrap_or_else(Reply::from) });
        }
        // Further buffered pops would consume elements for a client that is gone.
        self.dispatcher.is_closing |= result.is_err() && is_cancelled.get();
        (!self.dispatcher.is_closing || self.background.is_stopping).then(|| result.unwrap_or_else(Reply::from))
    }

    /// Returns the command's reply, unless that consists of confirmations.
    async fn change_subscriptions(&mut self, call: Call) -> Option<Reply> {
        self.follow_subscriptions();
        let reply = self.background.alongside(self.dispatcher.change_subscriptions(call)).await;
        poll_fn(|cx| {
            self.background.deliver(cx);
            Poll::Ready(())
        })
        .await;
        self.follow_subscriptions();
        reply
    }

    fn follow_subscriptions(&mut self) {
        self.background.subscriber = self.dispatcher.mailbox().cloned();
        self.background.protocol = self.dispatcher.session.protocol;
        self.background.is_subscribed = self.dispatcher.is_subscribed();
    }

    /// The timeout for clients that have not authenticated.
    fn restart_idle_timer(&mut self) {
        let session = &self.dispatcher.session;
        let timer = || Box::pin(sleep(Duration::from_millis(session.client.limits().idle_timeout_ms)));
        self.background.idle_timer = (!session.is_trusted()).then(timer);
    }

    async fn read(&mut self) {
        let socket = &self.background.socket;
        let is_new_pipeline = socket.input.buffer.is_empty() && !socket.has_filled_buffer;
        match self.dispatcher.session.node().config.node.resp.idle_timeout_s {
            0 => self.background.read().await,
            seconds => Box::pin(self.background.read_or_close(Duration::from_secs(seconds.into()))).await,
        }
        self.dispatcher.update_redirects(is_new_pipeline);
    }

    /// Gives other connections their turn if it is due, and waits for room in the pipeline.
    async fn pause(&mut self, has_room: impl Fn(&Pipeline) -> bool) {
        if self.pacer.should_yield() {
            self.background.alongside(yield_now()).await;
        }
        self.background.until(has_room).await;
    }

    async fn reply_in_any_size(&mut self, trace: Trace, mut reply: Reply) {
        // The reply of `EXEC` has the errors of its commands.
        let parts = match &mut reply {
            Reply::Array(parts) => &mut parts[..],
            whole => std::slice::from_mut(whole),
        };
        for part in parts {
            if let Reply::Error(message) = part {
                self.background.pipeline.on_error(message, self.dispatcher.session.node());
            }
        }
        self.recorder().finish(&trace, &reply, || None);
        if is_slow_to_encode(&reply) {
            let Session { client, protocol, .. } = &self.dispatcher.session;
            reply = self.background.alongside(Box::pin(encode_on_worker(client.workers(), reply, *protocol))).await;
        }
        self.reply(reply);
    }

    fn reply(&mut self, reply: Reply) {
        self.pacer.spend(reply.weight());
        self.background.pipeline.replies.push(reply, self.dispatcher.session.protocol);
    }

    fn close_for(&mut self, reason: impl std::fmt::Display) {
        let session = &self.dispatcher.session;
        session.node().stats.count(Counter::ConnectionErrors);
        log::info!("Redis client {} closed: {reason}", session.caller().from());
        self.dispatcher.is_closing = true;
    }
}
