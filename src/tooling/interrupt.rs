//! Lets a command clean up and report its progress after SIGINT, SIGTERM or SIGHUP.

use std::future::poll_fn;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use std::{io, process, thread};

use futures_util::FutureExt;
use kv_common::signals::is_ignored;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{CliError, Exit};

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

    /// Waits for the next signal. Cancel-safe.
    pub async fn recv(&mut self) -> Exit {
        let exit = next(&mut self.0).await;
        TERMINATING.fetch_or(exit != Exit::Interrupted, Ordering::SeqCst);
        exit
    }

    /// Runs `work` until a signal arrives.
    pub async fn cancels<T>(&mut self, work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
        tokio::select! {
            biased;
            exit = self.recv() => Err(CliError::Interrupted(exit)),
            result = work => result,
        }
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

async fn next(signals: &mut [(Signal, Exit)]) -> Exit {
    poll_fn(|context| {
        let received =
            signals.iter_mut().find_map(|(signal, exit)| signal.poll_recv(context).is_ready().then_some(*exit));
        received.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

/// Handlers cannot be uninstalled. Without this thread, a command that is blocked on I/O, or the prompt after a
/// command, would ignore SIGTERM.
fn exit_after_grace() {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_io().build() else { return };
    let Some(exit) = runtime.block_on(async { Some(next(&mut termination_signals().ok()?).await) }) else { return };
    while UNLIMITED.load(Ordering::SeqCst) {
        thread::sleep(GRACE);
    }
    if LISTENING.load(Ordering::SeqCst) {
        thread::sleep(GRACE);
    }
    process::exit(exit as i32);
}
