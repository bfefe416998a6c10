//! The panic hook of the programs. The library installs none.
//!
//! Release builds unwind, so that a panic can be [contained](kv_core::containment). The runtime would swallow any other
//! panic, and the process would continue without that task or actor.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;

use kv_core::containment::{self, Scope};

const HIDDEN: &str = "the message may quote stored data; RUST_LOG=info,kv::panic=debug shows it";

/// Makes the process abort on every panic that is not contained.
pub fn install_hook() {
    install(std::panic::take_hook());
}

/// Like [`install_hook`], for a process whose standard error is a log, which must not have keys or values.
pub fn install_hook_for_log() {
    install(|panic| {
        let thread = std::thread::current();
        // Only a literal message is certain to quote no data.
        let message = panic.payload().downcast_ref::<&str>().unwrap_or(&HIDDEN);
        let name = thread.name().unwrap_or("<unnamed>");
        _ = writeln!(io::stderr(), "thread '{name}' panicked at {}:\n{message}", place_of(panic));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            _ = writeln!(io::stderr(), "{backtrace}");
        }
        log::debug!(target: "kv::panic", "{}", panic.payload_as_str().unwrap_or_default());
    });
}

fn place_of(panic: &PanicHookInfo) -> String {
    panic.location().map_or("an unknown place".into(), ToString::to_string)
}

fn install(print: impl Fn(&PanicHookInfo) + Send + Sync + 'static) {
    std::panic::set_hook(Box::new(move |panic| match containment::scope() {
        Scope::Outside => {
            print(panic);
            std::process::abort();
        }
        // The panic's message may quote a key or a value.
        Scope::Evaluation(activity) => {
            let place = place_of(panic);
            log::error!(
                target: "kv::containment",
                "contained an internal error in {activity}, at {place}; please report this line as a bug in KV {}",
                env!("CARGO_PKG_VERSION")
            );
        }
        Scope::Expected => {}
    }));
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_log_gets_the_place_of_a_panic_but_not_its_data() {
        // The hook aborts, so the test runs itself in another process.
        if let Ok(key) = env::var("PANIC_WITH") {
            install_hook_for_log();
            panic!("{key} is missing");
        }
        let mut command = Command::new(env::current_exe().unwrap());
        let output = command.args(["a_log_gets", "--nocapture"]).env("PANIC_WITH", "sess:secret").output().unwrap();
        let log = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && log.contains("panics.rs:") && !log.contains("sess:secret"), "{log}");
    }
}
