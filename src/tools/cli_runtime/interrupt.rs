//! Lets a command clean up and report its progress after SIGINT, SIGTERM or SIGHUP.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{io, process, thread};

use futures_util::FutureExt;
use kv_termination::signals::is_ignored;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{CliError, Exit};
use crate::runtime::block_on;

/// How long a command may take to clean up after SIGTERM or SIGHUP.
const GRACE: Duration = Duration::from_secs(10);

/// Whether a command is listening for SIGTERM and SIGHUP.
static LISTENING: AtomicBool = AtomicBool::new(false);
/// Whether that command may take any time to finish.
static UNLIMITED: AtomicBool = AtomicBool::new(false);
/// Whether a command has received one of them.
static TERMINATING: AtomicBool = AtomicBool::new(false);

/// The signals that stop a command, each with its exit code.
pub struct Interrupt(Vec<(Signal, Exit)>);

impl Interrupt {
    pub fn listen() -> Result<Interrupt, CliError> {
        static WATCHDOG: Once = Once::new();
        LISTENING.store(true, Ordering::SeqCst);
        WATCHDOG.call_once(|| drop(thread::spawn(exit_after_grace)));
        let mut interrupt = Interrupt::ctrl_c()?;
        interrupt.0.extend(termination_signals().map_err(CliError::Runtime)?);
        Ok(interrupt)
    }

    /// For a command that never blocks the runtime, and that a second signal ends.
    pub fn without_deadline() -> Result<Interrupt, CliError> {
        UNLIMITED.store(true, Ordering::SeqCst);
        Interrupt::listen()
    }

    /// For a command with nothing to clean up, which the other signals should end at once.
    pub fn ctrl_c() -> Result<Interrupt, CliError> {
        Ok(Interrupt(vec![(signal(SignalKind::interrupt()).map_err(CliError::Runtime)?, Exit::Interrupted)]))
    }

    /// For a caller that is no command.
    pub fn never() -> Interrupt {
        Interrupt(vec![])
    }

    /// Waits for the next signal. Cancel-safe.
    pub async fn recv(&mut self) -> Exit {
        poll_fn(|context| self.poll_recv(context)).await
    }

    fn poll_recv(&mut self, context: &mut Context) -> Poll<Exit> {
        let exit = ready!(poll_signals(&mut self.0, context));
        TERMINATING.fetch_or(exit != Exit::Interrupted, Ordering::SeqCst);
        Poll::Ready(exit)
    }

    /// Runs `work` until a signal arrives.
    pub async fn cancels<T>(&mut self, work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
        let mut work = pin!(work);
        poll_fn(|context| match self.poll_recv(context) {
            Poll::Ready(exit) => Poll::Ready(Err(CliError::Interrupted(exit))),
            Poll::Pending => work.as_mut().poll(context),
        })
        .await
    }

    /// Fails if a signal has arrived. Call it between steps that must not be cancelled.
    pub async fn check(&mut self) -> Result<(), CliError> {
        // Signals are delivered only while the runtime has control.
        tokio::task::yield_now().await;
        self.recv().now_or_never().map_or(Ok(()), |exit| Err(CliError::Interrupted(exit)))
    }
}

impl Drop for Interrupt {
    fn drop(&mut self) {
        UNLIMITED.store(false, Ordering::SeqCst);
        LISTENING.store(is_terminating(), Ordering::SeqCst);
    }
}

/// Whether the process has been asked to exit, rather than only to stop a command.
pub fn is_terminating() -> bool {
    TERMINATING.load(Ordering::SeqCst)
}

fn termination_signals() -> io::Result<Vec<(Signal, Exit)>> {
    let kinds = [(SignalKind::terminate(), Exit::Terminated), (SignalKind::hangup(), Exit::HungUp)];
    // Installing a handler would undo `nohup`.
    kinds.into_iter().filter(|(kind, _)| !is_ignored(*kind)).map(|(kind, exit)| Ok((signal(kind)?, exit))).collect()
}

fn poll_signals(signals: &mut [(Signal, Exit)], context: &mut Context) -> Poll<Exit> {
    let received = signals.iter_mut().find_map(|(signal, exit)| signal.poll_recv(context).is_ready().then_some(*exit));
    received.map_or(Poll::Pending, Poll::Ready)
}

/// Handlers cannot be uninstalled. Without this thread, a command that is blocked on I/O, or the prompt after a
/// command, would ignore SIGTERM.
fn exit_after_grace() {
    let received = block_on(Box::pin(async {
        let mut signals = termination_signals().map_err(CliError::Runtime)?;
        Ok(poll_fn(|context| poll_signals(&mut signals, context)).await)
    }));
    let Ok(exit) = received else { return };
    while UNLIMITED.load(Ordering::SeqCst) {
        thread::sleep(GRACE);
    }
    if LISTENING.load(Ordering::SeqCst) {
        thread::sleep(GRACE);
    }
    process::exit(exit as i32);
}
