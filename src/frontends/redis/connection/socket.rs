//! Buffered, non-blocking I/O with a client.
//!
//! An I/O error is recorded rather than returned: commands that have started still finish, and their replies are
//! dropped.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_config::NodeLimits;
use kv_resp::{Output, Parser, ParserLimits, Protocol, ProtocolError, Reply};
use kv_wire::net::{self, Stream};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::{Sleep, sleep};

use crate::store::statistics::Traffic;

const IDLE_BUFFER_BYTES: usize = 4 << 10;
const BUSY_BUFFER_BYTES: usize = 64 << 10;
const UNAUTHENTICATED: ParserLimits = ParserLimits {
    arguments_max: 10,
    bytes_max: 16 << 10,
    explanation: "until the client has authenticated, a command is limited to 10 words and 16 KiB",
};
const TOO_LARGE: &str =
    "the command exceeds limits.message_bytes_max, where a short argument counts about 100 bytes; nothing was done";
/// The later commands that are read during a long one, to find the end of the input behind them.
const WATCHED_BYTES_MAX: usize = 1 << 20;
/// How long both buffers may be full before the client is considered deadlocked.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Received bytes that have not become commands yet.
#[derive(Default)]
pub struct Input {
    pub(super) buffer: BytesMut,
    parser: Parser,
}

impl Input {
    pub(super) fn next(&mut self, is_trusted: bool, limits: &NodeLimits) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let bytes_max = limits.message_bytes_max as usize;
        let trusted = ParserLimits { arguments_max: usize::MAX, bytes_max, explanation: TOO_LARGE };
        self.parser.next(&mut self.buffer, if is_trusted { trusted } else { UNAUTHENTICATED })
    }

    /// Whether the buffer begins with a command, or with a part of one.
    pub(super) fn has_new_command(&self) -> bool {
        !self.buffer.is_empty() && self.parser.is_between_commands()
    }

    /// Puts back the command that [`Input::next`] has just returned.
    pub(super) fn put_back(&mut self, words: Vec<Bytes>) {
        let rest = std::mem::take(&mut self.buffer);
        Reply::Array(words.into_iter().map(Reply::Bulk).collect()).encode(Protocol::Resp2, &mut self.buffer);
        self.buffer.extend_from_slice(&rest);
    }
}

pub struct Socket {
    stream: Stream,
    pub input: Input,
    /// Nothing more will be read.
    pub is_input_closed: bool,
    /// Whether the last read ended for lack of space, so that the client has probably sent more.
    pub has_filled_buffer: bool,
    error: Option<io::Error>,
    needs_flush: bool,
    stall: Option<Pin<Box<Sleep>>>,
    traffic: Arc<Traffic>,
}

impl Socket {
    pub fn new(stream: Stream, input: Input, traffic: Arc<Traffic>) -> Socket {
        traffic.received_bytes.fetch_add(input.buffer.len() as u64, Relaxed);
        Socket {
            stream,
            input,
            is_input_closed: false,
            has_filled_buffer: false,
            error: None,
            needs_flush: false,
            stall: None,
            traffic,
        }
    }

    pub fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    pub fn fail(&mut self, error: io::Error) {
        self.error.get_or_insert(error);
        (self.input, self.is_input_closed) = (Input::default(), true);
    }

    /// Ready when bytes have arrived or the input is closed.
    pub fn poll_read(&mut self, cx: &mut Context) -> Poll<()> {
        if self.is_input_closed {
            return Poll::Ready(());
        }
        let buffer = &mut self.input.buffer;
        // Release the allocation of a large command or backlog.
        if buffer.is_empty() && buffer.try_reclaim(4 * BUSY_BUFFER_BYTES) {
            *buffer = BytesMut::new();
        }
        if buffer.capacity() - buffer.len() < IDLE_BUFFER_BYTES {
            buffer.reserve(if buffer.is_empty() { IDLE_BUFFER_BYTES } else { BUSY_BUFFER_BYTES });
        }
        let result = ready!(pin!(self.stream.read_buf(buffer)).poll(cx));
        self.has_filled_buffer = buffer.len() == buffer.capacity();
        match result {
            Ok(0) => self.is_input_closed = true,
            Ok(count) => _ = self.traffic.received_bytes.fetch_add(count as u64, Relaxed),
            Err(error) => self.fail(error),
        }
        Poll::Ready(())
    }

    /// Keeps reading while the client does not. Many clients send a whole pipeline before they read any reply, so both
    /// sides would otherwise wait forever. A client that fills this buffer too is disconnected.
    pub fn read_ahead(&mut self, cx: &mut Context, bytes_max: usize) {
        while self.input.buffer.len() < bytes_max {
            if self.is_input_closed || self.poll_read(cx).is_pending() {
                return;
            }
        }
        if self.stall.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT))).as_mut().poll(cx).is_ready() {
            self.fail(io::Error::other("it sends commands without reading the replies (limits.message_bytes_max)"));
            cx.waker().wake_by_ref();
        }
    }

    /// Reads what did not fit in the buffer, until that has `bytes_max`.
    pub fn read_rest(&mut self, cx: &mut Context, bytes_max: usize) {
        while self.has_filled_buffer && !self.is_input_closed && self.input.buffer.len() < bytes_max {
            if self.poll_read(cx).is_pending() {
                return;
            }
        }
    }

    /// Reads ahead, to notice a client that leaves during a long command.
    pub fn watch_input(&mut self, cx: &mut Context) {
        while !self.is_input_closed && self.input.buffer.len() < WATCHED_BYTES_MAX {
            if self.poll_read(cx).is_pending() {
                return;
            }
        }
    }

    /// Ready when `output` has been sent except for its last `kept` bytes, or dropped after an error.
    pub fn poll_write(&mut self, cx: &mut Context, output: &mut Output, kept: usize) -> Poll<()> {
        if self.error.is_none() {
            match self.try_write(cx, output, kept) {
                Poll::Ready(Ok(())) => return Poll::Ready(()),
                Poll::Ready(Err(error)) => self.fail(error),
                Poll::Pending => {
                    if !output.compact() {
                        cx.waker().wake_by_ref();
                    }
                    return Poll::Pending;
                }
            }
        }
        *output = Output::default();
        Poll::Ready(())
    }

    fn try_write(&mut self, cx: &mut Context, output: &mut Output, kept: usize) -> Poll<io::Result<()>> {
        while let writable @ 1.. = output.len().saturating_sub(kept) {
            let front = output.front();
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &front[..front.len().min(writable)]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => {
                    self.traffic.sent_bytes.fetch_add(count as u64, Relaxed);
                    output.advance(count);
                }
            }
            (self.needs_flush, self.stall) = (true, None);
        }
        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the first error that the connection had.
    pub async fn close(mut self) -> io::Result<()> {
        if self.error.is_none() {
            net::hang_up(&mut self.stream).await;
        }
        self.error.map_or(Ok(()), Err)
    }
}
