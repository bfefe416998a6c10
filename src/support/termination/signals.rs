//! Signal handling.
//!
//! | Signal | Effect |
//! |---|---|
//! | `SIGTERM`, `SIGINT` | Clean shutdown. A further `SIGINT` exits immediately, like a crash. |
//! | `SIGHUP` | Clean shutdown, unless the node has no terminal or runs under `nohup`. |
//! | `SIGUSR1`, `SIGUSR2` | Logged and ignored, because some tools send them to reopen logs. |
//! | `SIGQUIT` | Immediate exit with a core dump. |
//! | `SIGPIPE` | Ignored. |

use std::fs::{self, File};
use std::future::pending;
use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// One Ctrl-C can arrive twice: from the terminal and from a wrapper process.
const SAME_PRESS: Duration = Duration::from_secs(1);
/// The shell convention: 128 plus the signal number.
const EXIT_INTERRUPTED: i32 = 130;

/// Waits for a signal that stops the node. Fails if the handlers cannot be installed.
pub async fn told_to_stop() -> io::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    // Installing a handler would undo `nohup`.
    let mut hangup = (!is_ignored(SignalKind::hangup())).then(|| signal(SignalKind::hangup())).transpose()?;
    let (mut first, mut second) = (signal(SignalKind::user_defined1())?, signal(SignalKind::user_defined2())?);
    let has_terminal = File::open("/dev/tty").is_ok();
    let name = loop {
        let ignored = tokio::select! {
            biased;
            _ = terminate.recv() => break "SIGTERM",
            _ = interrupt.recv() => break "SIGINT",
            () = next(&mut hangup) => match has_terminal {
                true => break "SIGHUP",
                false => "SIGHUP",
            },
            _ = first.recv() => "SIGUSR1",
            _ = second.recv() => "SIGUSR2",
        };
        log::info!("{ignored}: ignored; configuration is read only at startup, and the log goes to standard error");
    };
    log::info!("{name}: stopping");
    std::thread::spawn(exit_on_second_interrupt);
    Ok(())
}

async fn next(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => _ = signal.recv().await,
        None => pending().await,
    }
}

/// Whether the process inherited this signal as ignored. Always false without `/proc`.
pub fn is_ignored(signal: SignalKind) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|ignored| ignored >> (signal.as_raw_value() - 1) & 1 == 1)
}

/// Runs on its own thread, so that it works even if the event loops hang.
fn exit_on_second_interrupt() {
    std::thread::sleep(SAME_PRESS);
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_io().build() else { return };
    let asked = runtime.block_on(async { signal(SignalKind::interrupt()).ok()?.recv().await });
    if asked.is_some() {
        log::warn!("SIGINT again: exiting immediately; acknowledged writes are recovered at the next start");
        std::process::exit(EXIT_INTERRUPTED);
    }
}
