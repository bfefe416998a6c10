//! What has to make progress while a connection's main loop waits: commands in flight, pushed messages and the socket.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use kv_node::redis::mailbox::{Event, Mailbox, OVERFLOW};
use kv_resp::{Protocol, Reply};
use tokio::sync::watch;
use tokio::time::{Sleep, sleep, timeout};

use super::confirmations::Confirmations;
use super::departure::Departure;
use super::pipeline::Pipeline;
use super::recorder::Recorder;
use super::socket::Socket;
use crate::execution::push_reply;
use crate::session::Session;
use crate::store::Channel;
use crate::store::profile::Buffers;

/// After this long, a command that runs alone watches for the end of the input.
pub const WATCH_DELAY: Duration = Duration::from_millis(100);

pub struct Background {
    pub pipeline: Pipeline,
    pub socket: Socket,
    pub channel: Arc<Channel>,
    stop: LocalBoxFuture<'static, ()>,
    pub idle_timer: Option<Pin<Box<Sleep>>>,
    pub subscriber: Option<Arc<Mailbox>>,
    unconfirmed: Confirmations,
    pub departure: Departure,
    pub protocol: Protocol,
    pub is_subscribed: bool,
    pub is_monitor: bool,
    /// Set while a command runs whose reply has no place in the pipeline yet. Pushed messages must follow that reply.
    pub holds_pushes: bool,
    /// Whether the main loop has a command that may still start requests.
    pub is_dispatching: bool,
    /// The main loop has ended.
    is_finishing: bool,
    /// The input was closed because the node is stopping.
    pub is_stopping: bool,
}

impl Background {
    pub fn new(session: &Session, socket: Socket, mut stop: watch::Receiver<bool>) -> Background {
        let client = &session.client;
        Background {
            pipeline: Pipeline::new(client.limits(), Recorder::new(session)),
            socket,
            channel: client.channel.clone(),
            stop: async move { _ = stop.changed().await }.boxed_local(),
            idle_timer: None,
            subscriber: None,
            unconfirmed: Confirmations::default(),
            departure: Departure::default(),
            protocol: session.protocol,
            is_subscribed: false,
            is_monitor: false,
            holds_pushes: false,
            is_dispatching: false,
            is_finishing: false,
            is_stopping: false,
        }
    }

    /// Returns whether all available replies have been sent.
    pub fn poll(&mut self, cx: &mut Context) -> bool {
        if !self.socket.is_input_closed && self.stop.poll_unpin(cx).is_ready() {
            (self.socket.is_input_closed, self.is_stopping) = (true, true);
        }
        if self.idle_timer.take_if(|timer| timer.poll_unpin(cx).is_ready()).is_some() {
            self.socket.fail(io::Error::new(io::ErrorKind::TimedOut, "idle (limits.idle_timeout_ms)"));
        }
        self.pipeline.poll(cx);
        if !self.is_dispatching && self.pipeline.is_idle() {
            self.channel.inbox.is_busy.store(false, Relaxed);
        }
        self.socket.is_input_closed |= self.pipeline.is_redirected;
        if !self.holds_pushes {
            self.deliver(cx);
        }
        let has_invalidations = self.channel.inbox.poll(cx.waker()) && !self.holds_pushes;
        let is_backlogged = has_invalidations && self.pipeline.is_backlogged();
        if has_invalidations && !is_backlogged {
            self.deliver_invalidations();
        }
        if self.is_monitor {
            self.deliver_monitored();
        }
        self.channel.flush();
        let message_bytes_max = self.channel.node.config.node.limits.message_bytes_max as usize;
        // Only replies that exceed their reservations get this far: those of scripts, and siblings.
        if self.pipeline.replies.bytes() > 2 * message_bytes_max {
            self.socket.fail(io::Error::other("its unread replies exceed twice limits.message_bytes_max"));
        }
        let is_sent = self.write(cx);
        if !is_sent && (self.pipeline.is_backlogged() || self.is_finishing) {
            self.socket.read_ahead(cx, message_bytes_max / 2);
        }
        let input = &self.socket.input.buffer;
        self.channel.inbox.set_buffers(Buffers {
            input_bytes: input.len(),
            free_input_bytes: input.capacity() - input.len(),
            command_bytes: self.pipeline.argument_bytes(),
            queued_replies: self.pipeline.replies.outstanding(),
            output_bytes: self.pipeline.replies.bytes(),
        });
        if self.channel.inbox.is_killed() && !self.socket.has_failed() {
            self.socket.fail(io::ErrorKind::ConnectionAborted.into());
            cx.waker().wake_by_ref();
        }
        if is_backlogged && !self.pipeline.is_backlogged() {
            cx.waker().wake_by_ref();
        }
        if self.socket.is_input_closed {
            self.poll_departure(cx);
        }
        is_sent
    }

    #[cold]
    fn poll_departure(&mut self, cx: &mut Context) {
        let has_just_gone = if self.socket.has_failed() {
            self.departure.confirm(&self.channel)
        } else if self.is_stopping || self.pipeline.is_redirected {
            // The node has closed the input, and the client still waits.
            false
        } else {
            self.departure.poll(cx, &self.channel, self.pipeline.replies.answered())
        };
        if has_just_gone {
            cx.waker().wake_by_ref();
        }
    }

    /// Returns whether all of the output has been sent.
    fn write(&mut self, cx: &mut Context) -> bool {
        let output = &mut self.pipeline.replies.output;
        let Some(writable) = self.unconfirmed.poll(cx, &self.channel) else {
            return self.socket.poll_write(cx, output, 0).is_ready();
        };
        let before = output.len();
        let _ = self.socket.poll_write(cx, output, before.saturating_sub(writable));
        self.unconfirmed.on_written(before - output.len());
        false
    }

    /// Moves published messages and confirmations into the replies.
    pub fn deliver(&mut self, cx: &mut Context) {
        let Some(mailbox) = &self.subscriber else { return };
        let (replies, limits) = (&mut self.pipeline.replies, &self.channel.node.config.node.limits);
        let push = |event: Event| {
            if let Event::Subscribed { version, .. } = event {
                self.unconfirmed.add(&self.channel, version, replies.output.len());
            }
            let fits =
                !matches!(event, Event::Message { .. }) || replies.bytes() <= limits.link_queue_bytes_max as usize;
            if fits {
                replies.push(push_reply(event), self.protocol);
            }
            fits
        };
        let all_fit = mailbox.take(cx.waker()).map(|events| events.into_iter().all(push));
        if all_fit != Ok(true) {
            self.socket.fail(io::Error::other(all_fit.err().unwrap_or(OVERFLOW)));
        }
    }

    fn deliver_monitored(&mut self) {
        let (lines, replies) = (std::mem::take(&mut self.channel.inbox.lock().monitored), &mut self.pipeline.replies);
        if replies.bytes() + lines.len() > self.channel.node.config.node.limits.link_queue_bytes_max as usize {
            self.socket.fail(io::Error::other("its unread MONITOR output exceeds limits.link_queue_bytes_max"));
        } else if !lines.is_empty() {
            replies.push(Reply::Encoded(lines.into_boxed_slice().into()), self.protocol);
        }
    }

    /// In RESP2, only a subscriber can tell them from replies.
    fn deliver_invalidations(&mut self) {
        let (pending, is_resp3) = (self.channel.inbox.take_invalidations(), self.protocol == Protocol::Resp3);
        let mut push = |head: &[&str], body| {
            let parts = head.iter().map(|text| Reply::text(*text)).chain([body]);
            self.pipeline.replies.push(Reply::Push(parts.collect()), self.protocol);
        };
        if let Some(id) = pending.broken_redirect.filter(|_| is_resp3) {
            push(&["tracking-redir-broken"], Reply::Integer(id.cast_signed()));
        }
        if (pending.covers_all || !pending.names.is_empty()) && (is_resp3 || self.is_subscribed) {
            let names = if pending.covers_all {
                Reply::Null
            } else {
                Reply::Array(pending.names.into_iter().map(Reply::Bulk).collect())
            };
            push(if is_resp3 { &["invalidate"] } else { &["message", "__redis__:invalidate"] }, names);
        }
    }

    pub async fn until(&mut self, condition: impl Fn(&Pipeline) -> bool) {
        poll_fn(|cx| {
            if !condition(&self.pipeline) {
                self.poll(cx);
            }
            ready_if(condition(&self.pipeline))
        })
        .await;
    }

    pub fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    pub async fn until_confirmed(&mut self) {
        poll_fn(|cx| {
            self.poll(cx);
            ready_if(!self.has_unconfirmed())
        })
        .await;
    }

    pub async fn alongside<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|cx| {
            let result = future.as_mut().poll(cx);
            if result.is_pending() {
                self.poll(cx);
            }
            result
        })
        .await
    }

    /// Like [`Background::alongside`], for a command that may take long.
    pub async fn alongside_watching<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let mut delay = pin!(sleep(WATCH_DELAY));
        poll_fn(|cx| {
            let result = future.as_mut().poll(cx);
            if result.is_pending() {
                if delay.as_mut().poll(cx).is_ready() {
                    self.socket.watch_input(cx);
                }
                self.poll(cx);
            }
            result
        })
        .await
    }

    /// Waits for more input, or for its end.
    pub async fn read(&mut self) {
        let buffered = self.socket.input.buffer.len();
        poll_fn(|cx| {
            self.poll(cx);
            ready_if(self.socket.input.buffer.len() > buffered || self.socket.poll_read(cx).is_ready())
        })
        .await;
    }

    /// Like [`Background::read`], but ends the input of a client that expects nothing and sends nothing.
    pub async fn read_or_close(&mut self, idle_timeout: Duration) {
        let expects_output = self.is_subscribed || self.is_monitor;
        if timeout(idle_timeout, self.read()).await.is_err() && !expects_output {
            self.socket.is_input_closed |= self.pipeline.is_idle() && self.pipeline.replies.bytes() == 0;
        }
    }

    pub async fn finish(mut self) -> io::Result<()> {
        self.is_finishing = true;
        poll_fn(|cx| ready_if(self.poll(cx) && self.pipeline.is_idle())).await;
        let is_shutdown = self.channel.shared.standalone.as_ref().is_some_and(|server| *server.is_stopping.borrow());
        if is_shutdown && self.channel.inbox.is_killed() {
            // The sender of `SHUTDOWN` takes the end of its connection for the end of the process.
            std::mem::forget(self.socket);
            return Ok(());
        }
        let result = self.socket.close().await;
        if self.channel.inbox.is_killed() { Ok(()) } else { result }
    }
}

fn ready_if(condition: bool) -> Poll<()> {
    if condition { Poll::Ready(()) } else { Poll::Pending }
}
